//! Cluster snapshots, with real processes, a continuously writing client and a real S3 server.

use std::path::{Path, PathBuf};
use std::time::Duration;

use k3sup_rs_core::pki::{KeyPairPem, tls};
use k3sup_rs_node::node::http::Connector;
use serde_json::Value as Json;

use crate::support::cluster::{Writer, assert_one_cluster};
use crate::support::s3::S3;
use crate::support::store::Store;
use crate::support::{Lab, shown, unchanged_hosts, wait_for};

/// The timeout for fetching a server's metrics.
const LIMIT: Duration = Duration::from_secs(30);

fn snapshots_dir(lab: &Lab, server: &str) -> PathBuf {
    lab.host_dir(server).join("var/lib/k3sup/server/db/snapshots")
}

/// Returns the output of `snapshot ls` as JSON.
fn listed(lab: &Lab) -> Vec<Json> {
    let output = lab.run(["snapshot", "ls", "-i", lab.inventory_path(), "--output", "json"]);
    let list: Option<Json> = serde_json::from_slice(&output.stdout).ok();
    assert!(list.is_some(), "invalid snapshot list: {}", shown(&output));
    let list = list.unwrap();
    list["snapshots"].as_array().unwrap().clone()
}

fn snapshots_at<'a>(list: &'a [Json], location: &str) -> Vec<&'a Json> {
    list.iter().filter(|found| found["where"] == location).collect()
}

fn snapshot(lab: &Lab, args: &[&str]) -> std::process::Output {
    let (subcommand, rest) = args.split_first().unwrap();
    lab.run([&["snapshot", subcommand, "-i", lab.inventory_path()], rest].concat())
}

#[track_caller]
fn snapshot_ok(lab: &Lab, args: &[&str]) -> String {
    let output = snapshot(lab, args);
    assert!(output.status.success(), "{args:?}: {}", shown(&output));
    String::from_utf8(output.stdout).unwrap()
}

fn name_of(found: &Json) -> String {
    found["name"].as_str().unwrap().to_owned()
}

