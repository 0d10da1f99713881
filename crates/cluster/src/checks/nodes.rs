//! Checks whether each host's node is running and ready, and if not, why. A host's `lost` is the
//! reason that it is unreachable, and its `last_words` are the last log lines of its service.
//! `Symptoms` holds the findings of earlier checks, which may be the cause.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem};
use k3sup_rs_protocol::layout::{Distribution, Role};
use k3sup_rs_protocol::log_components::{CONTAINERD, component_named_in};

use super::cluster_facts::{ClusterFacts, HostObservation};
use super::inspection::Inspections;
use super::limits::SETTLED_AFTER_S;
use super::machine::is_overloaded;
use super::store::best_view;
use super::symptoms::{OUTAGE_CAUSES, Symptoms, cause_suffix};
use crate::k3s::causes::LogCause;
use crate::k3s::log::{failure_message, reports_leader_loss};
use crate::profile::Profile;

/// The errors and panics of bbolt for a damaged file.
const BOLT_ERRORS: [&str; 7] = [
    "Page expected to be: ",
    "invalid database",
    "checksum error",
    "file size too small",
    "invalid freelist page",
    "invalid page type",
    "freepages: ",
];

/// Returns the findings for each reachable host that should run a node.
pub(super) fn check(
    cluster: &ClusterFacts,
    inspections: &Inspections,
    symptoms: &Symptoms<'_>,
) -> Vec<Problem> {
    let has_node = |host: &&HostObservation| {
        matches!(host.role, Some(Role::Server | Role::Agent)) && host.lost.is_none()
    };
    let hosts = cluster.hosts.iter().filter(has_node);
    let check_host = |host: &HostObservation| {
        let node = check_node(cluster, host, inspections, symptoms);
        let findings =
            std::iter::once(node).chain(further_crashes(host)).chain(check_components(host));
        findings.map(|finding| finding.on(&host.name)).collect::<Vec<_>>()
    };
    hosts.flat_map(check_host).collect()
}

/// Checks the Kubernetes components of a built-in node.
fn check_components(host: &HostObservation) -> Option<Problem> {
    let kubernetes = host.view.as_ref()?.kubernetes.as_ref()?;
    Some(match &kubernetes.problem {
        None => Problem::passed(Check::Kubernetes, &kubernetes.version),
        Some(problem) if is_runtime_database_error(problem) => damaged_runtime(host, problem),
        Some(problem) if problem.contains("address already in use") => {
            let step = format!(
                "on {}, stop the process that has this port (`ss -ltnp` names it)",
                host.name
            );
            Problem::failure(Check::Kubernetes, "unhealthy", problem)
                .advise(Remedy::manual(step).then(Remedy::up()))
        }
        Some(problem) => {
            let mut remedy = remedy_for_unknown_error();
            if is_overloaded(host) {
                remedy = remedy.or_if(format!(
                    "it is only slow, reduce the load on {} instead: its CPUs are overloaded",
                    host.name
                ));
            }
            Problem::failure(Check::Kubernetes, "unhealthy", problem).advise(remedy)
        }
    })
}

/// Reports the components that crash behind the first unhealthy one, which may only be slow.
fn further_crashes(host: &HostObservation) -> Vec<Problem> {
    let components = host.view.iter().flat_map(|it| &it.kubernetes).flat_map(|it| &it.components);
    let unhealthy = components.filter(|it| it.problem.is_some());
    // The kubelet ends without its runtime.
    let lacks_runtime = unhealthy.clone().any(|it| it.name == CONTAINERD);
    let further = unhealthy.skip(1).filter(|it| !(lacks_runtime && it.name == "kubelet"));
    let findings = further.filter_map(|it| {
        let state = if it.crashes > 1 { "keeps crashing" } else { "has crashed" };
        let problem = format!("{} {state}: {}", it.name, it.last_error.as_ref()?);
        Some(if is_runtime_database_error(&problem) {
            damaged_runtime(host, &problem)
        } else {
            Problem::failure(Check::Kubernetes, "unhealthy", problem)
                .advise(remedy_for_unknown_error())
        })
    });
    findings.collect()
}

fn damaged_runtime(host: &HostObservation, problem: &str) -> Problem {
    let step = format!(
        "on {}, run `k3sup-killall.sh` and move {}/agent/containerd aside, which holds only \
         images and containers",
        host.name, host.data_dir
    );
    let message = format!("containerd's database is damaged: {problem}");
    Problem::failure(Check::Kubernetes, "unhealthy", message)
        .advise(Remedy::manual(step).then(Remedy::up()))
}

