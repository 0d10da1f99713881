//! Frees the store's unused space and clears its NOSPACE alarm.

mod checks;
mod members;

use std::time::Duration;

use checks::step_failure;
use futures::future::join_all;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_inventory::Inventory;
use k3sup_rs_protocol::StoreMaintenance;
use k3sup_rs_runner::reach::InventoryConnector;
use members::Member;
pub use members::MemberReport;
use serde::Serialize;

use crate::Context;
use crate::client::ClientError;
use crate::distribution::{self, Descriptor};
use crate::operation::{Operation, OperationRequest, OperationSpec};
use crate::step_journal::StepJournal;
use crate::units::bytes;

/// The time for which [`erase_history`] retries a member, which may just have been restarted.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a database can be larger after its defragmentation.
const GROWTH_REASON: &str = "; it had little to free, and a new file reserves space for writes";

/// Options for defragmenting.
#[derive(Clone, Copy, Debug)]
pub struct DefragRequest {
    /// The time for which each step is retried while a member is unavailable.
    pub timeout: Duration,
    /// Continues although a voting member is down.
    pub force: bool,
}

/// The state of the store before or after defragmenting.
#[derive(Clone, Debug, Serialize)]
pub struct DefragReport {
    /// Whether the operation runs in check mode.
    pub check: bool,
    /// The responding voting members, in the order in which they are defragmented.
    pub members: Vec<MemberReport>,
    /// Whether the store had the NOSPACE alarm.
    pub was_full: bool,
    /// Whether that alarm was cleared.
    pub alarm_cleared: bool,
    /// The reason for each server that is skipped.
    pub problems: Vec<String>,
}

/// The result of a defragmentation that was started, or checked in check mode.
#[derive(Debug)]
pub struct DefragOutcome {
    /// The state after the last step that succeeded.
    pub report: DefragReport,
    /// The error that stopped it, if any.
    pub result: Result<(), Failure>,
}

/// A defragmentation whose preconditions hold.
pub struct Defrag<'a> {
    context: &'a Context,
    inventory: Inventory,
    distribution: &'static Descriptor,
    timeout_ms: u64,
    /// The responding voting members, in the order in which they are defragmented.
    members: Vec<Member>,
    problems: Vec<String>,
    was_full: bool,
    /// Keeps the connections of the members' sessions open.
    _connector: InventoryConnector,
}

/// Drops the store's history and free pages as a step of `operation`. Snapshots contain both.
pub(crate) async fn erase_history(operation: &Operation<'_>) -> Result<(), Failure> {
    let request = DefragRequest { timeout: STEP_TIMEOUT, force: false };
    let mut defrag = Defrag::prepare(operation.context, request).await?;
    let mut journal = StepJournal::start(operation.context, "defrag", &defrag.inventory)?;
    let result = defrag.run_locked(operation, &mut journal).await;
    journal.end(result)
}

impl<'a> Defrag<'a> {
    /// Inspects the members and checks that defragmenting is safe. Changes nothing.
    pub async fn prepare(context: &'a Context, request: DefragRequest) -> Result<Self, Failure> {
        let inventory = context.inventory()?;
        let connector = context.connector(&inventory)?;
        let timeout_ms = u64::try_from(request.timeout.as_millis()).unwrap_or(u64::MAX);
        let (mut members, mut problems) =
            members::find(context, &inventory, &connector, timeout_ms).await?;
        let statuses: Vec<_> = members.iter().map(|member| &member.status).collect();
        problems.extend(checks::preconditions(&statuses, &problems, request.force)?);
        for problem in &problems {
            context.warning(&format!("warning: {problem}"));
        }
        let was_full = statuses.iter().any(|status| status.is_full);
        members.sort_by_key(|member| member.status.is_leader);
        let distribution = distribution::describe(inventory.distribution);
        Ok(Self {
            context,
            inventory,
            _connector: connector,
            distribution,
            timeout_ms,
            members,
            problems,
            was_full,
        })
    }

    /// Returns the current state of the members.
    pub fn report(&self) -> DefragReport {
        DefragReport {
            check: self.context.options.check,
            members: self.members.iter().map(Member::report).collect(),
            was_full: self.was_full,
            alarm_cleared: false,
            problems: self.problems.clone(),
        }
    }

