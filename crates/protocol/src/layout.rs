//! The names and paths of provisioned files and services, for each distribution and for lab hosts.

use serde::{Deserialize, Serialize};

use super::k3s::installed::K3sInstallation;
use crate::{Facts, KubernetesApi};

/// The distribution to provision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Distribution {
    /// The node built into this binary.
    #[default]
    Embedded,
    /// Real K3s.
    K3s,
}

/// A distribution's names and paths.
struct Names {
    /// The name of a server's service. An agent's has the suffix `-agent`.
    service: &'static str,
    /// The file name of the node's binary.
    binary: &'static str,
    /// The default configuration directory.
    config_dir: &'static str,
    /// The default data directory.
    data_dir: &'static str,
    /// Returns the installations that were found on a host, whichever tool made them.
    installations: fn(&Facts) -> &[K3sInstallation],
}

impl Distribution {
    fn names(self) -> Names {
        match self {
            Self::Embedded => Names {
                service: "k3sup",
                binary: "k3sup-rs",
                config_dir: "/etc/k3sup",
                data_dir: "/var/lib/k3sup",
                installations: |_| &[],
            },
            Self::K3s => Names {
                service: "k3s",
                binary: "k3s",
                config_dir: "/etc/rancher/k3s",
                data_dir: "/var/lib/rancher/k3s",
                installations: |facts| &facts.k3s,
            },
        }
    }
}

/// The role of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// A store member and control-plane node.
    Server,
    /// A worker node.
    Agent,
    /// A host that runs the load balancer.
    LoadBalancer,
}

/// The locations of a node's files on a host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// The directory of binaries and their companion files.
    pub bin_dir: String,
    /// The node's binary.
    pub binary: String,
    /// The configuration directory.
    pub config_dir: String,
    /// The node's configuration file.
    pub config_file: String,
    /// The file that holds the token with which the node starts.
    pub token_file: String,
    /// The node's data directory.
    pub data_dir: String,
    /// The directory of service definitions.
    pub unit_dir: String,
    /// The node's service definition.
    pub unit_file: String,
    /// The service's environment file. Its mode is 0600 because values may be secret.
    pub env_file: String,
    /// Service name.
    pub service: String,
}

impl Layout {
    /// Returns the paths for `distribution` and `role`. For a lab host, `lab_root` is the directory
    /// under which the same tree is created.
    pub fn new(distribution: Distribution, role: Role, lab_root: Option<&str>) -> Self {
        let Names { service: name, binary, config_dir, data_dir, .. } = distribution.names();
        let root = lab_root.unwrap_or_default().trim_end_matches('/');
        let bin_dir = format!("{root}/usr/local/bin");
        let service = match role {
            Role::Agent => format!("{name}-agent"),
            Role::Server | Role::LoadBalancer => name.to_owned(),
        };
        let unit_dir = format!("{root}/etc/systemd/system");
        Self {
            binary: format!("{bin_dir}/{binary}"),
            bin_dir,
            config_dir: format!("{root}{config_dir}"),
            config_file: format!("{root}{config_dir}/config.yaml"),
            token_file: format!("{root}{config_dir}/token"),
            data_dir: format!("{root}{data_dir}"),
            unit_file: format!("{unit_dir}/{service}.service"),
            env_file: format!("{unit_dir}/{service}.service.env"),
            unit_dir,
            service,
        }
    }

    /// Returns the paths on an inspected host. A K3s installed by another tool keeps its existing
    /// paths.
    pub fn on_host(distribution: Distribution, role: Role, facts: &Facts) -> Self {
        let layout = Self::new(distribution, role, facts.lab_root.as_deref());
        let layout = layout.managed_by(&facts.service_manager);
        match external_installation(distribution, role, facts) {
            Some(installed) => layout.with_existing_installation(installed),
            None => layout,
        }
    }

