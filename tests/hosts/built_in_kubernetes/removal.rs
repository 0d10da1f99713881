//! Removing a node deletes its state, and never the content of a volume.

use serde_json::json;

use super::KUBELET_VERSIONS;
use super::cluster::{Cluster, HOSTS};
use crate::pods::IMAGE;
use crate::support::kubernetes::{self, OLDER_VERSION, VERSION};

#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test`"]
fn a_removed_host_returns_after_an_upgrade() {
    let mut cluster = Cluster::boot(OLDER_VERSION, &[HOSTS[0], HOSTS[3]]);
    cluster.fleet.common = cluster.fleet.common.replace("[web.yaml]", "[]");
    cluster.ok("up", &["--yes"]);
    cluster.fleet.switch_off("agent1");
    // `Cluster::ok` would switch the host on again.
    cluster.fleet.ok("remove", &["agent1", "--yes"]);
    let agents = cluster.fleet.groups.remove("agents").unwrap();
    let common = &mut cluster.fleet.common;
    *common =
        common.replace(&kubernetes::variables(OLDER_VERSION), &kubernetes::variables(VERSION));
    cluster.fleet.ok("upgrade", &["--yes"]);

    cluster.fleet.groups.insert("agents", agents);
    cluster.fleet.switch_on("agent1");
    cluster.fleet.network.wait_for_logins(cluster.fleet.machine("agent1"));
    let (code, output) = cluster.run("upgrade", &["--yes"]);
    assert!(code != Some(0) && output.contains("`k3sup-rs up` installs it"), "{output}");
    cluster.ok("up", &["--yes"]);
    assert_eq!(cluster.kubectl(KUBELET_VERSIONS), [VERSION; 2].join(" "));
    assert!(cluster.ok("status", &[]).contains("is healthy"));
}

/// Moves the directories of `agent1` to a disk that also has other files. Runs before `up`.
pub fn link_directories(cluster: &Cluster) {
    let script = "set -e; for name in kubelet k3sup; do
        mkdir -p \"/srv/my disk/$name\"; touch \"/srv/my disk/$name/notes\"
        ln -s \"/srv/my disk/$name\" /var/lib
    done";
    cluster.fleet.on("agent1", script);
}

/// Removes `agent1` while a pod uses a volume. Needs [`link_directories`].
pub fn remove_keeps_the_volumes(cluster: &mut Cluster) {
    cluster.fleet.on("agent1", "mkdir /srv/volume && echo rows >/srv/volume/table");
    start_pod_with_volume(cluster);
    // This script stands for that of an earlier release.
    let script = "set -e; grep -q local-volume/retained /proc/mounts
        printf '#!/bin/sh\\nrm -rf /var/lib/kubelet/pods; exit 0\\n' >/usr/local/bin/k3sup-killall.sh
        mkdir /var/lib/k3sup/agent/backups; mount --bind /srv/volume /var/lib/k3sup/agent/backups";
    cluster.fleet.on("agent1", script);

    let output = cluster.ok(
        "remove",
        &["agent1", "--yes", "--no-drain", "--allow-stranded-data", "-e", "{manifests: []}"],
    );
    assert!(cluster.kubectl("get deployments").contains("web"), "only `up` prunes");
    assert_eq!(cluster.fleet.on("agent1", "cat /srv/volume/table").trim(), "rows");
    assert!(output.contains("kept the mount /srv/my disk/k3sup/agent/backups"), "{output}");
    let left = cluster.fleet.on("agent1", "cd /var/lib; echo kubelet/* k3sup/* k3sup/agent/*");
    assert_eq!(left.trim(), "kubelet/notes k3sup/agent k3sup/notes k3sup/agent/backups");
}

fn start_pod_with_volume(cluster: &Cluster) {
    let on_agent =
        json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": ["agent1"] });
    let (size, modes) = (json!({ "storage": "1Mi" }), ["ReadWriteOnce"]);
    let volume = json!({
        "capacity": size,
        "accessModes": modes,
        "local": { "path": "/srv/volume" },
        "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [on_agent] }] } },
    });
    let claim =
        json!({ "storageClassName": "", "accessModes": modes, "resources": { "requests": size } });
    let pod = json!({
        "nodeName": "agent1",
        "containers": [{ "name": "db", "image": IMAGE, "volumeMounts": [{ "name": "data", "mountPath": "/data" }] }],
        "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "retained" } }],
    });
    let items = [("PersistentVolume", volume), ("PersistentVolumeClaim", claim), ("Pod", pod)].map(
        |(kind, spec)| json!({ "apiVersion": "v1", "kind": kind, "metadata": { "name": "retained" }, "spec": spec }),
    );
    let list = json!({ "apiVersion": "v1", "kind": "List", "items": items });
    std::fs::write(cluster.file("retained.json"), list.to_string()).unwrap();
    cluster.kubectl("apply -f retained.json");
    cluster.kubectl("wait --for=condition=Ready pod/retained --timeout=300s");
}
