//! Upgrades all hosts, with real processes and a continuously writing client. Mixed versions work
//! together, a binary that fails to start is rolled back, and a killed run can be resumed.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use serde_json::{Value as Json, json};

use crate::support::cluster::{Writer, assert_one_cluster};
use crate::support::seed::{Random, max_kills};
use crate::support::store::Store;
use crate::support::{BINARY, Lab, build, shown, unchanged_hosts, wait_for};

/// Returns a copy of this program that reports another version.
fn build(lab: &Lab, version: &str) -> PathBuf {
    let path = lab.dir.path().join(format!("k3sup-rs-{version}"));
    build::of_version(Path::new(BINARY), version, &path);
    path
}

/// Returns a program that only supports the `version` command.
fn broken(lab: &Lab) -> PathBuf {
    let script = "#!/bin/sh\n# k3sup-rs build 0.3.0;\n[ \"$1\" = version ] && exit 0\nexit 1\n";
    write(&lab.dir.path().join("broken"), script.as_bytes())
}

fn write(path: &Path, bytes: &[u8]) -> PathBuf {
    std::fs::write(path, bytes).unwrap();
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap();
    path.to_owned()
}

fn upgrade(lab: &Lab, to: &Path, more: &[&str]) -> std::process::Output {
    let to = to.to_str().unwrap();
    lab.run([&["upgrade", "-i", lab.inventory_path(), "--yes", "--to", to], more].concat())
}

