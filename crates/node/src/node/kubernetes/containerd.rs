//! Runs the host's containerd with a configuration, a socket and data of its own, so that a
//! containerd that the host runs for Docker is left alone.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value as Json, json};

use super::credentials::ComponentFiles;
use super::health::Health;
use super::pod_network::PodNetwork;
use super::process::{self, Component, HealthCheck};
use crate::node::config::{KubernetesConfig, NodeConfig};

pub(super) const NAME: &str = "containerd";

/// The name under which the import of image archives reports its health.
pub(super) const IMAGES: &str = "the image import";

pub(super) const SOCKET: &str = "/run/k3sup/containerd/containerd.sock";

const STATE_DIR: &str = "/run/k3sup/containerd";
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Returns whether systemd manages the unified cgroup hierarchy, of which it must be the only writer.
pub(super) fn uses_systemd_cgroups() -> bool {
    Path::new("/run/systemd/system").exists()
        && Path::new("/sys/fs/cgroup/cgroup.controllers").exists()
}

pub(super) struct Containerd {
    config_file: PathBuf,
    /// The directory of the image archives to import.
    images: PathBuf,
    snapshotter: String,
}

impl Containerd {
    pub(super) fn prepare(
        config: &KubernetesConfig,
        node: &NodeConfig,
        files: &ComponentFiles,
        network: &PodNetwork,
    ) -> Result<Self, String> {
        let agent =
            std::path::absolute(node.data_dir.join("agent")).map_err(|error| error.to_string())?;
        let (root, snapshotter) =
            (agent.join("containerd"), config.snapshotter.as_deref().unwrap_or("overlayfs"));
        // A JSON string is also a TOML string.
        let quoted = |path: &Path| json!(path.to_string_lossy());
        let pause_image = config
            .pause_image
            .as_ref()
            .map(|image| format!("sandbox_image = {}", Json::from(image.as_str())));
        // Version 2 of the format is the one that containerd 1.6 to 2.x all read.
        let text = format!(
            r#"version = 2
root = {root}
state = "{STATE_DIR}"
[grpc]
address = "{SOCKET}"
[plugins."io.containerd.internal.v1.opt"]
path = {root}
[plugins."io.containerd.grpc.v1.cri"]
{pause_image}
[plugins."io.containerd.grpc.v1.cri".containerd]
snapshotter = {snapshotter}
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
SystemdCgroup = {systemd}
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = {plugins}
conf_dir = {networks}
[plugins."io.containerd.grpc.v1.cri".registry]
config_path = "/etc/containerd/certs.d"
"#,
            root = quoted(&root),
            pause_image = pause_image.unwrap_or_default(),
            snapshotter = Json::from(snapshotter),
            systemd = uses_systemd_cgroups(),
            plugins = quoted(&network.plugin_dir),
            networks = quoted(&network.config_dir),
        );
        let config_file = files.write("containerd.toml", &text)?;
        Ok(Self { config_file, images: agent.join("images"), snapshotter: snapshotter.to_owned() })
    }

    pub(super) fn component(&self) -> Component {
        Component {
            name: NAME,
            program: NAME.into(),
            arguments: vec![format!("--config={}", self.config_file.display())],
            check: HealthCheck::Socket(SOCKET.into()),
            after: None,
        }
    }

    /// Imports the archives in `agent/images`, retrying until that succeeds.
    pub(super) async fn import_images(&self, health: &Health) {
        loop {
            health.wait_until(NAME, true).await;
            let result = self.import_once().await;
            health.set(IMAGES, result.clone());
            if result.is_ok() {
                return;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Imports every archive at each start, because the kubelet may have deleted an unused image.
    async fn import_once(&self) -> Result<(), String> {
        let entries = std::fs::read_dir(&self.images).into_iter().flatten().flatten();
        let mut archives: Vec<PathBuf> =
            entries.map(|entry| entry.path()).filter(|path| path.is_file()).collect();
        archives.sort();
        for archive in archives {
            let archive = archive.to_string_lossy();
            let arguments = [
                "--address",
                SOCKET,
                "--namespace",
                "k8s.io",
                "images",
                "import",
                "--snapshotter",
                &self.snapshotter,
                &archive,
            ];
            process::output(Path::new("ctr"), &arguments).await?;
        }
        Ok(())
    }
}
