//! Tests third-party etcd clients, used as applications use them, against one and three members.

mod etcd_client;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::support::three_members::ThreeMembers;
use crate::support::{prerequisites, shown};

/// A script of `tests/etcd/clients`.
fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/etcd/clients").join(name)
}

/// Returns a command that runs a script in one of the Python environments.
fn python(clients: &Path, environment: &str, name: &str) -> Command {
    let mut command = Command::new(clients.join(environment).join("bin/python"));
    // Keep bytecode files out of the source tree.
    command.arg("-B").arg(script(name));
    command
}

/// Runs the client that `command` builds against clusters of one and three members. The arguments
/// `last` follow the endpoints.
fn against_one_and_three(command: impl Fn(&Path) -> Command, last: &[&str]) {
    let clients = prerequisites::tool("K3SUP_TEST_CLIENTS", "clients");
    for members in [&[1][..], &[1, 2, 3]] {
        let trio = ThreeMembers::new();
        let _members = trio.start_cluster(members, &[]);
        let endpoints: Vec<String> =
            members.iter().map(|member| trio.endpoint(*member, 2379)).collect();
        let output = command(&clients)
            .arg(endpoints.join(","))
            .args(last)
            .stdin(Stdio::null())
            .output()
            .expect("it runs");
        assert!(output.status.success(), "{} members: {}", members.len(), shown(&output));
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(said.ends_with("all checks passed\n"), "{}", shown(&output));
    }
}

#[test]
#[ignore = "needs third-party etcd clients: run `cargo xtask test`"]
fn python_over_grpc() {
    let command = |clients: &Path| python(clients, "etcd3", "python_grpc.py");
    against_one_and_three(command, &["etcd3"]);
}

#[test]
#[ignore = "needs third-party etcd clients: run `cargo xtask test`"]
fn python_over_grpc_with_the_maintained_client() {
    let command = |clients: &Path| python(clients, "python", "python_grpc.py");
    against_one_and_three(command, &["pyetcd"]);
}

#[test]
#[ignore = "needs third-party etcd clients: run `cargo xtask test`"]
fn python_over_json() {
    let command = |clients: &Path| python(clients, "python", "python_json.py");
    against_one_and_three(command, &[]);
}

#[test]
#[ignore = "needs third-party etcd clients: run `cargo xtask test`"]
fn node() {
    let command = |clients: &Path| {
        let mut command = Command::new(prerequisites::program("node"));
        command.env("NODE_PATH", clients.join("node/node_modules")).arg(script("node.js"));
        command
    };
    against_one_and_three(command, &[]);
}
