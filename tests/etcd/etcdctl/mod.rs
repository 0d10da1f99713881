//! Runs the operator commands of `etcdctl` against a cluster created by `up`, and compares their
//! output verbatim with that for a real etcd.

mod transcript;

use std::path::PathBuf;
use std::process::Stdio;

use k3sup_rs_protocol::snapshots::SnapshotFormat;
use serde_json::Value;

use crate::support;
use crate::support::etcd::{Etcd, Etcdctl, clients, etcd_program, text};
use crate::support::member::SingleMember;
use crate::support::{Lab, wait_for};

const SCRIPT: &str = include_str!("transcript.txt");

/// The part of the script that the built-in client supports.
const OWN: &str = include_str!("own.txt");

/// Returns a symlink named `etcdctl`, which runs the built-in client.
fn own(directory: &tempfile::TempDir) -> PathBuf {
    let own = directory.path().join("etcdctl");
    std::os::unix::fs::symlink(support::BINARY, &own).unwrap();
    own
}

/// Returns a client of these lab servers.
fn client(lab: &Lab, program: &std::path::Path, servers: &[usize]) -> Etcdctl {
    let endpoints = lab.endpoints(servers).join(",");
    Etcdctl { program: program.to_owned(), endpoints, bundle: Some(lab.bundle()) }
}

#[test]
#[ignore = "needs etcd 3.5: run `cargo xtask test`"]
fn etcdctl_output_matches_a_real_etcd() {
    let clients = clients();
    let etcd = Etcd::start();
    let lab = Lab::new(1, 0);
    lab.up(&[]);
    for program in clients {
        let ours = client(&lab, &program, &[1]);
        let real = Etcdctl { program: program.clone(), endpoints: etcd.url.clone(), bundle: None };
        for one in [&real, &ours] {
            // Wait for the previous client's leases to expire.
            let none = || one.try_ok(&["lease", "list"])?.starts_with("found 0 ").then_some(());
            wait_for("no leases are left", none);
        }
        let (real, ours) = transcript::play_both(&real, &ours, SCRIPT);
        assert!(real.len() > 100 && real.len() == ours.len());
        let mut differences = 0;
        for ((line, wanted), (_, got)) in real.into_iter().zip(ours) {
            assert!(!wanted.contains("was never printed"), "etcd, {line}: {wanted}");
            if wanted != got {
                differences += 1;
                eprintln!("$ {line}\n--- etcd\n{wanted}\n--- ours\n{got}\n");
            }
        }
        assert_eq!(differences, 0, "{}", program.display());
    }
}

#[test]
#[ignore = "needs etcd 3.5: run `cargo xtask test`"]
fn built_in_client_output_matches_etcdctl() {
    let program = etcd_program("etcdctl");
    let etcds = SingleMember::start();
    let ours = SingleMember::start();
    let directory = tempfile::tempdir().unwrap();
    let of = |program, alone: &SingleMember| Etcdctl {
        program,
        endpoints: alone.url.clone(),
        bundle: None,
    };
    let (wanted, got) =
        transcript::play_both(&of(program, &etcds), &of(own(&directory), &ours), OWN);
    assert!(wanted.len() > 50 && wanted.len() == got.len());
    let mut differences = 0;
    for ((line, wanted), (_, got)) in wanted.into_iter().zip(got) {
        if comparable_output(&wanted) != comparable_output(&got) {
            differences += 1;
            eprintln!("$ {line}\n--- etcd's\n{wanted}\n--- ours\n{got}\n");
        }
    }
    assert_eq!(differences, 0);
}

