//! `preflight` and `doctor` with the real binary on lab hosts: healthy hosts pass, and each problem
//! is reported with its cause and the right exit code.

use std::net::TcpListener;
use std::path::Path;
use std::process::Output;

use serde_json::Value as Json;

use crate::support::store::Store;
use crate::support::{Lab, shown, wait_for};

fn run(lab: &Lab, verb: &str, more: &[&str]) -> Output {
    lab.run([&[verb, "-i", lab.inventory_path()], more].concat())
}

/// Returns the findings of `verb --output json` and its exit code.
#[track_caller]
fn findings(lab: &Lab, verb: &str) -> (Vec<Json>, Option<i32>) {
    let output = run(lab, verb, &["--output", "json"]);
    let report: Option<Json> = serde_json::from_slice(&output.stdout).ok();
    assert!(report.is_some(), "invalid JSON: {}", shown(&output));
    let report = report.unwrap();
    (report["findings"].as_array().expect("findings").clone(), output.status.code())
}

/// Returns the findings of `check` on `host`. An empty name selects the cluster.
fn findings_for<'a>(findings: &'a [Json], check: &str, host: &str) -> Vec<&'a Json> {
    let here =
        |found: &&Json| found["check"] == check && found["host"].as_str().unwrap_or("") == host;
    findings.iter().filter(here).collect()
}

/// Returns the warnings and bad findings, except those that describe the test machine rather than
/// the cluster. The machine may be busy, have a slow or nearly full disk, or have stalled long
/// enough to cause an election.
fn cluster_problems(findings: &[Json]) -> Vec<&Json> {
    const MACHINE: [&str; 5] = ["fsync", "cpus", "memory", "disk", "rtt"];
    let counts = |found: &&Json| {
        (found["severity"] == "bad" || found["severity"] == "warning")
            && !MACHINE.iter().any(|check| found["check"] == *check)
            && !reports_elections(found)
    };
    findings.iter().filter(counts).collect()
}

fn reports_elections(found: &Json) -> bool {
    found["check"] == "leader"
        && found["value"].as_str().is_some_and(|value| value.contains(" changes in "))
}

/// Returns the findings of `doctor`, and asserts that it exits with 1 exactly when a finding is
/// bad. A warning is not a failure.
#[track_caller]
fn doctor_findings(lab: &Lab) -> Vec<Json> {
    let (found, code) = findings(lab, "doctor");
    let is_bad = found.iter().any(|found| found["severity"] == "bad");
    assert_eq!(code, Some(i32::from(is_bad)), "{found:#?}");
    found
}

/// Sets a variable on the server group.
fn with_servers_var(lab: &Lab, var: &str) {
    let text = std::fs::read_to_string(&lab.inventory).unwrap();
    let group = "    servers:\n";
    let changed = text.replacen(group, &format!("{group}      vars: {{{var}}}\n"), 1);
    assert_ne!(text, changed);
    std::fs::write(&lab.inventory, changed).unwrap();
}