    /// Asks for confirmation, then compacts, defragments and clears the alarm under the cluster's
    /// lock. Returns an error only if it could not start.
    pub async fn run(mut self) -> Result<DefragOutcome, Failure> {
        let context = self.context;
        let mut has_started = context.options.check;
        let result = OperationRequest::new(context, OperationSpec::DEFRAG, &self.inventory)
            .run(async |operation| {
                if context.options.check {
                    return Err(Failure::new(ExitCode::WouldChange, ""));
                }
                operation.begin("Drop the store's history and defragment its members?").await?;
                let mut journal = StepJournal::start(context, "defrag", &self.inventory)?;
                has_started = true;
                let result = self.run_locked(operation, &mut journal).await;
                journal.end(result)
            })
            .await;
        let result = match result {
            Err(failure) if !has_started && failure.code != ExitCode::Locked => {
                return Err(failure);
            }
            result => result,
        };
        let alarm_cleared = self.was_full && result.is_ok();
        Ok(DefragOutcome { report: DefragReport { alarm_cleared, ..self.report() }, result })
    }

    async fn run_locked(
        &mut self,
        operation: &Operation<'_>,
        journal: &mut StepJournal,
    ) -> Result<(), Failure> {
        for Member { server, .. } in &mut self.members {
            operation.share_lock(&mut server.client, &server.facts).await?;
        }
        self.compact(journal).await?;
        self.defragment(journal).await?;
        self.clear_alarm(journal).await
    }

    /// Compacts, and waits for every member: space that is not yet free would survive defragmenting.
    async fn compact(&mut self, journal: &mut StepJournal) -> Result<(), Failure> {
        let revisions = self.members.iter().map(|member| member.status.revision);
        let revision = revisions.max().unwrap_or_default();
        for member in &mut self.members {
            member
                .apply(journal, "compact", StoreMaintenance::Compact { revision })
                .await
                .map_err(step_failure)?;
        }
        self.progress(&format!("compacted to revision {revision}"))
    }

    async fn defragment(&mut self, journal: &mut StepJournal) -> Result<(), Failure> {
        // The size of each new database is known only after the compaction.
        for member in &mut self.members {
            let free_bytes =
                member.free_bytes(self.distribution.database_dir).await.map_err(step_failure)?;
            checks::check_free_space(&member.server.name, &member.status, free_bytes)?;
        }
        for index in 0..self.members.len() {
            let waiting = self.members.get_mut(index..).unwrap_or_default();
            // The leader may have changed since the last step.
            for member in waiting.iter_mut() {
                member.refresh().await.map_err(step_failure)?;
            }
            waiting.sort_by_key(|member| member.status.is_leader);
            let Some(member) = waiting.first_mut() else { break };
            member
                .apply(journal, "defragment", StoreMaintenance::Defragment)
                .await
                .map_err(step_failure)?;
            let (before, after) = (bytes(member.initial_bytes), bytes(member.status.size_bytes));
            let has_grown = member.status.size_bytes > member.initial_bytes && before != after;
            let reason = if has_grown { GROWTH_REASON } else { "" };
            let text =
                format!("{}: defragmented from {before} to {after}{reason}", member.server.name);
            self.progress(&text)?;
        }
        Ok(())
    }

    async fn clear_alarm(&mut self, journal: &mut StepJournal) -> Result<(), Failure> {
        // The alarm may also have been raised meanwhile.
        self.was_full |= self.members.iter().any(|member| member.status.is_full);
        for member in &self.members {
            if let Some(warning) =
                checks::quota(&member.server.name, &member.status, self.distribution)?
            {
                self.context.warning(&format!("warning: {warning}"));
            }
        }
        let Some(member) = self.members.last_mut().filter(|_| self.was_full) else { return Ok(()) };
        let cleared = member.apply(journal, "clear the alarm", StoreMaintenance::ClearAlarms).await;
        cleared.map_err(|error| checks::explain_failed_write(error, self.distribution))?;
        self.progress("the NOSPACE alarm is cleared: the store accepts writes again")?;
        // A K3s that was crash-looping needs one more restart, which its service manager performs.
        let (context, timeout_ms) = (self.context, self.timeout_ms);
        let waits = self.members.iter_mut().map(|Member { server, .. }| async move {
            let ready = server.client.wait_until_ready(&server.location, timeout_ms).await;
            if let Err(ClientError { host, cause }) = ready {
                context.warning(&format!("warning: {host} is not ready yet: {cause}"));
            }
        });
        join_all(waits).await;
        Ok(())
    }

    fn progress(&self, text: &str) -> Result<(), Failure> {
        self.context.progress(&format!("* {text}"))
    }
}
