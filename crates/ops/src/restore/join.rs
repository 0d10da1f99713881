//! The last step of a restore: the playbook of `up` starts or joins every node that is not up.

use k3sup_rs_cluster::fence::{FENCE_PATH, Fence};
use k3sup_rs_cluster::restore::RestoreServerState;
use k3sup_rs_core::error::Failure;

use super::execution::Execution;
use super::servers::RestoreServers;
use super::token;
use crate::playbook_run::{PlaybookOutcome, PlaybookRun, Purpose};
use crate::token::TokenStore;
use crate::up;

impl Execution<'_> {
    /// Brings up all nodes, updates the control node's credentials, and records that in the first
    /// server's fence, the marker file that holds the state of an unfinished restore.
    pub(super) async fn join(
        &self,
        servers: &mut RestoreServers<'_>,
        states: &[RestoreServerState],
    ) -> Result<(), Failure> {
        let first = &self.intent.first;
        let host = states.iter().find(|host| host.name == *first);
        let ca_hash = host.and_then(|host| host.disk.as_ref()?.ca_hash.as_deref());
        if let Some(warning) = token::make_current(&self.job.inventory, &self.token, ca_hash)? {
            self.job.report_notice("token", &warning)?;
        }
        if let Some(token) = &self.displaced {
            TokenStore::of(&self.job.inventory.cluster_name)?.set_displaced(token)?;
        }
        let outcome = self.job.distribution.join_nodes(self, servers).await?;
        // The CAs may have changed.
        self.job.distribution.store_credentials(&outcome).await?;
        if host.is_some_and(|host| host.fence.is_some()) {
            let fence = Fence { joined: true, ..self.opened_fence() };
            servers.get(first)?.write_fence(&fence, FENCE_PATH).await?;
        }
        Ok(())
    }

    /// Runs the playbook of `up`. Reports agents and load balancers that are unreachable.
    pub(crate) async fn bring_up(
        &self,
        limit: Option<String>,
        variables: Option<String>,
    ) -> Result<PlaybookOutcome, Failure> {
        let context = self.playbook_context(limit, variables.clone());
        let outcome =
            self.run_playbook(&context, PlaybookRun::new(up::PLAYBOOK, Purpose::Up)).await?;
        if !outcome.summary.unreachable.is_empty() {
            let names = outcome.summary.unreachable.join(",");
            let variables = variables.map(|json| format!(" -e '{json}'"));
            let text = format!(
                "cannot reach {names}; once reachable again, run `k3sup-rs up --limit \
                     {names}{}`",
                variables.unwrap_or_default()
            );
            self.job.report_notice("unreachable", &text)?;
        }
        Ok(outcome)
    }
}