    fn with_existing_installation(mut self, installed: &K3sInstallation) -> Self {
        let parent = |path: &str| path.rsplit_once('/').map(|(parent, _)| parent.to_owned());
        self.bin_dir = parent(&installed.binary).unwrap_or(self.bin_dir);
        self.config_dir = parent(&installed.config_file).unwrap_or(self.config_dir);
        self.unit_dir = parent(&installed.unit_file).unwrap_or(self.unit_dir);
        self.token_file = format!("{}/token", self.config_dir);
        self.binary.clone_from(&installed.binary);
        self.config_file.clone_from(&installed.config_file);
        self.unit_file.clone_from(&installed.unit_file);
        self.env_file.clone_from(&installed.environment.0);
        self.service.clone_from(&installed.service);
        if let Some(data_dir) = installed.data_dir() {
            data_dir.clone_into(&mut self.data_dir);
        }
        self
    }

    /// Adjusts the paths for the service `manager`, as named in the facts. OpenRC uses different
    /// paths from systemd, as in K3s's `install.sh`.
    pub fn managed_by(mut self, manager: &str) -> Self {
        if manager == "openrc" {
            "/etc/init.d".clone_into(&mut self.unit_dir);
            self.unit_file = format!("/etc/init.d/{}", self.service);
            self.env_file = format!("{}/{}.env", self.config_dir, self.service);
        }
        self
    }

    /// Returns the path of the administrator's kubeconfig on a server of `distribution`.
    pub fn admin_kubeconfig(&self, distribution: Distribution) -> String {
        match distribution {
            Distribution::Embedded => format!("{}/kubernetes/admin.kubeconfig", self.data_dir),
            Distribution::K3s => format!("{}/k3s.yaml", self.config_dir),
        }
    }

    /// Returns the parameters for querying the K3s node `name` with the credentials on its own
    /// disk.
    pub fn k3s_node(&self, role: Role, name: &str) -> K3sNode {
        let is_server = role != Role::Agent;
        K3sNode {
            binary: self.binary.clone(),
            data_dir: self.data_dir.clone(),
            kubeconfig: if is_server {
                self.admin_kubeconfig(Distribution::K3s)
            } else {
                format!("{}/agent/kubelet.kubeconfig", self.data_dir)
            },
            name: name.to_owned(),
            is_server,
            has_kubelet: true,
            duties: ServerComponents::default(),
        }
    }
}

/// Returns the host's K3s installation for this role if another tool installed it. Its files are
/// left as they are.
pub fn external_installation(
    distribution: Distribution,
    role: Role,
    facts: &Facts,
) -> Option<&K3sInstallation> {
    let installations = (distribution.names().installations)(facts);
    installations.iter().find(|installed| installed.role() == role).filter(|first| !first.is_own)
}

/// The parameters for querying a K3s node about itself and its cluster, using `k3s kubectl` on its
/// host.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct K3sNode {
    /// The K3s binary.
    pub binary: String,
    /// The K3s data directory.
    pub data_dir: String,
    /// The kubeconfig to use: the administrator's on a server, the kubelet's on an agent.
    pub kubeconfig: String,
    /// The node's name.
    pub name: String,
    /// Whether the node is a server. A server can see all nodes, an agent only itself.
    pub is_server: bool,
    /// Whether the host is itself a Kubernetes node. A server with `disable-agent` is not.
    pub has_kubelet: bool,
    /// The components that the node runs, if it is a server.
    pub duties: ServerComponents,
}

impl K3sNode {
    /// Returns the node's access to the Kubernetes API.
    pub fn api(&self) -> KubernetesApi {
        KubernetesApi { kubeconfig: self.kubeconfig.clone(), k3s: Some(self.binary.clone()) }
    }
}

/// The components that a K3s server runs: both, unless the cluster has dedicated servers for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ServerComponents {
    /// Whether the server is a member of the store. Only members count toward the quorum.
    pub store: bool,
    /// Whether the server runs the API server and the other control-plane components.
    pub api: bool,
}

