//! Prepares systemd-nspawn machines to run pods, and defines a small test application.
//!
//! The root file system must have the packages that xtask/src/tools/kubernetes.rs lists. The only image is built
//! from its static busybox.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value as Json, json};
use sha2::{Digest as _, Sha256};

use crate::fleet::Fleet;

/// The image of the pod sandboxes and of the application.
pub const IMAGE: &str = "k3sup.test/busybox:1";

/// Lets a kubelet start: writable cgroups, an empty kernel log, and private copies of the kernel settings that it
/// insists on, so that it cannot change those of the machine that runs the tests.
const KUBELET: &str = "#!/bin/sh -e
if [ ! -e /sys/fs/cgroup/cgroup.controllers ]; then
    for group in /sys/fs/cgroup/*/; do mount -o remount,rw,bind $group; done
fi
mknod /dev/kmsg c 1 3
mkdir /run/sysctls
while read -r name value; do
    echo $value >/run/sysctls/$(echo $name | tr / .)
    mount --bind /run/sysctls/$(echo $name | tr / .) /proc/sys/$name
done <<END
vm/overcommit_memory 1
vm/panic_on_oom 0
kernel/panic 10
kernel/panic_on_oops 1
kernel/keys/root_maxkeys 1000000
kernel/keys/root_maxbytes 25000000
END
";

const KUBELET_UNIT: &str = "[Unit]
Before=k3s.service k3s-agent.service k3sup.service k3sup-agent.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/usr/local/sbin/prepare-kubelet
[Install]
WantedBy=multi-user.target
";

/// Without `CAP_SYS_RESOURCE`, runc cannot give a sandbox its negative OOM score, and no pod starts.
const RUNC: &str = r#"#!/bin/sh
previous=
for word; do
    [ "$previous" != --bundle ] || sed -i 's/"oomScoreAdj":-[0-9]*/"oomScoreAdj":0/' "$word/config.json"
    previous=$word
done
exec /usr/sbin/runc "$@"
"#;

/// Debian has no `flannel` CNI plugin. All that it does is call `bridge` with this node's subnet.
const FLANNEL: &str = r#"#!/bin/sh
[ "$CNI_COMMAND" != VERSION ] || exec /usr/lib/cni/bridge
. /run/flannel/subnet.env
exec /usr/lib/cni/bridge <<END
{"cniVersion": "0.3.1", "name": "cbr0", "type": "bridge", "isDefaultGateway": true, "forceAddress": true,
 "hairpinMode": true, "mtu": $FLANNEL_MTU,
 "ipam": {"type": "host-local", "subnet": "${FLANNEL_SUBNET%.*}.0/24", "routes": [{"dst": "$FLANNEL_NETWORK"}]}}
END
"#;

