//! Names and paths of what is provisioned, for each distribution and for lab hosts.

use serde::{Deserialize, Serialize};

use super::k3s::installed::Installed;
use crate::protocol::Facts;

/// What is provisioned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Distribution {
    /// This binary's own node.
    #[default]
    Embedded,
    /// Real K3s.
    K3s,
}

/// What a host is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Member of the store, control plane.
    Server,
    /// Runs work.
    Agent,
    /// Runs the load balancer.
    LoadBalancer,
}

/// Where things are on a host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// Directory of binaries and of what belongs beside them.
    pub bin_dir: String,
    /// The node's binary.
    pub binary: String,
    /// Directory of configuration.
    pub config_dir: String,
    /// The node's configuration file.
    pub config_file: String,
    /// The file with the token the node starts with.
    pub token_file: String,
    /// The node's data directory.
    pub data_dir: String,
    /// Directory of service definitions.
    pub unit_dir: String,
    /// The definition of its service.
    pub unit_file: String,
    /// What the service has in its environment; 0600, for values may be secret.
    pub env_file: String,
    /// Service name.
    pub service: String,
}

impl Layout {
    /// Paths for `distribution` and `role`; `lab_root` is the lab host's own directory, under
    /// which the same tree is made.
    pub fn new(distribution: Distribution, role: Role, lab_root: Option<&str>) -> Self {
        let name = match distribution {
            Distribution::Embedded => "k3sup",
            Distribution::K3s => "k3s",
        };
        let root = lab_root.unwrap_or_default().trim_end_matches('/');
        let (binary, config_dir, data_dir) = match distribution {
            Distribution::Embedded => ("k3sup-rs", "/etc/k3sup", "/var/lib/k3sup"),
            Distribution::K3s => ("k3s", "/etc/rancher/k3s", "/var/lib/rancher/k3s"),
        };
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

    /// Paths on a host that was looked at. A K3s that somebody else installed stays where it is.
    pub fn on_host(distribution: Distribution, role: Role, facts: &Facts) -> Self {
        let layout = Self::new(distribution, role, facts.lab_root.as_deref());
        let layout = layout.managed_by(&facts.service_manager);
        match kept(distribution, role, facts) {
            Some(installed) => layout.kept(installed),
            None => layout,
        }
    }

    fn kept(mut self, installed: &Installed) -> Self {
        let above = |path: &str| path.rsplit_once('/').map(|(above, _)| above.to_owned());
        self.bin_dir = above(&installed.binary).unwrap_or(self.bin_dir);
        self.config_dir = above(&installed.config_file).unwrap_or(self.config_dir);
        self.unit_dir = above(&installed.unit_file).unwrap_or(self.unit_dir);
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

    /// The same for a host whose services `manager` runs, as facts name it: OpenRC keeps them
    /// elsewhere than systemd, as K3s's `install.sh` does.
    pub fn managed_by(mut self, manager: &str) -> Self {
        if manager == "openrc" {
            "/etc/init.d".clone_into(&mut self.unit_dir);
            self.unit_file = format!("/etc/init.d/{}", self.service);
            self.env_file = format!("{}/{}.env", self.config_dir, self.service);
        }
        self
    }

    /// How the K3s node called `name` is asked, with the credentials that it has on its own disk.
    pub fn k3s_node(&self, role: Role, name: &str) -> K3sNode {
        let is_server = role != Role::Agent;
        K3sNode {
            binary: self.binary.clone(),
            data_dir: self.data_dir.clone(),
            kubeconfig: if is_server {
                format!("{}/k3s.yaml", self.config_dir)
            } else {
                format!("{}/agent/kubelet.kubeconfig", self.data_dir)
            },
            name: name.to_owned(),
            is_server,
            has_kubelet: true,
            duties: Duties::default(),
        }
    }
}

/// The K3s on a host that somebody else installed for this role: its files are left to it.
pub fn kept(distribution: Distribution, role: Role, facts: &Facts) -> Option<&Installed> {
    let mut of_role = facts.k3s.iter().filter(|installed| installed.role() == role);
    of_role.next().filter(|first| distribution == Distribution::K3s && !first.is_own)
}

/// How a host's K3s node is asked about itself and its cluster: by `k3s kubectl` on that host.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct K3sNode {
    /// The K3s binary.
    pub binary: String,
    /// Its data directory.
    pub data_dir: String,
    /// The credentials to ask with: a server's administrator, an agent's kubelet.
    pub kubeconfig: String,
    /// The node's name.
    pub name: String,
    /// A server may see all nodes, an agent only its own.
    pub is_server: bool,
    /// It is a node of the cluster itself; a server with `disable-agent` is none.
    pub has_kubelet: bool,
    /// What it does, if it is a server.
    pub duties: Duties,
}

/// What a server of K3s's does: both, unless the cluster has servers for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Duties {
    /// It is a member of the store. Only members count for a quorum.
    pub store: bool,
    /// It runs the API server and what belongs to it.
    pub api: bool,
}

impl Default for Duties {
    fn default() -> Self {
        Self { store: true, api: true }
    }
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
    fn openrc_has_its_own_places() {
        let layout = Layout::new(Distribution::Embedded, Role::Agent, None);
        assert_eq!(layout.clone().managed_by("systemd"), layout);
        let openrc = layout.managed_by("openrc");
        assert_eq!(openrc.unit_file, "/etc/init.d/k3sup-agent");
        assert_eq!(openrc.env_file, "/etc/k3sup/k3sup-agent.env");
    }

    #[test]
    fn a_k3s_of_somebody_elses_stays_where_it_is() {
        let installed = Installed {
            is_server: true,
            service: "k3s-left".to_owned(),
            unit_file: "/etc/systemd/system/k3s-left.service".to_owned(),
            binary: "/opt/bin/k3s".to_owned(),
            config_file: "/etc/rancher/k3s/config.yaml".to_owned(),
            settings: [("data-dir".to_owned(), vec!["/data".to_owned()])].into(),
            ..Installed::default()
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
