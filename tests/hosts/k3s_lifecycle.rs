//! The operations of `support::k3s_lifecycle` on a real K3s with an application, for clusters of three origins.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::process::Output;

use crate::fleet::{Fleet, MachineSpec};
use crate::k3s::{SERVER_FLAGS, fleet, node_flags};
use crate::machines::{Login, NET};
use crate::pods;
use crate::support::k3s_lifecycle::{self, Hosts, SERVERS, edit, ok};
use crate::support::{prerequisites, shown, wait_for};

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
        let binaries = (
            prerequisites::variable("K3SUP_TEST_K3S", "a K3s binary"),
            prerequisites::variable("K3SUP_TEST_K3S_NEWER", "a K3s binary to upgrade to"),
        );
        let fleet = fleet(&HOSTS);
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
#[ignore = "needs a real K3s: set K3SUP_TEST_K3S"]
fn manual_real_k3s_made_by_up() {
    let cluster = RealCluster::boot();
    ok(&cluster, &["up", "--yes"]);
    cluster.run_lifecycle();
}

#[test]
#[ignore = "needs a real K3s: set K3SUP_TEST_K3S"]
fn manual_real_k3s_made_by_the_installer() {
    let installer = prerequisites::variable("K3SUP_TEST_K3S_INSTALLER", "K3s's install.sh");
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
    let adopted =
        cluster.run(&["adopt", &first, "-i", key.to_str().expect("UTF-8"), "-o", inventory]);
    assert!(adopted.status.success(), "{}", shown(&adopted));
    // There is no release to download here.
    let text = std::fs::read_to_string(inventory).expect("the inventory");
    let version = text.lines().find(|line| line.contains("k3s_version:")).expect("a version");
    let local = format!(
        "    k3s_binary: {}\n    k3s_airgap_images: {}",
        cluster.binaries.0,
        images.display()
    );
    edit(&cluster.inventory, version, &local);
    cluster.run_lifecycle();
}

#[test]
#[ignore = "needs a real K3s: set K3SUP_TEST_K3S"]
fn manual_real_k3s_made_by_k3s_ansible() {
    let installer = prerequisites::variable("K3SUP_TEST_K3S_INSTALLER", "K3s's install.sh");
    let checkout = prerequisites::variable("K3SUP_TEST_K3S_ANSIBLE", "a checkout of k3s-ansible");
    let mut cluster = RealCluster::boot();
    let airgap = cluster.file("airgap");
    std::fs::create_dir(&airgap).expect("a directory");
    let images = cluster.file("busybox.tar");
    for (from, to) in [
        (Path::new(&cluster.binaries.0), "k3s"),
        (Path::new(&installer), "k3s-install.sh"),
        (&images, "busybox.tar"),
    ] {
        std::fs::copy(from, airgap.join(to)).expect("copied");
    }
    let host =
        |(name, last, _): &MachineSpec| format!("        {name}: {{ansible_host: {NET}.{last}}}\n");
    let (servers, agent) = (HOSTS[..3].iter().map(host).collect::<String>(), host(&HOSTS[3]));
    let version = std::process::Command::new(&cluster.binaries.0)
        .arg("--version")
        .output()
        .expect("K3s runs");
    let version = format!(
        "    k3s_version: {}\n",
        k3sup_rs::version::k3s_binary_version(&version.stdout).expect("a version")
    );
    let text = format!(
        "k3s_cluster:\n  children:\n    server:\n      hosts:\n{servers}    agent:\n      hosts:\n{agent}  vars:\n    \
         ansible_user: root\n    ansible_ssh_private_key_file: {key}\n{version}    token: s3cret\n    \
         api_endpoint: {NET}.11\n    airgap_dir: {airgap}\n    extra_server_args: {flags} {SERVER_FLAGS}\n    \
         extra_agent_args: {flags}\n",
        key = cluster.fleet.network.key().display(),
        airgap = airgap.display(),
        flags = node_flags(),
    );
    cluster.inventory = cluster.file("inventory.yml");
    std::fs::write(&cluster.inventory, text).expect("written");
    // An old K3s takes one etcd learner at a time.
    let mut ansible = cluster.fleet.network.command("ansible-playbook");
    ansible
        .args(["playbooks/site.yml", "--forks", "1", "-i"])
        .arg(&cluster.inventory)
        .current_dir(checkout);
    ansible
        .env("ANSIBLE_HOST_KEY_CHECKING", "false")
        .env("ANSIBLE_SSH_COMMON_ARGS", "-o UserKnownHostsFile=/dev/null");
    let output = ansible.output().expect("ansible-playbook runs");
    assert!(output.status.success(), "{}", shown(&output));

    let local = format!(
        "    k3s_binary: {}\n    k3s_airgap_images: {}\n",
        cluster.binaries.0,
        images.display()
    );
    edit(&cluster.inventory, &version, &local);
    edit(&cluster.inventory, &format!("    airgap_dir: {}\n", airgap.display()), "");
    cluster.run_lifecycle();
}
