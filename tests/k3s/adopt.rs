//! Adopts K3s clusters that other tools installed, leaves them unchanged, and extends them. Uses
//! the fake K3s.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Output;

use crate::support::k3s::{fake, state, wait_for_kubelets};
use crate::support::{Lab, shown, unchanged_hosts};

/// A lab of running, empty hosts on which a test installs K3s as other tools would.
pub(crate) struct ThirdPartyCluster {
    pub(crate) lab: Lab,
    /// The path of the inventory that `adopt` generates.
    pub(crate) adopted: String,
}

/// The startup settings of a node: the arguments in its unit, its environment file and its
/// configuration file.
#[derive(Default)]
pub(crate) struct NodeInstallation<'a> {
    pub(crate) service: &'a str,
    pub(crate) command: &'a str,
    pub(crate) flags: &'a [&'a str],
    pub(crate) environment: &'a str,
    pub(crate) config: &'a str,
}

impl ThirdPartyCluster {
    pub(crate) fn new(servers: usize, agents: usize) -> Self {
        let lab = crate::support::k3s::lab(servers, agents, "");
        let ping = lab.dir.path().join("ping.yml");
        std::fs::write(&ping, "- hosts: all\n  tasks:\n    - ping:\n").unwrap();
        lab.ok(["play", ping.to_str().unwrap(), "-i", lab.inventory_path(), "--yes"]);
        let adopted = lab.dir.path().join("adopted.yaml").to_str().unwrap().to_owned();
        std::fs::create_dir(lab.dir.path().join(".ssh")).unwrap();
        Self { lab, adopted }
    }

    /// Installs K3s on a host as K3s's own installer does, starts it, and waits until its node is `Ready`.
    pub(crate) fn install(&self, host: &str, node: &NodeInstallation<'_>) {
        let root = self.lab.host_dir(host);
        let at = |path: &str| {
            let path = root.join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            path
        };
        std::fs::copy(fake(), at("usr/local/bin/k3s")).unwrap();
        let flags: Vec<String> = node.flags.iter().map(|flag| format!("\t'{flag}' \\\n")).collect();
        let flags = flags.concat();
        let shown = root.display();
        let unit = format!(
            "[Unit]\nDescription=Lightweight Kubernetes\n\n[Install]\nWantedBy=multi-user.target\n\n[Service]\n\
             Type=notify\nEnvironmentFile=-{shown}/etc/systemd/system/{}.service.env\nKillMode=process\n\
             Restart=always\nRestartSec=5s\nExecStart={shown}/usr/local/bin/k3s \\\n    {} \\\n{flags}\n",
            node.service, node.command
        );
        std::fs::write(at(&format!("etc/systemd/system/{}.service", node.service)), unit).unwrap();
        let environment = at(&format!("etc/systemd/system/{}.service.env", node.service));
        std::fs::write(&environment, node.environment).unwrap();
        std::fs::set_permissions(environment, std::fs::Permissions::from_mode(0o600)).unwrap();
        if !node.config.is_empty() {
            std::fs::write(at("etc/rancher/k3s/config.yaml"), node.config).unwrap();
        }
        let play = self.lab.dir.path().join("start.yml");
        let text = format!(
            "- hosts: {host}\n  tasks:\n    - service: {{name: {}, state: started, enabled: true}}\n",
            node.service
        );
        std::fs::write(&play, text).unwrap();
        self.lab.ok(["play", play.to_str().unwrap(), "-i", self.lab.inventory_path(), "--yes"]);
        wait_for_kubelets(&self.lab);
    }

    /// Runs the program with the lab's directory as the home directory.
    pub(crate) fn run(&self, args: &[&str]) -> Output {
        self.lab.command(args).env("HOME", self.lab.dir.path()).output().unwrap()
    }