impl Default for ServerComponents {
    fn default() -> Self {
        Self { store: true, api: true }
    }
}

/// The file in the data directory that has the settings with which a built-in node has started.
pub const NODE_ARGUMENTS_FILE: &str = "node-args.json";

/// The value of a secret in [`NODE_ARGUMENTS_FILE`], and in K3s's annotation `k3s.io/node-args`.
pub const OMITTED_ARGUMENT: &str = "********";

/// Returns whether the built-in node skips the drop-in `name`. K3s reads the metadata that macOS copies beside a file
/// and the lock of Emacs, and then stays down after its next boot.
pub fn is_skipped_drop_in(name: &str) -> bool {
    name.starts_with("._") || name.starts_with(".#")
}

/// Returns the key in [`crate::MachineFacts::files`] for the `node-ip` of the built-in node of `layout`.
/// The rest of its configuration is left out, because it may have secrets.
pub fn address_fact(layout: &Layout) -> String {
    format!("{}#node-ip", layout.config_file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lab_host_has_the_same_tree_under_its_root() {
        let real = Layout::new(Distribution::Embedded, Role::Server, None);
        let lab = Layout::new(Distribution::Embedded, Role::Server, Some("/tmp/lab/server1"));
        assert_eq!(real.config_file, "/etc/k3sup/config.yaml");
        assert_eq!(lab.config_file, format!("/tmp/lab/server1{}", real.config_file));
        assert_eq!(lab.service, "k3sup");
    }

    #[test]
    fn openrc_uses_different_paths() {
        let layout = Layout::new(Distribution::Embedded, Role::Agent, None);
        assert_eq!(layout.clone().managed_by("systemd"), layout);
        let openrc = layout.managed_by("openrc");
        assert_eq!(openrc.unit_file, "/etc/init.d/k3sup-agent");
        assert_eq!(openrc.env_file, "/etc/k3sup/k3sup-agent.env");
    }

    #[test]
    fn external_installation_keeps_its_paths() {
        let installed = K3sInstallation {
            is_server: true,
            service: "k3s-left".to_owned(),
            unit_file: "/etc/systemd/system/k3s-left.service".to_owned(),
            binary: "/opt/bin/k3s".to_owned(),
            config_file: "/etc/rancher/k3s/config.yaml".to_owned(),
            settings: [("data-dir".to_owned(), vec!["/data".to_owned()])].into(),
            ..K3sInstallation::default()
        };
        let mut facts = Facts { k3s: vec![installed], ..Facts::default() };
        let layout = Layout::on_host(Distribution::K3s, Role::Server, &facts);
        let names = (layout.service.as_str(), layout.bin_dir.as_str(), layout.data_dir.as_str());
        assert_eq!(names, ("k3s-left", "/opt/bin", "/data"));
        let usual = |role| Layout::new(Distribution::K3s, role, None);
        assert_eq!(Layout::on_host(Distribution::K3s, Role::Agent, &facts), usual(Role::Agent));
        facts.k3s[0].is_own = true;
        assert_eq!(Layout::on_host(Distribution::K3s, Role::Server, &facts), usual(Role::Server));
    }

    #[test]
    fn k3s_has_its_own_names() {
        let layout = Layout::new(Distribution::K3s, Role::Agent, None);
        assert_eq!(layout.service, "k3s-agent");
        assert_eq!(layout.data_dir, "/var/lib/rancher/k3s");
        let node = layout.k3s_node(Role::Agent, "a1");
        assert_eq!(node.kubeconfig, "/var/lib/rancher/k3s/agent/kubelet.kubeconfig");
        let server =
            Layout::new(Distribution::K3s, Role::Server, None).k3s_node(Role::Server, "s1");
        assert_eq!(
            (server.kubeconfig.as_str(), server.is_server),
            ("/etc/rancher/k3s/k3s.yaml", true)
        );
    }
}