/// Both clients must print the same protobuf bytes for the same member.
#[test]
#[ignore = "needs etcd 3.5: run `cargo xtask test`"]
fn built_in_client_protobuf_output_matches_etcdctl() {
    let program = etcd_program("etcdctl");
    let alone = SingleMember::start();
    let directory = tempfile::tempdir().unwrap();
    let of = |program| Etcdctl { program, endpoints: alone.url.clone(), bundle: None };
    let ours = of(own(&directory));
    let etcds = of(program);
    for line in ["put a b", "role add r", "role grant-permission r readwrite a b", "user add u:x"] {
        etcds.ok(&line.split(' ').collect::<Vec<_>>());
    }
    etcds.ok(&["user", "grant-role", "u", "r"]);
    for line in [
        "get a",
        "get z --prefix",
        "del z",
        "member list",
        "alarm list",
        "role list",
        "role get r",
        "user list",
        "user get u",
        "user get u --detail",
        "auth status",
    ] {
        let words: Vec<&str> = line.split(' ').chain(["-w", "protobuf"]).collect();
        let wanted = etcds.run(&words);
        let got = ours.run(&words);
        assert!(wanted.status.success() && got.status.success(), "{line}");
        assert_eq!(wanted.stdout, got.stdout, "{line}");
    }
}

/// Returns the comparable part of a command's output. For a failure this is only the store's error,
/// because etcd's client varies its wording and exit codes. Notices about the next etcd release and
/// logs of retried errors are dropped.
fn comparable_output(printed: &str) -> String {
    if printed.ends_with("\n-> Some(0)") || !printed.contains("\n-> ") {
        let is_aside = |line: &&str| {
            line.starts_with("In etcd v3.6, ") || line.starts_with("rpc error: code = ")
        };
        let lines = printed.lines().filter(|line| !is_aside(line));
        return lines.collect::<Vec<_>>().join("\n");
    }
    let said = printed.find("etcdserver: ").or_else(|| printed.find("auth: "));
    let said = said.map_or(printed, |at| &printed[at..]);
    format!("failed: {}", said.lines().next().unwrap_or_default().trim_end_matches(')'))
}

#[test]
#[ignore = "needs etcd 3.5: run `cargo xtask test`"]
fn etcdctl_administers_the_cluster() {
    let lab = Lab::new(3, 0);
    lab.up(&[]);
    for program in &clients() {
        let all = client(&lab, program, &[1, 2, 3]);
        members_are_listed(&lab, &all);
        members_report_their_status(&all);
        members_come_and_go(&lab, &all);
        leadership_moves(&lab, &all);
        leases_end(&all);
        snapshots_are_saved(&lab, program);
        members_are_defragmented(&all);
        locks_and_elections_are_held(&all);
        users_and_roles_come_and_go(&all);
    }
}

#[test]
#[ignore = "needs etcd 3.5: run `cargo xtask test`"]
fn etcdctl_mirrors_and_fills_a_member() {
    let clients = clients();
    let (source, copy) = (SingleMember::start(), SingleMember::start());
    for program in clients {
        let of = |alone: &SingleMember| Etcdctl {
            program: program.clone(),
            endpoints: alone.url.clone(),
            bundle: None,
        };
        a_prefix_is_mirrored(&of(&source), &of(&copy));
        many_keys_come_and_go(&of(&copy));
    }
}

/// Checks that `make-mirror` copies existing keys and follows later changes.
fn a_prefix_is_mirrored(source: &Etcdctl, copy: &Etcdctl) {
    let copied = || copy.try_ok(&["get", "copy/", "--prefix"]);
    source.ok(&["put", "m/before", "1"]);
    source.ok(&["put", "other", "not copied"]);
    let mut mirror = source
        .command(&["make-mirror", "--prefix=m/", "--dest-prefix=copy/", &copy.endpoints])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let shows = |wanted: &str| (copied()? == wanted).then_some(());
    wait_for("the existing key to be copied", || shows("copy/before\n1\n"));
    source.ok(&["put", "m/later", "2"]);
    wait_for("the new key to be copied", || shows("copy/before\n1\ncopy/later\n2\n"));
    source.ok(&["del", "m/before"]);
    wait_for("the deletion to be copied", || shows("copy/later\n2\n"));
    mirror.kill().unwrap();
    mirror.wait().unwrap();
    source.ok(&["del", "m/", "--prefix"]);
    copy.ok(&["del", "copy/", "--prefix"]);
}

/// Runs `check datascale`, which writes 10,000 keys, reads their memory use from `/metrics`, and
/// deletes them.
fn many_keys_come_and_go(one: &Etcdctl) {
    let output_text = one.ok(&["check", "datascale", "--load=s"]);
    assert!(output_text.contains("PASS: Approximate system memory used"), "{output_text}");
    assert_eq!(one.ok(&["get", "--prefix", "--keys-only", "/etcdctl-check-datascale/"]), "");
}

