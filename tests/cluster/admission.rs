//! An agent cannot become a server, and a removed one stays out.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::support::{Lab, shown};

/// Runs a node that must be refused, and returns its output.
#[track_caller]
fn refused(lab: &Lab, role: &str, name: &str, token_file: &Path, data_dir: &Path) -> String {
    let address = format!("{}.50", lab.net);
    let server = format!("https://{}:6443", lab.server_address(1));
    let config = lab.dir.path().join("empty.yaml");
    fs::write(&config, "").unwrap();
    let mut node = lab.command([role, "--server", &server, "--node-name", name]);
    node.args(["--bind-address", &address, "--node-ip", &address]).arg("--config").arg(config);
    node.arg("--token-file").arg(token_file).arg("--data-dir").arg(data_dir);
    let output = node.output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", shown(&output));
    shown(&output)
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn the_disk_of_an_agent_admits_no_server_and_no_removed_node() {
    const ADVICE: &str = "revoke it with `k3sup-rs token rotate`";
    let lab = Lab::new(1, 1);
    assert!(!shown(&lab.operate(&["up"])).contains(ADVICE));
    let token_file = lab.host_dir("agent1").join("etc/k3sup/token");
    let agent_token = fs::read_to_string(&token_file).unwrap();
    let server_token = lab.ok(["token", "show", "-i", lab.inventory_path()]);
    assert!(!agent_token.contains(server_token.trim().rsplit(':').next().unwrap()));

    // Earlier releases gave agents the servers' token.
    let process = || fs::read(lab.host_dir("agent1").join("run/k3sup-agent.pid")).unwrap();
    let before = process();
    fs::write(&token_file, server_token).unwrap();
    let migration = shown(&lab.operate(&["up"]));
    assert!(migration.contains(ADVICE), "{migration}");
    assert_eq!(
        (fs::read_to_string(&token_file).unwrap(), process()),
        (agent_token.clone(), before)
    );

    let stolen = lab.dir.path().join("token");
    fs::write(&stolen, agent_token.replace("::node:", "::server:")).unwrap();
    let output = refused(&lab, "server", "server2", &stolen, &lab.dir.path().join("server2"));
    assert!(output.contains("the token is not valid"), "{output}");

    let (data, copy) = (lab.host_dir("agent1").join("var/lib/k3sup"), lab.dir.path().join("copy"));
    assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap().success());
    fs::write(&stolen, agent_token).unwrap();
    lab.ok(["snapshot", "save", "-i", lab.inventory_path()]);
    lab.operate_ok(&["remove", "agent1"]);
    let output = refused(&lab, "agent", "agent1", &stolen, &copy);
    assert!(output.contains("agent1 was removed from the cluster"), "{output}");

    lab.up(&[]);
    lab.wait_until_healthy(1, 2);
    // The snapshot has the password of the copy, but the name stays with the inventory's host.
    lab.operate_ok(&["restore", "--snapshot", "latest"]);
    lab.operate_ok(&["certificate", "rotate"]);
    let output = refused(&lab, "agent", "agent1", &stolen, &copy);
    assert!(output.contains("Node password rejected"), "{output}");

    // An unreachable agent blocks neither the rotation nor its own removal.
    lab.replace_in_inventory("agent1: {", "agent1: {ansible_connection: ssh, ansible_port: 9, ");
    let rotation = shown(&lab.operate(&["token", "rotate"]));
    assert!(rotation.contains("the cluster has the new token"), "{rotation}");
    let rotation = shown(&lab.operate(&["certificate", "rotate-ca"]));
    assert!(rotation.contains("no key was changed"), "{rotation}");
    lab.operate_ok(&["remove", "agent1"]);
    let output = refused(&lab, "agent", "agent2", &stolen, &copy);
    assert!(output.contains("the token is not valid"), "{output}");
}
