//! The goal of `up`: what it has created or edited serves its new revision.
//!
//! The cluster records these rollouts as pending, so a later run answers for them too.

use std::collections::BTreeSet;
use std::time::Duration;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_kube::manifests::rollout_entries;
use k3sup_rs_kube::rollouts::{
    PACKAGED_DNS, failure_entry, parse_port_entry, port_entry, qualify, replacement_note,
    stranded_entry, subjects,
};
use k3sup_rs_protocol::health::{Applications, Rollout, RolloutState, WorkloadState};
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_protocol::{ApiAction, ApiAnswer, ApiError};
use k3sup_rs_runner::event::Event;
use k3sup_rs_runner::hosts::fleet::FleetHost;
use k3sup_rs_runner::waiter::Waiter;

use super::course::{Course, problem, without_symptoms};
use super::{advice, conclusion, count, describe_applications, dns, stale_addresses};
use crate::Run;
use crate::envelope::Envelope;
use crate::node::settings_of;
use crate::phases::repair::was_broken;
use crate::transaction::{
    Comparison, POLL_INTERVAL, api, compare, ports, report_losses, report_unknown,
};

/// The rollouts for which a run answers.
struct Scope {
    /// The objects and releases of the inventory.
    entries: BTreeSet<String>,
    /// The value of `manifests_no_wait`.
    exemptions: Vec<glob::Pattern>,
    /// Whether the run waits for its rollouts, and fails without them.
    is_binding: bool,
}

/// Returns the `namespace/name` of `Kind namespace/name`.
fn qualified_name(object: &str) -> &str {
    object.rsplit(' ').next().unwrap_or_default()
}

fn with_stranded(entries: impl IntoIterator<Item = String>) -> BTreeSet<String> {
    entries.into_iter().flat_map(|entry| [stranded_entry(&entry), Some(entry)]).flatten().collect()
}

pub(super) fn server_settings<'r>(run: &'r Run<'_>) -> Option<NodeSettings<'r>> {
    run.hosts.iter().find(|host| host.is_server()).map(settings_of)
}

impl Scope {
    fn of(run: &Run<'_>, envelope: &Envelope) -> Self {
        let patterns = server_settings(run).map_or_default(NodeSettings::manifests_no_wait);
        // The pods may be meant for the nodes that the run has left out.
        let is_missing = |name: &String| {
            !run.limit.contains(name) && !run.cluster.is_registered(run.cluster.node_name(name))
        };
        let mut agents = run.fleet.hosts.iter().filter(|host| host.role == Some(Role::Agent));
        let options = &run.context.options;
        let entries = run.cluster.workloads.iter().flat_map(|it| rollout_entries(&it.objects));
        Self {
            entries: with_stranded(entries.chain([PACKAGED_DNS.to_owned()])),
            exemptions: patterns
                .iter()
                .flat_map(|text| text.split_whitespace())
                .flat_map(glob::Pattern::new)
                .collect(),
            is_binding: !options.check
                && !envelope.keeps_changes
                && !options.skip_tags.iter().any(|tag| tag == "workloads")
                && run.hosts.iter().all(|host| !host.is_out)
                && !agents.any(|host| is_missing(&host.name)),
        }
    }

    fn covers(&self, rollout: &Rollout) -> bool {
        subjects(&rollout.entry)
            .chain(rollout.release.as_deref())
            .any(|it| self.entries.contains(it))
    }

    fn is_exempt(&self, object: &str) -> bool {
        let qualified = qualified_name(object);
        let name = qualified.rsplit('/').next().unwrap_or_default();
        self.exemptions.iter().any(|pattern| pattern.matches(qualified) || pattern.matches(name))
    }

    fn exempts(&self, rollout: &Rollout) -> bool {
        [&rollout.entry, &rollout.object]
            .into_iter()
            .chain(&rollout.release)
            .chain(&rollout.backends)
            .any(|it| self.is_exempt(it))
    }

    /// Returns those of `rollouts` that must serve.
    fn select(&self, rollouts: &[Rollout]) -> Vec<Rollout> {
        let is_due = |it: &&Rollout| self.covers(it) && !self.exempts(it);
        rollouts.iter().filter(is_due).cloned().collect()
    }
}

