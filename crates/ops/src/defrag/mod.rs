//! `k3sup-rs defrag`: frees the store's unused space and clears its NOSPACE alarm.

mod checks;
mod members;

use std::sync::Arc;

use futures::future::join_all;
use serde_json::json;

use super::ask;
use super::output::{self, Format, bytes};
use super::target::Target;
use crate::cluster::layout::Distribution;
use crate::error::{ExitCode, Failure};
use crate::ops::operation::ActiveOperation as Work;
use crate::protocol::{Observed, StoreMaintenance};
use crate::run::reach::Reach;
use members::{Member, MemberReport};

/// Which cluster, and how patient to be.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs defrag -i inventory.yaml --check          each member's size and quota; changes nothing
  k3sup-rs defrag -i inventory.yaml                  repair a full store, or shrink one that has grown
  k3sup-rs defrag -i inventory.yaml --yes --output json

Drops the store's history, defragments one member at a time with the leader last, and clears the NOSPACE
alarm. No key is deleted. It also works while K3s keeps crashing because the store is full.

Ends with 1 when the live data alone fills the quota, and with 6 when it would not be safe.")]
pub struct Args {
    #[command(flatten)]
    target: Target,
    /// How long to retry each step while a member is unavailable
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    timeout: u64,
    /// Go on although a voting member is down
    #[arg(long)]
    force: bool,
    /// Only show the members and what would be done; ends with 7
    #[arg(long, short = 'C')]
    check: bool,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
    /// Take the lock although another operator holds it
    #[arg(long)]
    break_lock: bool,
    /// How to show it
    #[arg(long, short, value_enum, default_value_t)]
    output: Format,
}

/// Inspects the members, asks, and repairs the store under the cluster's lock.
pub(super) async fn run(args: Args) -> Result<(), Failure> {
    let inventory = args.target.read()?;
    let reach = Reach::new(&inventory, &args.target.asked()?, false, Arc::new(|_, _| {}))
        .with_binaries(args.target.bin_dir.as_deref());
    let retry_ms = args.timeout.saturating_mul(1000);
    let (mut members, mut problems) = members::find(&inventory, &reach, retry_ms).await?;
    let statuses: Vec<_> = members.iter().map(|member| &member.status).collect();
    problems.extend(checks::preconditions(&statuses, &problems, args.force)?);
    for problem in &problems {
        output::error(&format!("warning: {problem}"));
    }
    let was_full = statuses.iter().any(|status| status.is_full);
    members.sort_by_key(|member| member.status.is_leader);
    if args.output == Format::Text {
        output::line(&plan(&members, was_full))?;
    }
    let mut repair =
        Repair { args: &args, distribution: inventory.distribution, members, was_full };
    let result = if args.check {
        Err(Failure::new(ExitCode::WouldChange, ""))
    } else {
        ask::confirm("Drop the store's history and defragment its members?", args.yes)?;
        let work = Work::begin("defrag", &args.target.inventory, &inventory, args.break_lock)?;
        repair.run_locked(work).await
    };
    if args.output == Format::Json {
        let members: Vec<MemberReport<'_>> = repair.members.iter().map(Member::report).collect();
        output::json(&json!({
            "check": args.check,
            "members": members,
            "was_full": was_full,
            "alarm_cleared": was_full && result.is_ok(),
            "problems": problems,
        }))?;
    }
    result
}

fn plan(members: &[Member], is_full: bool) -> String {
    let mut rows = output::table(["SERVER", "ROLE", "DB SIZE", "IN USE", "QUOTA"]);
    for Member { server, status, .. } in members {
        rows.add_row([
            server.name.clone(),
            if status.is_leader { "leader" } else { "voter" }.to_owned(),
            bytes(status.size_bytes),
            bytes(status.in_use_bytes),
            status.quota_bytes.map_or_else(|| "-".to_owned(), bytes),
        ]);
    }
    let alarm = if is_full { ", clear the NOSPACE alarm" } else { "" };
    let table = output::render(&mut rows);
    format!("{table}\n\nplan: compact, defragment one member at a time in this order{alarm}")
}

