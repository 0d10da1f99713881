//! One tool's measurements on new hosts.

use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::cluster::{Cluster, HOSTS, application};
use crate::statistics::median;
use crate::support::kubernetes::VERSION;
use crate::support::unchanged_hosts;
use crate::{kubeadm, virtual_ip};

const SETTLING_TIME: Duration = Duration::from_secs(15);
const IDLE_TIME: Duration = Duration::from_secs(20);
const UNCHANGED_RUNS: usize = 7;

/// The names and values of measurements.
pub(crate) type Figures = Vec<(&'static str, f64)>;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Tool {
    /// A build of this program.
    Program(PathBuf),
    Kubeadm,
}

impl Tool {
    /// Boots three empty servers, and prepares the files that a user would have downloaded.
    pub(crate) fn boot(&self) -> Cluster {
        let mut cluster = Cluster::boot(VERSION, &HOSTS[..3]);
        let api_vip = format!("api_vip: {}", virtual_ip::ADDRESS);
        cluster.fleet.common = cluster.fleet.common.replace("manifests: [web.yaml]", &api_vip);
        match self {
            Self::Program(path) => cluster.fleet.use_build(path),
            Self::Kubeadm => kubeadm::pack_images(&cluster),
        }
        cluster
    }

    /// Creates the cluster, and returns the seconds until all nodes are Ready.
    pub(crate) fn create(&self, cluster: &Cluster) -> f64 {
        let time = seconds(|| match self {
            Self::Program(_) => drop(cluster.fleet.ok("up", &[])),
            Self::Kubeadm => kubeadm::create(cluster),
        });
        assert_eq!(cluster.kubectl("get nodes").matches(" Ready ").count(), 3);
        time
    }

    pub(crate) fn measure(&self) -> Figures {
        let (mut cluster, is_ours) = (self.boot(), *self != Self::Kubeadm);
        let mut figures = vec![("First `up`, s", self.create(&cluster))];
        sleep(SETTLING_TIME);
        let cpu = idle_cpu(&cluster, if is_ours { "k3sup-rs" } else { "etcd" });
        figures.push(("Idle node process or etcd, % of a core", cpu));
        std::fs::write(cluster.file("objects.yaml"), objects()).unwrap();
        let with_objects = if is_ours {
            figures.push(("`up` without changes, s", unchanged_up(&cluster)));
            let restart = || seconds(|| cluster.fleet.ok("restart", &["--yes"]));
            let (time, gap) = virtual_ip::longest_gap(&cluster.fleet.network, restart);
            figures.push(("Rolling `restart`, s", time));
            figures.push(("Longest gap of `api_vip` during it, s", gap));
            figures.extend(rollouts_under_requests(&mut cluster));
            cluster.fleet.common = cluster.fleet.common.replace("[web.yaml]", "[objects.yaml]");
            cluster.fleet.ok("up", &[]);
            wait_for_controllers(&cluster);
            let time = unchanged_up(&cluster);
            cluster.kubectl(r#"patch configmap map-7 -p '{"data":{"text":"drift"}}'"#);
            let check = cluster.fleet.run(&["up", "--check", "-i", &cluster.fleet.inventory()]);
            assert_eq!(check.status.code(), Some(7), "the drift is not noticed");
            time
        } else {
            // Without `--server-side`, this kubectl computes for minutes.
            cluster.kubectl("apply --server-side -f objects.yaml");
            wait_for_controllers(&cluster);
            seconds(|| cluster.kubectl("apply --server-side -f objects.yaml"))
        };
        figures.push(("1,100 unchanged objects, s", with_objects));
        if is_ours {
            let gap = virtual_ip::gap_after_losing_the_holder(&cluster);
            figures.push(("Gap of `api_vip` when its holder is lost, s", gap));
        }
        eprintln!("{self:?}: {figures:.2?}");
        figures
    }
}

/// Deploys an application, and measures rollouts during which none of its requests may fail.
fn rollouts_under_requests(cluster: &mut Cluster) -> Figures {
    cluster.fleet.common += "    manifests: [web.yaml]\n";
    cluster.fleet.ok("up", &[]);
    cluster.wait_for_replicas("web", "3");
    cluster.start_clients();
    let restart = seconds(|| cluster.fleet.ok("restart", &["--yes"]));
    cluster.fleet.common += "    tls_san: [harmless.example]\n";
    let setting = seconds(|| {
        let output = cluster.fleet.ok("up", &[]);
        assert!(output.contains("restart server1, server2, server3"), "{output}");
    });
    cluster.assert_no_call_failed("the rollouts");
    cluster.stop_clients();
    cluster.kubectl("delete -f web.yaml");
    vec![
        ("Rolling `restart` with an application, s", restart),
        ("A harmless setting with it, s", setting),
    ]
}

pub(crate) fn seconds<T>(work: impl FnOnce() -> T) -> f64 {
    let started_at = Instant::now();
    work();
    started_at.elapsed().as_secs_f64()
}

/// Returns the median of several runs, because a second of other work would double a single one.
fn unchanged_up(cluster: &Cluster) -> f64 {
    let run = || {
        let output = cluster.fleet.ok("up", &[]);
        assert_eq!(unchanged_hosts(&output), 3, "{output}");
    };
    median((0..UNCHANGED_RUNS).map(|_| seconds(run)))
}

/// Returns the mean CPU use of the servers' processes of this name, in percent of a core.
fn idle_cpu(cluster: &Cluster, process: &str) -> f64 {
    // The user and system times are in hundredths of a second.
    let script = format!("awk '{{ print $14 + $15 }}' /proc/$(pgrep -ox {process})/stat");
    let ticks = || {
        HOSTS[..3]
            .iter()
            .map(|it| cluster.fleet.on(it.0, &script).parse::<f64>().unwrap())
            .sum::<f64>()
    };
    let (before, started_at) = (ticks(), Instant::now());
    sleep(IDLE_TIME);
    (ticks() - before) / 3.0 / started_at.elapsed().as_secs_f64()
}

/// Returns 50 applications without pods, each of three objects, and 950 `ConfigMaps`.
fn objects() -> String {
    let mut items = Vec::new();
    for number in 1..=50 {
        let list = application(&format!("web-{number}"), &format!("10.43.1.{number}"), 0);
        items.extend_from_slice(list["items"].as_array().unwrap());
    }
    items.extend((0..950).map(|number| {
        let (metadata, data) =
            (json!({ "name": format!("map-{number}") }), json!({ "text": "x".repeat(200) }));
        json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data })
    }));
    items.iter().flat_map(|it| ["---\n".to_owned(), it.to_string(), "\n".to_owned()]).collect()
}

fn wait_for_controllers(cluster: &Cluster) {
    cluster.wait_for_output(
        "get deployments -o jsonpath={..status.observedGeneration}",
        &["1"; 50].join(" "),
    );
}
