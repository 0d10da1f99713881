//! The labs, and the way in which each command runs on them.

use std::fs;
use std::time::Duration;

use k3sup_rs_executor::lab::{Request, call};
use serde_json::json;

use crate::support::bucket::{MockS3, Quirks};
use crate::support::{Lab, k3s, kubernetes, prerequisites};

/// A kind of cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Setup {
    /// The built-in node without Kubernetes, with snapshots in S3.
    Store,
    /// The built-in node with a control plane and a local volume.
    Kubernetes,
    /// The fake K3s.
    K3s,
}

/// One way to run a command.
pub(super) struct Case {
    pub(super) setups: &'static [Setup],
    /// The command line, without the inventory.
    pub(super) line: &'static str,
    /// Whether a run takes seconds. The sample then runs in check mode, which has the same guards.
    pub(super) is_slow: bool,
    /// Gives the command something to do, before each run that finds it done.
    pub(super) prepare: fn(&Lab),
    /// Leaves a working cluster for the next command.
    pub(super) clean_up: fn(&Lab),
}

const SNAPSHOT: &str = "copy-server1-1700000000";

/// Returns the case of an operation. Those that change nodes only in their playbooks run in check mode.
pub(super) fn case(command: &'static str) -> Case {
    use Setup::{K3s, Kubernetes, Store};
    let quick =
        |setups, line| Case { setups, line, is_slow: false, prepare: |_| {}, clean_up: |_| {} };
    let slow = |setups, line| Case { is_slow: true, ..quick(setups, line) };
    match command {
        "up" | "snapshot save" => quick(&[Store, K3s], command),
        // It takes no inventory, so it cannot be pointed at the proxy. Its playbook is that of `up`.
        "join" => quick(&[], command),
        "upgrade" => quick(&[Store, Kubernetes, K3s], "upgrade --check"),
        "restart" => quick(&[Store], "restart --check"),
        "reboot" => quick(&[Store], "reboot --all --check"),
        "os upgrade" => quick(&[Store], "os upgrade --check"),
        "stop" => quick(&[Store], "stop --check"),
        "start" => quick(&[Store], "start --check"),
        "defrag" | "preflight --fix" => quick(&[Store], command),
        "remove" => Case {
            prepare: bring_up,
            clean_up: bring_up,
            ..slow(&[Store, Kubernetes, K3s], "remove agent1")
        },
        "replace" => slow(&[Store, Kubernetes, K3s], "replace agent1"),
        "certificate rotate" | "certificate rotate-ca" | "token rotate" => slow(&[Store], command),
        "secrets-encrypt enable" | "secrets-encrypt rotate-keys" => slow(&[Kubernetes], command),
        "restore" => Case { prepare: save, ..slow(&[Store, Kubernetes, K3s], "restore latest") },
        "recover" => Case {
            prepare: stop_server,
            clean_up: bring_up,
            ..slow(&[Store, K3s], "recover --from server1")
        },
        "restore --namespace" => Case {
            prepare: |lab| {
                kubernetes::kubectl(lab, "-n shop delete cm settings --ignore-not-found");
            },
            ..quick(&[Kubernetes], "restore --namespace shop --snapshot latest")
        },
        "verify" => slow(&[Store], "verify --quorum-loss --seconds 1"),
        "reset" => Case {
            prepare: bring_up,
            clean_up: bring_up,
            ..slow(&[Store, Kubernetes, K3s], "reset --limit agent1")
        },
        "snapshot push" => Case {
            prepare: |lab| _ = fs::remove_file(snapshots(lab).join(SNAPSHOT)),
            ..quick(&[Store], "snapshot push copy --as copy-server1-1700000000")
        },
        "snapshot rm" => {
            Case { prepare: add_copies, ..quick(&[Store], "snapshot rm copy-server1-1700000000") }
        }
        "snapshot prune" => {
            Case { prepare: add_copies, ..quick(&[Store], "snapshot prune --name copy --keep 1") }
        }
        "volume backup" => quick(&[Kubernetes], command),
        "volume restore" => quick(&[Kubernetes], "volume restore shop/data --overwrite --force"),
        _ => panic!("say how `{command}` runs with failed reads"),
    }
}

fn bring_up(lab: &Lab) {
    lab.up(&[]);
}

