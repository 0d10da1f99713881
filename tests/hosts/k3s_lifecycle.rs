//! The operations of `support::k3s_lifecycle` on a real K3s with an application, for clusters of three origins.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::process::Output;

use crate::fleet::{Fleet, MachineSpec};
use crate::k3s::{SERVER_FLAGS, beside, binary, node_flags, older_binary, older_fleet};
use crate::machines::{Login, NET};
use crate::support::k3s_lifecycle::{self, Hosts, SERVERS, edit, ok};
use crate::support::{shown, wait_for};
use crate::{k3s_ansible, pods};

const HOSTS: [MachineSpec; 4] = [
    ("server1", 11, Login::Root),
    ("server2", 12, Login::Root),
    ("server3", 13, Login::Root),
    ("agent1", 21, Login::Root),
];

const EMPTY_HOSTS: [MachineSpec; 3] =
    [("empty1", 31, Login::Root), ("empty2", 32, Login::Root), ("empty3", 33, Login::Root)];

struct RealCluster {
    fleet: Fleet,
    inventory: PathBuf,
    data_dir: &'static str,
    /// The running binary and a newer one.
    binaries: (String, String),
    /// A resource version from after the snapshot.
    resource_version: RefCell<String>,
}

impl RealCluster {
    /// Boots the machines; nothing is installed yet.
    fn boot() -> Self {
        let (binaries, fleet) = ((older_binary(), binary()), older_fleet(&HOSTS));
        let inventory = fleet.inventory().into();
        let (data_dir, resource_version) = ("/var/lib/rancher/k3s", RefCell::default());
        Self { fleet, inventory, data_dir, binaries, resource_version }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.fleet.network.dir.path().join(name)
    }

    /// Gives a machine a second address, 100 above its first, and returns it.
    fn add_second_address(&self, (name, last, _): MachineSpec) -> String {
        let address = format!("{NET}.{}", last + 100);
        self.fleet.on(name, &format!("ip address add {address}/24 dev host0"));
        address
    }

    /// Replaces the inventory's `k3s_version`, because there is no release to download here.
    fn use_local_release(&self) {
        let text = std::fs::read_to_string(&self.inventory).expect("the inventory");
        let version = text.lines().find(|line| line.contains("k3s_version:")).expect("a version");
        let local = format!(
            "    k3s_binary: {}\n    k3s_airgap_images: {}",
            self.binaries.0,
            self.file("busybox.tar").display()
        );
        edit(&self.inventory, version, &local);
    }

    fn run_lifecycle(mut self) {
        let apply = format!("apply --filename=- <<'END'\n{}\nEND", pods::application());
        wait_for("the application to be created", || self.kubectl("server1", &apply));
        k3s_lifecycle::run(&mut self);
    }

    /// Whether the agent runs a container of the pod `late`.
    fn runs_late_pod(&self) -> bool {
        self.fleet
            .network
            .on(self.fleet.machine("agent1"), "pgrep -f '^/busybox sleep 424242'")
            .status
            .success()
    }
}

impl Hosts for RealCluster {
    fn run(&self, args: &[&str]) -> Output {
        self.fleet.run(args)
    }

    fn inventory(&self) -> PathBuf {
        self.inventory.clone()
    }

    fn kubectl(&self, server: &str, line: &str) -> Option<String> {
        let script = format!("k3s kubectl --cache-dir=/dev/null --request-timeout=20s {line}");
        let output = self.fleet.network.on(self.fleet.machine(server), &script);
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    }

    fn binaries(&self) -> (String, String) {
        self.binaries.clone()
    }

    fn lose_store(&self, server: &str) {
        self.fleet.on(server, &format!("systemctl stop k3s; rm -r {}/server/db", self.data_dir));
    }

