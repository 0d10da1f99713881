//! The behaviour in which the distributions differ during a playbook run.

use std::collections::BTreeMap;

use futures::future::LocalBoxFuture;
use k3sup_rs_cluster::checks::RequiredPort;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::yaml::{self, SourceDiagnostic};
use k3sup_rs_protocol::layout::{K3sNode, Role, ServerComponents};
use k3sup_rs_template::{Engine, Var, Vars};

use crate::{Files, KubernetesNode, NodeInputs, RunState};

/// Returns the values of one key of a host's `config`.
pub type SettingLookup<'a> = &'a dyn Fn(&str) -> Result<Vec<String>, String>;

/// Traffic that a firewall must admit in addition to the cluster's fixed ports.
#[derive(Debug, Default)]
pub struct FirewallNeeds {
    /// Ports that all other nodes must reach.
    pub ports: Vec<RequiredPort>,
    /// Networks from which all traffic is admitted.
    pub networks: Vec<String>,
}

impl FirewallNeeds {
    /// Admits the networks of the pods and the Services.
    pub fn add_cluster_networks(&mut self, setting: SettingLookup<'_>) -> Result<(), String> {
        for (key, default) in [("cluster-cidr", "10.42.0.0/16"), ("service-cidr", "10.43.0.0/16")] {
            let networks = setting(key)?;
            self.networks.extend(if networks.is_empty() {
                vec![default.to_owned()]
            } else {
                networks
            });
        }
        Ok(())
    }
}

/// The result of validating a cluster's settings.
#[derive(Default)]
pub struct Preparation {
    /// Settings that differ between servers although they must match. Any entry aborts the run.
    pub differences: Vec<String>,
    /// The cluster's data is in an external datastore.
    pub has_external_datastore: bool,
    /// K3s's agents get [`Provisioner::derive_agent_secret`] if the inventory has no token for them.
    pub derives_agent_token: bool,
    /// The templates of the manifests that the distribution adds to the inventory's.
    pub manifests: Vec<&'static str>,
    /// The results for single hosts.
    pub hosts: Vec<HostPreparation>,
}

/// The result of validating one host's settings.
pub struct HostPreparation {
    /// The host's name in the inventory.
    pub name: String,
    /// The `address:port` of the supervisor, if it is not the default.
    pub supervisor: Option<String>,
    /// The settings turn the kubelet off.
    pub disables_kubelet: bool,
    /// Variables for the distribution's playbooks.
    pub vars: BTreeMap<String, Var>,
}

/// A distribution, as the playbook runner sees it.
pub trait Provisioner: Sync {
    /// Returns the distribution's own playbooks and templates.
    fn files(&self) -> Files;

    /// Returns the folder below `playbooks/` that holds its playbooks, unless that is the top one.
    fn playbook_folder(&self) -> Option<&'static str>;

    /// Returns the name of the release variable. A playbook that uses it installs a release.
    fn release_variable(&self) -> Option<&'static str>;

    /// Returns the addresses and ports on which a node listens.
    fn listeners(&self, node: NodeInputs<'_>) -> Vec<(String, u16)>;

    /// Returns the K3s node that runs on the host, if the distribution is K3s.
    fn k3s_node(&self, node: NodeInputs<'_>) -> Option<K3sNode>;

    /// Returns the node's part in Kubernetes, unless the cluster has none.
    fn kubernetes(&self, node: NodeInputs<'_>) -> Option<KubernetesNode>;

    /// Returns whether the cluster installs the Helm charts of the variable `charts`.
    fn installs_charts(&self) -> bool;

    /// Returns the secret for agents that follows from the servers', and does not reveal it.
    fn derive_agent_secret(&self, server_secret: &Secret) -> Secret;

    /// Returns which components a server with these variables runs.
    fn duties(&self, engine: &Engine, vars: &Vars) -> ServerComponents;

    /// Returns the traffic that a node's settings require its firewall to admit.
    fn firewall_needs(
        &self,
        setting: SettingLookup<'_>,
        has_kubernetes: bool,
    ) -> Result<FirewallNeeds, String>;

    /// Returns how many lines of the node's log [`Self::explain_log`] needs.
    fn log_lines(&self) -> u32;

    /// Explains why `service` failed from its log, or returns `None` to show the log as it is.
    fn explain_log(&self, service: &str, log: &str) -> Option<String>;

    /// Validates the settings of all reachable hosts before anything is changed.
    ///
    /// If `installs` is set, the playbook installs a release, which this also selects and fetches.
    fn prepare<'a>(
        &self,
        run: &'a mut dyn RunState,
        installs: bool,
    ) -> LocalBoxFuture<'a, Result<Preparation, Failure>>;

    /// Parses a node's configuration file and its drop-ins, given as path and content, as the node
    /// would. Returns the reasons that it would not start.
    fn check_config(&self, role: Role, files: &[(&str, &str)]) -> Result<(), String>;

    /// Parses the `text` of a node's `registries.yaml`, as the node would.
    fn check_registries(&self, path: &str, text: &str) -> Result<(), Vec<SourceDiagnostic>> {
        yaml::parse(path, text).map(drop)
    }

    /// Returns whether a server's `bind-address` is also its node's address, unless that is set.
    fn binds_node_address(&self) -> bool;

    /// Refuses a release that would not start on its host.
    ///
    /// `applies_settings` says whether the run also writes the inventory's settings.
    fn check_release<'a>(
        &self,
        run: &'a mut dyn RunState,
        applies_settings: bool,
    ) -> LocalBoxFuture<'a, Result<(), Failure>>;

    /// Returns differences between the servers' settings that only the preflight checks report.
    fn preflight_differences(&self, run: &dyn RunState) -> Vec<String>;
}