fn save(lab: &Lab) {
    lab.ok(["snapshot", "save", "-i", lab.inventory_path()]);
}

fn stop_server(lab: &Lab) {
    let name = if k3s::beside(lab, "fake-k3s.json").exists() { "k3s" } else { "k3sup" };
    let request = Request::Stop { name: name.to_owned() };
    call(&lab.host_dir("server1"), &request, Duration::from_secs(300)).unwrap();
}

fn snapshots(lab: &Lab) -> std::path::PathBuf {
    lab.host_dir("server1").join("var/lib/k3sup/server/db/snapshots")
}

fn add_copies(lab: &Lab) {
    for name in [SNAPSHOT, "copy-server1-1700000001"] {
        fs::copy(lab.dir.path().join("copy"), snapshots(lab).join(name)).unwrap();
    }
}

impl Setup {
    /// Brings up a cluster with a snapshot. Its only server leaves a failed read no other to fall back on.
    pub(super) fn start(self) -> Lab {
        let lab = if self == Self::K3s { k3s::lab(1, 1, "") } else { Lab::new(1, 1) };
        let s3 = MockS3::start(Quirks::default()).endpoint;
        let keys = "bucket: b, access_key: k, secret_key: hunter2";
        lab.add_vars(&format!("    snapshot: {{s3: {{endpoint: 'http://{s3}', {keys}}}}}\n"));
        if self == Self::Kubernetes {
            start_with_a_volume(&lab);
        } else {
            lab.up(&[]);
        }
        save(&lab);
        lab.ok([
            "snapshot",
            "fetch",
            "latest",
            "--plain",
            "--file",
            "copy",
            "-i",
            lab.inventory_path(),
        ]);
        lab
    }
}

fn start_with_a_volume(lab: &Lab) {
    let restic = prerequisites::tool("K3SUP_TEST_RESTIC", "restic/bin/restic");
    let [repository, files, manifest] =
        ["backups", "files", "shop.json"].map(|name| lab.dir.path().join(name));
    let backup = json!({ "repository": repository, "password": "secret" });
    lab.add_vars(&kubernetes::variables(kubernetes::VERSION));
    lab.add_vars(&format!(
        "    volume_backup: {backup}\n    volume_restic_binary: {}\n",
        restic.display()
    ));
    for directory in [&repository, &files] {
        fs::create_dir(directory).unwrap();
    }
    fs::write(files.join("orders"), "42").unwrap();
    lab.up(&[]);
    // A lab runs no kubelet, whose credentials and Node the backups use.
    let credentials = lab.host_dir("server1").join("var/lib/k3sup/kubernetes");
    fs::copy(credentials.join("admin.kubeconfig"), credentials.join("kubelet.kubeconfig")).unwrap();
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    let node = json!({
        "apiVersion": "v1", "kind": "Node", "status": { "nodeInfo": { "bootID": boot.trim() } },
        "metadata": { "name": "server1", "labels": { "kubernetes.io/hostname": "server1" } },
    });
    let (modes, size) = (["ReadWriteOnce"], json!({ "storage": "1Mi" }));
    let selector =
        json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": ["server1"] });
    let object = |kind, name, namespace, spec| json!({ "apiVersion": "v1", "kind": kind, "metadata": { "name": name, "namespace": namespace }, "spec": spec });
    let volume = json!({
        "accessModes": modes, "capacity": size, "local": { "path": files }, "storageClassName": "manual",
        "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [selector] }] } },
    });
    let claim = json!({ "accessModes": modes, "resources": { "requests": size }, "storageClassName": "manual" });
    let objects = [
        node,
        object("PersistentVolume", "data", "", volume),
        object("PersistentVolumeClaim", "data", "shop", claim),
    ];
    fs::write(
        &manifest,
        json!({ "apiVersion": "v1", "kind": "List", "items": objects }).to_string(),
    )
    .unwrap();
    for line in [
        "create namespace shop",
        "-n shop create configmap settings",
        &format!("create --validate=false -f {}", manifest.display()),
        "-n shop wait --for jsonpath={.status.phase}=Bound pvc/data --timeout 120s",
    ] {
        kubernetes::kubectl(lab, line);
    }
    lab.ok(["volume", "backup", "--force", "-i", lab.inventory_path()]);
}
