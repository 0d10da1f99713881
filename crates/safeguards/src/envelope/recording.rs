//! Takes the lock, and writes the hosts' records at the start and at the end of a command.
//!
//! A record that cannot be written is a warning: the command may be the repair of a full disk.

use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

use k3sup_rs_cluster::snapshots::CHANGE_SAFETY_RETENTION;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::risk::Risk;
use k3sup_rs_protocol::Change;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_runner::operator::owner;

use super::goal::Goal;
use super::history::{History, OperationRecord};
use super::identity::HostIdentity;
use super::observation::{Depth, Observation, observe};
use super::spec::{IdentityPolicy, SettingsPolicy, SnapshotPolicy};
use super::{Envelope, SafetySnapshot, State};
use crate::observe::ClusterRun as _;
use crate::phases::has_phase;
use crate::phases::repair::gets_release;
use crate::rules;
use crate::{Phase, Run};

/// The number of lines of a plan that the history keeps.
const CHANGES_MAX: usize = 50;

pub(super) fn now_unix_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl Envelope {
    /// Returns the part of the cluster to which the command is confined.
    pub(super) fn scope(&self, run: &Run<'_>) -> Option<String> {
        self.subject.clone().or_else(|| run.context.options.limit.clone())
    }

    fn is_recorded(&self, run: &Run<'_>) -> bool {
        self.spec.is_recorded() && !run.context.options.check && !self.targets_only_strangers()
    }

    /// Returns the command with its arguments, including `--limit`.
    pub(super) fn repeatable_line(&self, run: &Run<'_>) -> String {
        let limit = run.context.options.limit.as_deref().map(shell_words::quote);
        let limit = limit.map_or_default(|pattern| format!(" --limit {pattern}"));
        format!("{}{limit}", self.command_line)
    }

    fn entry(&self, run: &Run<'_>, state: &State, exit: Option<ExitCode>) -> OperationRecord {
        let started = state.history.operations.iter().find(|it| it.id == self.id);
        let is_undone =
            run.policy.transactions.is_undone && state.plan.nodes.keys().eq([&"restart"]);
        OperationRecord {
            id: self.id.clone(),
            command: self.spec.command.to_owned(),
            command_line: self.repeatable_line(run),
            scope: self.scope(run),
            by: owner(),
            started_unix_s: started.map_or_else(now_unix_s, |it| it.started_unix_s),
            ended_unix_s: now_unix_s(),
            exit: exit.map(|code| code as u8),
            is_unfinished: exit != Some(ExitCode::Ok) && !is_undone,
            commit: state.inputs.as_ref().and_then(|it| Some(it.commit.as_ref()?.to_string())),
            changes: state.plan.lines().into_iter().take(CHANGES_MAX).collect(),
            longest_turn_s: state.turns.longest_s,
            finished_hosts: started
                .filter(|_| exit != Some(ExitCode::Ok))
                .map_or_default(|it| it.finished_hosts.clone()),
        }
    }
}

/// Takes the lock, saves the snapshot, and records the start. Does nothing in check mode.
pub(super) async fn start(
    run: &mut Run<'_>,
    envelope: &Envelope,
    snapshot: &dyn SafetySnapshot,
) -> Result<(), Failure> {
    if run.context.options.check || envelope.state.lock().has_started {
        return Ok(());
    }
    let is_serving =
        run.best_view().is_some_and(|it| it.leader_id.is_some() && !it.members.is_empty());
    run.lock.acquire(&run.context, &mut run.hosts).await?;
    envelope.state.lock().locks.extend(run.lock.paths(&run.hosts));
    if !envelope.is_recorded(run) {
        let spec = envelope.spec;
        if !spec.is_recorded()
            && matches!(spec.snapshot(), SnapshotPolicy::IfPossible | SnapshotPolicy::Required)
        {
            if is_serving {
                save_snapshot(run, envelope, snapshot).await?;
            } else {
                run.context
                    .warn("no snapshot is saved, because the store has no leader".to_owned());
            }
        }
        return Ok(());
    }
    if is_serving && envelope.spec.identity != IdentityPolicy::Erases {
        let edits_objects = !envelope.state.lock().plan.objects.is_empty();
        let applications = crate::transaction::baseline(run, edits_objects).await?;
        envelope.state.lock().applications = applications;
    }
    observe(run, Depth::Files).await;
    let observation = Observation::of(run);
    let (entry, needs_snapshot) = {
        let state = envelope.state.lock();
        require_unchanged(run, &state.history, &observation.history().0)?;
        let entry = envelope.entry(run, &state, None);
        // Only the snapshot of the first attempt shows the cluster before any of the changes.
        let spares_first = state.history.attempts(&entry.command_line) < CHANGE_SAFETY_RETENTION;
        let needs_snapshot = match envelope.spec.snapshot() {
            SnapshotPolicy::IfPossible | SnapshotPolicy::Required => spares_first,
            SnapshotPolicy::IfDestructive => state.plan.is_destructive,
            SnapshotPolicy::Never => false,
        };
        (entry, needs_snapshot)
    };
    // A run that ends at its snapshot must not count as an attempt.
    if needs_snapshot && is_serving {
        save_snapshot(run, envelope, snapshot).await?;
    } else if needs_snapshot && upgrades_a_server(run, envelope) {
        let message = "an upgrade cannot be undone, and no snapshot is saved of SQLite or an external datastore";
        let refusal = Problem::new(message, Remedy::manual("back up the datastore yourself"));
        rules::enforce(run, [refusal.nothing_changed().accepted_as(Risk::NoSnapshot)])?;
    }
    {
        let mut state = envelope.state.lock();
        state.history.record(entry);
        state.history.serial = state.history.serial.saturating_add(1);
        state.has_started = true;
    }
    write(run, changes(run, envelope, &observation, false)).await;
    Ok(())
}