/// Records the open ports of the Services before the run edits objects. If the run fails or is killed, the next
/// one could not otherwise tell a port that has closed from one that was never open.
pub(in crate::envelope) async fn begin(
    run: &mut Run<'_>,
    envelope: &Envelope,
) -> Result<(), Failure> {
    let open = {
        let state = envelope.state.lock();
        let before = state.applications.as_ref().filter(|_| !state.plan.objects.is_empty());
        before.map_or_default(|it| ports::of(&it.workloads, None))
    };
    let entries = open.iter().map(|(address, service)| port_entry(service, address.port()));
    record(run, entries.collect(), BTreeSet::new()).await
}

/// Waits for the pending rollouts, compares the other applications with the start, and concludes the run.
pub(in crate::envelope) async fn observe(
    run: &mut Run<'_>,
    envelope: &Envelope,
) -> Result<(), Failure> {
    let (before, forecast) = {
        let mut state = envelope.state.lock();
        (state.applications.take(), state.forecast_applications.take())
    };
    let mut before = before.unwrap_or_default().workloads;
    let mut has_repaired = run.hosts.iter().any(was_broken);
    let mut has_changed = (run.changed || has_repaired) && !run.context.options.check;
    let mut applications = match forecast {
        _ if !run.cluster.has_kubernetes() => None,
        Some(unchanged) if !has_changed => Some(unchanged),
        _ if run.context.options.check => None,
        _ => api::applications(run).await.ok(),
    };
    let awaits_dns = applications.as_ref().is_some_and(|it| dns::is_due(run, envelope, it));
    let stale = applications.as_ref().map(|it| stale_addresses::targets(run, it));
    let stale = stale.unwrap_or_default();
    let mut awaited = stale_addresses::workloads(&stale);
    awaited.extend(awaits_dns.then(|| PACKAGED_DNS.to_owned()));
    record(run, awaited.clone(), BTreeSet::new()).await?;
    if !stale.is_empty() {
        (has_repaired, has_changed) = (true, !run.context.options.check);
    }
    // What cannot be read may be pending.
    let has_rollouts = !awaited.is_empty()
        || applications
            .as_ref()
            .map_or(!run.context.options.check && run.cluster.has_kubernetes(), |it| {
                !it.rollouts.is_empty()
            });
    if has_rollouts || (has_changed && !before.is_empty()) {
        let hosts = run.hosts.iter().filter(|it| it.is_server() && !it.is_out).take(1);
        let hosts = hosts.map(|host| host.name().to_owned()).collect();
        run.context.emit(&Event::Play { name: "Check the applications".to_owned(), hosts });
        stale_addresses::evict(run, &stale).await?;
        let mut scope = Scope::of(run, envelope);
        scope.entries.extend(awaited);
        before.retain(|it| !scope.is_exempt(&it.name));
        if has_rollouts {
            finish_rollouts(run, envelope, &scope, &before).await?;
        }
        let is_strict = run.hosts.iter().all(|host| !host.is_out);
        let mut comparison = Comparison {
            is_strict,
            has_settled: has_rollouts,
            pruned: pruned(envelope),
            ..Comparison::default()
        };
        let result = compare(run, &before, &mut comparison).await;
        record(run, with_stranded(&comparison.lost & &scope.entries), BTreeSet::new()).await?;
        result?;
        // A Service outside the inventory may select an edited workload, and a node's settings may close a port too.
        if scope.is_binding && !comparison.closed.is_empty() {
            let ports = comparison.closed.iter().map(|(service, port)| port_entry(service, *port));
            record(run, ports.collect(), BTreeSet::new()).await?;
            scope.entries.extend(comparison.closed.into_iter().map(|(service, _)| service));
            finish_rollouts(run, envelope, &scope, &[]).await?;
        }
        applications = match api::applications(run).await {
            Ok(current) => Some(current),
            Err(error) if applications.is_some() => {
                report_unknown(run, &error, scope.is_binding)?;
                None
            }
            // The wait for the rollouts has judged that.
            Err(_) => None,
        };
    }
    if let Some(applications) = &applications {
        warn_of_missed_edits(run, applications);
        let has_started = envelope.state.lock().plan.nodes.contains_key("start");
        if has_changed && (has_started || has_repaired) {
            ports::await_open(run, applications).await?;
        }
    }
    let counts = applications.as_ref().and_then(describe_applications);
    let store_only =
        (!run.cluster.has_kubernetes()).then(|| "only the store, without Kubernetes".to_owned());
    let parts = [Some(describe_hosts(run)), store_only, counts];
    let line = conclusion(run, parts);
    envelope.state.lock().conclusion = (!run.context.options.check).then_some(line);
    Ok(())
}

