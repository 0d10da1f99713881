//! Checks the store: quorum, members, learners, lag, alarms and quota. A host's `lost` is the
//! reason that it is unreachable. `Symptoms` holds the findings of earlier checks, which may be the
//! cause of a member's problem.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem, Severity};
use k3sup_rs_core::quorum::{fault_tolerance, quorum};
use k3sup_rs_protocol::view::{ClusterView, MemberView};

use super::cluster_facts::{ClusterFacts, HostObservation};
use super::limits::{
    LAG_BAD, LAG_WARNED, LEARNER_STUCK_AFTER_S, QUOTA_BAD_PERCENT, QUOTA_WARNED_PERCENT,
};
use super::nodes::describe_unresponsive;
use super::symptoms::{SLOWDOWN_CAUSES, Symptoms, cause_suffix};
use super::text::{format_duration, format_size, percent};
use crate::safety::node_of;

/// Runs all checks of this module.
pub(super) fn check(cluster: &ClusterFacts, symptoms: &Symptoms<'_>) -> Vec<Problem> {
    let mut findings = Vec::new();
    match best_view(cluster) {
        None => findings.extend([
            no_response_finding(cluster),
            Problem::unknown(Check::Members, "no server reports the members, alarms and quota"),
        ]),
        // With an external datastore there are no members.
        Some(view) if view.members.is_empty() => {}
        Some(view) => {
            findings.push(voters(view));
            let members = view.members.iter();
            findings
                .extend(members.flat_map(|member| check_member(cluster, view, member, symptoms)));
        }
    }
    findings.extend(alarms(cluster));
    findings.extend(cluster.servers().filter_map(quota));
    findings
}

/// Returns the view of a responding server, preferring a ready one: a server that is cut off in one
/// direction may still see the leader, and all others as down.
pub(super) fn best_view(cluster: &ClusterFacts) -> Option<&ClusterView> {
    let views = || cluster.servers().filter_map(|host| host.view.as_ref());
    crate::split_brain::best_view(views().filter(|view| view.ready).chain(views()))
}

/// Returns the finding for a cluster in which no server responds.
fn no_response_finding(cluster: &ClusterFacts) -> Problem {
    if cluster.servers().all(|host| host.disk.is_none() && host.lost.is_none()) {
        let reason = "no server has data: there is no cluster yet";
        return Problem::unknown(Check::Quorum, reason).advise(Remedy::up());
    }
    let message = if cluster.servers().all(|host| host.lost.is_some()) {
        "no server responds to this control node, so the state of the cluster is not known"
    } else {
        "no server responds: nothing can be read or written"
    };
    Problem::failure(Check::Quorum, "none", message).advise(Remedy::up())
}

fn voters(view: &ClusterView) -> Problem {
    let voters = view.members.iter().filter(|member| member.voter);
    let healthy = voters.clone().filter(|member| member.healthy).count();
    let voters = voters.count();
    let value = format!("{healthy}/{voters}");
    let needed = quorum(voters);
    let voter_summary = format!("{healthy} of {voters} voters are healthy, {needed} are needed");
    match fault_tolerance(voters, healthy) {
        None => {
            Problem::failure(Check::Quorum, value, format!("the quorum is lost: {voter_summary}"))
                .advise(Remedy::up())
        }
        Some(0) if voters > 1 => {
            let message = format!("the cluster cannot survive another failure: {voter_summary}");
            let remedy = if healthy == voters {
                Remedy::manual("add a server to the inventory").then(Remedy::up())
            } else {
                Remedy::up()
            };
            Problem::warning(Check::Quorum, value, message).advise(remedy)
        }
        Some(_) => Problem::passed(Check::Quorum, value),
    }
}