/// A Deployment with four replicas, its Service, and a budget that allows one disruption.
pub fn application() -> String {
    let labels = json!({ "app": "web" });
    let container = json!({
        "name": "web",
        "image": IMAGE,
        "command": ["/busybox", "httpd", "-f", "-p", "8080", "-h", "/"],
        "readinessProbe": { "httpGet": { "path": "/index.html", "port": 8080 }, "periodSeconds": 3 },
    });
    // Pods of a node that is gone are replaced after seconds, not minutes.
    let toleration = |key: &str| json!({ "key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 30 });
    let pod = json!({
        "terminationGracePeriodSeconds": 1,
        "containers": [container],
        "tolerations": [toleration("node.kubernetes.io/unreachable"), toleration("node.kubernetes.io/not-ready")],
    });
    let object = |version: &str, kind: &str, spec| json!({ "apiVersion": version, "kind": kind, "metadata": { "name": "web" }, "spec": spec });
    let selector = json!({ "matchLabels": labels });
    let template = json!({ "metadata": { "labels": labels }, "spec": pod });
    let items = [
        object(
            "apps/v1",
            "Deployment",
            json!({ "replicas": 4, "selector": selector, "template": template }),
        ),
        object(
            "v1",
            "Service",
            json!({ "clusterIP": SERVICE_ADDRESS, "selector": labels, "ports": [{ "port": 80, "targetPort": 8080 }] }),
        ),
        object(
            "policy/v1",
            "PodDisruptionBudget",
            json!({ "maxUnavailable": 1, "selector": selector }),
        ),
    ];
    json!({ "apiVersion": "v1", "kind": "List", "items": items }).to_string()
}

/// The cluster IP of the application's Service.
pub const SERVICE_ADDRESS: &str = "10.43.0.80";

/// Prepares a booted machine for a kubelet and its pods.
pub fn prepare_kubelet(fleet: &Fleet, host: &str) {
    let root = &fleet.machine(host).root;
    for (name, text) in [("prepare-kubelet", KUBELET), ("runc", RUNC), ("flannel", FLANNEL)] {
        let path = root.join("usr/local/sbin").join(name);
        std::fs::write(&path, text).expect("written");
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).expect("a mode");
    }
    std::fs::write(root.join("etc/systemd/system/prepare-kubelet.service"), KUBELET_UNIT)
        .expect("written");
    fleet.on(host, "systemctl --quiet enable --now prepare-kubelet");
}

/// Prepares a booted machine, which has the packages for pods, for K3s.
pub fn prepare(fleet: &Fleet, host: &str) {
    prepare_kubelet(fleet, host);
    // K3s starts its own containerd, and looks for CNI plugins next to `host-local`.
    fleet.on(
        host,
        "set -e; systemctl --quiet disable --now containerd; \
         for plugin in bridge host-local loopback portmap; do ln -s /usr/lib/cni/$plugin /usr/local/sbin; done",
    );
}

/// Writes [`IMAGE`] as an archive into `directory`, and returns its path.
pub fn image_archive(tree: &Path, directory: &Path) -> PathBuf {
    let files = tempfile::tempdir().expect("a directory");
    let path = |name: &str| files.path().join(name);
    std::fs::copy(tree.join("bin/busybox"), path("busybox")).expect("the tree has busybox-static");
    std::fs::write(path("index.html"), "served\n").expect("written");
    for name in ["bin", "tmp"] {
        std::fs::create_dir(path(name)).expect("a directory");
    }
    for program in ["sh", "dd", "httpd", "nslookup", "sleep", "timeout", "wget"] {
        std::os::unix::fs::symlink("/busybox", path("bin").join(program)).expect("a link");
    }
    let archive = directory.join("busybox.tar");
    pack_image(IMAGE, files.path(), &["/busybox", "sleep", "2147483647"], &archive);
    archive
}

/// Writes the image `name` with the contents of `files` as an `archive` in Docker's format.
pub fn pack_image(name: &str, files: &Path, entry_point: &[&str], archive: &Path) {
    let work = tempfile::tempdir().expect("a directory");
    let write =
        |name: &str, text: &str| std::fs::write(work.path().join(name), text).expect("written");
    let tar = |archive: &Path, directory: &Path, names: &[&str]| {
        let mut tar = Command::new("tar");
        assert!(
            tar.arg("-cf")
                .arg(archive)
                .args(names)
                .current_dir(directory)
                .status()
                .expect("tar runs")
                .success()
        );
    };
    let layer = work.path().join("layer.tar");
    std::fs::set_permissions(files, std::fs::Permissions::from_mode(0o755)).expect("a mode");
    tar(&layer, files, &["."]);
    let digest = hex::encode(Sha256::digest(std::fs::read(&layer).expect("the layer")));
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let config = json!({
        "architecture": architecture,
        "os": "linux",
        "config": { "Entrypoint": entry_point, "Env": ["PATH=/bin"] },
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{digest}")] },
    });
    write("config.json", &config.to_string());
    let manifest =
        json!([{ "Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"] }]);
    write("manifest.json", &manifest.to_string());
    tar(archive, work.path(), &["manifest.json", "config.json", "layer.tar"]);
}

/// Returns a `DaemonSet` that writes a CNI configuration to its node, as network add-ons do.
pub fn network_plugin() -> Json {
    let ipam = json!({ "type": "host-local", "subnet": "10.42.0.0/24" });
    let config = json!({ "cniVersion": "0.3.1", "name": "pods", "type": "bridge", "isDefaultGateway": true, "ipam": ipam });
    let container = json!({
        "name": "install",
        "image": IMAGE,
        "command": ["sh", "-c", "echo \"$0\" >/net.d/pods.conf && exec sleep 86400", config.to_string()],
        "volumeMounts": [{ "name": "config", "mountPath": "/net.d" }],
    });
    let volume = json!({ "name": "config", "hostPath": { "path": "/etc/cni/net.d", "type": "DirectoryOrCreate" } });
    let pod = json!({ "hostNetwork": true, "tolerations": [{ "operator": "Exists" }], "containers": [container], "volumes": [volume] });
    let labels = json!({ "app": "network" });
    json!({
        "apiVersion": "apps/v1",
        "kind": "DaemonSet",
        "metadata": { "name": "network", "namespace": "kube-system" },
        "spec": { "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": pod } },
    })
}