fn is_runtime_database_error(problem: &str) -> bool {
    component_named_in(problem) == CONTAINERD && is_bolt_error(problem)
}

/// Returns whether a program's `error` means that its bbolt database is damaged.
pub fn is_bolt_error(error: &str) -> bool {
    BOLT_ERRORS.iter().any(|it| error.contains(it))
}

/// Returns the advice for an unhealthy component whose error is not known.
fn remedy_for_unknown_error() -> Remedy {
    Remedy::up().or_if("that fails, remove the cause that this error names on the host")
}

fn check_node(
    cluster: &ClusterFacts,
    host: &HostObservation,
    inspections: &Inspections,
    symptoms: &Symptoms<'_>,
) -> Problem {
    let inspection = inspections.get(&host.name);
    if let Some(pid) = inspection.and_then(|inspection| inspection.frozen_pid) {
        let message =
            format!("its node is frozen and does not respond: process {pid} is suspended");
        return Problem::failure(Check::Node, "silent", message).advise(Remedy::up());
    }
    let (value, message) = match &host.view {
        Some(view) if view.ready => return Problem::passed(Check::Node, "ready"),
        Some(_) if is_stuck_behind(cluster, host) => {
            let message = "its store follows the leader but does not catch up, as when its log was \
                 deleted or its disk was rolled back";
            return Problem::failure(Check::Node, "not ready", message).advise(
                Remedy::replace(&host.name)
                    .or_if("`k3sup-rs status` shows its lag shrinking, wait instead"),
            );
        }
        Some(view) => {
            let reason = view.not_ready_reason.as_deref().unwrap_or("no reason given");
            let cause = cause_suffix(symptoms.causes_on(&host.name, OUTAGE_CAUSES).as_deref());
            ("not ready", format!("its node is not ready: {reason}{cause}"))
        }
        None => {
            let (value, message) = describe_unresponsive(host, symptoms);
            match awaited_servers(cluster, inspections, host).join(", ").as_str() {
                "" => (value, message),
                down => {
                    (value, format!("{message}; likely because it has no leader without {down}"))
                }
            }
        }
    };
    let drop_ins = inspection.map_or_default(|it| it.foreign_drop_ins.as_slice());
    Problem::failure(Check::Node, value, message).advise(repair(cluster, host, drop_ins))
}

/// Returns the servers that are down, if that explains why `host` does not respond. Without a leader,
/// a K3s server answers no request, and exits when its controllers lose their Leases.
pub(super) fn awaited_servers<'a>(
    cluster: &'a ClusterFacts,
    inspections: &Inspections,
    host: &HostObservation,
) -> Vec<&'a str> {
    let is_down = |server: &HostObservation| {
        server.lost.is_some()
            || (server.service.is_some() && !server.is_running())
            || inspections.get(&server.name).is_some_and(|it| it.frozen_pid.is_some())
            || last_failure(server).is_some_and(|line| !reports_leader_loss(line))
    };
    let may_wait = cluster.distribution == Distribution::K3s
        && inspections.get(&host.name).is_some_and(|it| it.has_store)
        && cluster.servers().all(|server| server.view.is_none())
        && !is_down(host);
    cluster.servers().filter(|it| may_wait && is_down(it)).map(|it| it.name.as_str()).collect()
}

/// Returns whether an unready server stays behind although the others have quorum. The leader of an
/// older release never resends entries that a member has acknowledged. K3s's etcd panics instead.
fn is_stuck_behind(cluster: &ClusterFacts, host: &HostObservation) -> bool {
    let (Some(own), Some(counters)) = (&host.view, &host.counters) else { return false };
    let mut members = best_view(cluster).into_iter().flat_map(|view| &view.members);
    let responds =
        |member: &k3sup_rs_protocol::view::MemberView| member.healthy || member.version.is_some();
    cluster.distribution == Distribution::Embedded
        && cluster.has_ready_server()
        && own.leader_id.is_some()
        && cluster.now_unix_s > counters.started_unix_s + SETTLED_AFTER_S
        && members.any(|it| it.id == own.member_id && it.voter && it.lag > Some(0) && responds(it))
}

