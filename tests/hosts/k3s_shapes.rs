//! The steps of `support::k3s_shapes` on a real K3s, with clients of an application and a volume of its
//! local-path-provisioner.

use std::process::{Child, Output, Stdio};

use serde_json::json;

use crate::built_in_kubernetes::cluster::{self, HOSTS, WEB, application};
use crate::built_in_kubernetes::volumes::{self, Store};
use crate::k3s;
use crate::k3s_upgrade::assert_nodes_run;
use crate::machines::NET;
use crate::support::k3s_shapes::{self, Cluster, Shape, succeed};
use crate::support::{shown, wait_for};

/// The commands that must not fail a single call of a client.
const ROLLING_COMMANDS: [&str; 10] = [
    "up",
    "upgrade",
    "restart",
    "token rotate",
    "secrets-encrypt enable",
    "secrets-encrypt rotate-keys",
    "certificate rotate",
    "certificate rotate-ca",
    "reboot",
    "replace",
];

/// The content of a Secret, which is easy to find in a snapshot.
const PASSWORD: &str = "correct-horse-battery";

struct RealCluster {
    // Fields drop in order: the servers must go before their network.
    _stores: [Store; 2],
    _database: Option<Postgres>,
    cluster: cluster::Cluster,
    shape: Shape,
    has_applications: bool,
    /// The description of the volume's files.
    files: String,
}

/// A PostgreSQL in the machines' network, with the user `k3s`.
struct Postgres {
    process: Child,
    _directory: tempfile::TempDir,
}

impl Postgres {
    fn start(cluster: &cluster::Cluster) -> Self {
        let script = format!(
            r#"chown nobody .; bin=$(dirname $(ls /usr/lib/postgresql/*/bin/initdb | tail -1))
            as_nobody="setpriv --reuid=nobody --regid=nogroup --clear-groups --pdeathsig=INT"
            $as_nobody $bin/initdb --no-sync -U k3s -A trust data
            echo 'host all k3s {NET}.0/24 trust' >>data/pg_hba.conf
            exec $as_nobody $bin/postgres -D data -F -k '' -h {NET}.1"#
        );
        let directory = tempfile::tempdir().unwrap();
        let mut command = cluster.fleet.network.command("sh");
        command.args(["-ec", &script]).current_dir(&directory).stdout(Stdio::null());
        let postgres = Self { process: command.spawn().unwrap(), _directory: directory };
        let mut probe = cluster.fleet.network.command("pg_isready");
        probe.args(["--quiet", "--host", &format!("{NET}.1")]);
        wait_for("PostgreSQL", || probe.status().unwrap().success().then_some(()));
        postgres
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let pid = rustix::process::Pid::from_child(&self.process);
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::QUIT);
        let _ = self.process.wait();
    }
}

impl RealCluster {
    fn boot(shape: Shape) -> Self {
        let hosts = [&HOSTS[..shape.servers()], &HOSTS[3..]].concat();
        let mut cluster = cluster::Cluster { fleet: k3s::older_fleet(&hosts) };
        k3s::enable_components(&mut cluster.fleet, &["coredns", "local-storage"]);
        let stores = volumes::configure(&mut cluster);
        // Replicas never share a node, so a drain needs a spare one.
        let web = application("web", WEB, u32::try_from(shape.servers()).unwrap());
        std::fs::write(cluster.file("web.yaml"), web.to_string()).unwrap();
        let database = (shape == Shape::ExternalDatastore).then(|| Postgres::start(&cluster));
        let fleet = &mut cluster.fleet;
        fleet.common = fleet.common.replace("token: saved-token", "manifests: [web.yaml]");
        if shape.servers() > 1 {
            fleet.common = format!("{}    api_vip: {NET}.10\n", fleet.common);
        }
        if database.is_some() {
            let endpoint =
                format!("datastore_endpoint: postgres://k3s@{NET}.1/k3s?sslmode=disable");
            fleet.common = fleet.common.replace("snapshot: ", &format!("{endpoint}\n    # "));
        }
        std::fs::create_dir(cluster.file("host_vars")).unwrap();
        for number in 1..=shape.servers() {
            if let Some(role) = shape.role(number) {
                let file = cluster.file(&format!("host_vars/server{number}.yaml"));
                std::fs::write(file, format!("server_role: {role}\n")).unwrap();
            }
        }
        Self {
            _stores: stores,
            _database: database,
            cluster,
            shape,
            has_applications: false,
            files: String::new(),
        }
    }

    fn start_applications(&mut self) {
        let cluster = &self.cluster;
        cluster.kubectl("create namespace shop");
        cluster.kubectl(&format!("-n shop create secret generic db --from-literal=key={PASSWORD}"));
        volumes::apply(cluster, &volumes::writer("local-path"));
        cluster.wait_for_replicas("files -n shop", "1");
        cluster.wait_for_replicas("web", &self.shape.servers().to_string());
        cluster.start_clients();
    }

