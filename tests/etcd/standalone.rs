//! `k3sup-rs etcd`: stand-alone members under etcd's own flags, as scripts and unit files start them.

use std::path::Path;
use std::process::{Command, Output, Stdio};

use k3sup_rs_core::pki::{Authority, CertificatePurpose, LeafSpec};
use k3sup_rs_store::rpc::client::TlsFiles;
use k3sup_rs_store::rpc::pb::etcdserverpb as pb;

use crate::support::member::Member;
use crate::support::store::{Store, retry_transient};
use crate::support::three_members::ThreeMembers;
use crate::support::{BINARY, prerequisites, shown, subnet, wait_for};

fn run(directory: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(BINARY);
    command.arg("etcd").args(arguments).env_clear().current_dir(directory);
    command.stdin(Stdio::null()).output().unwrap()
}

/// Waits until each of these members lists the new member, which may query any of them at startup.
fn each_lists(trio: &ThreeMembers, members: &[usize], new: u64) {
    for member in members {
        let store = trio.store(&[*member]);
        wait_for("the new member in each list", || {
            let (_, listed) = store.members().ok()?;
            listed.iter().any(|member| member.id == new).then_some(())
        });
    }
}

/// Waits until each of these members has the key locally. A commit only needs two of three.
fn each_has(trio: &ThreeMembers, members: &[usize], key: &str) {
    for member in members {
        let store = trio.store(&[*member]);
        wait_for("the key at each", || store.get(key, true).ok().flatten());
    }
}

#[test]
fn three_members_begin_survive_and_come_back() {
    let trio = ThreeMembers::new();
    let all = [1, 2, 3];
    let mut members: Vec<Member> =
        all.iter().map(|member| trio.start(*member, &all, &[])).collect();
    members.iter_mut().for_each(Member::ready);
    let store = trio.store(&all);
    for number in 0..50 {
        retry_transient("a write", || store.put(&format!("k{number}"), "before"));
    }
    let (cluster, listed) = wait_for("the names of all", || {
        let known =
            |member: &pb::Member| !member.client_ur_ls.is_empty() && !member.name.is_empty();
        store.members().ok().filter(|(_, listed)| listed.iter().all(known))
    });
    assert_eq!(listed.len(), 3);

    // Acknowledged writes survive killing the members one at a time and all at once.
    for member in all {
        members[member - 1].kill();
        // A call that was sent or forwarded to the killed member has an unknown outcome.
        let others: Vec<usize> = all.into_iter().filter(|other| *other != member).collect();
        let (others, key) = (trio.store(&others), format!("without{member}"));
        wait_for("a write without one", || others.put(&key, "x").ok());
        members[member - 1] = trio.start(member, &all, &[]);
        members[member - 1].ready();
    }
    members.iter_mut().for_each(Member::kill);
    let mut members: Vec<Member> =
        all.iter().map(|member| trio.start(*member, &all, &[])).collect();
    members.iter_mut().for_each(Member::ready);
    let store = trio.store(&all);
    let (revision, pairs) = wait_for("a read", || store.all().ok());
    assert_eq!(pairs.len(), 53);
    assert_eq!(store.members().unwrap().0, cluster);
    let hash = |member: &usize| trio.store(&[*member]).hash(revision).ok();
    let hashes: Vec<u32> = all.iter().map(|member| wait_for("a hash", || hash(member))).collect();
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");

    // A member that lost its data must not bootstrap a second cluster.
    members[0].kill();
    std::fs::remove_dir_all(trio.directory.path().join("m1")).unwrap();
    let response_text = trio.start(1, &all, &[]).wait_for_exit();
    assert!(response_text.contains("has already been bootstrapped"), "{response_text}");

    // Replace the member as etcd's manual describes.
    let others = trio.store(&[2, 3]);
    let (_, listed) = others.members().unwrap();
    let lost = listed.iter().find(|member| member.name == "m1").unwrap();
    others.member_remove(lost.id).unwrap();
    let added = others.member_add(&trio.url(1, 2380)).unwrap();
    assert_ne!(added, lost.id);
    each_lists(&trio, &[2, 3], added);
    members[0] = trio.start(1, &all, &["--initial-cluster-state=existing"]);
    members[0].ready();
    let own = trio.store(&[1]);
    assert_eq!(own.all().unwrap().1.len(), 53);
    assert_eq!(own.members().unwrap().0, cluster);
}

