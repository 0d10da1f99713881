//! Checks that each server has a good snapshot in the expected location.

use chrono::DateTime;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem};
use k3sup_rs_protocol::snapshots::ServerSnapshotStatus;

use super::cluster_facts::ClusterFacts;
use super::store::best_view;
use super::text::format_duration;
use crate::snapshots::schedule::Schedule;

/// Evaluates built-in servers by their own reports, and K3s servers by the snapshots found on them.
pub(super) fn check(cluster: &ClusterFacts) -> Vec<Problem> {
    let reported = best_view(cluster).into_iter().flat_map(|view| &view.snapshots);
    let observed = cluster.servers().filter_map(|host| host.snapshots.as_ref());
    reported.chain(observed).flat_map(|status| check_server(cluster, status)).collect()
}

fn check_server(cluster: &ClusterFacts, status: &ServerSnapshotStatus) -> Vec<Problem> {
    let age = |taken_unix_s: u64| format_duration(cluster.now_unix_s.saturating_sub(taken_unix_s));
    let local = status.last_unix_s.map_or_else(|| "none".to_owned(), age);
    let value = match status.uploaded_unix_s {
        Some(uploaded) => format!("{local}, in S3 {}", age(uploaded)),
        None => local,
    };
    let to_failure = |warning: String| {
        let message = warning.trim_start_matches(&format!("{}: ", status.node)).to_owned();
        Problem::failure(Check::Snapshots, value.clone(), message).advise(
            Remedy::manual("check the server's snapshot directory and S3 settings")
                .then(Remedy::run("snapshot save --all")),
        )
    };
    // A failure to list S3 does not prove that a snapshot is missing there.
    let confirmed_status = ServerSnapshotStatus { s3_error: None, ..status.clone() };
    let mut findings: Vec<Problem> =
        confirmed_status.warnings().into_iter().map(to_failure).collect();
    if Schedule::parse(&status.schedule).is_ok_and(|it| it.next(&DateTime::UNIX_EPOCH).is_none()) {
        let message = format!("no day matches the snapshot schedule `{}`", status.schedule);
        let finding = Problem::warning(Check::Snapshots, value.clone(), message);
        findings
            .push(finding.advise(Remedy::manual("correct `snapshot.schedule`").then(Remedy::up())));
    }
    if let Some(message) = &status.s3_error {
        let finding = Problem::warning(Check::Snapshots, value.clone(), message);
        findings.push(
            finding.advise("check the server's S3 settings and its connection to the endpoint"),
        );
    }
    if findings.is_empty() {
        findings.push(Problem::passed(Check::Snapshots, value));
    }
    findings.into_iter().map(|finding| finding.on(&status.node)).collect()
}

#[cfg(test)]
mod tests {
    use k3sup_rs_core::problem::Severity;
    use k3sup_rs_protocol::layout::Role;
    use k3sup_rs_protocol::view::ClusterView;

    use super::*;
    use crate::checks::HostObservation;

    #[test]
    fn a_backup_that_is_not_where_it_should_be_is_bad() {
        let status = |node: &str, not_in_s3: Option<&str>| ServerSnapshotStatus {
            node: node.to_owned(),
            last_unix_s: Some(940),
            not_in_s3: not_in_s3.map(str::to_owned),
            ..ServerSnapshotStatus::default()
        };
        let snapshots = vec![status("s1", None), status("s2", Some("S3 refuses"))];
        let view = ClusterView { snapshots, ..ClusterView::default() };
        let server = HostObservation {
            role: Some(Role::Server),
            view: Some(view),
            ..HostObservation::default()
        };
        let cluster =
            ClusterFacts { hosts: vec![server], now_unix_s: 1000, ..ClusterFacts::default() };
        let found = check(&cluster);
        assert_eq!(found[0], Problem::passed(Check::Snapshots, format_duration(60)).on("s1"));
        assert_eq!((found[1].severity, found[1].host()), (Severity::Bad, Some("s2")));
        assert!(found[1].message.starts_with("its newest snapshot is on its own disk only"));
    }
}
