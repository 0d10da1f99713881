//! The K3s version of the nodes changes only when the user specifies another one, and only along a
//! supported upgrade path. On lab hosts, with the fake K3s.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

use crate::support::k3s::{Release, VERSION, fake, lab, state};
use crate::support::{Lab, shown, unchanged_hosts};

/// Writes a fake K3s of this version to `path`. With `broken`, it exits after starting etcd.
fn release(path: &Path, version: &str, broken: bool) -> String {
    Release { broken, ..Release::of(version) }.write(path)
}

fn program(lab: &Lab, host: &str) -> PathBuf {
    lab.host_dir(host).join("usr/local/bin/k3s")
}

/// Returns the versions of the cluster's nodes.
fn versions(lab: &Lab) -> Vec<String> {
    let state = state(lab);
    let cluster = state["clusters"].as_object().unwrap().values().next().unwrap();
    let nodes = cluster["nodes"].as_object().unwrap().values();
    let version =
        |node: &serde_json::Value| node["status"]["nodeInfo"]["kubeletVersion"].to_string();
    nodes.map(|node| version(node).trim_matches('"').to_owned()).collect()
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_new_node_gets_the_running_version_and_no_node_is_upgraded() {
    let lab = lab(1, 0, "");
    let running = release(&lab.dir.path().join("k3s-running"), "v1.33.5+k3s1", false);
    lab.replace_in_inventory(fake(), &running);
    lab.up(&[]);

    // The inventory no longer specifies a version, only unreachable URLs.
    let nowhere = "k3s_channel: stable\n    k3s_channel_url: https://127.0.0.1:9\n    \
                   k3s_artifact_url: https://127.0.0.1:9";
    lab.replace_in_inventory(&format!("k3s_binary: {running}"), nowhere);
    let again = lab.up(&[]);
    assert_eq!(unchanged_hosts(&again), 1, "{again}");
    let kept = lab.dir.path().join("cache/k3sup-rs/k3s/v1.33.5+k3s1/k3s");
    release(&kept, "v1.33.5+k3s1", false);
    lab.replace_in_inventory(
        "  children:\n",
        &format!(
            "  children:\n    agents:\n      hosts:\n        agent1: {{ansible_host: {}.21}}\n",
            net(&lab)
        ),
    );
    lab.up(&[]);
    assert_eq!(versions(&lab), ["v1.33.5+k3s1"; 2]);

    // Every command checks the version skew of a newly specified version before it changes
    // anything.
    let before = std::fs::read(program(&lab, "server1")).unwrap();
    for (version, next) in [
        ("v1.34.2+k3s1", "upgrade to v1.33.7+k3s3 first"),
        ("v1.35.6+k3s1", "upgrade to v1.33.7+k3s3 first"),
        ("v1.32.5+k3s1", "downgrades are not supported"),
    ] {
        let named = release(&lab.dir.path().join(format!("k3s-{version}")), version, false);
        let file = serde_json::json!({ "k3s_channel": null, "k3s_binary": named }).to_string();
        let file = ["-e", &file];
        // All commands share the check, so one version is enough to test each of them.
        let verbs = [&["up"][..], &["upgrade"], &["replace", "agent1"]];
        let count = if version.starts_with("v1.34") { verbs.len() } else { 1 };
        for verb in verbs.iter().take(count) {
            let output = lab.operate(&[*verb, &file[..]].concat());
            assert_eq!(output.status.code(), Some(6), "{verb:?} {version}: {}", shown(&output));
            let printed = shown(&output);
            assert!(
                printed.contains("v1.33.5+k3s1") && printed.contains(version),
                "{verb:?}: {printed}"
            );
            // `replace` upgrades no server, so it refuses an agent that would be newer than they are.
            assert!(
                verb[0] == "replace" || printed.contains(next),
                "{verb:?} {version}: {printed}"
            );
        }
    }
    assert_eq!(std::fs::read(program(&lab, "server1")).unwrap(), before);
    assert_eq!(versions(&lab), ["v1.33.5+k3s1"; 2]);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn replace_and_remove_change_the_k3s_of_no_other_node() {
    let lab = lab(1, 2, "");
    lab.up(&[]);
    let older = release(&lab.dir.path().join("older"), "v1.36.2+k3s1", false);
    lab.replace_in_inventory(fake(), &older);
    let processes = state(&lab)["alive"].clone();
    let assert_untouched = || {
        for host in ["server1", "agent1"] {
            assert!(std::fs::read(program(&lab, host)).unwrap() == std::fs::read(fake()).unwrap());
            assert_eq!(state(&lab)["alive"][host], processes[host], "{host} was restarted");
        }
    };
    lab.operate_ok(&["replace", "agent2"]);
    assert_untouched();
    assert_eq!(std::fs::read(program(&lab, "agent2")).unwrap(), std::fs::read(&older).unwrap());
    lab.operate_ok(&["remove", "agent2"]);
    assert_untouched();
}

/// Returns the first three octets of the lab's addresses.
fn net(lab: &Lab) -> String {
    let address = lab.server_address(1);
    address.rsplit_once('.').unwrap().0.to_owned()
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_failed_upgrade_is_rolled_back_only_if_etcd_allows_it() {
    let lab = lab(1, 0, "");
    let path = |name: &str| lab.dir.path().join(name);
    let running = release(&path("running"), "v1.33.10+k3s1", false);
    lab.replace_in_inventory(fake(), &running);
    lab.up(&[]);
    // A hook that fails as well must not hide the outcome.
    let variables = "{k3s_start_timeout: 3, hooks: {after: 'exit 1'}}";
    let upgrade = |to: &str| {
        let output = lab.operate(&["upgrade", "--to", to, "-e", variables]);
        assert_eq!(output.status.code(), Some(2), "{}", shown(&output));
        shown(&output)
    };
    let printed = upgrade(&release(&path("same-etcd"), "v1.33.10+k3s2", true));
    assert!(printed.contains("FAILED server1: Run the after hook"), "{printed}");
    assert!(printed.contains("it runs the previous one again"), "{printed}");
    assert_eq!(std::fs::read(program(&lab, "server1")).unwrap(), std::fs::read(&running).unwrap());
    assert_eq!(unchanged_hosts(&lab.up(&[])), 1);

    let newer = release(&path("newer-etcd"), "v1.33.11+k3s1", true);
    let printed = upgrade(&newer);
    assert!(
        printed.contains("cannot be rolled back") && printed.contains("etcd 3.5 in v1.33.10+k3s1"),
        "{printed}"
    );
    assert!(printed.contains("stays in maintenance") && !printed.contains("Uncordon"), "{printed}");
    assert_eq!(std::fs::read(program(&lab, "server1")).unwrap(), std::fs::read(&newer).unwrap());
}

/// A fake `curl -fsSL -o FILE URL` that copies from the `mirror` directory next to it.
const CURL: &str = "#!/bin/sh\nexec cp \"${0%/*}/mirror/${4#https://mirror.invalid/}\" \"$3\"\n";

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn hosts_download_releases_and_check_mode_reports_the_restart() {
    let vars = "    k3s_download: hosts\n    k3s_artifact_url: https://mirror.invalid\n";
    let lab = lab(1, 0, vars);
    lab.replace_in_inventory(
        &format!("k3s_binary: {}", fake()),
        &format!("k3s_version: {VERSION}"),
    );
    let (curl, newer) = (lab.dir.path().join("curl"), "v1.36.4+k3s1");
    std::fs::write(&curl, CURL).unwrap();
    std::fs::set_permissions(&curl, std::fs::Permissions::from_mode(0o755)).unwrap();
    for version in [VERSION, newer] {
        let folder = lab.dir.path().join("mirror").join(version.replace('+', "%2B"));
        for (file, machine) in [("k3s", "amd64"), ("k3s-arm64", "arm64")] {
            let bytes = std::fs::read(release(&folder.join(file), version, false)).unwrap();
            let sums = format!("{}  {file}\n", hex::encode(Sha256::digest(bytes)));
            std::fs::write(folder.join(format!("sha256sum-{machine}.txt")), sums).unwrap();
        }
    }
    let path = format!("{}:/usr/bin:/bin", lab.dir.path().display());
    let run = |verb, more: &[&str], code| {
        let output = lab.command(lab.args(verb, more)).env("PATH", &path).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{}", shown(&output));
        shown(&output)
    };
    run("up", &[], 0);
    run("upgrade", &["--check"], 0);
    let named = format!("k3s_version={newer}");
    for verb in ["up", "upgrade"] {
        let printed = run(verb, &["--check", "-e", &named], 7);
        assert!(printed.contains("Download") && printed.contains("Restart"), "{printed}");
    }
    assert_eq!(versions(&lab), [VERSION]);
    run("upgrade", &["--to", newer], 0);
    assert_eq!(versions(&lab), [newer]);
    run("reset", &[], 0);
    let left = std::fs::read_dir(lab.host_dir("server1").join("usr/local/bin"));
    assert_eq!(left.into_iter().flatten().count(), 0, "reset removes the downloads too");
}