/// Sets a variable on one host.
fn with_host_var(lab: &Lab, host: &str, var: &str) {
    let text = std::fs::read_to_string(&lab.inventory).unwrap();
    let changed = text.replacen(&format!("{host}: {{"), &format!("{host}: {{{var}, "), 1);
    assert_ne!(text, changed);
    std::fs::write(&lab.inventory, changed).unwrap();
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn fresh_hosts_pass_preflight_and_stay_unchanged() {
    let lab = Lab::new(3, 1);
    let (found, code) = findings(&lab, "preflight");
    assert_eq!(code, Some(0), "{found:#?}");
    assert_eq!(cluster_problems(&found), Vec::<&Json>::new());
    for host in ["server1", "server2", "server3", "agent1"] {
        // Each host has six connections to the servers.
        assert_eq!(findings_for(&found, "network", host)[0]["value"], "6/6", "{found:#?}");
        assert_eq!(findings_for(&found, "identity", host)[0]["value"], "unique");
    }
    let speed = findings_for(&found, "fsync", "server2");
    assert!(speed[0]["value"].as_str().unwrap().starts_with("p99 "), "{speed:?}");
    assert!(findings_for(&found, "fsync", "agent1").is_empty(), "an agent has no log");
    assert_eq!(findings_for(&found, "data", "server1")[0]["value"], "none");
    for part in ["var/lib", "etc/k3sup", "usr/local/bin/k3sup-rs"] {
        assert!(!lab.host_dir("server1").join(part).exists(), "{part} was created");
    }
    let left = std::fs::read_dir(lab.host_dir("server1")).unwrap().flatten();
    let left: Vec<_> =
        left.filter(|entry| entry.file_name().to_string_lossy().contains("speed")).collect();
    assert!(left.is_empty(), "{left:?}");

    // Output to a pipe is plain lines.
    let text = run(&lab, "preflight", &[]);
    let text = String::from_utf8(text.stdout).unwrap();
    assert!(text.lines().any(|line| line.starts_with("ok       server1    clock")), "{text}");

    let text = run(&lab, "preflight", &["--limit", "server2,agent1"]);
    assert_eq!(text.status.code(), Some(0), "{}", shown(&text));
    let text = String::from_utf8(text.stdout).unwrap();
    let hosts: std::collections::BTreeSet<&str> =
        text.lines().filter_map(|line| line.split_whitespace().nth(1)).collect();
    assert!(hosts.contains("server2") && hosts.contains("agent1"), "{text}");
    assert!(!hosts.contains("server1") && !hosts.contains("server3"), "{text}");
    let none = run(&lab, "doctor", &["--limit", "server9"]);
    assert_eq!(none.status.code(), Some(5), "{}", shown(&none));

    // The ports have been released, so the cluster can start on them.
    lab.up(&[]);
}

#[test]
fn blocking_problems_are_reported_with_their_exit_codes() {
    let lab = Lab::new(2, 0);
    let taken = TcpListener::bind((lab.server_address(2), 2380)).unwrap();
    let (found, code) = findings(&lab, "preflight");
    assert_eq!(code, Some(2), "{found:#?}");
    let port = findings_for(&found, "ports", "server2")[0]["message"].as_str().unwrap().to_owned();
    assert!(port.starts_with("port 2380 is taken by "), "{port}");
    assert_eq!(findings_for(&found, "servers", "")[0]["value"], "even-servers");
    // The process that holds the port accepts connections, so the port is reachable.
    assert_eq!(findings_for(&found, "network", "server1")[0]["value"], "3/3");
    let text = run(&lab, "preflight", &["--force"]);
    assert_eq!(text.status.code(), Some(2), "a taken port cannot be forced: {}", shown(&text));
    drop(taken);
    assert_eq!(findings(&lab, "preflight").1, Some(0));

    with_host_var(&lab, "server1", "config: {etcd-arg: [heartbeat-interval=200]}");
    let (found, code) = findings(&lab, "preflight");
    assert_eq!(code, Some(5), "{found:#?}");
    let settings = findings_for(&found, "settings", "")[0]["message"].as_str().unwrap().to_owned();
    assert_eq!(
        settings,
        "`etcd-arg=heartbeat-interval` must be equal on all servers: 100 on server2; 200 on server1"
    );
    let up = run(&lab, "up", &["--yes"]);
    assert_eq!(up.status.code(), Some(5), "{}", shown(&up));
    assert!(shown(&up).contains("nothing was changed on any host"), "{}", shown(&up));
    assert!(!lab.host_dir("server1").join("etc/k3sup").exists());
}

/// Returns what `observe` sees after `replace` has written a certificate or key to `path`. A running server
/// checks these files now and then, and issues new ones, so both are repeated if the file has changed meanwhile.
fn while_replaced<T>(path: &Path, replace: impl Fn(&Path), observe: impl Fn() -> T) -> T {
    assert!(path.exists());
    wait_for("an observation without a renewal", || {
        replace(path);
        let written = std::fs::read(path).unwrap();
        let observed = observe();
        (std::fs::read(path).unwrap() == written).then_some(observed)
    })
}

fn write_certificate(path: &Path, days: i64) {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(vec!["x".to_owned()]).unwrap();
    params.distinguished_name.push(rcgen::DnType::CommonName, "short");
    params.not_after = time::OffsetDateTime::now_utc() + time::Duration::hours(days * 24 + 1);
    let issuer_key = rcgen::KeyPair::generate().unwrap();
    let mut issuer = rcgen::CertificateParams::new(Vec::new()).unwrap();
    issuer.distinguished_name.push(rcgen::DnType::CommonName, "issuer");
    let issuer = rcgen::Issuer::new(issuer, issuer_key);
    std::fs::write(path, params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn doctor_passes_a_healthy_cluster_and_diagnoses_faults() {
    let lab = Lab::new(3, 1);
    with_servers_var(&lab, "config: {etcd-arg: [quota-backend-bytes=1048576]}");
    lab.up(&[]);
    let found = wait_for("a healthy cluster", || {
        Some(doctor_findings(&lab)).filter(|found| cluster_problems(found).is_empty())
    });
    assert_eq!(findings_for(&found, "quorum", "")[0]["value"], "3/3");
    for host in ["server1", "server2", "server3"] {
        assert_eq!(findings_for(&found, "members", host)[0]["value"], "healthy");
        assert_eq!(findings_for(&found, "certificates", host)[0]["severity"], "good");
        let quota = findings_for(&found, "quota", host)[0]["value"].as_str().unwrap().to_owned();
        assert!(quota.ends_with("of 1 MiB"), "the counters are read: {quota}");
    }
    assert_eq!(findings_for(&found, "node", "agent1")[0]["value"], "ready");
    assert!(findings_for(&found, "leader", "").into_iter().any(reports_elections));

    lost_files_of_a_running_node(&lab);
    let expires_in = |days| move |path: &Path| write_certificate(path, days);
    let certificate =
        lab.host_dir("server2").join("var/lib/k3sup/server/tls/etcd/server-client.crt");
    // A server that is unresponsive for a second briefly causes worse findings.
    let found = wait_for("nothing worse than warnings", || {
        let found = while_replaced(&certificate, expires_in(5), || doctor_findings(&lab));
        let only_warned =
            cluster_problems(&found).iter().all(|found| found["severity"] == "warning");
        only_warned.then_some(found)
    });
    let message =
        findings_for(&found, "certificates", "server2")[0]["message"].as_str().unwrap().to_owned();
    assert!(message.ends_with("etcd/server-client.crt expires in 5 days"), "{message}");
    assert_eq!(findings_for(&found, "certificates", "server2")[0]["severity"], "warning");
    let acknowledged = ["-e", "{doctor_acknowledged: [cpus, certificates expires in]}"];
    let text =
        while_replaced(&certificate, expires_in(5), || shown(&run(&lab, "doctor", &acknowledged)));
    assert!(text.contains(" acknowledged") && !text.contains("expires in 5 days"), "{text}");
    let found = while_replaced(&certificate, expires_in(-3), || doctor_findings(&lab));
    assert_eq!(findings_for(&found, "certificates", "server2")[0]["severity"], "bad");

    full_store(&lab);
    lost_servers(&lab);
}

/// A running node needs these files only for its next start.
fn lost_files_of_a_running_node(lab: &Lab) {
    let files = ["etc/k3sup/token", "var/lib/k3sup/server/tls/etcd/peer-server-client.key"];
    let [token, key] = files.map(|file| lab.host_dir("server2").join(file));
    let intact_key = std::fs::read(&key).unwrap();
    std::fs::remove_file(&token).unwrap();
    let damage = |path: &Path| std::fs::write(path, "garbage").unwrap();
    let text = while_replaced(&key, damage, || shown(&run(lab, "doctor", &[])));
    assert!(text.contains("k3sup/token is missing") && text.contains(".key is damaged"), "{text}");
    std::fs::write(&key, intact_key).unwrap();
    lab.up(&[]);
    assert!(token.exists());
}

/// Writes until the store is at its quota.
fn full_store(lab: &Lab) {
    let store = Store::of(lab, &[1, 3]);
    let value = "x".repeat(64 * 1024);
    wait_for("the store to be full", || {
        let refused = store.put(&format!("key{}", rand::random::<u32>()), &value).err()?;
        refused.message().contains("database space exceeded").then_some(())
    });
    let (found, code) = findings(lab, "doctor");
    assert_eq!(code, Some(1));
    let alarms = findings_for(&found, "alarms", "");
    assert!(alarms[0]["value"].as_str().unwrap().starts_with("NOSPACE on member "), "{alarms:?}");
    assert!(alarms[0]["action"].as_str().unwrap().contains("k3sup-rs defrag"));
    assert!(!alarms[0]["why"].as_str().unwrap().is_empty());
}

/// Checks the findings with one server offline, then two.
fn lost_servers(lab: &Lab) {
    lab.lab("kill", "server3");
    let found = wait_for("the loss of a member to be seen", || {
        let (found, code) = findings(lab, "doctor");
        let down =
            findings_for(&found, "members", "server3").iter().any(|found| found["value"] == "down");
        (code == Some(1) && down).then_some(found)
    });
    assert_eq!(findings_for(&found, "reach", "server3")[0]["severity"], "bad");
    let down =
        findings_for(&found, "members", "server3")[0]["message"].as_str().unwrap().to_owned();
    assert!(
        down.contains("is down: its host cannot be reached: lab host server3 is down"),
        "{down}"
    );
    assert_eq!(findings_for(&found, "quorum", "")[0]["severity"], "warning");
    lab.lab("kill", "server2");
    wait_for("the loss of the quorum to be seen", || {
        let (found, _) = findings(lab, "doctor");
        let quorum = findings_for(&found, "quorum", "");
        quorum
            .iter()
            .any(|found| found["severity"] == "bad" && found["value"] == "1/3")
            .then_some(())
    });
    let text = run(lab, "doctor", &[]);
    assert_eq!(text.status.code(), Some(1));
    let text = String::from_utf8(text.stdout).unwrap();
    assert!(
        text.contains("bad: the quorum is lost: 1 of 3 voters are healthy, 2 are needed"),
        "{text}"
    );
    assert!(text.contains("now: "), "{text}");
}