/// A repair under way.
struct Repair<'a> {
    args: &'a Args,
    distribution: Distribution,
    /// The voting members that answer, in the order in which they are defragmented.
    members: Vec<Member>,
    was_full: bool,
}

impl Repair<'_> {
    async fn run_locked(&mut self, mut work: Work) -> Result<(), Failure> {
        let result = async {
            for Member { server, .. } in &mut self.members {
                let root = server.lab_root.as_deref().unwrap_or_default();
                work.lock(&server.name, server.session.as_mut(), root).await?;
            }
            self.compact(&mut work).await?;
            self.defragment(&mut work).await?;
            self.clear_alarm(&mut work).await
        };
        let result = result.await;
        for Member { server, .. } in &mut self.members {
            let root = server.lab_root.as_deref().unwrap_or_default();
            work.unlock(server.session.as_mut(), root).await;
        }
        work.end(result)
    }

    /// Compacts, and waits for every member: space that is not yet free would survive defragmenting.
    async fn compact(&mut self, work: &mut Work) -> Result<(), Failure> {
        let revisions = self.members.iter().map(|member| member.status.revision);
        let revision = revisions.max().unwrap_or_default();
        for member in &mut self.members {
            member.apply(work, "compact", StoreMaintenance::Compact { revision }).await?;
        }
        self.progress(&format!("compacted to revision {revision}"))
    }

    async fn defragment(&mut self, work: &mut Work) -> Result<(), Failure> {
        // Only after the compaction is it known how large each new database will be.
        for member in &mut self.members {
            let free_bytes = member.free_bytes().await?;
            checks::room(&member.server.name, &member.status, free_bytes)?;
        }
        for done in 0..self.members.len() {
            let waiting = self.members.get_mut(done..).unwrap_or_default();
            // The leader may have changed since the last step.
            for member in waiting.iter_mut() {
                member.refresh().await?;
            }
            waiting.sort_by_key(|member| member.status.is_leader);
            let Some(member) = waiting.first_mut() else { break };
            member.apply(work, "defragment", StoreMaintenance::Defragment).await?;
            let (before, after) = (bytes(member.initial_bytes), bytes(member.status.size_bytes));
            let text = format!("{}: defragmented from {before} to {after}", member.server.name);
            self.progress(&text)?;
        }
        Ok(())
    }

    async fn clear_alarm(&mut self, work: &mut Work) -> Result<(), Failure> {
        // The alarm may also have been raised meanwhile.
        self.was_full |= self.members.iter().any(|member| member.status.is_full);
        for member in &self.members {
            if let Some(warning) =
                checks::quota(&member.server.name, &member.status, self.distribution)?
            {
                output::error(&format!("warning: {warning}"));
            }
        }
        let Some(member) = self.members.last_mut().filter(|_| self.was_full) else { return Ok(()) };
        let cleared = member.apply(work, "clear the alarm", StoreMaintenance::ClearAlarms).await;
        cleared.map_err(|failure| checks::explain_failed_write(failure, self.distribution))?;
        self.progress("the NOSPACE alarm is cleared: the store accepts writes again")?;
        // A K3s that was crashing needs one more start, which its service manager makes.
        let timeout_ms = self.args.timeout.saturating_mul(1000);
        let waits = self.members.iter_mut().map(|Member { server, .. }| async move {
            let ready = server.read(server.place.ready_read(timeout_ms)).await;
            if let Ok(Observed::Ready(Err(why))) = ready {
                output::error(&format!("warning: {} is not ready yet: {why}", server.name));
            }
        });
        join_all(waits).await;
        Ok(())
    }

    fn progress(&self, text: &str) -> Result<(), Failure> {
        match self.args.output {
            Format::Text => output::line(&format!("* {text}")),
            Format::Json => Ok(()),
        }
    }
}