/// Returns the objects that the plan deletes, as `Kind namespace/name`.
fn pruned(envelope: &Envelope) -> Vec<String> {
    let state = envelope.state.lock();
    state.plan.objects.get("delete").into_iter().flatten().map(|it| qualify(it)).collect()
}

fn warn_of_missed_edits(run: &Run<'_>, applications: &Applications) {
    for warning in applications.outdated.values() {
        run.context.warn(warning.clone());
    }
}

fn describe_hosts(run: &Run<'_>) -> String {
    if let Some(limit) = &run.context.options.limit {
        let mut servers = run.fleet.hosts.iter().filter(|host| host.role == Some(Role::Server));
        let has_objects =
            |host: &FleetHost| ["manifests", "charts"].iter().any(|it| host.vars.get(it).is_some());
        let skips_objects =
            servers.clone().any(has_objects) && !servers.any(|host| run.limit.contains(&host.name));
        let note = if skips_objects {
            "; the manifests and charts were not applied, because no server matches"
        } else {
            ""
        };
        return format!("The hosts that match `{limit}` are up{note}");
    }
    let roles =
        [(Role::Server, "server"), (Role::Agent, "agent"), (Role::LoadBalancer, "load balancer")];
    let counts = roles.into_iter().filter_map(|(role, noun)| {
        let hosts = run.hosts.iter().filter(|host| host.fleet.role == Some(role)).count();
        (hosts > 0).then(|| count(hosts, noun))
    });
    format!("The cluster is up: {}", counts.collect::<Vec<_>>().join(", "))
}

/// Waits for the rollouts of `scope`, and removes the finished ones from the cluster's record. If one
/// fails, this also reports what else has served `before`, and no longer does.
async fn finish_rollouts(
    run: &mut Run<'_>,
    envelope: &Envelope,
    scope: &Scope,
    before: &[WorkloadState],
) -> Result<(), Failure> {
    let (applications, due) = match wait(run, scope).await? {
        Ok(observation) => observation,
        Err(error) => return report_unknown(run, &error, scope.is_binding),
    };
    let all = &applications.rollouts;
    let mut finished: BTreeSet<String> = all.iter().map(|it| it.entry.clone()).collect();
    // An entry that this inventory lacks stays while its object does not serve: the file may be missing by accident.
    let foreign = all.iter().filter(|it| !scope.covers(it));
    for rollout in foreign.chain(due.iter().filter(|_| !envelope.keeps_changes)) {
        // Only a wait shows that a pod stays ready.
        let is_unfinished = problem(rollout).is_some() || rollout.is_untested;
        if is_unfinished || !(scope.is_binding || envelope.keeps_changes) {
            finished.remove(&rollout.entry);
        }
    }
    // A port that is open may only be served by pods that an unfinished rollout has yet to replace.
    if !envelope.keeps_changes && due.iter().any(|it| problem(it).is_some()) {
        finished.retain(|entry| parse_port_entry(entry).is_none());
    }
    let failures = due.iter().filter(|it| it.has_failure && problem(it).is_some());
    let failures = failures.filter(|_| !envelope.keeps_changes);
    let failures: BTreeSet<String> = failures.filter_map(|it| failure_entry(&it.object)).collect();
    finished.retain(|entry| !failures.contains(entry));
    record(run, failures, finished).await?;
    for rollout in &due {
        if let RolloutState::Degraded(text) = &rollout.state {
            run.context.warn(text.clone());
        }
    }
    let failed = without_symptoms(&due);
    if scope.is_binding && failed.iter().any(|it| !it.is_optional) {
        let mut others = before.to_vec();
        others.retain(|workload| failed.iter().all(|it| it.object != workload.name));
        report_losses(run, &others).await;
        // The edit that they have missed may be the correction.
        warn_of_missed_edits(run, &applications);
        return Err(failure(run, &failed).await);
    }
    let prefix = if envelope.keeps_changes {
        "the change is kept, although"
    } else {
        "a rollout is unfinished:"
    };
    for text in failed.into_iter().filter_map(problem) {
        run.context.warn(format!("{prefix} {text}"));
    }
    Ok(())
}