fn members_are_listed(lab: &Lab, all: &Etcdctl) {
    let json = all.json(&["member", "list"]);
    let members = json["members"].as_array().unwrap();
    assert_eq!(members.len(), 3, "{json}");
    for number in 1..=3 {
        let name = format!("server{number}-");
        let named = |member: &&Value| member["name"].as_str().unwrap().starts_with(&name);
        let member = members.iter().find(named).unwrap();
        let address = lab.server_address(number);
        assert_eq!(member["clientURLs"][0], format!("https://{address}:2379"));
        assert_eq!(member["peerURLs"][0], format!("https://{address}:2380"));
        let id = format!("{:x}", member["ID"].as_u64().unwrap());
        let simple = all.ok(&["member", "list"]);
        let line = simple.lines().find(|line| line.starts_with(&id)).unwrap();
        let name = member["name"].as_str().unwrap();
        assert_eq!(
            line,
            format!("{id}, started, {name}, https://{address}:2380, https://{address}:2379, false")
        );
        let table = all.ok(&["member", "list", "-w", "table"]);
        let row = table.lines().find(|line| line.contains(&id)).unwrap();
        assert!(row.contains("| started |") && row.contains(name), "{table}");
    }
}

/// Returns the leader and term from a member's status.
fn leader_of(status: &Value) -> Option<(u64, u64)> {
    Some((status["leader"].as_u64()?, status["raftTerm"].as_u64()?))
}

/// Returns `endpoint status` of all members, if they agree on the leader and term.
fn statuses(all: &Etcdctl) -> Option<Vec<Value>> {
    let json = all.try_json(&["endpoint", "status", "--cluster"])?;
    let statuses: Vec<Value> = json.as_array()?.iter().map(|one| one["Status"].clone()).collect();
    let first = leader_of(statuses.first()?)?;
    let agreed = statuses.iter().all(|status| leader_of(status) == Some(first));
    agreed.then_some(statuses)
}

/// Returns the leader and term, if all members agree.
fn leader(all: &Etcdctl) -> Option<(u64, u64)> {
    statuses(all)?.first().and_then(leader_of)
}