fn check_member(
    cluster: &ClusterFacts,
    view: &ClusterView,
    member: &MemberView,
    symptoms: &Symptoms<'_>,
) -> Vec<Problem> {
    let host = cluster.host_of_member(member);
    let node = host.map_or_else(|| node_of(&member.name), |host| &host.name);
    let mut findings = Vec::new();
    if member.voter {
        findings.push(if member.healthy {
            Problem::passed(Check::Members, "healthy")
        } else {
            member_down_finding(member, host, symptoms)
        });
    } else {
        findings.push(check_learner(cluster, view, member, symptoms));
    }
    findings
        .extend(member.lag.filter(|_| member.healthy).map(|lag| check_lag(node, lag, symptoms)));
    let assign_host = |finding: Problem| if host.is_some() { finding.on(node) } else { finding };
    findings.into_iter().map(assign_host).collect()
}

fn display_name(member: &MemberView) -> &str {
    if member.name.is_empty() { &member.id } else { &member.name }
}

fn member_down_finding(
    member: &MemberView,
    host: Option<&HostObservation>,
    symptoms: &Symptoms<'_>,
) -> Problem {
    let name = display_name(member);
    let (cause, remedy) = match host {
        None => ("its host is not in the inventory".to_owned(), stray_member_remedy(member)),
        Some(host @ HostObservation { lost: Some(reason), .. }) => {
            (format!("its host cannot be reached: {reason}"), super::unreachable_host_action(host))
        }
        Some(host) if host.view.is_none() => {
            (describe_unresponsive(host, symptoms).1, Remedy::up())
        }
        Some(host) => {
            let cause = symptoms.causes_on(&host.name, SLOWDOWN_CAUSES);
            let cause = cause.unwrap_or_else(|| {
                "its node responds locally, but the other members cannot reach it".to_owned()
            });
            (cause, super::installation::restart_remedy(host))
        }
    };
    let message = format!("its member {name} is down: {cause}");
    Problem::failure(Check::Members, "down", message).advise(remedy)
}

/// Returns the advice for an unhealthy member that belongs to no host of the inventory.
fn stray_member_remedy(member: &MemberView) -> Remedy {
    match node_of(&member.name) {
        "" => Remedy::up().or_if(format!(
            "no server has the address {}, remove the member with `etcdctl member remove {}`",
            member.peer_urls.join(", "),
            member.hex_id().unwrap_or(&member.id)
        )),
        node => Remedy::manual(format!("add {node} to the inventory"))
            .then(Remedy::up())
            .or_if(format!("its host is permanently lost, run `k3sup-rs remove {node}` instead")),
    }
}

fn check_learner(
    cluster: &ClusterFacts,
    view: &ClusterView,
    member: &MemberView,
    symptoms: &Symptoms<'_>,
) -> Problem {
    let name = display_name(member);
    let node = node_of(&member.name);
    let age_s = view.nodes.iter().find(|node_view| node_view.name == node);
    let age_s = age_s.map(|node_view| cluster.now_unix_s.saturating_sub(node_view.created_unix_s));
    let remedy = match cluster.host_of_member(member) {
        Some(host) => Remedy::up().or(Remedy::replace(&host.name).when("that fails")),
        None => stray_member_remedy(member),
    };
    if !member.healthy {
        let message = format!("its member {name} is a learner that does not respond: it is stuck");
        return Problem::failure(Check::Learners, "stuck", message).advise(remedy);
    }
    if age_s.is_some_and(|age| age > LEARNER_STUCK_AFTER_S) {
        let cause = symptoms.causes_on(node, SLOWDOWN_CAUSES);
        let message = format!(
            "its member {name} is still a learner, {} entries behind, {} after its node \
                 registered{}",
            member.lag.unwrap_or(0),
            format_duration(age_s.unwrap_or(0)),
            cause_suffix(cause.as_deref())
        );
        return Problem::failure(Check::Learners, "stuck", message).advise(remedy);
    }
    Problem::passed(Check::Learners, "catching up")
}

