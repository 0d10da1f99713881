//! Cluster variables from the command line's point of view: validation, `init` and `schema`.

use std::process::{Command, Stdio};

use crate::support::{BINARY, k3s, shown};

const K3S: &str = "all:\n  children: {servers: {hosts: {server1: {ansible_host: 192.0.2.11}}}}\n  \
    vars:\n    distribution: k3s\n";

/// A working directory, which is also the home directory.
struct Workspace(tempfile::TempDir);

impl Workspace {
    fn with(files: &[(&str, &str)]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = directory.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        Self(directory)
    }

    /// Runs a command line, asserts its exit code and that it prints `expected`, and returns all
    /// that it printed.
    #[track_caller]
    fn run(&self, command: &str, code: i32, expected: &[&str]) -> String {
        let output = Command::new(BINARY)
            .args(command.split(' '))
            .current_dir(self.0.path())
            .env_clear()
            .env("HOME", self.0.path())
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let printed = shown(&output);
        assert_eq!(output.status.code(), Some(code), "{printed}");
        for text in expected {
            assert!(printed.contains(text), "{text:?} is missing\n{printed}");
        }
        printed
    }
}

#[test]
fn every_command_refuses_an_invalid_variable_with_its_position() {
    let files =
        [("inventory.yaml", K3S), ("group_vars/all.yml", "\nnode_taints: [dedicated=gpu]\n")];
    let workspace = Workspace::with(&files);
    let finding = "group_vars/all.yml:2:15: `node_taints`: `dedicated=gpu` has no valid effect";
    for command in ["up --yes", "render config", "preflight", "status", "restart --yes"] {
        workspace.run(command, 5, &[finding]);
    }
    workspace.run("inventory list", 0, &["warning: ", finding]);
}

#[test]
fn extra_variables_are_normalized_and_located() {
    let good =
        "api_endpoint: https://[2001:db8::100]:7443\nconfig: {write-kubeconfig-mode: 0640}\n";
    let bad = "api_name: a\nextra_server_args: --tls-san {{ api_nmae }} --secrets-encryption\n";
    let workspace =
        Workspace::with(&[("inventory.yaml", K3S), ("good.yml", good), ("bad.yml", bad)]);
    let expected = ["- 2001:db8::100\n", "write-kubeconfig-mode: '0640'\n"];
    workspace.run("render config -e @good.yml", 0, &expected);
    workspace.run("render config -e @bad.yml", 5, &["bad.yml:2:20: ", "did you mean `api_name`?"]);
    workspace.run("render config -e extra_server_args=--disable=traefik", 0, &["- traefik\n"]);
}

#[test]
fn a_misnamed_server_group_is_suggested() {
    let workspace = Workspace::with(&[("inventory.yaml", &K3S.replace("servers", "masters"))]);
    for command in ["render config", "up --yes"] {
        workspace.run(command, 5, &["inventory.yaml:2:14: ", "`masters` is probably meant"]);
    }
}

#[test]
fn init_writes_a_valid_inventory_and_keeps_an_existing_one() {
    let workspace = Workspace::with(&[]);
    workspace.run("init", 5, &["--servers"]);
    workspace.run("init --servers a --k3s-version latest", 5, &["nothing was written"]);
    let init = "init --servers 192.0.2.11 --agents 007=ops@[2001:db8::1]:2222 --name 0123";
    workspace.run(init, 0, &["Wrote inventory.yaml", "k3sup-rs up"]);
    workspace.run("init --servers other", 5, &["already exists", "--force"]);
    let listed =
        workspace.run("inventory list", 0, &["192.0.2.11", "007", "ops@[2001:db8::1]:2222"]);
    assert!(!listed.contains("warning"), "{listed}");
    workspace.run("render config --host server1", 0, &["/etc/rancher/k3s/token"]);
    workspace.run("init --servers other --force", 0, &[]);
    workspace.run("inventory list", 0, &["other"]);
    workspace.run("schema", 0, &["json-schema.org", "\"k3s_version\""]);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn up_checks_templates_that_need_facts_before_any_change() {
    let arguments = "    extra_server_args: --node-label cpu={{ ansible_facts.nothing }}\n";
    let vars =
        format!("    k3s_verison: x\n    config: {{write-kubeconfig-mode: 0640}}\n{arguments}");
    let lab = k3s::lab(1, 0, &vars);
    let config = lab.host_dir("server1").join("etc/rancher/k3s/config.yaml");
    let refusal = lab.refused("up", &[], 5);
    assert!(refusal.contains("`extra_server_args`") && refusal.contains("nothing`"), "{refusal}");
    assert!(refusal.contains("did you mean `k3s_version`?"), "{refusal}");
    assert!(!config.exists());

    lab.replace_in_inventory("ansible_facts.nothing", "ansible_architecture");
    lab.up(&[]);
    let config = std::fs::read_to_string(config).unwrap();
    assert!(config.contains(&format!("- cpu={}\n", std::env::consts::ARCH)), "{config}");
    assert!(config.contains("write-kubeconfig-mode: '0640'\n"), "{config}");
}