/// Returns the last observation, and those of its rollouts that must serve.
async fn wait(
    run: &mut Run<'_>,
    scope: &Scope,
) -> Result<Result<(Applications, Vec<Rollout>), ApiError>, Failure> {
    run.context.emit(&Event::Task { name: "Wait for the rollouts".to_owned(), handler: false });
    let seconds = server_settings(run).and_then(NodeSettings::manifests_timeout);
    let mut course = Course::new(Duration::from_secs(seconds.unwrap_or_default()));
    let mut waiter = Waiter::new("the applications", Duration::MAX, POLL_INTERVAL);
    loop {
        let observation = api::applications(run).await;
        let all = observation.as_ref().map_or(&[][..], |it| &it.rollouts);
        for rollout in all.iter().filter(|it| scope.covers(it)) {
            replace_stuck_pod(run, rollout).await?;
        }
        let mut due = scope.select(all);
        if scope.is_binding {
            test_ports(run, &mut due).await;
        }
        if !scope.is_binding
            || course.is_over(observation.is_ok().then_some(&due), waiter.elapsed())
        {
            return Ok(observation.map(|applications| (applications, due)));
        }
        let reason = match &observation {
            Ok(_) => due.iter().find_map(problem).unwrap_or("their new pods may still end"),
            Err(error) => &error.message,
        };
        api::await_pod_change(run, &mut waiter, reason, POLL_INTERVAL / 2).await?;
    }
}

async fn replace_stuck_pod(run: &mut Run<'_>, rollout: &Rollout) -> Result<(), Failure> {
    let Some(pod) = rollout.stuck_pod.as_ref().filter(|_| !run.context.options.check) else {
        return Ok(());
    };
    run.lock.acquire(&run.context, &mut run.hosts).await?;
    // The next observation shows a pod that is still there.
    if api::perform(run, ApiAction::ReplaceStuckPod(rollout.object.clone())).await
        == Ok(ApiAnswer::Flag(true))
    {
        run.changed = true;
        run.context.warn(replacement_note(&rollout.object, pod));
    }
    Ok(())
}

/// Marks a Service as pending if none of its ports is open, or one is closed that its pods do not
/// declare. An application need not listen on all the ports that it declares.
async fn test_ports(run: &mut Run<'_>, rollouts: &mut [Rollout]) {
    let all = rollouts.iter().flat_map(|it| it.ports.keys().map(|port| (*port, it.object.clone())));
    let all: ports::Ports = all.collect();
    let Some(client) = ports::client(run) else { return };
    let closed = ports::closed(run, client, &all, all.clone()).await;
    for rollout in rollouts {
        let is_down = rollout.ports.keys().all(|port| closed.contains_key(port));
        let mut suspects = rollout.ports.iter().filter(|(_, is_doubtful)| is_down || **is_doubtful);
        if let Some(text) = suspects.find_map(|(port, _)| closed.get(port)) {
            let text = format!(
                "{text}; check its `targetPort`, and that its pods listen on more than localhost"
            );
            rollout.state = if rollout.is_optional {
                RolloutState::Degraded(text)
            } else {
                RolloutState::Pending(text)
            };
        }
    }
}

async fn failure(run: &mut Run<'_>, failed: &[&Rollout]) -> Failure {
    // A Service has an entry for each closed port, besides its own.
    let (mut seen, mut lines) = (BTreeSet::new(), Vec::new());
    for rollout in failed {
        let Some(text) = problem(rollout).filter(|text| seen.insert(*text)) else { continue };
        lines.push(text.to_owned());
        if let Some(path) = &rollout.crash_log {
            let log =
                api::text(run, path).await.unwrap_or_else(|error| format!("(no log: {error})"));
            // A secret may span several lines.
            let log = run.context.masker.mask(&log);
            lines.extend(log.lines().map(|line| format!("  | {line}")));
        }
    }
    let message =
        format!("everything was applied, but not everything serves\n{}", lines.join("\n"));
    let mask = |text: &str| run.context.masker.mask(text);
    let hints = advice::hints(failed).iter().map(|hint| mask(hint)).collect();
    Failure { code: ExitCode::HostFailed, message: mask(&message), hints }
}

/// Edits the cluster's record. If that fails, the next run only looks at more or fewer objects.
async fn record(
    run: &mut Run<'_>,
    pending: BTreeSet<String>,
    finished: BTreeSet<String>,
) -> Result<(), Failure> {
    if run.context.options.check || (pending.is_empty() && finished.is_empty()) {
        return Ok(());
    }
    run.lock.acquire(&run.context, &mut run.hosts).await?;
    if let Err(error) = api::perform(run, ApiAction::RecordRollouts { pending, finished }).await {
        run.context.warn(format!("cannot update the record of the rollouts: {error}"));
    }
    Ok(())
}