fn check_lag(node: &str, lag: u64, symptoms: &Symptoms<'_>) -> Problem {
    let value = lag.to_string();
    if lag < LAG_WARNED {
        return Problem::passed(Check::Lag, value);
    }
    let cause = symptoms.causes_on(node, SLOWDOWN_CAUSES);
    let message = format!("its member is {lag} entries behind{}", cause_suffix(cause.as_deref()));
    let finding = if lag < LAG_BAD {
        Problem::warning(Check::Lag, value, message)
    } else {
        Problem::failure(Check::Lag, value, message)
    };
    finding.advise("check again in a minute: a member that was offline catches up automatically")
}

/// Reports each alarm once, however many servers report it.
fn alarms(cluster: &ClusterFacts) -> Vec<Problem> {
    let mut alarms: Vec<&str> = cluster
        .servers()
        .filter_map(|host| host.view.as_ref())
        .flat_map(|view| view.alarms.iter().map(String::as_str))
        .collect();
    alarms.sort_unstable();
    alarms.dedup();
    let finding = |alarm: &&str| {
        let message = format!("the alarm {alarm} is active");
        let result = Problem::failure(Check::Alarms, *alarm, message);
        if alarm.starts_with("NOSPACE") {
            let sizes = cluster.servers().filter_map(|host| host.counters.as_ref());
            let largest = sizes.max_by_key(|counters| counters.store_bytes);
            let evidence = largest.filter(|counters| counters.quota_bytes > 0).map(|counters| {
                let (used, quota) = (counters.store_bytes, counters.quota_bytes);
                format!(": the store uses {} of {}", format_size(used), format_size(quota))
            });
            let message = format!("{}{}", result.message, evidence.unwrap_or_default());
            let result = result.map_message(|_| message);
            return result.advise(Remedy::defrag());
        }
        let mut members = best_view(cluster).into_iter().flat_map(|view| &view.members);
        let member = members.find(|it| it.hex_id().is_some_and(|id| alarm.ends_with(id)));
        let disarm = Remedy::manual("clear the alarm with `etcdctl alarm disarm`");
        match member.and_then(|member| cluster.host_of_member(member)) {
            Some(HostObservation { name, .. }) => result.on(name).advise(
                disarm
                    .then(Remedy::replace(name))
                    .because("its data differs from that of the others"),
            ),
            None => result.advise(disarm),
        }
    };
    let mut result: Vec<Problem> = alarms.iter().map(finding).collect();
    // A K3s that keeps crashing reports no alarms, but its log has the error.
    if best_view(cluster).is_none() && cluster.servers().any(HostObservation::logs_full_store) {
        let message = "the store has reached its quota and refuses all writes (`database space \
                       exceeded` in the servers' logs)";
        result.push(Problem::failure(Check::Alarms, "NOSPACE", message).advise(Remedy::defrag()));
    }
    if result.is_empty() && best_view(cluster).is_some() {
        return vec![Problem::passed(Check::Alarms, "none")];
    }
    result
}

fn quota(host: &HostObservation) -> Option<Problem> {
    let counters = host.counters.as_ref().filter(|counters| counters.quota_bytes > 0)?;
    let used_percent = percent(counters.store_bytes, counters.quota_bytes);
    let value = format!("{used_percent}% of {}", format_size(counters.quota_bytes));
    let severity = match used_percent {
        QUOTA_BAD_PERCENT.. => Severity::Bad,
        QUOTA_WARNED_PERCENT.. => Severity::Warning,
        _ => return Some(Problem::passed(Check::Quota, value).on(&host.name)),
    };
    let message = format!(
        "its store uses {} of its {} quota",
        format_size(counters.store_bytes),
        format_size(counters.quota_bytes)
    );
    let finding = Problem::warning(Check::Quota, value, message).rated(severity);
    let remedy = Remedy::run("defrag")
        .or_if("that frees too little, raise `etcd-arg: [quota-backend-bytes=…]` on all servers");
    Some(finding.advise(remedy).on(&host.name))
}

#[cfg(test)]
mod tests;