#[test]
fn one_member_grows_and_one_that_is_removed_ends() {
    let trio = ThreeMembers::new();
    let mut first = trio.start(1, &[1], &[]);
    first.ready();
    let store = trio.store(&[1]);
    retry_transient("a write", || store.put("a", "1"));
    store.member_add(&trio.url(2, 2380)).unwrap();
    let mut second = trio.start(2, &[1, 2], &["--initial-cluster-state", "existing"]);
    second.ready();
    assert_eq!(trio.store(&[2]).get("a", false).unwrap().as_deref(), Some("1"));

    let id = wait_for("the second one's name", || {
        let (_, members) = store.members().ok()?;
        members.iter().find(|member| member.name == "m2").map(|member| member.id)
    });
    store.member_remove(id).unwrap();
    let response_text = second.wait_for_exit();
    assert!(response_text.contains("permanently removed from the cluster"), "{response_text}");
    let response_text =
        trio.start(2, &[1, 2], &["--initial-cluster-state", "existing"]).wait_for_exit();
    assert!(response_text.contains("permanently removed from the cluster"), "{response_text}");
    retry_transient("a write", || store.put("b", "2"));
}

#[test]
fn the_last_of_three_is_forced_to_be_alone() {
    let trio = ThreeMembers::new();
    let all = [1, 2, 3];
    let mut members: Vec<Member> =
        all.iter().map(|member| trio.start(*member, &all, &[])).collect();
    members.iter_mut().for_each(Member::ready);
    let store = trio.store(&all);
    retry_transient("a write", || store.put("kept", "yes"));
    each_has(&trio, &[2], "kept");
    drop(members);
    let mut alone = trio.start(2, &all, &["--force-new-cluster"]);
    alone.ready();
    let store = trio.store(&[2]);
    assert_eq!(store.get("kept", false).unwrap().as_deref(), Some("yes"));
    assert_eq!(store.members().unwrap().1.len(), 1);
    retry_transient("a write", || store.put("and", "on"));
    alone.kill();
    let mut again = trio.start(2, &all, &[]);
    again.ready();
    assert_eq!(trio.store(&[2]).get("and", false).unwrap().as_deref(), Some("on"));
    // The old data is not lost.
    let names = std::fs::read_dir(trio.directory.path().join("m2")).unwrap();
    let kept = names.filter(|entry| {
        entry.as_ref().unwrap().file_name().to_string_lossy().starts_with("member.before-")
    });
    assert_eq!(kept.count(), 1);
}

/// Sends an HTTP request, and returns the status and body.
fn http_request(url: &str, headers: &[&str], body: Option<&str>) -> (u16, String) {
    let mut command = Command::new(prerequisites::program("curl"));
    command.args(["-sS", "-w", "\n%{http_code}", "--max-time", "120"]);
    for header in headers {
        command.args(["-H", header]);
    }
    if let Some(body) = body {
        command.args(["-d", body]);
    }
    let output = command.arg(url).output().unwrap();
    let response_text = String::from_utf8(output.stdout).unwrap();
    let (response_text, status) = response_text.rsplit_once('\n').unwrap();
    (status.parse().unwrap(), response_text.to_owned())
}

/// Returns a member's status, its ID and the leader's ID, which is 0 if there is no leader.
fn member_status(url: &str) -> (serde_json::Value, u64, u64) {
    let (_, response_text) = http_request(&format!("{url}/v3/maintenance/status"), &[], Some("{}"));
    let response_text: serde_json::Value = serde_json::from_str(&response_text).unwrap_or_default();
    let number = |value: &serde_json::Value| value.as_str().and_then(|text| text.parse().ok());
    let (own, leader) =
        (number(&response_text["header"]["member_id"]), number(&response_text["leader"]));
    (response_text, own.unwrap_or(0), leader.unwrap_or(0))
}

/// Returns the values of a metric family, without labels.
fn numbers<'a>(metrics: &'a str, family: &str) -> Vec<&'a str> {
    let of = |line: &'a str| line.strip_prefix(family)?.strip_prefix('{')?.rsplit(' ').next();
    metrics.lines().filter_map(of).collect()
}

