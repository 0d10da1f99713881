//! Measures the node's add-ons on one server and one agent. The peer is local-path-provisioner.

use std::net::TcpStream;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};

use crate::cluster::{Cluster, HOSTS};
use crate::machines::NET;
use crate::pods::{self, IMAGE};
use crate::round::{Figures, seconds};
use crate::statistics::median;
use crate::support::kubernetes::VERSION;
use crate::support::wait_for;

pub(crate) const TOOLS: [&str; 2] = ["k3sup-rs", "peer"];

const RUNS: usize = 5;
const SETTLING_TIME: Duration = Duration::from_secs(20);
const PROBE_TIMEOUT: Duration = Duration::from_millis(10);

const CLAIM_ROW: &str = "From a claim to its ready pod, s";
const MEMORY_ROWS: [&str; 2] = ["Idle server, MiB", "Idle agent, MiB"];

/// `peer` has the program `local-path-provisioner` and its manifest, `local-path-storage.yaml`.
pub(crate) fn round(program: &Path, peer: &Path) -> Vec<Figures> {
    let mut cluster = Cluster::boot(VERSION, &[HOSTS[0], HOSTS[3]]);
    cluster.fleet.use_build(program);
    cluster.fleet.common = cluster.fleet.common.replace("[web.yaml]", "[]");
    cluster.fleet.ok("up", &[]);
    let mut ours = idle_memory(&cluster, "");
    let mut theirs = idle_memory(&cluster, "mv /var/lib/k3sup/addons.json /root/");
    idle_memory(&cluster, "mv /root/addons.json /var/lib/k3sup/");
    ours.push((CLAIM_ROW, claim_time(&cluster, "ours")));
    ours.push((
        "A pod without a claim, s",
        median((0..RUNS).map(|run| pod_time(&cluster, &format!("plain-{run}"), false))),
    ));
    install_peer(&cluster, peer);
    theirs.push((CLAIM_ROW, claim_time(&cluster, "theirs")));
    start_target(&cluster);
    ours.push(("Enforcing the 10th policy, s", policy_time(&cluster, 10)));
    ours.push(("Enforcing the 1,000th policy, s", policy_time(&cluster, 1000)));
    eprintln!("{ours:.2?} {theirs:.2?}");
    vec![ours, theirs]
}

fn write(cluster: &Cluster, items: &[Json]) {
    let list = json!({ "apiVersion": "v1", "kind": "List", "items": items });
    std::fs::write(cluster.file("objects.json"), list.to_string()).unwrap();
}

fn create(cluster: &Cluster) {
    cluster.kubectl("create --validate=false -f objects.json");
}

fn object(version: &str, kind: &str, name: &str, spec: &Json) -> Json {
    json!({ "apiVersion": version, "kind": kind, "metadata": { "name": name, "labels": { "app": name } }, "spec": spec })
}

/// Restarts the nodes after `change`, and returns the resident memory of their processes.
fn idle_memory(cluster: &Cluster, change: &str) -> Figures {
    let nodes = [("server1", "k3sup"), ("agent1", "k3sup-agent")];
    for (host, service) in nodes {
        cluster.fleet.on(host, &format!("{change}\nsystemctl restart {service}"));
    }
    cluster.fleet.wait_ready(2);
    sleep(SETTLING_TIME);
    let resident = |(host, service)| {
        let script = format!("ps -o rss= $(systemctl show --value -p MainPID {service})");
        cluster.fleet.on(host, &script).trim().parse::<f64>().unwrap() / 1024.0
    };
    MEMORY_ROWS.into_iter().zip(nodes.map(resident)).collect()
}

fn claim_time(cluster: &Cluster, prefix: &str) -> f64 {
    median((0..RUNS).map(|run| pod_time(cluster, &format!("{prefix}-{run}"), true)))
}

fn pod_time(cluster: &Cluster, name: &str, has_claim: bool) -> f64 {
    let mut container = json!({ "name": "app", "image": IMAGE });
    let mut items = Vec::new();
    let volumes = Vec::from_iter(has_claim.then(|| {
        let size = json!({ "requests": { "storage": "1Mi" } });
        let claim = json!({ "storageClassName": "local-path", "accessModes": ["ReadWriteOnce"], "resources": size });
        items.push(object("v1", "PersistentVolumeClaim", name, &claim));
        container["volumeMounts"] = json!([{ "name": "data", "mountPath": "/data" }]);
        json!({ "name": "data", "persistentVolumeClaim": { "claimName": name } })
    }));
    items.push(object(
        "v1",
        "Pod",
        name,
        &json!({ "containers": [container], "volumes": volumes }),
    ));
    write(cluster, &items);
    seconds(|| {
        create(cluster);
        cluster.kubectl(&format!("wait --for=condition=Ready pod/{name} --timeout=120s"));
    })
}

