//! The operations on a K3s cluster of three servers and an agent, written once for the fake K3s on lab hosts
//! (`tests/k3s/lifecycle.rs`) and for a real K3s on systemd hosts (`tests/hosts/k3s_lifecycle.rs`).

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Instant;

use super::{shown, unchanged_hosts, wait_for};

pub const SERVERS: [&str; 3] = ["server1", "server2", "server3"];

/// The hosts of a running cluster, and its control node.
pub trait Hosts {
    /// Runs the product on the control node.
    fn run(&self, args: &[&str]) -> Output;
    /// Returns the cluster's inventory.
    fn inventory(&self) -> PathBuf;
    /// Runs `kubectl` on `server`, and returns its output if it succeeds.
    fn kubectl(&self, server: &str, line: &str) -> Option<String>;
    /// Returns the binary that the cluster runs, and a newer one.
    fn binaries(&self) -> (String, String);
    /// Kills K3s on `server`, and deletes its etcd data.
    fn lose_store(&self, server: &str);
    /// Destroys the servers and what the control node knows of the cluster, and puts three empty hosts with other
    /// names and addresses into the inventory. Returns the name of the first.
    fn replace_servers_with_empty_hosts(&mut self) -> &'static str;
    /// Asserts that the application serves requests, where pods can run.
    fn assert_application_serves(&self, _server: &str) {}
    /// Called between the snapshot and its restore.
    fn before_restore(&self) {}
    /// Called after the restore.
    fn after_restore(&self) {}
}

/// Replaces text that the file must contain.
#[track_caller]
pub fn edit(path: &Path, from: &str, to: &str) {
    let text = std::fs::read_to_string(path).expect("a file");
    assert!(text.contains(from), "no {from} in {text}");
    std::fs::write(path, text.replace(from, to)).expect("written");
}

/// Renames `serverN` to `emptyN` in an inventory, and moves its addresses in `net` from `.1N` and `.11N` to `.3N`
/// and `.13N`.
pub fn move_servers(inventory: &Path, net: &str) {
    let replace = |text: &str, pattern: &str, to: &str| {
        regex::Regex::new(pattern).expect("a pattern").replace_all(text, to).into_owned()
    };
    let text = std::fs::read_to_string(inventory).expect("the inventory");
    let text = replace(&text, r"\bserver([123])\b", "empty$1");
    let text = replace(&text, &format!(r"({}\.1?)1([123])\b", regex::escape(net)), "${1}3$2");
    std::fs::write(inventory, text).expect("written");
}

/// Runs a command on the cluster's inventory, prints how long it took, and returns its output.
#[track_caller]
pub fn ok(hosts: &impl Hosts, args: &[&str]) -> String {
    let inventory = hosts.inventory();
    let started_at = Instant::now();
    let output = hosts.run(&[args, &["-i", inventory.to_str().expect("UTF-8")]].concat());
    assert!(output.status.success(), "{args:?}: {}", shown(&output));
    eprintln!("{}: {:.1} s", args.join(" "), started_at.elapsed().as_secs_f32());
    String::from_utf8_lossy_owned(output.stdout)
}

/// Asserts that the cluster is complete, has exactly these test objects, and is as the inventory says.
#[track_caller]
fn assert_healthy(hosts: &impl Hosts, server: &str, expected: &[&str]) {
    let inventory = hosts.inventory();
    wait_for("three members and four ready nodes", || {
        let output = hosts.run(&["status", "-i", inventory.to_str()?, "--output", "json"]);
        let status: serde_json::Value = serde_json::from_slice(&output.stdout).ok()?;
        let (members, nodes) = (status["members"].as_array()?, status["nodes"].as_array()?);
        let is_healthy = members.iter().all(|member| member["healthy"] == true)
            && nodes.iter().all(|node| node["ready"] == true);
        (is_healthy && members.len() == 3 && nodes.len() == 4).then_some(())
    });
    let listed = wait_for("the API", || hosts.kubectl(server, "get configmaps --output=name"));
    let names = listed.lines().filter_map(|line| line.rsplit('/').next()?.strip_prefix("test-"));
    assert_eq!(names.collect::<Vec<_>>(), expected);
    hosts.assert_application_serves(server);
    let output = ok(hosts, &["up", "--yes"]);
    assert_eq!(unchanged_hosts(&output), 4, "{output}");
}

fn create(hosts: &impl Hosts, name: &str) {
    hosts.kubectl("server1", &format!("create configmap test-{name}")).expect("created");
}

/// Takes a running cluster through every operation.
pub fn run(hosts: &mut impl Hosts) {
    create(hosts, "a");
    assert_healthy(hosts, "server1", &["a"]);

    let (old, new) = hosts.binaries();
    ok(hosts, &["upgrade", "--to", &new, "--yes"]);
    edit(&hosts.inventory(), &old, &new);
    assert_healthy(hosts, "server1", &["a"]);

    ok(hosts, &["replace", "server3", "--yes"]);
    assert_healthy(hosts, "server3", &["a"]);

    let directory = tempfile::tempdir().expect("a directory");
    let path = |name: &str| directory.path().join(name).to_str().expect("UTF-8").to_owned();
    let (bundle, passphrase) = (path("bundle.age"), path("passphrase"));
    std::fs::write(&passphrase, "correct horse\n").expect("written");
    std::fs::set_permissions(&passphrase, std::fs::Permissions::from_mode(0o600)).expect("a mode");
    ok(hosts, &["snapshot", "save"]);
    ok(
        hosts,
        &["snapshot", "fetch", "latest", "--file", &bundle, "--passphrase-file", &passphrase],
    );
    create(hosts, "b");

    // server2 joined the cluster, so it has a server URL in its settings.
    let restore = ["restore", "--snapshot", &bundle, "--passphrase-file", &passphrase, "--yes"];
    hosts.before_restore();
    ok(hosts, &[&restore[..], &["--to", "server2"]].concat());
    hosts.after_restore();
    assert_healthy(hosts, "server1", &["a"]);

    ok(hosts, &["restore", "--rollback", "--yes"]);
    assert_healthy(hosts, "server1", &["a", "b"]);

    hosts.lose_store("server1");
    hosts.lose_store("server3");
    ok(hosts, &["recover", "--yes"]);
    assert_healthy(hosts, "server1", &["a", "b"]);

    let first = hosts.replace_servers_with_empty_hosts();
    let output = ok(hosts, &restore);
    assert!(!output.contains("the old data is in"), "{output}");
    assert_healthy(hosts, first, &["a"]);
}
