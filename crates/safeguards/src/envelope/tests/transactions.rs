//! Tests that `up` commits or undoes a change according to its effect on an application.

use std::os::unix::fs::PermissionsExt as _;

use super::*;
use crate::fake::{FakeApplication, FakeFile, crash_points};

pub(super) const SETTING: &str = "config: {tls-san: [evicting]}";
const TAINT: &str = "node_taints: ['a=b:NoExecute']";

/// Returns a running cluster with the application's two pods on `s1` and `s2`.
pub(super) fn serving(distribution: Distribution, hosts: &[&str]) -> Project {
    let mut project = Project::new(distribution, hosts);
    if distribution == Distribution::Embedded {
        for name in ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl"] {
            project.write(name, "#!/bin/sh\necho Kubernetes v1.34.3");
            std::fs::set_permissions(project.path(name), std::fs::Permissions::from_mode(0o755))
                .unwrap();
            for host in hosts {
                let file = FakeFile { content: Some("".into()), mode: 0o755 };
                project
                    .world()
                    .host(host)
                    .files
                    .insert(project.path(name).display().to_string(), file);
                let lib = project.world().layout(host).bin_dir.replace("/bin", "/lib");
                let path = format!("{lib}/k3sup/kubernetes/v1.34.3/{name}");
                project.world().commands.insert(path, (0, "Kubernetes v1.34.3".to_owned()));
            }
        }
        let release = format!(
            "prod\n    kubernetes_version: v1.34.3\n    kubernetes_bin_dir: {}",
            project.dir.path().display()
        );
        project.edit("inventory.yaml", "prod", &release);
    }
    project.write(SITE, "{}");
    project.up().unwrap();
    let ready_on = vec!["s1".to_owned(), "s2".to_owned()];
    project.world().application =
        Some(FakeApplication { replicas: 2, ready_on, ..FakeApplication::default() });
    project
}

impl Project {
    pub(super) fn application(&self) -> FakeApplication {
        self.world().application.clone().unwrap()
    }

    pub(super) fn fill(&self, node: &str) {
        self.world().application.as_mut().unwrap().full.insert(node.to_owned());
    }

    pub(super) fn succeeds(&mut self) -> bool {
        self.try_up()
            .is_ok_and(|summary| summary.failed.is_empty() && summary.unreachable.is_empty())
    }

    /// Asserts that the application has always served, and that no transaction has left a trace.
    #[track_caller]
    pub(super) fn assert_unharmed(&self, case: &str) {
        let (application, world) = (self.application(), self.world());
        let FakeApplication { ready_on, cordoned, was_down, .. } = &application;
        assert!(ready_on.len() == 2 && cordoned.is_empty() && !was_down, "{case}: {application:?}");
        let mut paths = world.hosts.values().flat_map(|host| host.files.keys());
        let trace =
            paths.find(|it| it.contains("k3sup-transaction") || it.contains("k3sup-previous"));
        assert_eq!(trace, None, "{case}");
    }
}

/// The built-in nodes of in-memory hosts have no kubelet, and so no taints.
const CASES: [(Distribution, &str); 3] =
    [(Distribution::Embedded, SETTING), (Distribution::K3s, SETTING), (Distribution::K3s, TAINT)];

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_change_that_drives_pods_from_node_to_node_stops_before_the_last() {
    for (distribution, edit) in CASES {
        let mut project = serving(distribution, &["s1", "s2", "s3"]);
        project.write(SITE, edit);
        assert!(!project.succeeds(), "{edit}");
        project.assert_unharmed(edit);
        assert!(project.application().taints.is_empty());
        project.keeps_changes = true;
        assert!(project.succeeds() && project.has_warning("shop/web has no ready pod"), "{edit}");
    }
}

#[test]
fn harm_that_outlasts_a_rollback_still_stops_the_next_run() {
    let mut project = serving(Distribution::K3s, &["s1", "s2"]);
    project.fill("s1");
    project.fill("s2");
    project.write(SITE, SETTING);
    for _ in 0..2 {
        assert!(!project.succeeds() && project.has_warning("the rollback has not repaired this"));
        assert_eq!(project.application().ready_on, ["s2"]);
    }
}

#[test]
fn earlier_harm_does_not_block_the_edit_that_repairs_it() {
    let mut project = serving(Distribution::K3s, &["s1", "s2", "s3"]);
    project.write("host_vars/s3.yaml", TAINT);
    assert!(project.succeeds());
    project.fill("s1");
    project.fill("s2");
    project.write(SITE, SETTING);
    assert!(!project.succeeds() && project.has_warning("the rollback has not repaired this"));
    project.write(SITE, "{}");
    project.write("host_vars/s3.yaml", "node_taints: []");
    assert!(project.succeeds());
    project.assert_unharmed("without the taint");
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn the_run_after_a_killed_one_commits_or_undoes() {
    for (distribution, edit) in CASES {
        let cluster = serving(distribution, &["s1", "s2"]);
        for is_harmless in [true, false] {
            let edited = || {
                let mut project = cluster.fork();
                project.options.break_lock = true;
                project.write("host_vars/s1.yaml", edit);
                project.fill(if is_harmless { "s8" } else { "s2" });
                project.world().changes = 0;
                project
            };
            let mut whole = edited();
            assert_eq!(whole.succeeds(), is_harmless, "{edit}");
            let count = whole.world().changes;
            for point in crash_points(1..count) {
                let (mut project, case) =
                    (edited(), format!("{distribution:?}, {edit}, {is_harmless}, {point}"));
                project.world().changes_left = Some(point);
                drop(project.try_up());
                project.world().changes_left = None;
                assert_eq!(project.succeeds(), is_harmless, "{case}");
                project.assert_unharmed(&case);
                assert_eq!(
                    project.application().ready_on.contains(&"s1".to_owned()),
                    !is_harmless,
                    "{case}"
                );
            }
        }
    }
}