/// Explains why the node on `host` does not respond. Returns the service state as a short label and
/// as a message.
pub(super) fn describe_unresponsive(
    host: &HostObservation,
    symptoms: &Symptoms<'_>,
) -> (&'static str, String) {
    let service = host.service.clone().unwrap_or_default();
    let (value, description) = if service.active {
        ("silent", "its service is running but does not respond")
    } else if service.starting && last_failure(host).is_some() {
        ("starting", "its service crashes and is restarted")
    } else if service.starting {
        ("starting", "its service is starting and does not respond yet")
    } else if service.failed {
        ("failed", "its service failed")
    } else if service.exists {
        ("stopped", "its service is not running")
    } else {
        ("absent", "it has no node service")
    };
    let cause = symptoms.causes_on(&host.name, OUTAGE_CAUSES);
    let log_note = if host.logs_full_store() {
        "; its log says that the store has reached its quota".to_owned()
    } else {
        last_failure(host).map_or_else(String::new, |line| format!("; it last failed with: {line}"))
    };
    (value, format!("{description}{}{log_note}", cause_suffix(cause.as_deref())))
}

/// Returns the error with which a node keeps failing. The log of one that responds, was
/// stopped, or has been up for a while holds only errors of the past.
pub(super) fn last_failure(host: &HostObservation) -> Option<&str> {
    let service = host.service.as_ref().filter(|_| host.view.is_none())?;
    let times = host.vitals.map(|vitals| vitals.clock_unix_ms).zip(service.active_since_unix_ms);
    if times.is_some_and(|(now, since)| now.saturating_sub(since) > SETTLED_AFTER_S * 1000) {
        return None;
    }
    let log = host.last_words.as_deref().filter(|_| service.failed || host.is_running())?;
    // A process that is killed or cannot be started leaves only systemd's message.
    let exit = || log.lines().rev().find_map(|line| line.split_once(" process exited, "));
    failure_message(log).or_else(|| exit().filter(|_| !service.active).map(|(_, status)| status))
}

/// Returns the advice for a node whose fault no other check explains.
fn repair(cluster: &ClusterFacts, host: &HostObservation, foreign_drop_ins: &[String]) -> Remedy {
    let (name, failure) = (&host.name, last_failure(host));
    let classify = Profile::of(cluster.distribution).classify_log;
    let cause = failure.and_then(classify);
    // With a rejected password, K3s retries instead of exiting.
    let last_line = host.last_words.as_deref().and_then(|log| log.lines().last());
    if [cause, last_line.and_then(classify)].contains(&Some(LogCause::NodePassword)) {
        let installed = host.facts.as_ref().and_then(|it| it.k3s.first());
        let node = installed.and_then(|it| it.setting("node-name")).unwrap_or(name);
        // K3s then accepts the new password at the node's next attempt, and the pods keep running.
        let release = if cluster.distribution == Distribution::K3s {
            Remedy::delete_object("kube-system", "Secret", &format!("{node}.node-password.k3s"))
        } else {
            Remedy::replace(name)
        };
        return release
            .because("it has lost the password that proves its name")
            .or_if("another host has the same name, correct the inventory instead");
    }
    let check_drop_ins = (failure.is_some() && !foreign_drop_ins.is_empty()).then(|| {
        let files = foreign_drop_ins.join(", ");
        Remedy::manual(format!("check {files} on {name}, which `up` does not manage"))
    });
    if let Some(diagnosis) = cause.filter(|_| !host.logs_full_store()).map(LogCause::diagnosis) {
        let remedy = Remedy::manual(format!("{}: {}", diagnosis.cause, diagnosis.remedy));
        let others = check_drop_ins.map(|it| it.when("the cause is not in the inventory"));
        return others.into_iter().fold(remedy, Remedy::or);
    }
    if let Some(remedy) = check_drop_ins {
        return remedy.then(Remedy::up());
    }
    let logs = format!("that fails, `k3sup-rs logs {name}` shows why");
    Remedy::up().or_if(if host.is_running() && cluster.has_ready_server() {
        format!("{logs}, and `k3sup-rs replace {name}` sets the node up with new data")
    } else {
        logs
    })
}

#[cfg(test)]
mod tests {
    use k3sup_rs_core::problem::Severity;
    use k3sup_rs_protocol::ServiceFacts;
    use k3sup_rs_protocol::view::ClusterView;

    use super::*;

    fn host() -> HostObservation {
        HostObservation {
            name: "s1".to_owned(),
            role: Some(Role::Server),
            service_name: "k3sup".to_owned(),
            ..HostObservation::default()
        }
    }

