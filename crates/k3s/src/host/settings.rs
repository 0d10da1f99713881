//! The settings that the host's K3s server runs with.

use std::path::Path;

use k3sup_rs_executor::installed_k3s::HostFiles;
use k3sup_rs_protocol::HostError;
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::k3s::installed::{Files, K3sInstallation, find};
use k3sup_rs_protocol::layout::K3sNode;

/// Returns the installation of `node` with all effective settings: flags, environment,
/// configuration file and all drop-ins. `lab_root` is the root directory of a simulated lab host,
/// or `None` on a real host. Blocks the thread.
pub(super) fn effective_installation(
    lab_root: Option<&Path>,
    node: &K3sNode,
) -> HostResult<K3sInstallation> {
    let root = lab_root.map_or_default(|root| root.to_string_lossy().into_owned());
    let mut servers = find(&WithOwnDropIns, root.trim_end_matches('/'), &node.name);
    servers.retain(|installed| installed.is_server);
    servers.sort_by_key(|installed| installed.binary != node.binary);
    servers.into_iter().next().ok_or_else(|| HostError::other("no K3s server is installed"))
}

/// The host's files with their header comments stripped. On an adopted server, [`find`] skips
/// drop-ins that carry our header, although K3s reads them.
struct WithOwnDropIns;

impl Files for WithOwnDropIns {
    fn text(&self, path: &str) -> Option<String> {
        let text = HostFiles.text(path)?;
        let lines = text.split_inclusive('\n').skip_while(|line| line.starts_with('#'));
        Some(lines.collect())
    }

    fn names(&self, directory: &str) -> Vec<String> {
        HostFiles.names(directory)
    }
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::layout::{Distribution, Layout, Role};

    use super::*;

    #[test]
    fn flags_environment_and_our_drop_ins_count_on_an_adopted_server() {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in [
            (
                "etc/systemd/system/k3s.service",
                "[Service]\nEnvironment=AWS_ACCESS_KEY_ID=id\n\
                 ExecStart=/usr/local/bin/k3s server --https-listen-port 7443\n",
            ),
            ("etc/rancher/k3s/config.yaml.d/s3.yaml", "# Written by k3sup-rs\netcd-s3: true\n"),
        ] {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let node = Layout::new(Distribution::K3s, Role::Server, None).k3s_node(Role::Server, "s1");
        let installed = effective_installation(Some(root.path()), &node).unwrap();
        assert_eq!(installed.setting("https-listen-port"), Some("7443"));
        assert_eq!(installed.setting("etcd-s3-access-key"), Some("id"));
        assert!(installed.is_on("etcd-s3"));
    }
}
