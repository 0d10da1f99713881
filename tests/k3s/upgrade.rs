//! The state after a failed `upgrade` or `reboot` of K3s, and the steps of `upgrade` before it
//! replaces a binary. On lab hosts, with the fake K3s.

use std::path::{Path, PathBuf};

use serde_json::{Value as Json, json};

use crate::support::k3s::{
    Release, VERSION, beside, cluster, fake, kubectl, lab, state, write_image_archive,
};
use crate::support::{Lab, shown};

const NEXT: &str = "v1.36.4+k3s1";

fn release(lab: &Lab, version: &str, broken: bool) -> String {
    let path = lab.dir.path().join(format!("k3s-{version}-{broken}"));
    Release { broken, ..Release::of(version) }.write(&path)
}

fn binary(lab: &Lab, host: &str, suffix: &str) -> PathBuf {
    lab.host_dir(host).join(format!("usr/local/bin/k3s{suffix}"))
}

#[track_caller]
fn assert_runs(lab: &Lab, host: &str, file: &str, version: &str) {
    let text = |path: &Path| std::fs::read_to_string(path).unwrap();
    assert_eq!(text(&binary(lab, host, "")), text(Path::new(file)), "{host}");
    assert_eq!(cluster(lab)["nodes"][host]["status"]["nodeInfo"]["kubeletVersion"], version);
    assert!(!binary(lab, host, ".upgrading").exists(), "{host}");
}

/// Cordons a node as an operator would.
fn cordon(lab: &Lab, node: &str) {
    kubectl(lab, "server1", &["cordon", node]).unwrap();
}