/// The node's own provisioner then stands aside.
fn install_peer(cluster: &Cluster, peer: &Path) {
    let manifest = std::fs::read_to_string(peer.join("local-path-storage.yaml")).unwrap();
    let image = manifest.split_whitespace().find(|word| word.contains("/local-path-provisioner:"));
    let files = tempfile::tempdir().unwrap();
    std::fs::create_dir(files.path().join("bin")).unwrap();
    std::fs::copy(
        peer.join("local-path-provisioner"),
        files.path().join("bin/local-path-provisioner"),
    )
    .unwrap();
    for (host, ..) in [HOSTS[0], HOSTS[3]] {
        pods::pack_image(
            image.unwrap(),
            files.path(),
            &[],
            &cluster.fleet.machine(host).root.join("root/peer.tar"),
        );
        cluster.fleet.on(host, "mv /root/peer.tar /var/lib/k3sup/agent/images/");
    }
    cluster.fleet.wait_ready(2);
    let manifest = manifest
        .replace("docker.io/library/busybox", IMAGE)
        .replace("mkdir -m", "/busybox mkdir -m");
    std::fs::write(cluster.file("peer.yaml"), manifest).unwrap();
    cluster.kubectl("apply -f peer.yaml");
    cluster.kubectl(
        "-n local-path-storage rollout status deployment/local-path-provisioner --timeout=120s",
    );
    sleep(SETTLING_TIME);
}

fn start_target(cluster: &Cluster) {
    let container =
        json!({ "name": "web", "image": IMAGE, "command": ["httpd", "-f", "-p", "80"] });
    let service = json!({ "type": "LoadBalancer", "selector": { "app": "target" }, "ports": [{ "port": 80 }] });
    let pod = json!({ "nodeName": "agent1", "containers": [container] });
    write(
        cluster,
        &[object("v1", "Pod", "target", &pod), object("v1", "Service", "target", &service)],
    );
    create(cluster);
    wait_until_open(cluster, true);
}

fn wait_until_open(cluster: &Cluster, expected: bool) -> Instant {
    let address = format!("{NET}.21:80").parse().unwrap();
    let probe = || {
        cluster.fleet.network.enter();
        let timeout = if expected { PROBE_TIMEOUT } else { 20 * PROBE_TIMEOUT };
        let has_changed =
            || (0..1000).any(|_| TcpStream::connect_timeout(&address, timeout).is_ok() == expected);
        wait_for("the policy", || has_changed().then(Instant::now))
    };
    std::thread::scope(|scope| scope.spawn(probe).join().unwrap())
}

/// All policies select the target, each with its own block and port. The last one admits this machine.
fn policy_time(cluster: &Cluster, count: u16) -> f64 {
    let policy = |name: &str, cidr: &str, port: u16| {
        let rule = json!({ "from": [{ "ipBlock": { "cidr": cidr } }, { "podSelector": {} }], "ports": [{ "port": port }] });
        let spec =
            json!({ "podSelector": { "matchLabels": { "app": "target" } }, "ingress": [rule] });
        object("networking.k8s.io/v1", "NetworkPolicy", name, &spec)
    };
    let other = |number: u16| {
        policy(
            &format!("other-{number}"),
            &format!("172.16.{}.{}/32", number / 100, 2 * (number % 100)),
            1000 + 2 * number,
        )
    };
    let existing = cluster.kubectl("get networkpolicies -o name").lines().count();
    write(cluster, &Vec::from_iter((1..count).skip(existing).map(other)));
    create(cluster);
    write(cluster, &[policy("last", &format!("{NET}.1/32"), 80)]);
    median((0..RUNS).map(|_| {
        sleep(Duration::from_secs(2));
        wait_until_open(cluster, false);
        let started_at = Instant::now();
        let opened_at = std::thread::scope(|scope| {
            scope.spawn(|| create(cluster));
            wait_until_open(cluster, true)
        });
        cluster.kubectl("delete networkpolicy last");
        (opened_at - started_at).as_secs_f64()
    }))
}
