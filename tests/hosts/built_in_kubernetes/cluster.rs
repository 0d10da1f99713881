//! Machines on which the built-in node runs Kubernetes, with an application and its clients.

use std::path::PathBuf;
use std::process::Output;

use serde_json::{Value as Json, json};

use crate::fleet::{Fleet, MachineSpec};
use crate::machines::{Login, Network, tree};
use crate::pods::{self, IMAGE};
use crate::support::kubernetes::{self, VERSION};
use crate::support::{shown, wait_for};

pub const HOSTS: [MachineSpec; 4] = [
    ("server1", 11, Login::Root),
    ("server2", 12, Login::Free),
    ("server3", 13, Login::Root),
    ("agent1", 21, Login::Root),
];

/// The cluster IP of the application with three replicas.
pub const WEB: &str = "10.43.0.80";

/// The cluster IP of the application with one replica, which prefers `server3`.
pub const SINGLE: &str = "10.43.0.81";

const COREDNS_IMAGE: &str = "k3sup.test/coredns:1";

/// Calls the Service ten times a second, once the host has a route to it, and logs each result. A
/// failure is logged with the unfinished connections, which name the pod that did not respond.
///
/// The logged calls have a port of their own. A call that is made before kube-proxy has its rules
/// leaves an untranslated conntrack entry for two minutes, and a later call between the same ports
/// would match that entry and hang.
const CLIENT_UNIT: &str = r#"[Unit]
After=network.target k3sup.service k3sup-agent.service k3s.service k3s-agent.service
[Service]
KillMode=mixed
ExecStart=/bin/sh -c 'call() { busybox timeout $1 busybox wget -qO- http://10.43.0.80:$2/ 2>&1; }; \
    connections() { grep -F 10.43.0.80 /proc/net/nf_conntrack | grep -v TIME_WAIT; }; \
    until call 1 80 >/dev/null; do sleep 0.2; done; \
    while sleep 0.1; do result=$(call 30 81) || result="failed at $(date): $result $(connections)"; echo "$result" >>/var/log/calls; done'
[Install]
WantedBy=multi-user.target
"#;

pub struct Cluster {
    pub fleet: Fleet,
}

impl Cluster {
    /// Boots `hosts` and writes an inventory for `version`. Nothing is installed yet.
    pub fn boot(version: &str, hosts: &[MachineSpec]) -> Self {
        let tree = tree();
        let mut network = Network::new(tree.clone());
        network.runs_pods = true;
        let dir = network.dir.path().to_owned();
        let images = [pods::image_archive(&tree, &dir), coredns_archive(&dir)];
        std::fs::write(dir.join("web.yaml"), application("web", WEB, 3).to_string()).unwrap();
        let mut fleet = Fleet::boot_in(network, hosts);
        // Overlays cannot be stacked on the machines' own overlay, and the size of the conntrack
        // table belongs to the machine that runs the tests.
        let config = json!({
            "snapshotter": "native",
            "pause-image": IMAGE,
            "kube-proxy-arg": ["conntrack-max-per-core=0"],
        });
        fleet.common = format!(
            "{}    kubernetes_images: {}\n    coredns_image: {COREDNS_IMAGE}\n    doctor_image: {IMAGE}\n    \
             config: {config}\n    manifests: [web.yaml]\n",
            kubernetes::variables(version),
            json!(images)
        );
        for &(name, ..) in hosts {
            let group = if name.starts_with("server") { "servers" } else { "agents" };
            fleet.groups.entry(group).or_default().push(name.to_owned());
            pods::prepare_kubelet(&fleet, name);
        }
        Self { fleet }
    }

    /// Returns the names of the inventory's servers and agents.
    pub fn nodes(&self) -> impl Iterator<Item = &str> {
        let groups = ["servers", "agents"].into_iter().filter_map(|it| self.fleet.groups.get(it));
        groups.flatten().map(String::as_str)
    }

    /// Returns the path of a file next to the inventory.
    pub fn file(&self, name: &str) -> PathBuf {
        self.fleet.network.dir.path().join(name)
    }

    /// Runs a command on the inventory, and returns its exit code and all of its output.
    pub fn run(&mut self, verb: &str, more: &[&str]) -> (Option<i32>, String) {
        let inventory = self.fleet.inventory();
        let output = self.fleet.run_with_reboots(&[&[verb], more, &["-i", &inventory]].concat());
        eprintln!("{verb} {more:?}: {}", shown(&output));
        (
            output.status.code(),
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        )
    }

    /// Runs a command that must succeed.
    #[track_caller]
    pub fn ok(&mut self, verb: &str, more: &[&str]) -> String {
        let (code, output) = self.run(verb, more);
        assert_eq!(code, Some(0), "{output}");
        output
    }

    /// Runs kubectl with the kubeconfig that `up` has stored.
    pub fn try_kubectl(&self, line: &str) -> Output {
        let mut kubectl = self.fleet.network.command(kubernetes::programs(VERSION).join("kubectl"));
        kubectl.arg("--kubeconfig").arg(self.fleet.bundle().join("kubeconfig"));
        kubectl.arg("--cache-dir").arg(self.file("kubectl")).current_dir(self.file(""));
        // An overload can move the virtual IP, which would break a call that is not retried.
        if self.fleet.common.contains("api_vip") && !line.contains("--server") {
            // With split roles, the first server has no API.
            let number = if self.file("host_vars/server1.yaml").exists() { 2 } else { 1 };
            kubectl.arg(format!("--server=https://10.77.0.1{number}:6443"));
        }
        kubectl.args(shell_words::split(line).unwrap()).output().unwrap()
    }

