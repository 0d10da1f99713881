//! Checks the data on the servers' disks, the number of servers, and that their settings match. A
//! host whose `lost` field is set was unreachable, so its disk is not checked.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem};
use k3sup_rs_protocol::view::{Datastore, DiskView};

use super::cluster_facts::{ClusterFacts, HostObservation};
use crate::safety::SafetyRule;

/// Runs all checks of this module.
pub(super) fn check(cluster: &ClusterFacts) -> Vec<Problem> {
    let inspected = cluster.servers().filter(|host| host.lost.is_none());
    let mut findings: Vec<Problem> =
        inspected.map(|host| check_existing_data(cluster, host)).collect();
    findings.extend(cluster.safety.iter().filter_map(from_safety_finding));
    let has = |check: Check| findings.iter().any(|finding| finding.check == check);
    if !has(Check::Servers) {
        let count = cluster.servers().count();
        findings.push(Problem::passed(Check::Servers, count.to_string()));
    }
    findings.extend(cluster.differences.iter().map(|difference| {
        Problem::failure(Check::Settings, "different", difference.clone()).advise(
            "set the setting once for the group `servers` in the inventory, not on \
                 individual hosts",
        )
    }));
    if cluster.differences.is_empty() {
        findings.push(Problem::passed(Check::Settings, "equal"));
    }
    findings
}

fn check_existing_data(cluster: &ClusterFacts, host: &HostObservation) -> Problem {
    let Some(disk) = &host.disk else {
        return Problem::passed(Check::Data, "none").on(&host.name);
    };
    let value = describe_data(disk);
    let foreign = cluster.ca_hash.as_ref().zip(disk.ca_hash.as_ref());
    let foreign =
        foreign.is_some_and(|(token_hash, disk_hash)| token_hash != disk_hash) && !disk.removed;
    if foreign {
        let message = format!(
            "{} holds data of another cluster ({}), which does not match the token",
            host.data_dir, disk.cluster_id
        );
        let reset = Remedy::run(&format!("reset --limit {}", host.name));
        let action = Remedy::manual("use the inventory and token of that cluster")
            .or(reset.when("its data is no longer needed"));
        return Problem::failure(Check::Data, value, message).advise(action).on(&host.name);
    }
    Problem::passed(Check::Data, value).on(&host.name)
}

fn describe_data(disk: &DiskView) -> String {
    match disk.datastore {
        Datastore::Sqlite => "SQLite".to_owned(),
        Datastore::Dqlite => "Dqlite".to_owned(),
        Datastore::Etcd if disk.removed => "removed member".to_owned(),
        Datastore::Etcd if disk.cluster_id.is_empty() => "unfinished".to_owned(),
        Datastore::Etcd => {
            format!("cluster {}", disk.cluster_id.get(..8).unwrap_or(&disk.cluster_id))
        }
    }
}

/// Converts a bootstrap safety finding. Unreachable hosts are reported by another check.
fn from_safety_finding(finding: &Problem<SafetyRule>) -> Option<Problem> {
    let check = match finding.check {
        SafetyRule::LeftOut => return None,
        SafetyRule::EvenServers | SafetyRule::SingleServer => Check::Servers,
        SafetyRule::QuorumLost => Check::Quorum,
        SafetyRule::UnknownMember => Check::Members,
        _ => Check::Data,
    };
    let mut problem = finding.clone().under(check).with_value(finding.check.name());
    if check == Check::Members && problem.remedy.is_empty() {
        problem = problem.advise("add its host to the inventory, which may be an outdated copy");
    }
    Some(problem)
}

#[cfg(test)]
mod tests {
    use k3sup_rs_core::error::ExitCode;
    use k3sup_rs_core::problem::{Severity, exit_code};
    use k3sup_rs_protocol::layout::Role;

    use super::*;

    fn server(name: &str, disk: Option<DiskView>) -> HostObservation {
        HostObservation {
            name: name.to_owned(),
            role: Some(Role::Server),
            disk,
            ..HostObservation::default()
        }
    }

    fn disk(cluster: &str, ca: &str) -> DiskView {
        DiskView {
            cluster_id: cluster.to_owned(),
            ca_hash: Some(ca.to_owned()),
            ..DiskView::default()
        }
    }

    fn one(cluster: &ClusterFacts, check: Check) -> Problem {
        super::check(cluster).into_iter().find(|found| found.check == check).unwrap()
    }

    #[test]
    fn data_is_described_by_its_kind() {
        let removed = DiskView { removed: true, ..disk("c1", "x") };
        let dqlite = DiskView { datastore: Datastore::Dqlite, ..DiskView::default() };
        for (disk, expected) in [
            (None, "none"),
            (Some(disk("0123456789", "x")), "cluster 01234567"),
            (Some(DiskView::default()), "unfinished"),
            (Some(removed), "removed member"),
            (Some(dqlite), "Dqlite"),
        ] {
            let cluster =
                ClusterFacts { hosts: vec![server("s1", disk)], ..ClusterFacts::default() };
            assert_eq!(one(&cluster, Check::Data).value, expected);
        }
    }

    #[test]
    fn another_clusters_data_is_refused_and_cannot_be_forced() {
        let hosts = vec![server("s1", Some(disk("c1", "aa")))];
        let mut cluster =
            ClusterFacts { hosts, ca_hash: Some("aa".to_owned()), ..ClusterFacts::default() };
        assert_eq!(one(&cluster, Check::Data).severity, Severity::Good);
        cluster.ca_hash = Some("bb".to_owned());
        let found = one(&cluster, Check::Data);
        assert!(found.stops(true));
        assert_eq!(exit_code([&found]), ExitCode::Refused);
        assert!(found.message.contains("another cluster (c1)"), "{}", found.message);
        cluster.hosts[0].disk.as_mut().unwrap().removed = true;
        assert_eq!(
            one(&cluster, Check::Data).severity,
            Severity::Good,
            "a removed member belongs to no cluster"
        );
    }

    #[test]
    fn safety_rules_map_to_checks() {
        let finding = |rule: SafetyRule| rule.violated("words").advise("advice");
        for (rule, expected) in [
            (SafetyRule::EvenServers, Some((Check::Servers, Severity::Warning))),
            (SafetyRule::SingleServer, Some((Check::Servers, Severity::Warning))),
            (SafetyRule::UnknownMember, Some((Check::Members, Severity::Warning))),
            (SafetyRule::QuorumLost, Some((Check::Quorum, Severity::Bad))),
            (SafetyRule::TwoClusters, Some((Check::Data, Severity::Bad))),
            (SafetyRule::UnsupportedData, Some((Check::Data, Severity::Bad))),
            (SafetyRule::MayHaveData, Some((Check::Data, Severity::Bad))),
            (SafetyRule::LeftOut, None),
        ] {
            let found = from_safety_finding(&finding(rule));
            assert_eq!(found.as_ref().map(|found| (found.check, found.severity)), expected);
            assert!(found.is_none_or(|found| found.remedy == Remedy::manual("advice")));
        }
    }

    #[test]
    fn different_settings_are_wrong_input() {
        let hosts = vec![server("s1", None)];
        let mut cluster = ClusterFacts { hosts, ..ClusterFacts::default() };
        assert_eq!(one(&cluster, Check::Settings).value, "equal");
        cluster.differences =
            vec!["`service-cidr` must be equal on all servers: a on s1".to_owned()];
        let found = one(&cluster, Check::Settings);
        assert!(found.stops(true));
        assert_eq!(exit_code([&found]), ExitCode::BadInput);
    }
}