/// Only `up` installs the inventory's release on a working node.
fn upgrades_a_server(run: &Run<'_>, envelope: &Envelope) -> bool {
    envelope.spec.goal == Goal::Deployed
        && run.hosts.iter().any(|host| host.is_server() && gets_release(run, host))
}

async fn save_snapshot(
    run: &Run<'_>,
    envelope: &Envelope,
    snapshot: &dyn SafetySnapshot,
) -> Result<(), Failure> {
    let Err(failure) = snapshot.save().await else { return Ok(()) };
    let message = format!("no snapshot could be saved first: {}", failure.message);
    if envelope.spec.snapshot() == SnapshotPolicy::IfPossible {
        run.context.warn(message);
        return Ok(());
    }
    let repair = Remedy::manual("remove that cause").then_again();
    let refusal = Problem::new(run.context.masker.mask(&message), repair).nothing_changed();
    rules::enforce(run, [refusal.accepted_as(Risk::NoSnapshot)])
}

/// Refuses to carry out a plan that predates another operator's change.
fn require_unchanged(run: &Run<'_>, planned: &History, current: &History) -> Result<(), Failure> {
    let is_new = |it: &&OperationRecord| {
        current.serial > planned.serial && planned.operations.last() != Some(it)
    };
    let Some(OperationRecord { command_line, by, .. }) = current.operations.last().filter(is_new)
    else {
        return Ok(());
    };
    let message = format!("{by} has run `{command_line}` since this command inspected the cluster");
    Err(Failure::new(ExitCode::Locked, run.context.masker.mask(&message))
        .hint("nothing was changed; run the same command again"))
}

/// Returns `history` with the result of the command.
fn concluded(run: &Run<'_>, envelope: &Envelope, history: &History, exit: ExitCode) -> History {
    let (state, mut next) = (envelope.state.lock(), history.clone());
    let entry = envelope.entry(run, &state, Some(exit));
    let options = &run.context.options;
    let has_all_tasks = options.tags.is_empty() && options.skip_tags.is_empty();
    if exit == ExitCode::Ok && has_all_tasks {
        next.complete_with(&entry, &state.disrupted);
        if !state.converged.is_empty() {
            next.complete_up();
        }
    }
    let has_effect = state.has_changed || (exit == ExitCode::Ok && !state.plan.is_empty());
    if has_effect {
        next.record(entry);
    } else {
        next.forget(&envelope.id);
    }
    let applies_all = envelope.spec.settings == SettingsPolicy::Record;
    let records_inputs =
        (applies_all || !state.converged.is_empty()) && (has_effect || exit == ExitCode::Ok);
    if let Some(inputs) = state.inputs.as_ref().filter(|_| records_inputs) {
        let is_done = has_all_tasks
            && (state.is_applied || matches!(exit, ExitCode::Ok | ExitCode::Unreachable));
        let own = targets(run).filter(|_| applies_all);
        let done = own.chain(state.converged.iter().map(String::as_str));
        let done: BTreeSet<&str> = done.filter(|_| is_done).collect();
        let nodes = run.fleet.hosts.iter().filter(|host| host.role.is_some());
        let pending =
            nodes.map(|host| host.name.as_str()).filter(|it| !done.contains(it)).collect();
        let applied = inputs.merged_with(history.applied.as_ref(), &pending);
        if has_effect || history.applied.as_ref().is_none_or(|it| !it.has_inputs_of(&applied)) {
            next.applied = Some(applied);
        }
    }
    if let (SettingsPolicy::RecordOne(name), Some(inputs), Some(applied), ExitCode::Ok) =
        (envelope.spec.settings, &state.inputs, &mut next.applied, exit)
    {
        applied.take_setting(inputs, name);
    }
    if next != *history {
        next.serial = next.serial.saturating_add(1);
    }
    next
}