    /// Asserts that a new snapshot has the Secret in no revision and on no free page.
    fn assert_no_plain_text_in_a_snapshot(&mut self) {
        succeed(self, &["snapshot", "save", "--name", "encrypted"]);
        let search = format!("grep -c {PASSWORD} /var/lib/rancher/k3s/server/db/snapshots/* || :");
        let counts = self.cluster.fleet.on("server1", &search);
        let is_clean = |name: &str| {
            let mut lines = counts.lines().filter(|line| line.contains(name));
            lines.next_back().expect("a snapshot").ends_with(":0")
        };
        assert!(is_clean("/encrypted-") && !is_clean("/first-"), "{counts}");
    }
}

impl Cluster for RealCluster {
    fn shape(&self) -> Shape {
        self.shape
    }

    fn is_real(&self) -> bool {
        true
    }

    fn run(&mut self, arguments: &[&str]) -> Output {
        let inventory = ["-i", &self.cluster.fleet.inventory()];
        let options = if arguments[0] == "join" { &[][..] } else { &inventory };
        let output = self.cluster.fleet.run_with_reboots(&[arguments, options].concat());
        if arguments[0] != "status" {
            eprintln!("{arguments:?}: {}", shown(&output));
        }
        output
    }

    fn kubectl(&self, arguments: &[&str]) -> Option<String> {
        let (fleet, line) = (&self.cluster.fleet, shell_words::join(arguments));
        let script = format!("k3s kubectl --cache-dir=/dev/null --request-timeout=20s {line}");
        let output = fleet.network.on(fleet.machine(self.shape.api_server()), &script);
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    }

    fn join_arguments(&self) -> Vec<String> {
        let fleet = &self.cluster.fleet;
        let images = self.cluster.file("busybox.tar");
        let variables = json!({ "k3s_binary": k3s::binary(), "k3s_airgap_images": images });
        let arguments = [
            ("ip", fleet.machine("agent1").address.clone()),
            ("server-ip", fleet.machine("server1").address.clone()),
            ("ssh-key", fleet.network.key().display().to_string()),
            ("k3s-extra-args", k3s::node_flags()),
            ("extra-vars", variables.to_string()),
        ];
        arguments.map(|(name, value)| format!("--{name}={value}")).into()
    }

    fn use_newer_release(&mut self) {
        k3s::use_release(&mut self.cluster.fleet, &k3s::older_binary(), &k3s::binary());
    }

    fn turn_on(&mut self, setting: &str) {
        k3s::configure(&mut self.cluster.fleet, setting, true.into());
    }

    fn lose_store(&mut self, server: &str) {
        self.cluster.fleet.on(server, "systemctl stop k3s; rm -r /var/lib/rancher/k3s/server/db");
    }

    fn prepare_for(&mut self, command: &str) {
        let cluster = &self.cluster;
        match command {
            "volume restore" => {
                volumes::in_pod(cluster, "files -n shop", "echo damage >/data/rows");
                cluster.kubectl("-n shop scale deployment/files --replicas=0");
                cluster.wait_for_output("-n shop get pods -o name", "");
            }
            // The machines reach no mirror.
            "os upgrade" => cluster.fleet.machines().for_each(|machine| {
                cluster.fleet.on(&machine.name, ": >/etc/apt/sources.list");
            }),
            // These pods cannot leave the agent.
            "replace" | "remove" => drop(cluster.kubectl("delete deployments -A -l app=files")),
            _ => {}
        }
    }

    fn check_after(&mut self, command: &str, has_passed: bool) {
        match command {
            "up" if !std::mem::replace(&mut self.has_applications, true) => {
                return self.start_applications();
            }
            "remove" | "reset" => return,
            _ if !has_passed => {}
            "upgrade" => assert_nodes_run(&self.cluster, &k3s::binary()),
            "volume backup" => self.files = volumes::describe(&self.cluster, "shop"),
            "volume restore" => {
                self.cluster.kubectl("-n shop scale deployment/files --replicas=1");
                assert_eq!(volumes::describe(&self.cluster, "shop"), self.files);
            }
            // The host's own client has no Service while the host is no node.
            "replace" => {
                let host = format!("server{}", self.shape.servers());
                self.cluster.forget_calls_from(&host);
            }
            "restore --namespace" => {
                assert_eq!(volumes::describe(&self.cluster, "copy"), self.files);
            }
            "secrets-encrypt enable" | "restore" if self.shape != Shape::ExternalDatastore => {
                self.assert_no_plain_text_in_a_snapshot();
            }
            _ => {}
        }
        let cluster = &self.cluster;
        let line = "-n shop get secret db -o go-template={{.data.key|base64decode}}";
        cluster.wait_for_output(line, PASSWORD);
        wait_for("the Service", || cluster.is_serving("agent1", WEB).then_some(()));
        // A single replica is down while it moves.
        if ROLLING_COMMANDS.contains(&command) && self.shape != Shape::OneServer {
            cluster.assert_no_call_failed(command);
        } else {
            cluster.forget_calls();
        }
    }
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_with_one_server_meets_every_command() {
    k3s_shapes::run(&mut RealCluster::boot(Shape::OneServer));
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_with_three_servers_meets_every_command() {
    k3s_shapes::run(&mut RealCluster::boot(Shape::ThreeServers));
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_with_split_roles_meets_every_command() {
    k3s_shapes::run(&mut RealCluster::boot(Shape::SplitRoles));
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_with_postgresql_meets_every_command() {
    k3s_shapes::run(&mut RealCluster::boot(Shape::ExternalDatastore));
}
