//! What the policy does around a task's work on one host that has a node.

pub(crate) mod input;
mod kubelet_copies;
mod log_quote;
pub(crate) mod progress;
pub(crate) mod readiness;
mod requests;

use futures::future::LocalBoxFuture;
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_protocol::Read;
use k3sup_rs_protocol::layout::{Layout, Role};
use k3sup_rs_runner::context::RunContext;
use k3sup_rs_runner::hooks::{AwaitedRead, HostHooks, LockTerms, TaskRequest, WaitResult};
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_runner::hosts::reconnect::ChangeOutcome;
use k3sup_rs_ssh::RemoteError;

use self::kubelet_copies::KubeletCopies;
use self::readiness::NodeWait;
use crate::envelope::Envelope;
use crate::phases::repair::previous_files::PreviousFiles;

/// What a run keeps about the node of a host.
#[derive(Clone, Default)]
pub(crate) struct NodeState {
    /// The files that a rollback would restore, if the run may roll the node back.
    pub(crate) previous_files: Option<PreviousFiles>,
    /// The read that tells why the node is not ready.
    pub(crate) ready_read: Option<Read>,
    kubelet_copies: KubeletCopies,
}

/// Returns the settings in the host's inventory variables.
pub(crate) fn settings_of(host: &HostRun) -> NodeSettings<'_> {
    NodeSettings::of(&host.fleet.vars)
}

pub(crate) fn state_of(host: &mut HostRun) -> &mut NodeState {
    host.extensions.get_or_insert_default()
}

/// Returns the service name of the host's node.
pub(crate) fn node_service(host: &HostRun) -> String {
    let role = host.fleet.role.unwrap_or(Role::Server);
    match host.facts() {
        Some(facts) => Layout::on_host(host.distribution, role, facts).service,
        None => Layout::new(host.distribution, role, None).service,
    }
}

pub(crate) struct NodeHooks<'a> {
    pub(crate) lock: LockTerms,
    pub(crate) envelope: Option<&'a Envelope>,
    pub(crate) is_operation: bool,
}

impl HostHooks for NodeHooks<'_> {
    fn lock_terms(&self) -> &LockTerms {
        &self.lock
    }

    fn keeps_lock(&self, host: &str) -> bool {
        self.envelope.is_some_and(|envelope| envelope.holds_lock(host))
    }

    fn send<'s>(
        &self,
        context: &'s RunContext<'_>,
        host: &'s mut HostRun,
        request: TaskRequest<'s>,
    ) -> LocalBoxFuture<'s, Result<(usize, ChangeOutcome), RemoteError>> {
        Box::pin(requests::send(context, host, request, self.is_operation))
    }

    fn wait<'s>(
        &self,
        context: &'s RunContext<'_>,
        host: &'s mut HostRun,
        awaited: AwaitedRead<'s>,
    ) -> LocalBoxFuture<'s, Result<Option<WaitResult>, RemoteError>> {
        let AwaitedRead { user, read, limit, fails_on_crash } = awaited;
        Box::pin(async move {
            if !matches!(read, Read::Ready { .. } | Read::K3sReady { .. }) {
                return Ok(None);
            }
            NodeWait { context, host, user, read: read.clone(), fails_on_crash }
                .run(limit)
                .await
                .map(Some)
        })
    }

    fn quote_log<'s>(
        &self,
        context: &'s RunContext<'_>,
        host: &'s mut HostRun,
        user: Option<&'s str>,
        service: Option<&'s str>,
        problem: &'s str,
    ) -> LocalBoxFuture<'s, Option<String>> {
        let name = service.map_or_else(|| node_service(host), str::to_owned);
        Box::pin(async move { log_quote::service_log(context, host, user, &name, problem).await })
    }
}