    fn found(host: HostObservation, symptoms: &[Problem]) -> Vec<Problem> {
        let cluster = ClusterFacts { hosts: vec![host], ..ClusterFacts::default() };
        check(&cluster, &Inspections::new(), &Symptoms(symptoms))
    }

    #[test]
    fn a_node_that_is_ready_is_good_and_one_that_is_not_says_why() {
        let view = |ready, reason: Option<&str>| ClusterView {
            ready,
            not_ready_reason: reason.map(str::to_owned),
            ..ClusterView::default()
        };
        let ready = HostObservation { view: Some(view(true, None)), ..host() };
        assert_eq!(found(ready, &[])[0].severity, Severity::Good);
        let waits = HostObservation { view: Some(view(false, Some("no leader"))), ..host() };
        assert_eq!(found(waits, &[])[0].message, "its node is not ready: no leader");
    }

    #[test]
    fn unresponsive_node_is_explained_by_service_log_and_other_findings() {
        let service = |change: fn(&mut ServiceFacts)| {
            let mut facts = ServiceFacts { exists: true, ..ServiceFacts::default() };
            change(&mut facts);
            Some(facts)
        };
        for (service, expected) in [
            (None, "it has no node service"),
            (service(|_| ()), "its service is not running"),
            (service(|facts| facts.failed = true), "its service failed"),
            (service(|facts| facts.starting = true), "its service is starting"),
            (service(|facts| facts.active = true), "its service is running but does not respond"),
        ] {
            let found = found(HostObservation { service, ..host() }, &[]).remove(0);
            assert!(found.message.starts_with(expected), "{}", found.message);
            assert_eq!(found.severity, Severity::Bad);
        }
        let silent = HostObservation {
            service: service(|facts| facts.failed = true),
            last_words: Some("one\nerror: cannot bind\nstopping\n".to_owned()),
            ..host()
        };
        let taken = Problem::failure(Check::Ports, "", "port 2380 is taken by nginx").on("s1");
        let elsewhere = Problem::failure(Check::Ports, "", "port 1 is taken").on("s2");
        let found = found(silent, &[taken, elsewhere]).remove(0);
        assert_eq!(
            found.message,
            "its service failed; likely because port 2380 is taken by nginx; it last failed with: error: \
             cannot bind"
        );
        assert_eq!(
            found.remedy.to_string(),
            "run `k3sup-rs up`. If that fails, `k3sup-rs logs s1` shows why"
        );
    }

    #[test]
    fn the_advice_for_a_component_mentions_an_overload() {
        let mut view = ClusterView::default();
        view.kubernetes.get_or_insert_default().problem = Some("no response".to_owned());
        let mut host = HostObservation { view: Some(view), ..host() };
        host.facts.get_or_insert_default().cpus = 2;
        assert_eq!(
            check_components(&host).unwrap().remedy.to_string(),
            "run `k3sup-rs up`. If that fails, remove the cause that this error names on the host"
        );
        host.vitals.get_or_insert_default().load_milli = 80_000;
        assert!(check_components(&host).unwrap().remedy.to_string().contains("load on s1"));
    }

    #[test]
    fn the_holder_of_a_components_port_must_stop() {
        let mut view = ClusterView::default();
        view.kubernetes.get_or_insert_default().problem =
            Some("listen tcp 127.0.0.1:10259: bind: address already in use".to_owned());
        let found = check_components(&HostObservation { view: Some(view), ..host() }).unwrap();
        assert!(found.remedy.to_string().starts_with("on s1, stop the process"), "{found:?}");
    }

    #[test]
    fn a_damaged_database_of_containerd_is_moved_aside() {
        let mut view = ClusterView::default();
        view.kubernetes.get_or_insert_default().problem =
            Some("containerd is not healthy: invalid database".to_owned());
        let found = check_components(&HostObservation { view: Some(view), ..host() }).unwrap();
        assert!(found.remedy.to_string().contains("/agent/containerd aside"), "{found:?}");
    }

    #[test]
    fn load_balancers_and_unreachable_hosts_are_skipped() {
        assert!(
            found(HostObservation { role: Some(Role::LoadBalancer), ..host() }, &[]).is_empty()
        );
        assert!(found(HostObservation { lost: Some("down".to_owned()), ..host() }, &[]).is_empty());
    }
}