/// Records the end of a command that consists of one playbook.
pub(super) async fn finish_playbook(
    run: &mut Run<'_>,
    envelope: &Envelope,
    failure: Option<&Failure>,
) {
    let is_out = |host: &&HostRun| !host.observe_only && (host.is_out || host.flow.is_dead());
    let is_lost = run.hosts.iter().filter(is_out).map(|host| host.lost_reason.is_some()).min();
    let exit = match (failure, is_lost) {
        (Some(failure), _) => failure.code,
        (None, Some(true)) if run.remaining_plays.is_empty() => ExitCode::Unreachable,
        (None, Some(_)) => ExitCode::HostFailed,
        (None, None) => ExitCode::Ok,
    };
    let (observed, history, has_started) = {
        let mut state = envelope.state.lock();
        state.has_changed = run.changed;
        (state.observed.clone(), state.history.clone(), state.has_started)
    };
    let stamps = run.changed || matches!(exit, ExitCode::Ok | ExitCode::Unreachable);
    let has_news = || {
        concluded(run, envelope, &history, exit) != history
            || changes(run, envelope, &observed, true).iter().any(|it| !it.is_empty())
    };
    if envelope.is_recorded(run) && (has_started || (stamps && has_news())) {
        match run.lock.acquire(&run.context, &mut run.hosts).await {
            Ok(()) => finish(run, envelope, exit, stamps).await,
            Err(failure) => {
                run.context.warn(format!("the run is not recorded: {}", failure.message));
            }
        }
    }
    envelope.state.lock().locks.clear();
}

/// Records the result under the lock. With `stamps`, hosts that have no records get them.
pub(super) async fn finish(run: &mut Run<'_>, envelope: &Envelope, exit: ExitCode, stamps: bool) {
    // A host whose task has failed must still learn the result.
    let were_out: Vec<bool> = run.hosts.iter().map(|host| host.is_out).collect();
    for host in &mut run.hosts {
        host.is_out &= !host.is_connected();
    }
    observe(run, Depth::Files).await;
    let mut observation = Observation::of(run);
    for (host, was_out) in run.hosts.iter_mut().zip(were_out) {
        host.is_out |= was_out;
    }
    let known = envelope.state.lock().history.clone();
    let history = std::cmp::max_by_key(observation.history().0, known, |it| it.serial);
    let history = concluded(run, envelope, &history, exit);
    envelope.state.lock().history = history;
    observation.records.retain(|_, records| stamps || records.history.is_some());
    write(run, changes(run, envelope, &observation, stamps)).await;
}

/// Returns the hosts that have taken part in the whole run.
fn targets<'a>(run: &'a Run<'_>) -> impl Iterator<Item = &'a str> {
    run.hosts.iter().filter(|it| !it.observe_only && !it.is_out).map(HostRun::name)
}

/// Gives the hosts that one step of a command has set up their records.
pub(super) async fn finish_step(run: &mut Run<'_>, envelope: &Envelope, has_succeeded: bool) {
    let is_up = has_phase(run, Phase::CheckBootstrap) && has_phase(run, Phase::ReadWorkloads);
    let has_applied = has_succeeded && is_up && !run.context.options.check;
    if has_applied && matches!(envelope.spec.goal, Goal::Removed | Goal::Replaced) {
        envelope.state.lock().converged.extend(targets(run).map(str::to_owned));
    }
    if !run.changed || !envelope.is_recorded(run) {
        return;
    }
    envelope.state.lock().has_changed = true;
    if has_phase(run, Phase::CheckBootstrap) {
        observe(run, Depth::Files).await;
        write(run, changes(run, envelope, &Observation::of(run), true)).await;
    }
}

/// Returns the changes that bring the records of each host up to date.
pub(super) fn changes(
    run: &Run<'_>,
    envelope: &Envelope,
    observation: &Observation,
    stamps: bool,
) -> Vec<Vec<Change>> {
    let state = envelope.state.lock();
    let of_host = |host: &HostRun| {
        let (name, role) = (host.name(), host.fleet.role?);
        let is_set_up = match role {
            Role::LoadBalancer => run.remaining_plays.is_empty() && !host.is_out,
            _ => observation.installed.contains(name),
        };
        let records = observation.records.get(name).filter(|_| is_set_up)?;
        let node = observation.node_names.get(name)?.clone();
        let cluster = state.cluster.clone().filter(|_| stamps);
        let identity = cluster.map(|cluster| HostIdentity { cluster, node, role });
        let history = host.is_server().then_some((&state.history, &state.digest_key));
        Some(records.changes(host, identity.as_ref(), history))
    };
    run.hosts.iter().map(|host| of_host(host).unwrap_or_default()).collect()
}

pub(super) async fn write(run: &mut Run<'_>, changes: Vec<Vec<Change>>) {
    let context = &run.context;
    let hosts = run.hosts.iter_mut().zip(changes).filter(|(_, changes)| !changes.is_empty());
    let tasks = hosts.map(async |(host, changes)| {
        let user = host.writing_user();
        let error = match host.apply_idempotent(context, user.as_deref(), changes).await {
            Ok(results) => results.into_iter().find_map(Result::err).map(|error| error.message),
            Err(error) => Some(error.to_string()),
        };
        if let Some(error) = error {
            host.warn_once(context, &format!("cannot write the cluster's records: {error}"));
        }
    });
    context.for_all_hosts(tasks).await;
}