    #[track_caller]
    pub fn kubectl(&self, line: &str) -> String {
        let output = self.try_kubectl(line);
        assert!(output.status.success(), "kubectl {line}: {}", shown(&output));
        String::from_utf8_lossy_owned(output.stdout)
    }

    /// Waits until kubectl prints `expected`.
    #[track_caller]
    pub fn wait_for_output(&self, line: &str, expected: &str) {
        wait_for(&format!("`kubectl {line}` to print `{expected}`"), || {
            std::thread::sleep(std::time::Duration::from_millis(400));
            (self.try_kubectl(line).stdout == expected.as_bytes()).then_some(())
        });
    }

    #[track_caller]
    pub fn wait_for_replicas(&self, deployment: &str, count: &str) {
        self.wait_for_output(
            &format!("get deployment {deployment} -o jsonpath={{.status.readyReplicas}}"),
            count,
        );
    }

    /// Returns whether ten calls from `host` to the Service at `address` all succeed.
    pub fn is_serving(&self, host: &str, address: &str) -> bool {
        let calls = format!(
            "for i in $(seq 10); do busybox timeout 3 busybox wget -qO- http://{address}/ || exit; done"
        );
        self.fleet.network.on(self.fleet.machine(host), &calls).status.success()
    }

    /// Starts a client of [`WEB`] on every host. It starts again after a reboot.
    pub fn start_clients(&self) {
        for host in self.nodes() {
            wait_for("the Service to be routed", || self.is_serving(host, WEB).then_some(()));
            let unit = CLIENT_UNIT.replace('$', "$$");
            std::fs::write(
                self.fleet.machine(host).root.join("etc/systemd/system/client.service"),
                unit,
            )
            .unwrap();
            self.fleet.on(host, "systemctl --quiet enable --now client");
        }
    }

    /// Asserts that every client has made calls since the last time, and that none failed.
    #[track_caller]
    pub fn assert_no_call_failed(&self, during: &str) {
        for host in self.nodes() {
            let log = wait_for("calls of the client", || {
                let log = self
                    .fleet
                    .on(host, "touch /var/log/calls; mv /var/log/calls /tmp; cat /tmp/calls");
                Some(log).filter(|log| !log.is_empty())
            });
            let failures: Vec<&str> = log.lines().filter(|line| *line != "served").collect();
            eprintln!("{during}: {} calls from {host}", log.lines().count());
            assert!(failures.is_empty(), "calls from {host} failed during {during}: {failures:#?}");
        }
    }

    /// Drops the calls so far, after a step that interrupts the application.
    pub fn forget_calls(&self) {
        for host in self.nodes() {
            self.forget_calls_from(host);
        }
    }

    pub fn forget_calls_from(&self, host: &str) {
        self.fleet.on(host, "systemctl stop client; rm -f /var/log/calls; systemctl start client");
    }

    pub fn stop_clients(&self) {
        for host in self.nodes() {
            self.fleet.on(host, "systemctl --quiet disable --now client");
        }
    }
}

fn coredns_archive(directory: &std::path::Path) -> PathBuf {
    let files = tempfile::tempdir().unwrap();
    std::fs::copy(kubernetes::programs("coredns").join("coredns"), files.path().join("coredns"))
        .unwrap();
    let archive = directory.join("coredns.tar");
    pods::pack_image(COREDNS_IMAGE, files.path(), &["/coredns"], &archive);
    archive
}

/// Returns a Deployment, its Service, and a budget that allows one disruption.
pub fn application(name: &str, address: &str, replicas: u32) -> Json {
    let selector = json!({ "matchLabels": { "app": name } });
    let container = json!({
        "name": "web",
        "image": IMAGE,
        "command": ["httpd", "-f", "-p", "8080", "-h", "/"],
        "readinessProbe": { "httpGet": { "path": "/index.html", "port": 8080 }, "periodSeconds": 1, "timeoutSeconds": 30 },
        // As in any application, a pod serves until every kube-proxy has learnt that it ends.
        "lifecycle": { "preStop": { "sleep": { "seconds": 6 } } },
    });
    // The pods of a node that is gone are replaced after seconds, not minutes.
    let toleration = json!({ "key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 10 });
    let term = json!({ "topologyKey": "kubernetes.io/hostname", "labelSelector": selector });
    let server3 = json!({ "matchExpressions": [{ "key": "kubernetes.io/hostname", "operator": "In", "values": ["server3"] }] });
    let affinity = json!({
        "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [term] },
        "nodeAffinity": { "preferredDuringSchedulingIgnoredDuringExecution": [{ "weight": 100, "preference": server3 }] },
    });
    let pod = json!({ "terminationGracePeriodSeconds": 7, "containers": [container], "tolerations": [toleration], "affinity": affinity });
    let template = json!({ "metadata": { "labels": { "app": name } }, "spec": pod });
    let object = |version: &str, kind: &str, spec: Json| json!({ "apiVersion": version, "kind": kind, "metadata": { "name": name }, "spec": spec });
    let ports = [80, 81]
        .map(|port| json!({ "name": format!("http-{port}"), "port": port, "targetPort": 8080 }));
    let items = [
        object(
            "apps/v1",
            "Deployment",
            json!({ "replicas": replicas, "selector": selector, "template": template }),
        ),
        object(
            "v1",
            "Service",
            json!({ "clusterIP": address, "selector": { "app": name }, "ports": ports }),
        ),
        object(
            "policy/v1",
            "PodDisruptionBudget",
            json!({ "maxUnavailable": 1, "selector": selector }),
        ),
    ];
    json!({ "apiVersion": "v1", "kind": "List", "items": items })
}