    fn replace_servers_with_empty_hosts(&mut self) -> &'static str {
        for server in SERVERS {
            self.fleet.switch_off(server);
        }
        std::fs::remove_dir_all(self.fleet.network.home().join(".config")).expect("removed");
        self.fleet.boot_more(&EMPTY_HOSTS);
        for empty @ (name, ..) in EMPTY_HOSTS {
            pods::prepare(&self.fleet, name);
            self.add_second_address(empty);
        }
        k3s_lifecycle::move_servers(&self.inventory, NET);
        "empty1"
    }

    fn assert_application_serves(&self, server: &str) {
        let ready = "get deployment web --output=jsonpath={.status.readyReplicas}";
        wait_for("four ready replicas", || {
            self.kubectl(server, ready).filter(|count| count == "4")
        });
        // Twenty requests reach every endpoint, including any that kube-proxy should have forgotten.
        let requests = format!(
            "for i in $(seq 20); do curl -fsS -m 3 http://{}/ || exit; done",
            pods::SERVICE_ADDRESS
        );
        for host in [server, "agent1"] {
            wait_for(&format!("the Service to answer on {host}"), || {
                self.fleet
                    .network
                    .on(self.fleet.machine(host), &requests)
                    .status
                    .success()
                    .then_some(())
            });
        }
    }

    fn before_restore(&self) {
        let overrides =
            r#"{"apiVersion":"v1","spec":{"nodeName":"agent1","terminationGracePeriodSeconds":1}}"#;
        let run = format!(
            "run late --image={} --overrides='{overrides}' --command -- /busybox sleep 424242",
            pods::IMAGE
        );
        self.kubectl("server1", &run).expect("a pod");
        wait_for("the pod to run", || self.runs_late_pod().then_some(()));
        let version =
            self.kubectl("server1", "get pod late --output=jsonpath={.metadata.resourceVersion}");
        self.resource_version.replace(version.expect("a resource version"));
    }

    /// Clients with a cache from before the restore must be told to list again (kubernetes/kubernetes#118501).
    fn after_restore(&self) {
        let version = self.resource_version.borrow();
        let watch =
            format!("get --raw '/api/v1/pods?watch=1&timeoutSeconds=3&resourceVersion={version}'");
        let events = self.kubectl("server1", &watch).expect("a watch");
        assert!(events.contains("too old resource version"), "{events}");
        wait_for("the kubelet to stop the pod that the snapshot lacks", || {
            (!self.runs_late_pod()).then_some(())
        });
    }
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_made_by_up() {
    let cluster = RealCluster::boot();
    ok(&cluster, &["up", "--yes"]);
    cluster.run_lifecycle();
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_made_by_the_installer() {
    let installer = beside(&older_binary(), "install.sh");
    let mut cluster = RealCluster::boot();
    cluster.data_dir = "/data/k3s";
    let images = cluster.file("busybox.tar");
    for host @ (name, ..) in HOSTS {
        let root = &cluster.fleet.machine(name).root;
        std::fs::create_dir_all(root.join("data/k3s/agent/images")).expect("a directory");
        for (from, to) in [
            (Path::new(&cluster.binaries.0), "usr/local/bin/k3s"),
            (Path::new(&installer), "root/install.sh"),
            (&images, "data/k3s/agent/images/busybox.tar"),
        ] {
            std::fs::copy(from, root.join(to)).expect("copied");
        }
        let url = format!("https://{NET}.111:6443");
        let role = match name {
            "server1" => format!("server --cluster-init {SERVER_FLAGS}"),
            "agent1" => format!("agent --server {url}"),
            _ => format!("server --server {url} {SERVER_FLAGS}"),
        };
        let flags = format!(
            "{} --data-dir /data/k3s --node-ip {}",
            node_flags(),
            cluster.add_second_address(host)
        );
        cluster.fleet.on(
            name,
            &format!(
                "INSTALL_K3S_SKIP_DOWNLOAD=true K3S_TOKEN=s3cret sh install.sh {role} {flags}"
            ),
        );
        let ready = format!("wait --for=condition=Ready node/{name}");
        wait_for("the node", || cluster.kubectl("server1", &ready));
    }
    cluster.inventory = cluster.file("adopted.yaml");
    let (key, inventory) =
        (cluster.fleet.network.key(), cluster.inventory.to_str().expect("UTF-8"));
    let first = format!("root@{NET}.11");
    let adopted = cluster.run(&[
        "adopt",
        &first,
        "--ssh-key",
        key.to_str().expect("UTF-8"),
        "--file",
        inventory,
    ]);
    assert!(adopted.status.success(), "{}", shown(&adopted));
    cluster.use_local_release();
    cluster.run_lifecycle();
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_made_by_k3s_ansible() {
    let mut cluster = RealCluster::boot();
    cluster.inventory = k3s_ansible::write_inventory(&cluster.fleet);
    k3s_ansible::create(&cluster.fleet, &cluster.inventory);

    cluster.use_local_release();
    let airgap = format!("    airgap_dir: {}\n", cluster.file("airgap").display());
    edit(&cluster.inventory, &airgap, "");
    cluster.run_lifecycle();
}