    #[track_caller]
    pub(crate) fn ok(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert!(output.status.success(), "{}", shown(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    pub(crate) fn adopt(&self, host: &str, more: &[&str]) -> Output {
        let key = self.lab.dir.path().join("labs").join(&self.lab.name).join("client_key");
        let host = format!("{host}:2222");
        let args = ["adopt", &host, "--ssh-key", key.to_str().unwrap(), "--file", &self.adopted];
        self.run(&[&args[..], more].concat())
    }

    pub(crate) fn up(&self, more: &[&str]) -> String {
        self.ok(&[&["up", "-i", &self.adopted, "--yes"], more].concat())
    }

    pub(crate) fn edit(&self, from: &str, to: &str) {
        let text = std::fs::read_to_string(&self.adopted).unwrap();
        assert!(text.contains(from), "{text}");
        std::fs::write(&self.adopted, text.replacen(from, to, 1)).unwrap();
    }

    /// Adopts the cluster with the fake as its binary, and returns what `adopt` printed.
    pub(crate) fn adopt_with_fake(&self) -> String {
        self.adopt_with_fake_and(&[])
    }

    /// As [`Self::adopt_with_fake`], with more arguments.
    pub(crate) fn adopt_with_fake_and(&self, more: &[&str]) -> String {
        let adopted = self.adopt(&self.lab.server_address(1), more);
        assert!(adopted.status.success(), "{}", shown(&adopted));
        let text = std::fs::read_to_string(&self.adopted).unwrap();
        assert!(!text.contains("s3cret"), "{text}");
        let version = text.lines().find(|line| line.contains("k3s_version:")).unwrap().to_owned();
        self.edit(&version, &format!("    k3s_binary: {}", fake()));
        shown(&adopted)
    }

    /// Returns the K3s process of each host. The value changes after a restart.
    pub(crate) fn processes(&self) -> String {
        state(&self.lab)["alive"].to_string()
    }

    /// Returns all files that the installers wrote, with their contents.
    fn files(&self) -> Vec<(String, Vec<u8>)> {
        fn below(directory: &Path, found: &mut Vec<(String, Vec<u8>)>) {
            let mut entries: Vec<_> = std::fs::read_dir(directory).unwrap().flatten().collect();
            entries.sort_by_key(std::fs::DirEntry::path);
            for path in entries.into_iter().map(|entry| entry.path()) {
                if path.is_dir() && !path.is_symlink() {
                    below(&path, found);
                } else if path.is_file() {
                    found.push((path.display().to_string(), std::fs::read(&path).unwrap()));
                }
            }
        }
        let mut found = Vec::new();
        for host in ["server1", "server2", "server3", "agent1"] {
            for part in ["etc", "usr"] {
                let directory = self.lab.host_dir(host).join(part);
                if directory.exists() {
                    below(&directory, &mut found);
                }
            }
        }
        let records = [
            "k3sup-identity.json",
            "k3sup-history.json",
            "k3sup-digest-key.json",
            "k3sup-needs-data.conf",
        ];
        found.retain(|(path, _)| !records.iter().any(|name| path.ends_with(name)));
        found
    }

    /// Adopts the cluster, runs `up` twice without a change or a restart, and adds an agent.
    fn is_adopted_and_grows(&self, nodes: usize) {
        self.adopt_with_fake();
        let (before, files) = (self.processes(), self.files());
        for _ in 0..2 {
            let output_text = self.up(&["--diff"]);
            assert_eq!(unchanged_hosts(&output_text), nodes, "{output_text}");
        }
        assert_eq!(self.processes(), before, "something was restarted");
        assert_eq!(self.files(), files, "a file was changed");

        let new = format!("{}.22", self.lab.net);
        let host =
            format!("    agents:\n      hosts:\n        agent2:\n          ansible_host: {new}\n");
        self.edit("    agents:\n      hosts:\n", &host);
        self.up(&[]);
        let listed = self.ok(&["nodes", "-i", &self.adopted]);
        assert_eq!(listed.matches(" Ready ").count(), nodes + 1, "{listed}");
        assert_eq!(state(&self.lab)["founded"], 1);
        let second = self.up(&[]);
        assert_eq!(unchanged_hosts(&second), nodes + 1, "{second}");
    }

    #[track_caller]
    pub(crate) fn operate(&self, args: &[&str]) {
        self.ok(&[args, &["-i", &self.adopted, "--yes"]].concat());
    }

    /// Replaces the server that created the cluster, then takes a snapshot and restores it.
    fn assert_replace_and_restore_work(&self, nodes: usize) {
        self.operate(&["replace", "server1"]);
        self.ok(&["snapshot", "save", "-i", &self.adopted]);
        self.operate(&["restore", "--snapshot", "latest"]);
        let state = state(&self.lab);
        assert_eq!((&state["founded"], &state["resets"]), (&1.into(), &1.into()));
        assert_eq!(state.get("removed_running"), None);
        let listed = self.ok(&["nodes", "-i", &self.adopted]);
        assert_eq!(listed.matches(" Ready ").count(), nodes, "{listed}");
        let output_text = self.up(&[]);
        assert_eq!(unchanged_hosts(&output_text), nodes, "{output_text}");
    }
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_cluster_of_k3s_own_installer() {
    let others = ThirdPartyCluster::new(3, 2);
    let first = format!("https://{}:6443", others.lab.server_address(1));
    let environment = "K3S_TOKEN='s3cret'\n";
    let common = ["--tls-san", "api.example.com", "--disable", "traefik,servicelb"];
    let server = |flags: &[&str], host: &str| {
        let flags = [flags, &common].concat();
        others.install(
            host,
            &NodeInstallation {
                service: "k3s",
                command: "server",
                flags: &flags,
                environment,
                ..NodeInstallation::default()
            },
        );
    };
    server(&["--cluster-init", "--node-label", "rack=r1"], "server1");
    server(&["--server", &first], "server2");
    server(&["--server", &first], "server3");
    let environment = format!("{environment}K3S_URL='{first}'\n");
    others.install(
        "agent1",
        &NodeInstallation {
            service: "k3s-agent",
            command: "agent",
            environment: &environment,
            ..NodeInstallation::default()
        },
    );
    others.is_adopted_and_grows(4);

    // The inventory is not overwritten, and a change to it is applied on all servers.
    let again = others.adopt(&others.lab.server_address(1), &[]);
    assert_eq!(again.status.code(), Some(6), "{}", shown(&again));
    others.edit("        - traefik,servicelb\n", "        - traefik\n");
    let output_text = others.up(&[]);
    let unit = others.lab.host_dir("server2").join("etc/systemd/system/k3s.service");
    let unit = std::fs::read_to_string(unit).unwrap();
    assert!(
        !unit.contains("--disable") && unit.contains("'api.example.com'"),
        "{unit}{output_text}"
    );
    let settings =
        others.lab.host_dir("server2").join("etc/rancher/k3s/config.yaml.d/zz-k3sup-rs.yaml");
    assert!(std::fs::read_to_string(settings).unwrap().contains("disable:\n- traefik\n"));
    let second = others.up(&[]);
    assert_eq!(unchanged_hosts(&second), 5, "{second}");
    others.assert_replace_and_restore_work(5);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_single_server_keeps_sqlite_until_the_inventory_needs_etcd() {
    let others = ThirdPartyCluster::new(1, 0);
    let (service, command, environment) = ("k3s", "server", "K3S_TOKEN='s3cret'\n");
    let installation =
        NodeInstallation { service, command, environment, ..NodeInstallation::default() };
    others.install("server1", &installation);
    others.adopt_with_fake();
    let db = others.lab.host_dir("server1").join("var/lib/rancher/k3s/server/db");
    let (before, files) = (others.processes(), others.files());
    let output = others.up(&[]);
    assert!(output.contains("nothing to change") && !db.join("etcd").exists(), "{output}");
    assert_eq!((others.processes(), others.files()), (before, files));

    // The hint of `restore` names the setting that needs etcd.
    let file = others.lab.dir.path().join("mine-server1-1790000000");
    let restore = ["restore", "--snapshot", file.to_str().unwrap()];
    let refusal = others.run(&[&restore[..], &["-i", &others.adopted, "--yes"]].concat());
    let text = shown(&refusal);
    assert_eq!(refusal.status.code(), Some(6), "{text}");
    let hint = text.lines().find(|it| it.contains("to restore a snapshot")).expect(&text);
    let quoted: Vec<&str> = hint.split('`').skip(1).step_by(2).collect();
    others.edit("    k3s_binary:", &format!("    {}\n    k3s_binary:", quoted[0]));
    assert!(quoted[1].starts_with("k3sup-rs up") && hint.ends_with("again"), "{hint}");
    let output = others.up(&[]);
    assert!(output.contains("migrate server1 from SQLite to etcd"), "{output}");
    assert!(db.join("state.db.migrated").exists(), "{output}");
    // This stands in for the snapshot that the user has brought.
    let saved = others.ok(&["snapshot", "save", "--name", "mine", "-i", &others.adopted]);
    let name = saved.split_whitespace().find(|word| word.starts_with("mine")).expect(&saved);
    std::fs::copy(db.join("snapshots").join(name), &file).unwrap();
    others.operate(&restore);
    assert_eq!(state(&others.lab)["resets"], 1);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn an_adopted_server_does_not_start_without_its_data() {
    let others = ThirdPartyCluster::new(1, 0);
    let (service, command, environment) = ("k3s", "server", "K3S_TOKEN='s3cret'\n");
    let flags = &["--cluster-init"];
    others.install(
        "server1",
        &NodeInstallation { service, command, flags, environment, ..NodeInstallation::default() },
    );
    others.adopt_with_fake();
    assert!(others.up(&[]).contains("nothing to change"));

    let lab = &others.lab;
    lab.lab("kill", "server1");
    std::fs::remove_dir_all(lab.host_dir("server1").join("var/lib/rancher/k3s")).unwrap();
    lab.lab("start", "server1");
    let refusal = shown(&others.run(&["up", "--yes", "-i", &others.adopted]));
    assert!(refusal.contains("EMPTY cluster") && state(lab)["founded"] == 1, "{refusal}");
    others.up(&["--allow-empty-cluster"]);
    assert_eq!(state(lab)["founded"], 2);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_cluster_of_k3s_ansible() {
    let others = ThirdPartyCluster::new(3, 2);
    crate::support::k3s::provide_ca(&others.lab);
    std::fs::write(others.lab.host_dir("server3").join("fake-k3s-unlabelled"), "").unwrap();
    let address = others.lab.server_address(1);
    let config = |more: &str| format!("{more}tls-san: {address}\ntoken: s3cret!\n");
    let joins = config(&format!("server: https://{address}:6443\n"));
    for (host, config) in [
        ("server1", config("cluster-init: true\n")),
        ("server2", joins.clone()),
        ("server3", joins),
    ] {
        others.install(
            host,
            &NodeInstallation {
                service: "k3s",
                command: "server",
                config: &config,
                ..NodeInstallation::default()
            },
        );
    }
    let url = format!("https://{address}:6443");
    others.install(
        "agent1",
        &NodeInstallation {
            service: "k3s-agent",
            command: "agent",
            flags: &["--server", &url],
            environment: "K3S_TOKEN=s3cret!\n",
            ..NodeInstallation::default()
        },
    );
    others.is_adopted_and_grows(4);
    // After these rotations, no node could start with the token in the installer's files.
    others.operate(&["token", "rotate"]);
    others.operate(&["certificate", "rotate-ca"]);
    others.assert_replace_and_restore_work(5);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_cluster_of_k3sup_with_custom_service_names() {
    let others = ThirdPartyCluster::new(3, 2);
    let url = format!("https://{}:6443", others.lab.server_address(1));
    let first = ["--cluster-init", "--tls-san", "10.0.0.1"];
    let environment = "K3S_TOKEN=s3cret\n";
    others.install(
        "server1",
        &NodeInstallation {
            service: "k3s-left",
            command: "server",
            flags: &first,
            environment,
            ..NodeInstallation::default()
        },
    );
    let environment = format!("K3S_TOKEN=s3cret\nK3S_URL={url}\n");
    let joins = ["--server", url.as_str(), "--with-node-id"];
    for host in ["server2", "server3"] {
        others.install(
            host,
            &NodeInstallation {
                service: "k3s",
                command: "server",
                flags: &joins,
                environment: &environment,
                ..NodeInstallation::default()
            },
        );
    }
    others.install(
        "agent1",
        &NodeInstallation {
            service: "k3s-agent",
            command: "agent",
            environment: &environment,
            ..NodeInstallation::default()
        },
    );
    others.is_adopted_and_grows(4);
    others.assert_replace_and_restore_work(5);

    // Nodes are identified by their name in the cluster, even if the inventory name differs.
    others.edit("        agent1:\n", "        worker:\n");
    others.ok(&["restart", "-i", &others.adopted, "--yes"]);
    others.ok(&["remove", "worker", "-i", &others.adopted, "--yes"]);
    let listed = others.ok(&["nodes", "-i", &others.adopted]);
    assert!(listed.contains("server2-") && !listed.contains("agent1"), "{listed}");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn reinstalled_servers_start_with_their_existing_data() {
    let lab = crate::support::k3s::lab(3, 0, "");
    lab.up(&[]);
    for host in ["server1", "server2", "server3"] {
        lab.lab("stop", host);
        for gone in ["usr", "etc"] {
            std::fs::remove_dir_all(lab.host_dir(host).join(gone)).unwrap();
        }
    }
    lab.up(&[]);
    assert_eq!(state(&lab)["founded"], 1);
    let status = lab.wait_for_status();
    assert_eq!(status["members"].as_array().unwrap().len(), 3, "{status}");
    let second = lab.up(&[]);
    assert_eq!(unchanged_hosts(&second), 3, "{second}");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn no_setting_is_dropped_silently_and_no_file_of_the_installation_is_removed() {
    let others = ThirdPartyCluster::new(1, 0);
    let agent_token = others.lab.host_dir("server1").join("etc/rancher/k3s/agent-token");
    std::fs::create_dir_all(agent_token.parent().unwrap()).unwrap();
    std::fs::write(&agent_token, "of-agents\n").unwrap();
    let config = format!(
        "cluster-init: true\ntoken: s3cret\nflag-of-the-future: tuned\nagent-token-file: {}\n",
        agent_token.display()
    );
    let node = NodeInstallation {
        service: "k3s",
        command: "server",
        config: &config,
        ..NodeInstallation::default()
    };
    others.install("server1", &node);

    let printed = others.adopt_with_fake();
    assert!(printed.contains("  agent-token-file: server1"), "{printed}");
    let inventory = std::fs::read_to_string(&others.adopted).unwrap();
    assert!(inventory.contains("flag-of-the-future: tuned"), "{inventory}");
    let up = others.up(&[]);
    assert!(unchanged_hosts(&up) > 0, "{up}");
    assert!(agent_token.exists());
}