#[track_caller]
fn upgraded(lab: &Lab, to: &Path, more: &[&str]) -> String {
    let output = upgrade(lab, to, more);
    assert!(output.status.success(), "{}", shown(&output));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the nodes' versions, once all nodes are ready and all members are healthy voters.
#[track_caller]
fn versions(lab: &Lab, servers: usize, nodes: usize) -> Vec<(String, String)> {
    let status = lab.wait_until_healthy(servers, nodes);
    let text = |value: &Json| value.as_str().unwrap_or_default().to_owned();
    let nodes = status["nodes"].as_array().unwrap().iter();
    nodes.map(|node| (text(&node["name"]), text(&node["version"]))).collect()
}

/// Waits until all nodes report `version`.
#[track_caller]
fn all_run(lab: &Lab, servers: usize, nodes: usize, version: &str) {
    wait_for("all nodes to report the version", || {
        let seen = versions(lab, servers, nodes);
        seen.iter().all(|(_, runs)| runs == version).then_some(())
    });
}

#[track_caller]
fn assert_no_writes_lost(lab: &Lab, writer: Writer) {
    writer.wait_for_more(5);
    let written = writer.stop();
    assert_one_cluster(lab, &[1, 2, 3]);
    let (_, pairs) = wait_for("a read", || Store::of(lab, &[1, 2, 3]).all().ok());
    written.assert_all_in(&pairs);
}

/// Asserts that `status` shows the build that `version` prints: that of `next` only on server2.
fn assert_status_tells_builds_apart(lab: &Lab, next: &Path) {
    let build = |program: &Path| {
        let output =
            lab.command_of(program.as_ref(), ["version", "--output", "json"]).output().unwrap();
        let version: Json = serde_json::from_slice(&output.stdout).unwrap();
        version["build"].as_str().unwrap().to_owned()
    };
    let (own, next) = (build(Path::new(BINARY)), build(next));
    let expected = json!({ own.clone(): ["server1", "server3"], next: ["server2"] });
    wait_for("both builds", || (lab.status()?["builds"] == expected).then_some(()));
    let line = format!("build   {} on server1, server3", &own[..12]);
    let status = || shown(&lab.run(["status", "-i", lab.inventory_path()]));
    wait_for("the builds as text", || status().contains(&line).then_some(()));
}

fn binary(lab: &Lab, host: &str, suffix: &str) -> PathBuf {
    lab.host_dir(host).join(format!("usr/local/bin/k3sup-rs{suffix}"))
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn mixed_versions_serve_one_cluster_during_an_upgrade() {
    let lab = Lab::new(3, 1);
    lab.up(&[]);
    versions(&lab, 3, 4);
    let writer = Writer::start(&lab, &[1, 2, 3], "during-upgrade");
    writer.wait_for_more(5);
    let next = build(&lab, "0.3.0");

    let check = upgrade(&lab, &next, &["--check"]);
    assert_eq!(check.status.code(), Some(7), "{}", shown(&check));
    // Upgrade one server first: both versions serve one cluster, and each can take over from the
    // other.
    upgraded(&lab, &next, &["--limit", "server2"]);
    let both = BTreeSet::from(["v0.2.0".to_owned(), "v0.3.0".to_owned()]);
    // A node reports its version when it registers, a moment after it is ready.
    wait_for("both versions", || {
        let seen = versions(&lab, 3, 4).into_iter().map(|(_, version)| version);
        (seen.collect::<BTreeSet<_>>() == both).then_some(())
    });
    assert_status_tells_builds_apart(&lab, &next);
    writer.wait_for_more(20);
    assert_one_cluster(&lab, &[1, 2, 3]);
    let restarted = lab.run(["restart", "-i", lab.inventory_path(), "--yes"]);
    assert!(restarted.status.success(), "{}", shown(&restarted));
    writer.wait_for_more(20);

    let printed = upgraded(&lab, &next, &[]);
    assert!(printed.contains("The nodes now run 0.3.0, but this program is 0.2.0"), "{printed}");
    all_run(&lab, 3, 4, "v0.3.0");
    for host in ["server1", "server2", "server3", "agent1"] {
        let previous = std::fs::read(binary(&lab, host, ".previous")).unwrap();
        assert_eq!(previous, std::fs::read(BINARY).unwrap(), "{host}");
        assert!(!binary(&lab, host, ".upgrading").exists());
    }
    let again = upgraded(&lab, &next, &[]);
    assert_eq!(unchanged_hosts(&again), 4, "{again}");
    let snapshots = lab.ok(["snapshot", "list", "-i", lab.inventory_path()]);
    assert_eq!(
        snapshots.matches("pre-upgrade").count(),
        2,
        "one for each run that had work: {snapshots}"
    );
    // An older control node does not replace the newer binary.
    let up = lab.up(&[]);
    assert_eq!(unchanged_hosts(&up), 4, "{up}");

    let back = lab.run(["upgrade", "-i", lab.inventory_path(), "--yes"]);
    assert_eq!(back.status.code(), Some(6), "{}", shown(&back));
    let far = upgrade(&lab, &build(&lab, "0.5.0"), &[]);
    assert_eq!(far.status.code(), Some(6), "{}", shown(&far));
    let why = String::from_utf8_lossy(&far.stderr).into_owned();
    assert!(why.contains("more than one minor ahead") && why.contains("0.4 first"), "{why}");
    let stranger = upgrade(&lab, Path::new("/bin/sh"), &[]);
    assert_eq!(stranger.status.code(), Some(5), "{}", shown(&stranger));
    assert_no_writes_lost(&lab, writer);
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_binary_that_fails_to_start_is_rolled_back() {
    let lab = Lab::new(3, 0);
    lab.up(&[]);
    versions(&lab, 3, 3);
    let writer = Writer::start(&lab, &[1, 2, 3], "during-failure");
    let output = upgrade(&lab, &broken(&lab), &["-e", "upgrade_timeout=5"]);
    assert_eq!(output.status.code(), Some(2), "{}", shown(&output));
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(printed.contains("did not start with the new binary"), "{printed}");
    all_run(&lab, 3, 3, "v0.2.0");
    let own = std::fs::read(BINARY).unwrap();
    for host in ["server1", "server2", "server3"] {
        assert_eq!(std::fs::read(binary(&lab, host, "")).unwrap(), own, "{host}");
        assert!(!binary(&lab, host, ".upgrading").exists());
    }
    let up = lab.up(&[]);
    assert_eq!(unchanged_hosts(&up), 3, "{up}");
    assert_no_writes_lost(&lab, writer);
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_failed_copy_does_not_roll_back_to_the_binary_of_an_earlier_upgrade() {
    let lab = Lab::new(1, 0);
    lab.up(&[]);
    // A killed upgrade left these, and `up` has brought the node back since.
    write(&binary(&lab, "server1", ".previous"), b"#!/bin/sh\nexit 1\n");
    std::fs::write(binary(&lab, "server1", ".upgrading"), "").unwrap();
    let invalid = b"#!/bin/sh\n# k3sup-rs build 0.3.0;\nexit 1\n";
    let output = upgrade(&lab, &write(&lab.dir.path().join("invalid"), invalid), &[]);
    let printed = shown(&output);
    assert_eq!(output.status.code(), Some(2), "{printed}");
    assert!(printed.contains("the step \"Copy the given binary\" failed on server1"), "{printed}");
    assert!(!printed.contains("Restart"), "{printed}");
    assert!(std::fs::read(binary(&lab, "server1", "")).unwrap() == std::fs::read(BINARY).unwrap());
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn an_upgrade_killed_at_any_point_completes_on_rerun() {
    let mut random = Random::new();
    let lab = Lab::new(3, 0);
    lab.up(&[]);
    versions(&lab, 3, 3);
    let writer = Writer::start(&lab, &[1, 2, 3], "during-kills");
    // Two builds of one version: each round switches to the other.
    let builds = [build(&lab, "0.3.0"), {
        let mut bytes = std::fs::read(build(&lab, "0.3.0")).unwrap();
        bytes.extend_from_slice(b"another build");
        write(&lab.dir.path().join("k3sup-rs-another"), &bytes)
    }];
    let started = Instant::now();
    upgraded(&lab, &builds[0], &[]);
    let whole_run = started.elapsed();
    let most = max_kills();
    let (mut kills, mut round) = (0, 0);
    while kills < most {
        round += 1;
        let to = &builds[round % 2];
        let mut over = false;
        while kills < most && !over {
            over = lab.killed_after(
                &["upgrade", "--to", to.to_str().unwrap()],
                random.upto(whole_run / 2),
            );
            kills += usize::from(!over);
        }
        if !over {
            upgraded(&lab, to, &[]);
        }
        all_run(&lab, 3, 3, "v0.3.0");
        for host in ["server1", "server2", "server3"] {
            let runs = std::fs::read(binary(&lab, host, "")).unwrap();
            assert!(runs == std::fs::read(to).unwrap(), "{host} has the wrong binary");
            assert!(!binary(&lab, host, ".upgrading").exists());
        }
    }
    assert_no_writes_lost(&lab, writer);
}
