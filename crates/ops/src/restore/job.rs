//! The state that all parts of a restore or recovery share, and the path from its plan to its end.
//!
//! The intent identifies the restore, its servers, and the server that is restored `first`. A fence
//! is a marker file on a server that, while closed, keeps its node from starting with old data. It
//! also records the restore, so that a later run can resume it.

use k3sup_rs_cluster::fence::{Fence, FenceOperation, FenceStage, backup_dir_name, restore_stamp};
use k3sup_rs_cluster::k3s::token::short_hash;
use k3sup_rs_cluster::restore;
use k3sup_rs_cluster::restore::{RestoreIntent, RestoreServerState};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::Token;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_runner::OperationLock;

use super::check::UNTOUCHED;
use super::execution::Execution;
use super::server::RestoreServer;
use super::servers::RestoreServers;
use super::source::SelectedSnapshot;
use super::{RestoreEvent, RestoreOutcome, node_names, token};
use crate::context::Context;
use crate::distribution::{self, Distribution};
use crate::operation::{Expectation, Operation, OperationRequest, OperationSpec};
use crate::snapshot::{SnapshotSettings, settings};
use crate::step_journal::StepJournal;
use crate::token::TokenStore;

/// The validated inputs of one restore, rollback or recovery.
pub(crate) struct RestoreJob<'a> {
    pub(super) operation: &'a Operation<'a>,
    pub(crate) context: &'a Context,
    /// Servers that are unreachable and do not take part.
    pub(super) leave_out: &'a [String],
    pub(crate) inventory: Inventory,
    pub(super) distribution: &'static dyn Distribution,
    pub(super) snapshots: SnapshotSettings,
}