fn damage(path: &Path) {
    let mut content = std::fs::read(path).unwrap();
    let middle = content.len() / 2;
    content[middle] ^= 1;
    std::fs::write(path, content).unwrap();
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn snapshots_are_taken_under_writes_and_listed_in_one_table() {
    let lab = Lab::new(3, 0);
    lab.up(&[]);
    let writer = Writer::start(&lab, &[1, 2, 3], "w");
    writer.wait_for_more(20);
    snapshot_ok(&lab, &["save", "--all", "--name", "mine"]);
    writer.wait_for_more(20);
    let written = writer.stop();
    let store = Store::of(&lab, &[1, 2, 3]);
    written.assert_all_in(&wait_for("a read", || store.all().ok()).1);
    let cluster = assert_one_cluster(&lab, &[1, 2, 3]);

    let list = listed(&lab);
    assert_eq!(list.len(), 3, "{list:#?}");
    for (number, found) in (1..=3).zip(["server1", "server2", "server3"]) {
        let found = snapshots_at(&list, found)[0];
        assert!(name_of(found).starts_with(&format!("mine-server{number}-")));
        assert_eq!(found["cluster_id"], format!("{cluster:x}"));
        assert!(found["verified_unix_s"].as_u64().is_some() && found["problem"].is_null());
        let revision = found["revision"].as_i64().unwrap();
        assert!(revision > 1 && written.acknowledged.values().any(|made| *made >= revision));
    }
    snapshot_ok(&lab, &["verify", "--all"]);

    // Verification reports the damaged file and no other.
    let victim = name_of(snapshots_at(&list, "server2")[0]);
    damage(&snapshots_dir(&lab, "server2").join(&victim));
    let output = snapshot(&lab, &["verify", "--all"]);
    assert_eq!(output.status.code(), Some(1), "{}", shown(&output));
    let text = shown(&output);
    assert!(text.contains(&format!("damaged snapshots: {victim}")), "{text}");
    let refused = snapshot(&lab, &["fetch", &victim, "--file", "x.snap", "--plain"]);
    assert_eq!(refused.status.code(), Some(6), "{}", shown(&refused));
    assert!(!lab.dir.path().join("x.snap").exists());

    // `rm` supports a preview, requires confirmation, and removes only the named snapshot.
    let check = snapshot(&lab, &["rm", &victim, "--check"]);
    assert_eq!(check.status.code(), Some(7), "{}", shown(&check));
    assert_eq!(snapshot(&lab, &["rm", &victim]).status.code(), Some(9));
    let removal = snapshot_ok(&lab, &["rm", &victim, "--yes", "--output", "json"]);
    let removal: Json = serde_json::from_str(&removal).unwrap();
    assert_eq!(
        (&removal["removed"][0]["name"], &removal["problems"]),
        (&victim.into(), &Json::Array(vec![]))
    );
    assert_eq!(listed(&lab).len(), 2);

    // Each operation left a journal, whether it succeeded or was refused. Read-only commands leave
    // none.
    let runs: Json = serde_json::from_str(&lab.ok(["runs", "ls", "--output", "json"])).unwrap();
    let runs: Vec<(&str, &str)> = runs
        .as_array()
        .unwrap()
        .iter()
        .map(|run| (run["what"].as_str().unwrap(), run["outcome"].as_str().unwrap()))
        .collect();
    let done = ["snapshot rm", "snapshot fetch", "snapshot save", "up"];
    assert_eq!(runs, done.into_iter().zip(["ok", "failed", "ok", "ok"]).collect::<Vec<_>>());
    let details = lab.ok(["runs", "show", "last"]);
    assert!(details.contains("TASK [remove mine-server2-"), "{details}");
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_restore_without_its_snapshot_says_where_it_searched() {
    let lab = Lab::new(3, 0);
    lab.up(&[]);
    let refusal = lab.refused("restore", &["latest"], 5);
    assert!(refusal.contains("were searched: server1, server2, server3\n"), "{refusal}");
    assert!(refusal.contains("run `k3sup-rs snapshot save"), "{refusal}");
    let shown = shown(&snapshot(&lab, &["show", "latest"]));
    assert!(shown.contains("no snapshot that `latest` can select"), "{shown}");

    // A server that cannot be searched may have snapshots.
    let (reachable, lost) = ("server3: {", "server3: {ansible_connection: ssh, ansible_port: 9, ");
    lab.replace_in_inventory(reachable, lost);
    for arguments in [&["latest"][..], &["latest", "--leave-out", "server3"]] {
        let refusal = lab.refused("restore", arguments, 5);
        assert!(refusal.contains("were searched: server1, server2\n"), "{refusal}");
        assert!(refusal.contains("hint: if you keep a copy elsewhere"), "{refusal}");
    }
    lab.replace_in_inventory(lost, reachable);

    snapshot_ok(&lab, &["save"]);
    lab.refused("restore", &["latest", "--check"], 7);
    let has_none = |server: &&str| {
        std::fs::read_dir(snapshots_dir(&lab, server)).map_or(true, |mut it| it.next().is_none())
    };
    let other = ["server1", "server2", "server3"].into_iter().find(has_none).unwrap();
    let saved = name_of(&listed(&lab)[0]);
    for name in ["latest", &saved] {
        let refusal = lab.refused("restore", &[name, "--to", other], 5);
        assert!(refusal.contains(&format!("were searched: {other}\n")), "{refusal}");
        assert!(refusal.contains("omit --to"), "{refusal}");
        lab.refused("restore", &[name, "--check"], 7);
    }
    let refusal = lab.refused("restore", &["misspelt"], 5);
    assert!(refusal.contains("run `k3sup-rs snapshot ls"), "{refusal}");

    // Only the safety snapshot of a restore remains.
    lab.operate_ok(&["restore", "latest"]);
    snapshot_ok(&lab, &["rm", &saved, "--yes"]);
    let refusal = lab.refused("restore", &["latest"], 5);
    let advice = refusal.split_once("safety snapshot, name ").expect(&refusal).1;
    lab.refused("restore", &[advice.split(' ').next().unwrap(), "--check"], 7);
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn latest_never_stands_for_an_older_snapshot() {
    let lab = Lab::new(1, 0);
    lab.up(&[]);
    snapshot_ok(&lab, &["save", "--name", "older"]);
    // The time of a snapshot has a resolution of one second.
    std::thread::sleep(std::time::Duration::from_secs(1));
    snapshot_ok(&lab, &["save", "--name", "newer"]);
    let newer = listed(&lab).iter().map(name_of).find(|it| it.starts_with("newer")).unwrap();
    let file = snapshots_dir(&lab, "server1").join(&newer);
    // A listing reads only the header.
    damage(&file);
    let refusal = lab.refused("restore", &["latest"], 5);
    assert!(refusal.contains("run `k3sup-rs snapshot ls"), "{refusal}");

    std::fs::write(&file, "").unwrap();
    let fetched = shown(&snapshot(&lab, &["fetch", "latest", "--file", "x.snap", "--plain"]));
    let older = listed(&lab).iter().map(name_of).find(|it| it.starts_with("older")).unwrap();
    for printed in [fetched, lab.refused("restore", &["latest"], 6)] {
        assert!(printed.contains(&format!("name {older} instead of `latest`")), "{printed}");
        assert!(printed.contains(&format!("the newer {newer} cannot be used")), "{printed}");
    }
    assert!(!lab.dir.path().join("x.snap").exists());
    snapshot_ok(&lab, &["fetch", &older, "--file", "x.snap", "--plain"]);
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn the_last_good_snapshot_is_not_removed() {
    let lab = Lab::new(1, 0);
    lab.up(&[]);
    snapshot_ok(&lab, &["save", "--name", "first"]);
    let first = name_of(&listed(&lab)[0]);
    let refusal = shown(&snapshot(&lab, &["rm", &first, "--yes"]));
    assert!(refusal.contains("the last good snapshot") && listed(&lab).len() == 1, "{refusal}");
    snapshot_ok(&lab, &["save", "--name", "damaged"]);
    let damaged = listed(&lab).iter().map(name_of).find(|it| it.starts_with("damaged")).unwrap();
    damage(&snapshots_dir(&lab, "server1").join(&damaged));
    for mode in ["--check", "--yes"] {
        assert_eq!(snapshot(&lab, &["rm", &first, mode]).status.code(), Some(6), "{mode}");
    }
    snapshot_ok(&lab, &["rm", &damaged, "--yes"]);
    snapshot_ok(&lab, &["save", "--name", "second"]);
    snapshot_ok(&lab, &["rm", &first, "--yes"]);
    snapshot_ok(&lab, &["rm", &name_of(&listed(&lab)[0]), "--yes", "--allow-last-snapshot"]);
    assert!(listed(&lab).is_empty());
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn damage_is_remembered_and_costs_no_intact_snapshot() {
    let lab = Lab::new(1, 0);
    lab.up(&[]);
    for _ in 0..3 {
        snapshot_ok(&lab, &["save", "--name", "nightly"]);
        std::thread::sleep(Duration::from_secs(1));
    }
    let names: Vec<String> = listed(&lab).iter().map(name_of).collect();
    let file = |index: usize| snapshots_dir(&lab, "server1").join(&names[index]);
    let damaged = || listed(&lab).iter().map(|it| !it["problem"].is_null()).collect::<Vec<_>>();
    damage(&file(2));
    assert!(!snapshot(&lab, &["verify", &names[2]]).status.success());
    assert_eq!(damaged(), [false, false, true]);

    // Nobody has verified this one.
    damage(&file(1));
    snapshot_ok(&lab, &["prune", "--name", "nightly", "--keep", "1", "--yes"]);
    assert_eq!(damaged(), [false, true, true]);

    // Flipping the same bit again repairs the file.
    damage(&file(2));
    snapshot_ok(&lab, &["verify", &names[2]]);
    snapshot_ok(&lab, &["prune", "--name", "nightly", "--keep", "1", "--yes"]);
    assert!(!file(0).exists() && file(2).exists());
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_snapshot_outlasts_a_reset_and_revives_no_token() {
    let lab = Lab::new(1, 0);
    let password = || {
        let token =
            std::fs::read_to_string(lab.host_dir("server1").join("var/lib/k3sup/server/token"));
        token.unwrap().rsplit(':').next().unwrap().to_owned()
    };
    let restores = |password_after: &str| {
        lab.operate_ok(&["restore", "latest"]);
        let value = wait_for("a read", || Store::of(&lab, &[1]).get("kept", false).ok());
        assert_eq!((value.as_deref(), password().as_str()), (Some("value"), password_after));
    };
    lab.up(&[]);
    wait_for("a write", || Store::of(&lab, &[1]).put("kept", "value").ok());
    snapshot_ok(&lab, &["save"]);
    let revoked = password();
    lab.operate_ok(&["token", "rotate"]);
    let current = password();
    assert_ne!(current, revoked);
    restores(&current);

    assert!(lab.operate_ok(&["reset"]).contains("kept the snapshots in"));
    restores(&current);

    lab.operate_ok(&["reset", "--delete-snapshots"]);
    assert!(!lab.host_dir("server1").join("var/lib/k3sup").exists());
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_removal_waits_for_its_snapshot() {
    let lab = Lab::new(1, 1);
    lab.up(&[]);
    let directory = snapshots_dir(&lab, "server1");
    std::fs::remove_dir_all(&directory).ok();
    std::fs::write(&directory, "").unwrap();
    // Only the first three attempts of a command save a snapshot, but a refused one is no attempt.
    for _ in 0..4 {
        assert!(lab.refused("remove", &["agent1"], 6).contains("add --allow-no-snapshot"));
    }
    let data = lab.host_dir("agent1").join("var/lib/k3sup");
    assert!(data.exists());
    lab.operate_ok(&["remove", "agent1", "--allow-no-snapshot"]);
    assert!(!data.exists());
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_bundle_brings_a_snapshot_to_another_server_with_its_token() {
    let lab = Lab::new(1, 0);
    lab.up(&[]);
    wait_for("a write", || Store::of(&lab, &[1]).put("kept", "value").ok());
    snapshot_ok(&lab, &["save"]);
    let passphrase = lab.dir.path().join("passphrase");
    // The byte order mark of an editor is no part of the passphrase.
    std::fs::write(&passphrase, "\u{feff}correct horse battery staple\r\n").unwrap();
    let passphrase = passphrase.to_str().unwrap();
    let key = ["--passphrase-file", passphrase];
    snapshot_ok(&lab, &[&["fetch", "latest", "--file", "backup.age"], &key[..]].concat());
    std::fs::write(passphrase, "correct horse battery staple\n").unwrap();
    let bundle = std::fs::read(lab.dir.path().join("backup.age")).unwrap();
    let token = lab.ok(["token", "show", "-i", lab.inventory_path()]);
    let secret = token.trim().rsplit(':').next().unwrap();
    assert!(bundle.starts_with(b"age-encryption.org/"));
    assert!(!bundle.windows(secret.len()).any(|part| part == secret.as_bytes()));
    let again = snapshot(&lab, &[&["fetch", "latest", "--file", "backup.age"], &key[..]].concat());
    assert_eq!(again.status.code(), Some(5), "never overwrites: {}", shown(&again));

    let list = listed(&lab);
    let name = name_of(&list[0]);
    snapshot_ok(&lab, &["rm", &name, "--yes", "--allow-last-snapshot"]);
    assert!(listed(&lab).is_empty());
    std::fs::remove_file(lab.bundle().join("token")).unwrap();
    let pushed = snapshot_ok(&lab, &[&["push", "backup.age"], &key[..]].concat());
    assert!(pushed.contains("verified") && pushed.contains("token is now in"), "{pushed}");
    assert_eq!(name_of(&listed(&lab)[0]), name);
    assert_eq!(lab.ok(["token", "show", "-i", lab.inventory_path()]), token);
    let path = snapshots_dir(&lab, "server1").join(&name);
    let mode = std::os::unix::fs::PermissionsExt::mode(&path.metadata().unwrap().permissions());
    assert_eq!(mode & 0o777, 0o600);
    snapshot_ok(&lab, &["verify"]);

    // A truncated bundle and a wrong passphrase are both refused, and nothing is uploaded.
    std::fs::write(lab.dir.path().join("cut.age"), &bundle[..bundle.len() - 100]).unwrap();
    let refused = snapshot(&lab, &[&["push", "cut.age"], &key[..]].concat());
    assert_eq!(refused.status.code(), Some(5), "{}", shown(&refused));
    let wrong = lab.dir.path().join("wrong");
    std::fs::write(&wrong, "tr0ub4dor").unwrap();
    let wrong = ["push", "backup.age", "--passphrase-file", wrong.to_str().unwrap()];
    assert_eq!(snapshot(&lab, &wrong).status.code(), Some(5));
    assert_eq!(listed(&lab).len(), 1);
}

#[test]
#[ignore = "needs moto: run `cargo xtask test`"]
fn s3_holds_copies_and_its_failures_harm_nothing() {
    let mut s3 = S3::start();
    let lab = Lab::new(2, 0);
    let snapshot_vars = format!(
        "    snapshot:\n      schedule: '0 3 1 1 *'\n      retention: 2\n      s3:\n        endpoint: \
         {}\n        bucket: {}\n        folder: lab\n        insecure: true\n        access_key: key\n        \
         secret_key: s3cr3tkey\n        timeout: 15s\n",
        s3.endpoint(),
        s3.bucket
    );
    lab.add_vars(&snapshot_vars);
    let printed = lab.up(&["--diff"]);
    assert!(!printed.contains("s3cr3tkey"), "{printed}");
    let config = |server: &str| lab.host_dir(server).join("etc/k3sup");
    let first = std::fs::read_to_string(config("server1").join("config.yaml")).unwrap();
    let second = std::fs::read_to_string(config("server2").join("config.yaml")).unwrap();
    assert!(first.contains("\"0 3 1 1 *\"") && second.contains("\"10 3 1 1 *\""), "{second}");
    assert!(!first.contains("s3cr3tkey"));
    assert!(unchanged_hosts(&lab.up(&[])) > 0);

    snapshot_ok(&lab, &["save", "--all"]);
    let list = listed(&lab);
    assert_eq!((snapshots_at(&list, "s3").len(), list.len()), (2, 4), "{list:#?}");
    assert!(snapshots_at(&list, "s3").iter().all(|found| found["revision"].as_i64().unwrap() > 0));
    snapshot_ok(&lab, &["verify", "--all"]);

    // Retention is per server: one server's newer snapshots do not evict another's.
    for _ in 0..3 {
        snapshot_ok(&lab, &["save", "--on", "server1", "--name", "etcd-snapshot"]);
    }
    snapshot_ok(&lab, &["save", "--on", "server2", "--name", "etcd-snapshot"]);
    snapshot_ok(&lab, &["prune", "--yes"]);
    let list = listed(&lab);
    let scheduled = |location: &str, server: &str| {
        let base = format!("etcd-snapshot-{server}-");
        snapshots_at(&list, location)
            .iter()
            .filter(|found| name_of(found).starts_with(&base))
            .count()
    };
    assert_eq!((scheduled("s3", "server1"), scheduled("s3", "server2")), (2, 1), "{list:#?}");
    assert_eq!((scheduled("server1", "server1"), scheduled("server2", "server2")), (2, 1));
    let left = snapshots_at(&list, "s3").iter().map(|found| name_of(found)).next_back().unwrap();
    snapshot_ok(&lab, &["fetch", &left, "--from", "s3", "--file", "from-s3.snap", "--plain"]);
    // A restore downloads from S3: by URL, or by name if no server has the snapshot any more.
    let restore =
        |what: &str| lab.ok(["restore", "-i", lab.inventory_path(), "--yes", "--snapshot", what]);
    let printed = restore(&format!("s3://{}/lab/{left}", s3.bucket));
    assert!(printed.contains("2 of 2 members hold the same data"), "{printed}");
    for server in ["server1", "server2"] {
        std::fs::remove_dir_all(snapshots_dir(&lab, server)).unwrap();
    }
    let printed = restore("latest");
    assert!(printed.contains(&format!("snapshot {left}: ")), "{printed}");
    assert_one_cluster(&lab, &[1, 2]);
    assert!(s3.objects().iter().all(|key| key.starts_with("lab/")));

    // With S3 down, the local snapshot is still taken and the upload failure is reported.
    s3.stop();
    let output = snapshot(&lab, &["save", "--on", "server1", "--name", "without"]);
    let text = shown(&output);
    assert!(!output.status.success() && text.contains("server1: S3"), "{text}");
    assert!(!text.contains("s3cr3tkey"));
    let output = snapshot(&lab, &["ls"]);
    assert_eq!(output.status.code(), Some(4), "{}", shown(&output));
    let list = listed(&lab);
    assert!(list.iter().any(|found| name_of(found).starts_with("without-server1-")));
    wait_for("the problem in the status", || {
        let status = lab.status()?;
        let standing = status["snapshots"].as_array()?;
        standing.iter().any(|server| server["problem"].is_string()).then_some(())
    });
    // All diagnostic commands report the problem.
    let inventory = ["-i", lab.inventory_path()];
    for subcommand in [&["status"][..], &["doctor"], &["up", "--check"]] {
        let printed = shown(&lab.run([subcommand, &inventory].concat()));
        assert!(
            printed.contains("its newest snapshot is on its own disk only"),
            "{subcommand:?}: {printed}"
        );
    }
    assert!(counter(&lab, 1, "k3sup_snapshot_not_in_s3").is_some_and(|missing| missing > 0.5));
}

/// Returns the value of one of a server's metrics.
fn counter(lab: &Lab, server: usize, name: &str) -> Option<f64> {
    let bundle = lab.bundle();
    let read = |name: &str| std::fs::read_to_string(bundle.join(name)).ok();
    let pair = KeyPairPem { certificate: read("client.crt")?, key: read("client.key")?.into() };
    let connector = Connector::tls(tls::client(&read("ca.crt")?, Some(&pair), &[]).ok()?, LIMIT);
    let authority = format!("{}:2379", lab.server_address(server));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let answer = runtime.block_on(connector.ask(&authority, "GET", "/metrics", None, b"")).ok()?;
    let text = answer.text();
    let line = text.lines().find(|line| line.starts_with(&format!("{name} ")))?;
    line.rsplit_once(' ')?.1.parse().ok()
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_schedule_fires_and_what_fails_is_seen_in_status_and_metrics() {
    let lab = Lab::new(1, 0);
    lab.add_vars("    snapshot: {schedule: '* * * * *', retention: 2}\n");
    lab.up(&[]);
    let good = "k3sup_snapshot_last_success_timestamp_seconds";
    assert!(counter(&lab, 1, "k3sup_snapshot_overdue").is_some_and(|overdue| overdue < 0.5));
    wait_for("a scheduled snapshot", || counter(&lab, 1, good).filter(|when| *when > 0.0));
    let standing = || lab.status().map(|status| status["snapshots"][0].clone());
    // Another snapshot may be taken between the two queries.
    wait_for("the newest one in the status", || {
        let list = listed(&lab);
        assert!(name_of(&list[0]).starts_with("etcd-snapshot-server1-"), "{list:#?}");
        (standing()?["last"] == list.last()?["name"]).then_some(())
    });
    // With an unwritable directory, the next snapshot fails and the failure is reported.
    let dir = snapshots_dir(&lab, "server1");
    std::fs::remove_dir_all(&dir).unwrap();
    std::fs::write(&dir, "no directory").unwrap();
    wait_for("a failed snapshot", || {
        counter(&lab, 1, "k3sup_snapshot_failures_total").filter(|failures| *failures > 0.0)
    });
    wait_for("the problem in the status", || standing()?["problem"].is_string().then_some(()));
    let printed = shown(&lab.run(["status", "-i", lab.inventory_path()]));
    assert!(printed.contains("server1: the last snapshot failed: "), "{printed}");
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn the_commands_of_k3s_work_on_a_servers_host() {
    let lab = Lab::new(1, 0);
    lab.up(&[]);
    let data = lab.host_dir("server1").join("var/lib/k3sup");
    let server = format!("https://{}:6443", lab.server_address(1));
    let run = |args: &[&str]| {
        let own = ["--data-dir", data.to_str().unwrap(), "--etcd-server", &server];
        lab.run([&["etcd-snapshot"], args, &own[..]].concat())
    };
    let ok = |args: &[&str]| {
        let output = run(args);
        assert!(output.status.success(), "{args:?}: {}", shown(&output));
        String::from_utf8(output.stdout).unwrap()
    };
    let saved = ok(&["save", "--snapshot-compress"]);
    let name = saved.strip_prefix("Snapshot ").unwrap().strip_suffix(" saved.\n").unwrap();
    assert!(name.starts_with("on-demand-server1-") && name.contains(".zip"), "{name}");
    let table = ok(&["ls"]);
    let mut lines = table.lines();
    let header: Vec<&str> = lines.next().unwrap().split_whitespace().collect();
    assert_eq!(header, ["Name", "Location", "Size", "Created"]);
    let row: Vec<&str> = lines.next().unwrap().split_whitespace().collect();
    assert_eq!(row[0], name);
    assert!(row[1].starts_with("file:///") && row[3].ends_with('Z'), "{row:?}");
    let json: Json = serde_json::from_str(&ok(&["list", "-o", "json"])).unwrap();
    assert_eq!(json["items"][0]["spec"]["snapshotName"], name);
    for _ in 0..3 {
        ok(&["save", "--name", "many"]);
    }
    assert_eq!(ok(&["prune", "--name", "many", "--snapshot-retention", "1"]).lines().count(), 2);
    assert_eq!(ok(&["delete", name]), format!("Snapshot {name} deleted.\n"));
    let missing = run(&["delete", name]);
    assert_eq!(missing.status.code(), Some(1));
    assert!(shown(&missing).contains(&format!("Snapshot {name} not found.")));
    let token = lab.ok(["token", "show", "-i", lab.inventory_path()]);
    let file = lab.dir.path().join("token");
    std::fs::write(&file, token).unwrap();
    let by_token = lab.run([
        "etcd-snapshot",
        "save",
        "--etcd-server",
        &server,
        "--etcd-token-file",
        file.to_str().unwrap(),
    ]);
    assert!(by_token.status.success(), "{}", shown(&by_token));
    std::fs::write(&file, format!("K10{}::server:wrong", "0".repeat(64))).unwrap();
    let refused = lab.run([
        "etcd-snapshot",
        "save",
        "--etcd-server",
        &server,
        "--etcd-token-file",
        file.to_str().unwrap(),
    ]);
    assert!(shown(&refused).contains("token CA hash does not match"), "{}", shown(&refused));
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn snapshots_of_k3s_are_taken_by_k3s_and_shown_in_one_table() {
    let lab = Lab::new(3, 0);
    let fake = crate::support::k3s::fake();
    lab.add_vars(&format!(
        "    distribution: k3s\n    k3s_binary: {fake}\n    snapshot: {{schedule: '30 2 * * *', \
             retention: 3}}\n"
    ));
    lab.up(&[]);
    let config = |server: &str| {
        let file = lab.host_dir(server).join("etc/rancher/k3s/config.yaml");
        std::fs::read_to_string(file).unwrap()
    };
    for (server, schedule) in [("server1", "30 2 * * *"), ("server3", "50 2 * * *")] {
        let text = config(server);
        assert!(text.contains(&format!("etcd-snapshot-schedule-cron: {schedule}")), "{text}");
        assert!(text.contains("etcd-snapshot-retention: 3"), "{text}");
    }
    snapshot_ok(&lab, &["save", "--all", "--name", "mine"]);
    let list = listed(&lab);
    assert_eq!(list.len(), 3, "{list:#?}");
    assert!(list.iter().all(|found| found["format"] == "etcd"));
    snapshot_ok(&lab, &["verify", "--all"]);
    let victim = name_of(snapshots_at(&list, "server2")[0]);
    let path =
        lab.host_dir("server2").join("var/lib/rancher/k3s/server/db/snapshots").join(&victim);
    damage(&path);
    let output = snapshot(&lab, &["verify", "--all"]);
    assert_eq!(output.status.code(), Some(1), "{}", shown(&output));
    snapshot_ok(&lab, &["rm", &victim, "--yes"]);
    assert!(!path.exists());
    // Snapshots of K3s and of the built-in node are not interchangeable.
    snapshot_ok(&lab, &["fetch", "latest", "--file", "k3s.snap", "--plain"]);
    let text = std::fs::read_to_string(&lab.inventory).unwrap();
    let embedded = lab.dir.path().join("embedded.yaml");
    std::fs::write(&embedded, text.replace("distribution: k3s", "distribution: embedded")).unwrap();
    let refused = lab.run([
        "snapshot",
        "push",
        "k3s.snap",
        "--as",
        "mine-s1-1",
        "-i",
        embedded.to_str().unwrap(),
    ]);
    assert_eq!(refused.status.code(), Some(6), "{}", shown(&refused));
    assert!(shown(&refused).contains("this is a snapshot of etcd or K3s"), "{}", shown(&refused));
}

#[test]
fn invalid_settings_are_refused_with_their_line_and_without_secrets() {
    let cases = [
        ("{schedule: 'often'}", "`often` is not a schedule"),
        ("{schedules: '0 3 * * *'}", "unknown field `schedules`"),
        ("{retention: many}", "retention"),
        ("{s3: {bucket: b, access_key: a}}", "access-key and secret-key must be set together"),
        ("{s3: {secret_key: hunter2, access_key: a}}", "bucket is required"),
        ("{s3: {bucket: b, secret_key: [hunter2]}}", "s3.secret_key"),
        ("{name: '../x'}", "the name `../x`"),
    ];
    for (text, expected) in cases {
        let lab = Lab::new(1, 0);
        lab.add_vars(&format!("    snapshot: {text}\n"));
        for args in [["up", "--check"], ["snapshot", "ls"]] {
            let output = lab.run([&args[..], &["-i", lab.inventory_path()]].concat());
            let printed = shown(&output);
            assert_eq!(output.status.code(), Some(5), "{text}: {printed}");
            assert!(
                printed.contains(expected) && printed.contains("inventory.yaml:"),
                "{text}: {printed}"
            );
            assert!(!printed.contains("hunter2"), "{text}: {printed}");
        }
    }
}
