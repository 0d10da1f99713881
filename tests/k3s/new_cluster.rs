//! Hosts, addresses and releases on which a cluster needs more than K3s's defaults.

use crate::support::{k3s, shown, wait_for};

#[test]
fn a_new_cgroup_v1_host_is_refused_before_anything_is_installed() {
    let lab = k3s::lab_for_refusals(1);
    let proc = lab.host_dir("server1").join("proc");
    std::fs::create_dir_all(&proc).unwrap();
    std::fs::write(proc.join("cgroups"), "memory\t4\t95\t1\n").unwrap();
    let printed = lab.refused("up", &[], 6);
    assert!(printed.contains("server1: the kubelet of K3s 1.35"), "{printed}");
    assert!(!lab.host_dir("server1").join("usr/local/bin/k3s").exists());
    lab.add_vars("    config: {kubelet-arg: [fail-cgroupv1=false]}\n");
    lab.refused("up", &["--check"], 7);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_kubeconfig_for_an_uncertified_address_names_a_certified_one() {
    let lab = k3s::lab(1, 0, "");
    lab.add_vars("    tls_san: [api.example.com]\n");
    lab.up(&[]);
    for (more, expected) in [
        (&[][..], false),
        (&["--server", "https://api.example.com:6443"], false),
        (&["--server", "https://nat.example.com:6443"], true),
    ] {
        let printed =
            lab.ok([&["kubeconfig", "--print", "-i", lab.inventory_path()], more].concat());
        assert_eq!(printed.contains("tls-server-name: kubernetes"), expected, "{more:?}");
    }

    let saved = std::fs::read_to_string(lab.bundle().join("kubeconfig")).unwrap();
    let mut config = k3sup_rs_core::yaml::parse("kubeconfig", &saved).unwrap().root().to_json();
    for (name, is_certified) in [("kubernetes", true), ("other", false)] {
        config["clusters"][0]["cluster"]["tls-server-name"] = name.into();
        std::fs::write(lab.dir.path().join("named"), config.to_string()).unwrap();
        let ready =
            lab.run(["ready", "--kubeconfig=named", "--attempts=1", "--context", &lab.name]);
        assert_eq!(ready.status.success(), is_certified, "{}", shown(&ready));
    }
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_kubelet_that_reports_nothing_after_a_restart_counts_as_ready() {
    let lab = k3s::lab_of_version("v1.32.1+k3s1", 1, 0, "");
    lab.up(&[]);
    let before = k3s::state(&lab)["alive"].clone();
    lab.lab("kill", "server1");
    lab.lab("start", "server1");
    wait_for("K3s", || (k3s::state(&lab)["alive"] != before).then_some(()));
    let playbook = lab.dir.path().join("wait.yml");
    std::fs::write(&playbook, "- hosts: servers\n  tasks:\n    - ready: {timeout: 60}\n").unwrap();
    lab.ok(["play", playbook.to_str().unwrap(), "-i", lab.inventory_path()]);
}