impl RestoreJob<'_> {
    /// Reads the inventory, validates the options, and runs `command` in the envelope of `spec`.
    pub(super) async fn run(
        spec: &'static OperationSpec,
        context: &Context,
        leave_out: &[String],
        command: impl AsyncFnOnce(&RestoreJob<'_>) -> Result<RestoreOutcome, Failure>,
    ) -> Result<RestoreOutcome, Failure> {
        let name = spec.command;
        context.refuse_tags()?;
        if context.options.limit.is_some() {
            let message =
                format!("`{name}` applies to the whole cluster and does not support --limit");
            return Err(Failure::new(ExitCode::BadInput, message)
                .hint("use --leave-out SERVER to continue without an unreachable server"));
        }
        let inventory = context.inventory()?;
        for server in leave_out {
            if !inventory.servers().any(|host| host.name == *server) {
                let message = format!("{server} is not a server in the inventory");
                return Err(Failure::new(ExitCode::BadInput, message));
            }
        }
        let snapshots = settings(&inventory)?;
        let distribution = distribution::select(inventory.distribution);
        // A restore applies no manifests.
        let mut fenced = context.with_options(|options| options.past_fence = true);
        fenced.left_out = leave_out.to_vec();
        let (tokens, is_configured) =
            (TokenStore::of(&inventory.cluster_name)?, inventory.token.is_some());
        let outcome = OperationRequest::new(&fenced, spec, &inventory)
            .run(async |operation| {
                let context = operation.context;
                let job = RestoreJob {
                    operation,
                    context,
                    leave_out,
                    inventory,
                    distribution,
                    snapshots,
                };
                command(&job).await
            })
            .await?;
        // A file has the token, so that the next run completes a restore that was killed here.
        if let Some(token) =
            tokens.displaced()?.filter(|_| !context.options.check && !is_configured)
        {
            Box::pin(token::reinstate(context, &token, leave_out)).await?;
        }
        Ok(outcome)
    }

    /// Passes `event` to the observer.
    pub(super) fn report(&self, event: &RestoreEvent<'_>) -> Result<(), Failure> {
        self.context.observer().restore_event(event)
    }

    /// Reports a finding of the given `kind`.
    pub(crate) fn report_notice(&self, kind: &'static str, message: &str) -> Result<(), Failure> {
        self.report(&RestoreEvent::Notice { kind, message })
    }

    /// Reports the plan, asks `question`, and executes the plan.
    pub(super) async fn confirm_and_execute(
        &self,
        mut servers: RestoreServers<'_>,
        states: &[RestoreServerState],
        intent: &RestoreIntent,
        snapshot: Option<&SelectedSnapshot>,
        notes: &[String],
        question: &str,
    ) -> Result<RestoreOutcome, Failure> {
        let steps = restore::next(intent, states)
            .map_err(|blocker| Self::blocked_error(&blocker, false))?;
        if steps.is_empty() {
            return Ok(RestoreOutcome::AlreadyDone);
        }
        let (fence, token) = self.fence_and_token(&mut servers, states, intent, snapshot).await?;
        let kept_names = match snapshot {
            Some(snapshot) => snapshot.volumes.kept_names(&self.inventory),
            None if node_names::depend_on_snapshot(&self.inventory) => {
                node_names::load(&mut servers, intent).await?
            }
            None => Vec::new(),
        };
        let mut notes = notes.to_vec();
        let displaced = token::displaced(self, &mut servers, intent, &fence).await?;
        if displaced.is_some() {
            notes.push(
                "the snapshot has an earlier token, so `token rotate` follows and brings back the current one"
                    .to_owned(),
            );
        }
        self.report(&RestoreEvent::Plan { intent, steps: &steps, notes: &notes })?;
        if self.context.options.check {
            return Ok(RestoreOutcome::Planned);
        }
        self.operation.begin(question).await?;
        let command = match (intent.operation, snapshot) {
            (FenceOperation::Recover, _) => "recover".to_owned(),
            (FenceOperation::Rollback, _) => "restore --rollback".to_owned(),
            (_, Some(snapshot)) => format!("restore --snapshot {}", snapshot.requested),
            (_, None) => "restore --resume".to_owned(),
        };
        let mut journal = StepJournal::start(self.context, &command, &self.inventory)?;
        let execution = Execution { job: self, intent, fence, token, displaced, kept_names };
        let result = execution.execute(&mut servers, &mut journal, states, snapshot).await;
        journal.end(result)?;
        if intent.operation == FenceOperation::Rollback {
            let is_empty = servers.observe(None).await?.iter().all(|host| host.disk.is_none());
            self.operation.expect(if is_empty {
                Expectation::Waived
            } else {
                Expectation::Rollback
            });
        }
        let had_data = |host: &RestoreServerState| host.disk.is_some() || host.aside;
        let backup_directory = (intent.operation != FenceOperation::Rollback
            && states.iter().any(had_data))
        .then(|| format!("server/db/{}", backup_dir_name(restore_stamp(&intent.id))));
        Ok(RestoreOutcome::Done { operation: intent.operation, backup_directory })
    }

    /// Returns the fence for all servers, and the token that the cluster has after the restore.
    /// Keeps the values that an earlier run wrote into the fence. The fence's `past_token_hash`
    /// identifies the token from before the restore, which a rollback needs.
    async fn fence_and_token(
        &self,
        servers: &mut RestoreServers<'_>,
        states: &[RestoreServerState],
        intent: &RestoreIntent,
        snapshot: Option<&SelectedSnapshot>,
    ) -> Result<(Fence, Token), Failure> {
        let matches_intent = |fence: &&Fence| fence.restore_id == intent.id;
        let unfinished_fence =
            states.iter().filter_map(|host| host.fence.as_ref()).find(matches_intent).cloned();
        let finished_fence = servers
            .connected
            .iter()
            .filter_map(|server| server.restored.as_ref())
            .find(matches_intent)
            .cloned();
        let (token, past_token_hash) = if let Some(fence) =
            unfinished_fence.as_ref().or(finished_fence.as_ref())
        {
            (token::for_fence(self, servers, intent, fence).await?, fence.past_token_hash.clone())
        } else {
            let current = token::current(self, servers, &intent.first).await?;
            let hash = current.as_ref().map(|token| short_hash(&token.password));
            match snapshot {
                Some(snapshot) => {
                    let bundled =
                        snapshot.local.as_ref().and_then(|file| file.bundled_token.as_ref());
                    let token =
                        token::for_snapshot(self, servers, &snapshot.view, bundled, current);
                    (Some(token.await?), hash)
                }
                None => (current, hash),
            }
        };
        let token = match token {
            Some(token) => token,
            // A rollback to hosts without data starts no node.
            None if states.iter().all(|host| host.disk.is_none() && !host.aside) => {
                crate::token::generate()?
            }
            None => return Err(token::missing()),
        };
        let base_fence = if let Some(fence) = unfinished_fence {
            fence
        } else {
            let disks = states.iter().filter_map(|host| host.disk.as_ref());
            let superseded = disks
                .flat_map(|disk| disk.supersedes.iter().cloned().chain([disk.cluster_id.clone()]));
            let mut fence = Fence {
                snapshot: snapshot.map_or_default(|snapshot| snapshot.requested.clone()),
                since_unix_s: crate::journal::now_unix_s(),
                supersedes: superseded
                    .filter(|id| !id.is_empty() && id != super::server::UNKNOWN_CLUSTER)
                    .collect(),
                token_hash: Some(short_hash(&token.password)),
                past_token_hash,
                ..Fence::default()
            };
            self.distribution.record_old_cluster(servers, intent, states, &mut fence).await;
            fence
        };
        let reason = match intent.operation {
            FenceOperation::Rollback => "a restore is being undone",
            FenceOperation::Recover => "a lost quorum is being recovered",
            FenceOperation::Restore | FenceOperation::Superseded => "the cluster is being restored",
        };
        let base_fence =
            Fence { reason: reason.to_owned(), by: OperationLock::owner(), ..base_fence };
        Ok((restore::fence_of(intent, FenceStage::Closed, &base_fence), token))
    }

    /// Returns the error for a plan that cannot proceed. Unless `has_started` is set, a hint says
    /// that nothing was changed.
    pub(super) fn blocked_error(blocker: &restore::RestoreBlocker, has_started: bool) -> Failure {
        let message = blocker.to_string();
        let failure = match blocker {
            restore::RestoreBlocker::Unreachable(_) => Failure::new(ExitCode::Unreachable, message)
                .hint(
                    "make each server reachable, or pass --leave-out SERVER for each server \
                 that is permanently lost",
                ),
            restore::RestoreBlocker::OtherFence { .. } => {
                let remedy = Remedy::manual("wait until the other run has ended")
                    .then(Remedy::run("restore --resume").which("continues the newest operation"));
                Problem::new(message, remedy).into()
            }
        };
        if has_started { failure } else { failure.hint(UNTOUCHED) }
    }

    /// Returns the snapshot directory of `server`.
    pub(super) fn snapshot_dir(&self, server: &RestoreServer) -> String {
        let installed =
            server.k3s_installation().and_then(|installed| installed.setting("etcd-snapshot-dir"));
        let configured = self.snapshots.dir.clone().or(installed.map(str::to_owned));
        configured.unwrap_or_else(|| server.data_path("server/db/snapshots"))
    }

    pub(super) fn is_left_out(&self, server: &str) -> bool {
        self.leave_out.iter().any(|name| name == server)
    }

    pub(super) fn without_left_out(&self, mut intent: RestoreIntent) -> RestoreIntent {
        intent.servers.retain(|server| !self.is_left_out(server));
        intent
    }

    /// Creates a new intent that includes all servers that are not left out.
    pub(super) fn new_intent(
        &self,
        operation: FenceOperation,
        first: String,
        states: &[RestoreServerState],
        now: &str,
    ) -> Result<RestoreIntent, Failure> {
        let mut random = [0_u8; 4];
        getrandom::fill(&mut random)
            .map_err(|error| Failure::new(ExitCode::Error, error.to_string()))?;
        let servers = states.iter().map(|host| host.name.clone());
        Ok(RestoreIntent {
            id: format!("{now}-{}", hex::encode(random)),
            operation,
            first,
            cluster: None,
            servers: servers.filter(|name| !self.is_left_out(name)).collect(),
        })
    }
}