fn members_report_their_status(all: &Etcdctl) {
    wait_for("all to be healthy", || {
        let health = all.try_ok(&["endpoint", "health", "--cluster"])?;
        let healthy = health.matches("is healthy: successfully committed proposal").count();
        (healthy == 3).then_some(())
    });
    wait_for("a write", || all.try_ok(&["put", "how", "large"]));
    let statuses = wait_for("a leader that all name", || statuses(all));
    assert_eq!(statuses.len(), 3);
    for status in &statuses {
        assert_eq!(status["version"], "3.6.14");
        let (size, used) = (status["dbSize"].as_u64().unwrap(), status["dbSizeInUse"].as_u64());
        assert!(size < 64 * 1024 * 1024 && used.unwrap() > 0 && used.unwrap() <= size, "{status}");
        let (index, applied) = (&status["raftIndex"], &status["raftAppliedIndex"]);
        assert!(applied.as_u64().unwrap() > 0 && index.as_u64() >= applied.as_u64(), "{status}");
    }
    let leads = |status: &&Value| status["header"]["member_id"] == status["leader"];
    assert_eq!(statuses.iter().filter(leads).count(), 1);
    let table = wait_for("a table with one leader", || {
        let table = all.try_ok(&["endpoint", "status", "--cluster", "-w", "table"])?;
        (table.matches(" true |").count() == 1).then_some(table)
    });
    assert_eq!(table.matches("https://").count(), 3, "{table}");

    let revision = statuses[0]["header"]["revision"].as_i64().unwrap().to_string();
    // A lagging member rejects this as a future revision.
    let hashes = wait_for("that revision at all", || {
        all.try_json(&["endpoint", "hashkv", "--cluster", "--rev", &revision])
    });
    let hash = |one: &Value| one["HashKV"]["hash"].as_u64().unwrap();
    let hashes: Vec<u64> = hashes.as_array().unwrap().iter().map(hash).collect();
    assert!(hashes.len() == 3 && hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    assert_eq!(all.ok(&["alarm", "list"]), "");
}

/// Waits until `is_so` holds for every server's member list. etcdctl 3.4 gets the queried member's
/// local list, which may lag.
fn lists_become(lab: &Lab, all: &Etcdctl, what: &str, predicate: impl Fn(&str) -> bool) {
    for number in 1..=3 {
        let one = client(lab, &all.program, &[number]);
        wait_for(what, || one.try_ok(&["member", "list"]).filter(|list| predicate(list)));
    }
}

fn members_come_and_go(lab: &Lab, all: &Etcdctl) {
    let (voter, _) = wait_for("a leader", || leader(all));
    let voter = format!("{voter:x}");
    let url = |number: usize| format!("--peer-urls=https://{}.{number}:2380", lab.net);
    let added = all.ok(&["member", "add", "new", "--learner", &url(99)]);
    assert!(added.contains("ETCD_NAME=\"new\""), "{added}");
    assert!(added.contains("ETCD_INITIAL_CLUSTER_STATE=\"existing\""), "{added}");
    let unstarted = format!("https://{}.99:2380, , true", lab.net);
    lists_become(lab, all, "a new member", |list| list.contains(&unstarted));
    let listed = all.ok(&["member", "list"]);
    let line = listed.lines().find(|line| line.contains(", unstarted, ")).unwrap();
    assert!(line.ends_with(&unstarted), "{listed}");
    let id = line.split(',').next().unwrap();
    for (command, words) in [
        (["promote", id], "can only promote a learner member which is in sync with leader"),
        (["promote", &voter], "can only promote a learner member"),
        (["remove", "1"], "member not found"),
    ] {
        let output_text = all.refused(&[&["member"], &command[..]].concat());
        assert!(
            output_text.contains(&format!("Error: etcdserver: {words}\n")),
            "{command:?}: {output_text}"
        );
    }
    let again = all.refused(&["member", "add", "again", "--learner", &url(99)]);
    assert!(again.contains("etcdserver: Peer URLs already exists"), "{again}");
    let second = all.refused(&["member", "add", "second", "--learner", &url(98)]);
    assert!(second.contains("etcdserver: too many learner members in cluster"), "{second}");
    let moved = all.ok(&["member", "update", id, &url(97)]);
    assert!(moved.contains(&format!("Member {id:>16} updated in cluster")), "{moved}");
    let there = format!("https://{}.97:2380", lab.net);
    lists_become(lab, all, "the new member's new address", |list| list.contains(&there));
    let removed = all.ok(&["member", "remove", id]);
    assert!(removed.contains(&format!("Member {id:>16} removed from cluster")), "{removed}");
    lists_become(lab, all, "no new member", |list| !list.contains("unstarted"));
}

fn leadership_moves(lab: &Lab, all: &Etcdctl) {
    let is_moved = |_| leadership_is_moved(lab, all).is_some();
    assert!((0..5).any(is_moved), "leadership is moved");
}

/// Transfers leadership. Returns `None` if an election interfered.
fn leadership_is_moved(lab: &Lab, all: &Etcdctl) -> Option<()> {
    let before = leader(all)?;
    let json = all.try_json(&["member", "list"])?;
    let other = json["members"].as_array()?.iter().find(|member| member["ID"] != before.0)?;
    let number = other["name"].as_str()?["server".len()..][..1].parse().unwrap();
    let to = other["ID"].as_u64()?;
    let (from_hex, to_hex) = (format!("{:x}", before.0), format!("{to:x}"));
    let unknown = all.refused(&["move-leader", "1"]);
    let follower = client(lab, &all.program, &[number]);
    let elsewhere = text(&follower.run(&["move-leader", &to_hex]));
    if leader(all)? != before {
        return None;
    }
    assert!(unknown.contains("etcdserver: bad leader transferee"), "{unknown}");
    assert!(elsewhere.contains("no leader endpoint given"), "{elsewhere}");
    let moved = text(&all.run(&["move-leader", &to_hex]));
    eprint!("{moved}");
    let (after, _) = wait_for("a leader", || leader(all));
    let wanted = format!("Leadership transferred from {from_hex} to {to_hex}");
    (moved.trim_end() == wanted && after == to).then_some(())
}

fn leases_end(all: &Etcdctl) {
    // Retry if the lease expires before the key is written.
    let id = wait_for("a key with a lease", || {
        let granted = all.try_ok(&["lease", "grant", "2"])?;
        let id = granted.split(' ').nth(1)?;
        all.try_ok(&["put", "short", "lived", &format!("--lease={id}")]).map(|_| id.to_owned())
    });
    wait_for("the key is gone", || all.try_ok(&["get", "short"])?.is_empty().then_some(()));
    assert_eq!(all.ok(&["lease", "timetolive", &id]), format!("lease {id} already expired\n"));
}

fn snapshots_are_saved(lab: &Lab, program: &std::path::Path) {
    let one = client(lab, program, &[2]);
    let path = lab.dir.path().join("saved");
    let saved = one.ok(&["snapshot", "save", path.to_str().unwrap()]);
    assert!(saved.contains("Snapshot saved at"), "{saved}");
    // The file is an etcd database with its hash. The `migration` tests have etcd itself read one.
    let view = k3sup_rs_node::node::snapshots::inspect::inspect(&path).unwrap();
    assert_eq!((view.format, view.unhashed, view.problem), (SnapshotFormat::Etcd, false, None));
    assert!(view.revision > 1 && view.keys.is_some_and(|keys| keys > 0) && view.bytes % 512 == 32);
    std::fs::remove_file(&path).unwrap();
}

fn members_are_defragmented(all: &Etcdctl) {
    let defragmented = all.ok(&["defrag", "--cluster"]);
    assert_eq!(defragmented.matches("Finished defragmenting etcd member").count(), 3);
    all.ok(&["put", "after", "it"]);
    assert_eq!(all.ok(&["get", "after", "--print-value-only"]), "it\n");
}

fn locks_and_elections_are_held(all: &Etcdctl) {
    assert_eq!(all.ok(&["lock", "mutex", "echo", "held"]), "held\n");
    let mut candidate = all
        .command(&["elect", "office", "somebody"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    wait_for("somebody is elected", || {
        let held = all.try_ok(&["get", "office/", "--prefix", "--print-value-only"])?;
        (held == "somebody\n").then_some(())
    });
    candidate.kill().unwrap();
    candidate.wait().unwrap();
}

fn users_and_roles_come_and_go(all: &Etcdctl) {
    let output_text = all.refused(&["auth", "enable"]);
    assert!(output_text.contains("etcdserver: root user does not exist"), "{output_text}");
    assert_eq!(all.ok(&["user", "list"]), "");
    all.ok(&["role", "add", "reader"]);
    assert_eq!(all.ok(&["role", "list"]), "reader\n");
    let output_text = all.refused(&["role", "add", "reader"]);
    assert!(output_text.contains("etcdserver: role name already exists"), "{output_text}");
    all.ok(&["role", "delete", "reader"]);
    assert_eq!(all.ok(&["role", "list"]), "");
}

/// Runs `check perf`, which writes up to 150 keys per second for a minute and deletes them. Its
/// verdict is only printed, because it depends on the machine's load (see docs/benchmarks.md).
#[test]
#[ignore = "needs etcd 3.5: run `cargo xtask test --soak`"]
fn soak_check_perf_gives_a_verdict_and_deletes_its_keys() {
    let (lab, clients) = (Lab::new(3, 0), clients());
    lab.up(&[]);
    let all = client(&lab, clients.last().unwrap(), &[1, 2, 3]);
    let output_text = text(&all.run(&["check", "perf", "--load=s"]));
    let verdicts = output_text.rsplit('%').next().unwrap_or_default();
    eprintln!("check perf: {verdicts}");
    let before = verdicts.split_once(" writes/s").expect("a verdict").0;
    let writes: u32 = before.rsplit(' ').next().unwrap().parse().unwrap();
    assert!(writes > 0, "{output_text}");
    assert_eq!(all.ok(&["get", "--prefix", "--keys-only", "/etcdctl-check-perf/"]), "");
}