/// Returns the names of the cordoned nodes.
fn cordoned(lab: &Lab) -> Json {
    let cluster = cluster(lab);
    let nodes = cluster["nodes"].as_object().unwrap().iter();
    let cordoned = nodes.filter(|(_, node)| node["spec"]["unschedulable"] == true);
    cordoned.map(|(name, _)| name.as_str()).collect()
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_refused_drain_leaves_the_agent_as_it_was() {
    let lab = lab(1, 1, "");
    lab.up(&[]);
    // An earlier upgrade left this binary.
    Release::of("v1.36.1+k3s1").write(&binary(&lab, "agent1", ".previous"));
    let next = release(&lab, NEXT, false);
    let process = state(&lab)["alive"]["agent1"].clone();
    let refused = |command: &str, more: &[&str], reason: &str| {
        let printed = lab.refused(command, more, 2);
        assert!(printed.contains("the step \"Drain the node\" failed on agent1"), "{printed}");
        assert!(printed.contains(reason) && !printed.contains("did not start"), "{printed}");
        assert_runs(&lab, "agent1", fake(), VERSION);
        assert_eq!(state(&lab)["alive"]["agent1"], process, "the agent was restarted");
        assert_eq!(cordoned(&lab), json!([]));
    };
    let budget = lab.host_dir("agent1").join("fake-k3s-disruption-budget");
    std::fs::write(&budget, "").unwrap();
    let reason = "the PodDisruptionBudget default/web allows no disruption";
    refused("upgrade", &["--to", &next, "--drain-timeout", "1s"], reason);
    refused("reboot", &["--all", "--limit", "agent1", "--drain-timeout", "1s"], reason);

    let bare_pod = lab.host_dir("agent1").join("fake-k3s-bare-pod");
    std::fs::rename(budget, &bare_pod).unwrap();
    cordon(&lab, "agent1");
    let printed = lab.refused("upgrade", &["--to", &next], 6);
    assert!(
        printed.contains("agent1: no controller would recreate the pod default/bare"),
        "{printed}"
    );

    std::fs::remove_file(bare_pod).unwrap();
    lab.operate_ok(&["upgrade", "--to", &next]);
    lab.operate_ok(&["reboot", "--all", "--limit", "agent1"]);
    assert_runs(&lab, "agent1", &next, NEXT);
    assert_eq!(cordoned(&lab), json!(["agent1"]), "the operator's cordon stays");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_rollback_goes_to_the_binary_that_ran_before_this_upgrade() {
    let lab = lab(1, 1, "");
    lab.up(&[]);
    let upgrade_agent = |to: &str| {
        lab.refused("upgrade", &["--limit", "agent1", "--to", to, "-e", "k3s_start_timeout=3"], 2)
    };
    Release::of("v1.36.1+k3s1").write(&binary(&lab, "agent1", ".previous"));
    let invalid = lab.dir.path().join("invalid");
    std::fs::write(&invalid, format!("#!/bin/sh\n# {VERSION}\nexit 1\n")).unwrap();
    let printed = upgrade_agent(invalid.to_str().unwrap());
    assert!(printed.contains("the step \"Copy the new K3s\" failed on agent1"), "{printed}");
    assert_runs(&lab, "agent1", fake(), VERSION);
    assert_eq!(cordoned(&lab), json!([]));

    // A killed upgrade left these and its cordon, and `up` has brought the node back since.
    Release::of("v1.36.1+k3s1").write(&binary(&lab, "agent1", ".previous"));
    std::fs::write(binary(&lab, "agent1", ".upgrading"), "").unwrap();
    let record = lab.host_dir("agent1").join("var/lib/rancher/k3s/agent/k3sup-cordoned");
    std::fs::write(&record, "").unwrap();
    cordon(&lab, "agent1");
    let printed = upgrade_agent(&release(&lab, VERSION, true));
    assert!(
        printed.contains("(the step \"Restart the service\" failed); it runs the previous one"),
        "{printed}"
    );
    assert_runs(&lab, "agent1", fake(), VERSION);
    assert_eq!(cordoned(&lab), json!([]));
    assert!(!record.exists());
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn the_rest_of_a_batch_finishes_when_one_agent_fails() {
    let lab = lab(1, 3, "    agent_batch: 2\n");
    lab.up(&[]);
    std::fs::write(lab.host_dir("agent1").join("fake-k3s-disruption-budget"), "").unwrap();
    let next = release(&lab, NEXT, false);
    lab.refused("upgrade", &["--to", &next, "--drain-timeout", "1s"], 2);
    assert_runs(&lab, "agent1", fake(), VERSION);
    assert_runs(&lab, "agent2", &next, NEXT);
    assert_runs(&lab, "agent3", fake(), VERSION);
    assert_eq!(cordoned(&lab), json!([]));
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn two_minor_versions_are_crossed_one_at_a_time() {
    let lab = lab(1, 0, "    k3s_channel_url: https://127.0.0.1:9\n");
    lab.up(&[]);
    let [next, far] = ["v1.37.0+k3s1", "v1.38.0+k3s1"].map(|version| release(&lab, version, false));
    let printed = shown(&lab.operate(&["upgrade", "--to", &far]));
    assert!(printed.contains("leads through 1.37"), "{printed}");
    let (upgrade, late) = (["--via", &next, "--to", &far], ["--deadline", "2020-01-01T00:00:00Z"]);
    lab.refused("upgrade", &[&upgrade[..], &late].concat(), 10);
    assert_runs(&lab, "server1", fake(), VERSION);

    let printed = lab.operate_ok(&[&["upgrade"], &upgrade[..]].concat());
    assert!(printed.contains("Step 2 of 2"), "{printed}");
    assert_runs(&lab, "server1", &far, "v1.38.0+k3s1");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn an_upgrade_that_removes_an_api_in_use_is_refused() {
    let lab = lab(1, 0, "");
    lab.up(&[]);
    std::fs::write(beside(&lab, "fake-k3s-deprecated-api"), "").unwrap();
    let next = release(&lab, "v1.37.0+k3s1", false);
    let printed = lab.refused("upgrade", &["--to", &next], 6);
    assert!(printed.contains("widgets in example.k8s.io/v1beta1, removed in 1.37"), "{printed}");
    assert_runs(&lab, "server1", fake(), VERSION);

    lab.operate_ok(&["upgrade", "--to", &next, "--allow-removed-apis"]);
    assert_runs(&lab, "server1", &next, "v1.37.0+k3s1");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn only_an_upgrade_that_has_work_saves_a_snapshot() {
    let lab = lab(1, 0, "");
    lab.up(&[]);
    let snapshot_count =
        || lab.ok(["snapshot", "list", "-i", lab.inventory_path()]).matches("pre-upgrade").count();
    let next = release(&lab, NEXT, false);
    let printed =
        lab.refused("upgrade", &["--to", &next, "-e", "k3s_airgap_images=/missing.tar"], 5);
    assert!(printed.contains("/missing.tar"), "{printed}");
    let printed = lab.refused("upgrade", &["--to", &next, "--drain-timeout", "soon"], 5);
    assert!(printed.contains("'--drain-timeout <DURATION>'"), "{printed}");
    lab.operate_ok(&["upgrade"]);
    assert_eq!(snapshot_count(), 0);

    for _ in 0..2 {
        lab.operate_ok(&["upgrade", "--to", &next]);
        assert_eq!(snapshot_count(), 1);
    }
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn air_gap_images_reach_all_nodes_before_the_first_restart() {
    let lab = lab(1, 1, "");
    let archive = lab.dir.path().join("images.tar");
    write_image_archive(&archive, b"old images");
    lab.add_vars(&format!("    k3s_airgap_images: {}\n", archive.display()));
    lab.up(&[]);
    let new_images = write_image_archive(&archive, b"new images");
    let given = format!("k3s_airgap_images={}", archive.display());
    let next = release(&lab, NEXT, false);
    let printed = lab.refused("upgrade", &["--to", &next, "-e", &given, "--check"], 7);
    assert!(!printed.contains("-e k3s_airgap_images=FILE"), "{printed}");
    // The run ends at the first server.
    let broken = release(&lab, NEXT, true);
    let printed = lab.refused("upgrade", &["--to", &broken, "-e", "k3s_start_timeout=3"], 2);
    assert!(printed.contains("-e k3s_airgap_images=FILE"), "{printed}");
    for host in ["server1", "agent1"] {
        let copy = lab.host_dir(host).join("var/lib/rancher/k3s/agent/images/images.tar");
        assert!(std::fs::read(copy).unwrap() == new_images, "{host}");
    }
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_cgroup_v1_host_gets_1_35_only_if_its_kubelet_accepts_that() {
    let lab = lab(1, 1, "");
    let old = release(&lab, "v1.34.9+k3s1", false);
    lab.replace_in_inventory(fake(), &old);
    lab.up(&[]);
    let proc = lab.host_dir("agent1").join("proc");
    std::fs::create_dir_all(&proc).unwrap();
    std::fs::write(proc.join("cgroups"), "memory\t4\t95\t1\n").unwrap();
    let new = release(&lab, "v1.35.6+k3s1", false);
    let named = format!("k3s_binary={new}");
    let refused = |command: &str| {
        let printed = lab.refused(command, &["-e", &named], 6);
        assert!(printed.contains("error: agent1: the kubelet of K3s 1.35"), "{printed}");
        assert_runs(&lab, "server1", &old, "v1.34.9+k3s1");
    };
    refused("upgrade");
    refused("up");

    // `up` applies the inventory's settings, and `upgrade` does not.
    lab.add_vars("    config: {kubelet-arg: [fail-cgroupv1=false]}\n");
    lab.refused("up", &["--check", "-e", &named], 7);
    refused("upgrade");
    lab.up(&[]);
    lab.operate_ok(&["upgrade", "--to", &new]);
    assert_runs(&lab, "agent1", &new, "v1.35.6+k3s1");
}
