//! The operations of `support::k3s_lifecycle` on the fake K3s, for clusters of three origins. `tests/hosts` runs the
//! same operations on a real K3s.

use std::path::PathBuf;
use std::process::Output;

use crate::k3s::adopt::{NodeInstallation, ThirdPartyCluster};
use crate::support::k3s::{Release, fake, kubectl};
use crate::support::k3s_lifecycle::{self, Hosts, SERVERS, move_servers, ok};

struct FakeCluster {
    hosts: ThirdPartyCluster,
    inventory: PathBuf,
    /// The data directory, below a host's directory.
    data_dir: &'static str,
}

impl FakeCluster {
    fn new() -> Self {
        let hosts = ThirdPartyCluster::new(3, 1);
        Self { inventory: hosts.lab.inventory.clone(), hosts, data_dir: "var/lib/rancher/k3s" }
    }

    fn adopt_and_run(mut self) {
        // Lab hosts accept logins only on their first address, so each is named.
        let net = &self.hosts.lab.net;
        let others = [12, 13, 21].map(|last| format!("{net}.{last}:2222"));
        self.hosts.adopt_with_fake_and(&others.each_ref().map(String::as_str));
        self.inventory = self.hosts.adopted.clone().into();
        k3s_lifecycle::run(&mut self);
    }
}

impl Hosts for FakeCluster {
    fn run(&self, args: &[&str]) -> Output {
        self.hosts.run(args)
    }

    fn inventory(&self) -> PathBuf {
        self.inventory.clone()
    }

    fn kubectl(&self, server: &str, line: &str) -> Option<String> {
        kubectl(&self.hosts.lab, server, &line.split(' ').collect::<Vec<_>>()).ok()
    }

    fn binaries(&self) -> (String, String) {
        let newer = Release::of("v1.36.4+k3s1").write(&self.hosts.lab.dir.path().join("newer/k3s"));
        (fake().to_owned(), newer)
    }

    fn lose_store(&self, server: &str) {
        let lab = &self.hosts.lab;
        // The lab would start an installed K3s again, so the host loses that, too.
        lab.lab("kill", server);
        for directory in ["etc/rancher", "etc/systemd", "usr/local", self.data_dir] {
            std::fs::remove_dir_all(lab.host_dir(server).join(directory)).unwrap();
        }
        lab.lab("start", server);
    }

    fn replace_servers_with_empty_hosts(&mut self) -> &'static str {
        let lab = &self.hosts.lab;
        std::fs::remove_dir_all(lab.dir.path().join("config")).unwrap();
        for server in SERVERS {
            lab.lab("kill", server);
        }
        move_servers(&lab.inventory, &lab.net);
        if self.inventory != lab.inventory {
            move_servers(&self.inventory, &lab.net);
        }
        lab.ok(["exec", "servers", "-m", "ping", "-i", lab.inventory_path()]);
        "empty1"
    }
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_cluster_made_by_up() {
    let mut cluster = FakeCluster::new();
    ok(&cluster, &["up", "--yes"]);
    k3s_lifecycle::run(&mut cluster);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_cluster_with_its_data_directory_and_address_in_the_unit() {
    let mut cluster = FakeCluster::new();
    cluster.data_dir = "data/k3s";
    let lab = &cluster.hosts.lab;
    let url = format!("https://{}.111:6443", lab.net);
    for (host, address) in [("server1", 111), ("server2", 112), ("server3", 113), ("agent1", 121)] {
        let data_dir = lab.host_dir(host).join(cluster.data_dir);
        let address = format!("{}.{address}", lab.net);
        let entry: &[&str] =
            if host == "server1" { &["--cluster-init"] } else { &["--server", &url] };
        let flags =
            [entry, &["--data-dir", data_dir.to_str().unwrap(), "--node-ip", &address]].concat();
        let (service, command) =
            if host == "agent1" { ("k3s-agent", "agent") } else { ("k3s", "server") };
        let node = NodeInstallation {
            service,
            command,
            flags: &flags,
            environment: "K3S_TOKEN='s3cret'\n",
            config: "",
        };
        cluster.hosts.install(host, &node);
    }
    cluster.adopt_and_run();
}

/// `adopt` and `restore_faults` have shorter tests of such a cluster.
#[test]
#[ignore = "needs Python 3: run `cargo xtask test --soak`"]
fn soak_a_cluster_with_its_server_url_in_the_configuration_file() {
    let cluster = FakeCluster::new();
    install_as_k3s_ansible(&cluster.hosts);
    cluster.adopt_and_run();
}

/// Installs three servers and an agent with the files that k3s-ansible writes.
pub(crate) fn install_as_k3s_ansible(hosts: &ThirdPartyCluster) {
    let url = format!("https://{}:6443", hosts.lab.server_address(1));
    for host in SERVERS {
        let entry = if host == "server1" {
            "cluster-init: true".to_owned()
        } else {
            format!("server: {url}")
        };
        let config = format!("{entry}\ntoken: s3cret\n");
        hosts.install(
            host,
            &NodeInstallation {
                service: "k3s",
                command: "server",
                config: &config,
                ..NodeInstallation::default()
            },
        );
    }
    let (flags, config) = (&["--server", &url], "token: s3cret\n");
    hosts.install(
        "agent1",
        &NodeInstallation {
            service: "k3s-agent",
            command: "agent",
            flags,
            config,
            ..NodeInstallation::default()
        },
    );
}