/// Asserts that a member without a leader or quorum behaves as etcd does.
fn names_no_leader(trio: &ThreeMembers, member: usize) {
    let url = trio.url(member, 2379);
    let strict = "Grpc-Metadata-Hasleader: true";
    // An open watch ends, even if it started while there was a leader.
    let create = r#"{"create_request":{"key":"YQ=="}}"#;
    let (_, ended) = http_request(&format!("{url}/v3/watch"), &[strict], Some(create));
    assert!(ended.contains("etcdserver: no leader"), "{ended}");
    let response_text = wait_for("a member that knows that there is no leader", || {
        let (response_text, _, leader) = member_status(&url);
        (leader == 0 && response_text["header"].is_object()).then_some(response_text)
    });
    assert_eq!(
        response_text["errors"],
        serde_json::json!(["etcdserver: no leader"]),
        "{response_text}"
    );
    let (status, health) = http_request(&format!("{url}/health"), &[], None);
    assert_eq!(status, 503);
    assert!(health.contains(r#"{"health":"false","reason":"RAFT NO LEADER"}"#), "{health}");
    let metrics = || http_request(&format!("{url}/metrics"), &[], None).1;
    let response_text = metrics();
    for line in ["etcd_server_has_leader 0", "etcd_server_is_leader 0"] {
        assert!(response_text.lines().any(|other| other == line), "{line}:\n{response_text}");
    }
    wait_for("the halves of etcd's alert etcdMembersDown", || {
        let response_text = metrics();
        let failures = numbers(&response_text, "etcd_network_peer_sent_failures_total");
        let failed = failures.len() == 2 && !failures.contains(&"0");
        (failed && numbers(&response_text, "etcd_network_active_peers") == ["0", "0"]).then_some(())
    });
    let range = r#"{"key":"YQ==","serializable":true}"#;
    let (status, refused) = http_request(&format!("{url}/v3/kv/range"), &[strict], Some(range));
    assert!(status == 503 && refused.contains("etcdserver: no leader"), "{status} {refused}");
    let (status, served) = http_request(&format!("{url}/v3/kv/range"), &[], Some(range));
    assert!(status == 200 && served.contains("YmVmb3Jl"), "{status} {served}");
    let renewal = http_request(&format!("{url}/v3/lease/keepalive"), &[], Some(r#"{"ID":"1"}"#)).1;
    assert!(renewal.contains("etcdserver: no leader"), "{renewal}");
    let added = trio.store(&[member]).member_add(&trio.url(9, 2380)).unwrap_err();
    assert_eq!(added.message(), "etcdserver: unhealthy cluster");
}

#[test]
#[ignore = "needs curl: run `cargo xtask test`"]
fn without_a_quorum_nobody_is_named_as_leader() {
    let trio = ThreeMembers::new();
    let all = [1, 2, 3];
    let mut members = trio.start_cluster(&all, &[]);
    let store = trio.store(&all);
    retry_transient("a write", || store.put("a", "before"));
    each_has(&trio, &all, "a");
    let leader = || {
        wait_for("a leader that all name", || {
            let response_text = all.map(|member| member_status(&trio.url(member, 2379)));
            let leader = response_text[0].2;
            let agreed = leader != 0 && response_text.iter().all(|(_, _, named)| *named == leader);
            all.into_iter().find(|member| agreed && response_text[member - 1].1 == leader)
        })
    };
    for survivor_leads in [false, true] {
        let leader = leader();
        let survivor = if survivor_leads { leader } else { leader % 3 + 1 };
        let lost: Vec<usize> = all.into_iter().filter(|member| *member != survivor).collect();
        for member in &lost {
            members[member - 1].kill();
        }
        names_no_leader(&trio, survivor);
        for member in lost {
            members[member - 1] = trio.start(member, &all, &[]);
        }
        for member in all {
            let url = trio.url(member, 2379);
            wait_for("a member that is well again", || {
                let (_, health) = http_request(&format!("{url}/health"), &[], None);
                let (_, metrics) = http_request(&format!("{url}/metrics"), &[], None);
                let strict = ["Grpc-Metadata-Hasleader: true"];
                let range =
                    http_request(&format!("{url}/v3/kv/range"), &strict, Some(r#"{"key":"YQ=="}"#));
                let connected = numbers(&metrics, "etcd_network_active_peers") == ["1", "1"];
                let pings = numbers(&metrics, "etcd_network_peer_round_trip_time_seconds_count");
                let well = health.contains(r#""health":"true""#)
                    && connected
                    && (pings.len() == 2 && !pings.contains(&"0"))
                    && metrics.contains("\netcd_server_has_leader 1\n")
                    && range.1.contains("YmVmb3Jl");
                well.then_some(())
            });
        }
    }
}

#[test]
#[ignore = "needs curl: run `cargo xtask test`"]
fn a_binary_named_etcd_runs_a_member() {
    let directory = tempfile::tempdir().unwrap();
    let etcd = directory.path().join("etcd");
    std::os::unix::fs::symlink(BINARY, &etcd).unwrap();
    let address = subnet::address();
    let urls = [2379, 2380, 2381].map(|port| format!("http://{address}:{port}"));
    let [client, peer, metrics] = urls.each_ref().map(String::as_str);
    let initial = format!("solo={peer}");
    let variables = [
        ("ETCD_NAME", "solo"),
        ("ETCD_LISTEN_CLIENT_URLS", client),
        ("ETCD_ADVERTISE_CLIENT_URLS", client),
        ("ETCD_LISTEN_PEER_URLS", peer),
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS", peer),
        ("ETCD_INITIAL_CLUSTER", &initial),
        ("ETCD_LISTEN_METRICS_URLS", metrics),
        ("ETCD_AUTO_COMPACTION_RETENTION", "2s"),
    ];
    let mut member = Member::start(&etcd, directory.path(), &[], &variables);
    member.ready();
    assert!(directory.path().join("solo.etcd/member").is_dir());
    let store = Store::plain(&[client.to_owned()]);
    for _ in 0..5 {
        retry_transient("a write", || store.put("a", "b"));
    }
    wait_for("auto compaction", || {
        member.log().contains("completed auto compaction").then_some(())
    });
    let get = |url: &str| {
        let output =
            Command::new(prerequisites::program("curl")).args(["-sS", url]).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    assert!(get(&format!("{metrics}/metrics")).contains("etcd_server_has_leader 1"));
    assert!(get(&format!("{metrics}/health")).contains(r#""health":"true""#));

    let version = Command::new(&etcd).arg("--version").output().unwrap();
    assert!(shown(&version).contains("etcd Version: 3.6."), "{}", shown(&version));
}

#[test]
#[ignore = "needs curl: run `cargo xtask test`"]
fn clients_and_peers_show_certificates() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let text = |name: &str| path(name).to_str().unwrap().to_owned();
    let ca = Authority::create("test").unwrap();
    std::fs::write(path("ca.crt"), ca.certificate()).unwrap();
    let (first, second) = (subnet::address(), subnet::address());
    for (name, host) in [("one", first.as_str()), ("two", &second), ("client", "somebody")] {
        let pair = ca
            .issue(&LeafSpec {
                common_name: name.to_owned(),
                organization: None,
                sans: vec![host.to_owned()],
                purpose: CertificatePurpose::Peer,
            })
            .unwrap();
        std::fs::write(path(&format!("{name}.crt")), pair.certificate).unwrap();
        std::fs::write(path(&format!("{name}.key")), pair.key.expose()).unwrap();
    }
    let start = |name: &str, host: &str, allowed: &str| {
        let config = format!(
            "name: {name}\ndata-dir: {name}.data\n\
             listen-client-urls: https://{host}:2379\nadvertise-client-urls: https://{host}:2379\n\
             listen-peer-urls: https://{host}:2380\ninitial-advertise-peer-urls: https://{host}:2380\n\
             initial-cluster: one=https://{first}:2380,two=https://{second}:2380\n\
             client-transport-security:\n  cert-file: {name}.crt\n  key-file: {name}.key\n  \
             trusted-ca-file: ca.crt\n  client-cert-auth: true\n\
             peer-transport-security:\n  cert-file: {name}.crt\n  key-file: {name}.key\n  \
             trusted-ca-file: ca.crt\n  client-cert-auth: true\n  allowed-cn: {allowed}\n"
        );
        let file = path(&format!("{name}.yaml"));
        std::fs::write(&file, config).unwrap();
        let arguments = ["etcd", "--config-file", file.to_str().unwrap()];
        Member::start(BINARY.as_ref(), directory.path(), &arguments, &[])
    };
    let mut one = start("one", &first, "one,two");
    let mut two = start("two", &second, "one,two");
    one.ready();
    two.ready();
    let urls = [format!("https://{first}:2379"), format!("https://{second}:2379")];
    let files =
        |ca: &str| TlsFiles { ca: path(ca), cert: path("client.crt"), key: path("client.key") };
    let store = Store::with(&urls, &files("ca.crt"));
    retry_transient("a write", || store.put("a", "1"));
    assert_eq!(store.members().unwrap().1.len(), 2);
    let curl = |more: &[&str]| {
        let mut command = Command::new(prerequisites::program("curl"));
        command.args(["-sS", "--cacert", &text("ca.crt")]).args(more);
        command.arg(format!("https://{first}:2379/version")).output().unwrap()
    };
    assert!(!curl(&[]).status.success(), "somebody without a certificate gets in");
    let output = curl(&["--cert", &text("client.crt"), "--key", &text("client.key")]);
    assert!(output.status.success(), "{}", shown(&output));

    // A peer whose name is not allowed is refused, and so cannot vote.
    two.kill();
    let mut two = start("two", &second, "nobody");
    wait_for("a refusal", || two.log().contains("refused a peer").then_some(()));
    two.kill();
}

#[test]
#[ignore = "needs curl: run `cargo xtask test`"]
fn certificates_are_made_when_there_are_none() {
    let directory = tempfile::tempdir().unwrap();
    let address = subnet::address();
    let urls = [2379, 2380].map(|port| format!("https://{address}:{port}"));
    let [client, peer] = urls.each_ref().map(String::as_str);
    let initial = format!("auto={peer}");
    let arguments = [
        "etcd",
        "-name=auto",
        "-auto-tls",
        "-peer-auto-tls",
        "-listen-client-urls",
        client,
        "-advertise-client-urls",
        client,
        "-listen-peer-urls",
        peer,
        "-initial-advertise-peer-urls",
        peer,
        "-initial-cluster",
        &initial,
    ];
    let mut member = Member::start(BINARY.as_ref(), directory.path(), &arguments, &[]);
    member.ready();
    let cert = directory.path().join("auto.etcd/fixtures/client/cert.pem");
    let output = Command::new(prerequisites::program("curl"))
        .args(["-sS", "--cacert", cert.to_str().unwrap(), &format!("{client}/health")])
        .output()
        .unwrap();
    assert!(shown(&output).contains(r#""health":"true""#), "{}", shown(&output));
}

#[test]
fn invalid_arguments_are_reported_before_any_change() {
    let directory = tempfile::tempdir().unwrap();
    let here = directory.path();
    let refused = |arguments: &[&str], wanted: &str| {
        let output = run(here, arguments);
        assert_eq!(output.status.code(), Some(5), "{}", shown(&output));
        assert!(shown(&output).contains(wanted), "{}", shown(&output));
    };
    refused(&["--nmae=x"], "did you mean --name?");
    refused(&["--initial-cluster=x=http://127.0.0.1:1"], "couldn't find local name");
    refused(&["grpc-proxy", "start"], "grpc-proxy is not supported");
    assert_eq!(std::fs::read_dir(here).unwrap().count(), 0);
    let help = run(here, &["--help"]);
    assert!(shown(&help).contains("--initial-cluster-token"), "{}", shown(&help));

    std::fs::create_dir_all(here.join("default.etcd/member/snap")).unwrap();
    std::fs::write(here.join("default.etcd/member/snap/db"), "bolt").unwrap();
    let address = subnet::address();
    let output = run(
        here,
        &[
            &format!("--listen-client-urls=http://{address}:2379"),
            &format!("--advertise-client-urls=http://{address}:2379"),
            &format!("--listen-peer-urls=http://{address}:2380"),
        ],
    );
    assert_eq!(output.status.code(), Some(6), "{}", shown(&output));
    assert!(shown(&output).contains("holds data of etcd itself"), "{}", shown(&output));
}
