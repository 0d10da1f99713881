//! Prepares systemd-nspawn machines to run pods, and defines a small test application.
//!
//! The root file system must have the packages that docs/internals/testing.md lists. The only image is built
//! from its static busybox.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::fleet::Fleet;

/// The image of the pod sandboxes and of the application.
pub const IMAGE: &str = "k3sup.test/busybox:1";

/// Lets a kubelet start: writable cgroups, an empty kernel log, and private copies of the kernel settings that it
/// insists on, so that it cannot change those of the machine that runs the tests.
const KUBELET: &str = "#!/bin/sh -e
for group in /sys/fs/cgroup/*/; do mount -o remount,rw,bind $group; done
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
Before=k3s.service k3s-agent.service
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
pub fn prepare(fleet: &Fleet, host: &str) {
    let root = &fleet.machine(host).root;
    for (name, text) in [("prepare-kubelet", KUBELET), ("runc", RUNC), ("flannel", FLANNEL)] {
        let path = root.join("usr/local/sbin").join(name);
        std::fs::write(&path, text).expect("written");
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).expect("a mode");
    }
    std::fs::write(root.join("etc/systemd/system/prepare-kubelet.service"), KUBELET_UNIT)
        .expect("written");
    // K3s starts its own containerd, and looks for CNI plugins next to `host-local`.
    fleet.on(
        host,
        "set -e; systemctl --quiet disable --now containerd; systemctl --quiet enable --now prepare-kubelet; \
         for plugin in bridge host-local loopback portmap; do ln -s /usr/lib/cni/$plugin /usr/local/sbin; done",
    );
}

/// Writes [`IMAGE`] as an archive in Docker's format into `directory`, and returns its path.
pub fn image_archive(tree: &Path, directory: &Path) -> PathBuf {
    let work = tempfile::tempdir().expect("a directory");
    let write =
        |name: &str, text: &str| std::fs::write(work.path().join(name), text).expect("written");
    let tar = |archive: &Path, names: &[&str]| {
        let status = Command::new("tar")
            .arg("-cf")
            .arg(archive)
            .args(names)
            .current_dir(work.path())
            .status();
        assert!(status.expect("tar runs").success());
    };
    std::fs::copy(tree.join("bin/busybox"), work.path().join("busybox"))
        .expect("the tree has busybox-static");
    write("index.html", "served\n");
    let layer = work.path().join("layer.tar");
    tar(&layer, &["busybox", "index.html"]);
    let digest = hex::encode(Sha256::digest(std::fs::read(&layer).expect("the layer")));
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let config = json!({
        "architecture": architecture,
        "os": "linux",
        "config": { "Entrypoint": ["/busybox", "sleep", "2147483647"] },
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{digest}")] },
    });
    write("config.json", &config.to_string());
    write(
        "manifest.json",
        &json!([{ "Config": "config.json", "RepoTags": [IMAGE], "Layers": ["layer.tar"] }])
            .to_string(),
    );
    let archive = directory.join("busybox.tar");
    tar(&archive, &["manifest.json", "config.json", "layer.tar"]);
    archive
}
