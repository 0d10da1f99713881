//! `token rotate` with `distribution: k3s` on lab hosts, with the real engine and the fake K3s.
//! Like K3s, the fake responds on the server port and starts only with the token in its store.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

use k3sup_rs_core::pki::{Token, tls};
use k3sup_rs_node::node::http::{Connector, basic};

use crate::cluster::outages::lose_service;
use crate::support::k3s::{self, state};
use crate::support::{Lab, shown, unchanged_hosts, wait_for};

const HOSTS: [&str; 4] = ["server1", "server2", "server3", "agent1"];

/// The number of changes after which each successive run is killed. The resulting states are: the
/// cluster has the new token but no host does; the servers have it; two servers were restarted; all
/// were restarted and the agent has it.
const KILLED_AFTER: [usize; 4] = [1, 2, 2, 4];

/// Returns a lab with an agent and three servers that serve HTTPS.
fn lab(vars: &str) -> Lab {
    let lab = k3s::lab(3, 1, vars);
    k3s::provide_ca(&lab);
    lab
}

fn rotate<'a>(lab: &'a Lab, more: &[&'a str]) -> Vec<&'a str> {
    [&["token", "rotate", "-i", lab.inventory_path(), "--yes"], more].concat()
}

fn token(lab: &Lab) -> String {
    let token = Token::parse(&lab.ok(["token", "show", "-i", lab.inventory_path()])).unwrap();
    token.password.expose().to_owned()
}

/// Returns the HTTP status with which a server responds to a token.
fn token_status(lab: &Lab, server: usize, secret: &str) -> u16 {
    let host = lab.host_dir(&format!("server{server}"));
    let ca = host.join("var/lib/rancher/k3s/server/tls/server-ca.crt");
    let tls = tls::client(&std::fs::read_to_string(ca).unwrap(), None, &[]).unwrap();
    let authority = format!("{}:6443", lab.server_address(server));
    let authorization = basic("server", &secret.to_owned().into());
    let connector = Connector::tls(tls, Duration::from_secs(60));
    let path = "/v1-k3s/server-bootstrap";
    let request = connector.ask(&authority, "GET", path, Some(&authorization), b"");
    tokio::runtime::Runtime::new().unwrap().block_on(request).unwrap().status
}

/// Waits for three members and four ready nodes.
#[track_caller]
fn wait_until_healthy(lab: &Lab) {
    wait_for("members and ready nodes", || {
        let status = lab.status()?;
        let ready = status["nodes"].as_array()?.iter().filter(|node| node["ready"] == true);
        (ready.count() == 4 && status["members"].as_array()?.len() == 3).then_some(())
    });
}

/// Asserts that every server accepts `new` and rejects `old`, that only the servers' token files contain
/// `new`, and that `up` changes nothing.
#[track_caller]
fn assert_token_rotated(lab: &Lab, new: &str, old: &str) {
    wait_until_healthy(lab);
    for server in 1..=3 {
        assert_eq!(token_status(lab, server, new), 200, "server{server}");
        assert_eq!(token_status(lab, server, old), 401, "server{server}");
    }
    for host in HOSTS {
        let file = lab.host_dir(host).join("etc/rancher/k3s/token");
        let text = std::fs::read_to_string(file).unwrap();
        let password = Token::parse(&text).unwrap().password;
        assert_eq!(password.expose() == new, host != "agent1", "{host}");
    }
    let again = lab.up(&[]);
    assert_eq!(unchanged_hosts(&again), HOSTS.len(), "{again}");
}

/// Starts the command and kills it after `steps` changes.
fn killed_after(lab: &Lab, args: &[&str], steps: usize) {
    let args = [args, &["-v"]].concat();
    let mut child = lab.command(args).stdout(Stdio::piped()).spawn().unwrap();
    let out = BufReader::new(child.stdout.take().unwrap());
    let changed = out.lines().map_while(Result::ok).filter(|line| line.starts_with("changed: "));
    assert_eq!(changed.take(steps).count(), steps, "the command finished before it was killed");
    child.kill().unwrap();
    child.wait().unwrap();
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn token_rotation_survives_kills_and_invalidates_the_old_token() {
    let lab = lab("");
    lab.up(&[]);
    wait_until_healthy(&lab);
    let old = token(&lab);
    let check = lab.run(rotate(&lab, &["--check"]));
    assert_eq!(check.status.code(), Some(7), "{}", shown(&check));
    assert!(state(&lab)["rotations"].is_null(), "check mode must not request a rotation");

    for (run, steps) in KILLED_AFTER.into_iter().enumerate() {
        killed_after(&lab, &rotate(&lab, &[]), steps);
        assert!(lab.bundle().join("token.next").exists());
        let up = lab.run(["up", "-i", lab.inventory_path(), "--yes"]);
        assert_eq!(up.status.code(), Some(6), "{}", shown(&up));
        if run == 0 {
            // The server boots with an obsolete token in its file, so K3s restarts in a loop.
            lab.lab("kill", "server2");
            lab.lab("start", "server2");
        }
    }
    lose_service(&lab, "server1");
    lab.up(&["--limit", "server1"]);
    let printed = lab.ok(rotate(&lab, &[]));
    assert!(printed.contains("Token rotated"), "{printed}");
    let new = token(&lab);
    assert_ne!(new, old);
    assert!(!printed.contains(&new) && !printed.contains(&old), "{printed}");
    assert_token_rotated(&lab, &new, &old);
    let state = state(&lab);
    assert_eq!(state["founded"], 1);
    let rotations = state["rotations"].as_array().unwrap();
    assert_eq!(rotations.len(), 1, "the rotation is requested once: {rotations:?}");
    assert_eq!(
        (rotations[0]["token"].as_str(), rotations[0]["wrong"].as_str()),
        (Some(&*new), Some(""))
    );
    let kept = std::fs::read_dir(lab.bundle()).unwrap().flatten().map(|entry| entry.path());
    let mut kept = kept.filter(|path| path.to_string_lossy().contains("token.old-"));
    assert_eq!(std::fs::read_to_string(kept.next().unwrap()).unwrap().trim(), old);

    // A reinstalled server joins with the new token.
    lab.lab("kill", "server3");
    std::fs::remove_dir_all(lab.host_dir("server3")).unwrap();
    lab.up(&[]);
    assert_token_rotated(&lab, &new, &old);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_server_that_is_lost_during_a_rotation_can_be_removed() {
    let lab = lab("");
    lab.up(&[]);
    wait_until_healthy(&lab);
    let old = token(&lab);
    killed_after(&lab, &rotate(&lab, &[]), 1);
    lab.lab("kill", "server3");
    let inventory = std::fs::read_to_string(&lab.inventory).unwrap();
    lab.replace_in_inventory(inventory.lines().find(|it| it.contains("server3:")).unwrap(), "");
    lab.operate_ok(&["remove", "server3"]);
    lab.ok(rotate(&lab, &[]));
    lab.up(&[]);
    assert_ne!(token(&lab), old);
    assert_eq!(k3s::cluster(&lab)["members"].as_array().unwrap().len(), 2);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn impossible_token_rotations_are_refused_before_any_change() {
    let lab = lab("    agent_token: agents-only-agents-only\n");
    lab.up(&[]);
    let old = token(&lab);
    let file = lab.dir.path().join("bootstrap");
    std::fs::write(&file, "abcdef.0123456789abcdef\n").unwrap();
    let refused = |more: &[&str], code: i32, expected: &str| {
        let output = lab.run(rotate(&lab, more));
        assert_eq!(output.status.code(), Some(code), "{}", shown(&output));
        assert!(shown(&output).contains(expected), "{}", shown(&output));
    };
    refused(&["--new-token-file", file.to_str().unwrap()], 5, "form of a bootstrap token");
    refused(&["--limit", "server1"], 5, "omit --limit");
    // One server is too old to have the command.
    let age = lab.host_dir("server2").join("fake-k3s-version");
    std::fs::write(&age, "v1.26.5+k3s1").unwrap();
    refused(&[], 2, "this server cannot rotate the token");
    std::fs::remove_file(&age).unwrap();
    // One server is running but unreachable: it would restart with an obsolete token.
    let inventory = std::fs::read_to_string(&lab.inventory).unwrap();
    let address = format!("ansible_host: {}", lab.server_address(3));
    let unreachable_host = format!("{address}, ansible_connection: ssh, ansible_port: 1");
    std::fs::write(&lab.inventory, inventory.replace(&address, &unreachable_host)).unwrap();
    refused(&[], 4, "cannot reach server3: nothing was changed");
    std::fs::write(&lab.inventory, inventory).unwrap();
    // One server cannot start, and `up` must remain able to repair it.
    lose_service(&lab, "server1");
    refused(&[], 2, "the token is unchanged");
    lab.up(&[]);
    assert!(state(&lab)["rotations"].is_null(), "no rotation was requested");
    assert!(!lab.bundle().join("token.next").exists());
    assert_eq!(token(&lab), old);
    let again = lab.up(&[]);
    assert_eq!(unchanged_hosts(&again), HOSTS.len(), "{again}");

    // Agents with a separate token keep it and continue to work.
    let agent = lab.host_dir("agent1").join("etc/rancher/k3s/token");
    let before = std::fs::read_to_string(&agent).unwrap();
    std::fs::write(&file, "a-token-of-my-own\n").unwrap();
    lab.ok(rotate(&lab, &["--new-token-file", file.to_str().unwrap()]));
    assert_eq!(token(&lab), "a-token-of-my-own");
    assert_eq!(std::fs::read_to_string(&agent).unwrap(), before);
    wait_until_healthy(&lab);
    for server in 1..=3 {
        assert_eq!(token_status(&lab, server, &old), 401, "server{server}");
    }
    // `up` replaces the agent token, after which the old one can no longer join agents.
    let inventory = std::fs::read_to_string(&lab.inventory).unwrap();
    std::fs::write(&lab.inventory, inventory.replace("agents-only", "of-agents")).unwrap();
    lab.up(&[]);
    assert!(std::fs::read_to_string(&agent).unwrap().contains("node:of-agents-of-agents"));
    let cluster = state(&lab)["clusters"].as_object().unwrap().values().next().unwrap().clone();
    assert_eq!(cluster["agent_password"], "of-agents-of-agents");
    lab.lab("kill", "agent1");
    std::fs::remove_dir_all(lab.host_dir("agent1")).unwrap();
    lab.up(&[]);
    wait_until_healthy(&lab);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn new_cas_reach_all_nodes_and_their_tokens_also_when_it_is_killed() {
    let lab = lab("");
    lab.up(&[]);
    let read =
        |host: &str, path: &str| std::fs::read_to_string(lab.host_dir(host).join(path)).unwrap();
    let old = read("agent1", "etc/rancher/k3s/token");
    let rotate = ["certificate", "rotate-ca", "-i", lab.inventory_path(), "--yes"];
    let check = lab.run([&rotate[..], &["--check"]].concat());
    assert_eq!(check.status.code(), Some(7), "{}", shown(&check));
    assert!(state(&lab)["first_ca"].is_null(), "check mode must not request a rotation");

    // Kill the run after the CAs, three tokens, the datastore and one restart, when the servers
    // have different CAs.
    killed_after(&lab, &rotate, 6);
    let refusal = lab.refused("up", &["--check"], 6);
    assert!(refusal.contains("hint: `certificate rotate-ca` is unfinished"), "{refusal}");
    assert!(!refusal.contains("k3sup-rs reset"), "{refusal}");
    lab.ok(rotate);
    assert_eq!(state(&lab)["first_ca"].as_object().unwrap().len(), 1, "the CAs are generated once");
    let new = read("server1", "var/lib/rancher/k3s/server/token");
    assert_ne!(new, old);
    for host in HOSTS {
        let token = read(host, "etc/rancher/k3s/token");
        assert_eq!(token.split("::").next(), new.split("::").next(), "the CA of {host}");
        assert_eq!(token == new, host != "agent1", "{host}");
    }
    let ca = read("agent1", "var/lib/rancher/k3s/agent/server-ca.crt");
    assert_eq!(ca.matches("BEGIN CERTIFICATE").count(), 4);
    assert!(!lab.host_dir("server1").join("var/lib/rancher/k3s/server/k3sup-next-ca").exists());
    let again = lab.up(&[]);
    assert_eq!(unchanged_hosts(&again), HOSTS.len(), "{again}");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn agents_restart_between_their_hooks_and_in_their_batches() {
    let lab = k3s::lab(1, 2, "    agent_batch: 2\n");
    k3s::provide_ca(&lab);
    lab.up(&[]);
    // A running node does not miss this file until it restarts.
    std::fs::remove_file(lab.host_dir("agent1").join("etc/rancher/node/password")).unwrap();
    let log = lab.dir.path().join("hooks.log");
    let [before, after] =
        ["before", "after"].map(|name| format!("echo {name} >> {}", log.display()));
    let hooks = serde_json::json!({ "hooks": { "before": before, "after": after } }).to_string();
    let output = lab.run(rotate(&lab, &["-e", &hooks, "--output", "json"]));
    assert!(output.status.success(), "{}", shown(&output));
    for line in String::from_utf8(output.stdout).unwrap().lines() {
        assert!(serde_json::from_str::<serde_json::Value>(line).is_ok(), "{line}");
    }
    let calls = std::fs::read_to_string(log).unwrap();
    assert_eq!(calls, "before\nafter\nbefore\nbefore\nafter\nafter\n");
}
