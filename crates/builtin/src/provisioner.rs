//! The built-in node's implementation of the playbook runner's interface. A host with a `lab_root`
//! is a simulated lab host, whose files are in that directory.

use std::future::ready;

use futures::future::LocalBoxFuture;
use k3sup_rs_cluster::checks::RequiredPort;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::limits::API_SERVER_PORT;
use k3sup_rs_core::pki::token::derive_agent_password;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::yaml::SourceDiagnostic;
use k3sup_rs_distribution::{
    Files, FirewallNeeds, KubernetesNode, NodeInputs, Preparation, Provisioner, RunState,
    SettingLookup,
};
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_node::node::config::Registries;
use k3sup_rs_node::node::config::etcd::critical_mismatches;
use k3sup_rs_protocol::layout::{K3sNode, Role, ServerComponents};
use k3sup_rs_template::{Engine, Vars};

use crate::{config_check, kubernetes, node};

/// The number of log lines to read after a failure. The node logs little, so its last lines hold
/// the cause.
const LOG_LINES: u32 = 20;

const KUBELET_PORT: u16 = 10250;

/// Provisions the built-in node.
#[derive(Debug)]
pub struct BuiltInProvisioner;

impl Provisioner for BuiltInProvisioner {
    fn files(&self) -> Files {
        k3sup_rs_distribution::BUILT_IN_FILES
    }

    fn playbook_folder(&self) -> Option<&'static str> {
        None
    }

    fn release_variable(&self) -> Option<&'static str> {
        Some("kubernetes_source")
    }

    fn listeners(&self, node: NodeInputs<'_>) -> Vec<(String, u16)> {
        let is_lab = node.facts.lab_root.is_some();
        let mut listeners =
            node::listen_addresses(NodeSettings::of(node.vars), node.role, is_lab, node.node_ip);
        if let Some(KubernetesNode { api, has_kubelet }) = kubernetes::describe(node) {
            let ports =
                api.map(|_| API_SERVER_PORT).into_iter().chain(has_kubelet.then_some(KUBELET_PORT));
            listeners.extend(ports.map(|port| (node.node_ip.to_owned(), port)));
        }
        listeners
    }

    fn k3s_node(&self, _: NodeInputs<'_>) -> Option<K3sNode> {
        None
    }

    fn kubernetes(&self, node: NodeInputs<'_>) -> Option<KubernetesNode> {
        kubernetes::describe(node)
    }

    fn installs_charts(&self) -> bool {
        false
    }

    fn derive_agent_secret(&self, server_secret: &Secret) -> Secret {
        derive_agent_password(server_secret)
    }

    fn duties(&self, _: &Engine, _: &Vars) -> ServerComponents {
        ServerComponents::default()
    }

    fn firewall_needs(
        &self,
        setting: SettingLookup<'_>,
        has_kubernetes: bool,
    ) -> Result<FirewallNeeds, String> {
        let mut needs = FirewallNeeds::default();
        if has_kubernetes {
            needs.ports.extend(
                [API_SERVER_PORT, KUBELET_PORT].map(|port| RequiredPort { port, udp: false }),
            );
            needs.add_cluster_networks(setting)?;
        }
        Ok(needs)
    }

    fn log_lines(&self) -> u32 {
        LOG_LINES
    }

    fn explain_log(&self, _: &str, _: &str) -> Option<String> {
        None
    }

    fn prepare<'a>(
        &self,
        run: &'a mut dyn RunState,
        installs: bool,
    ) -> LocalBoxFuture<'a, Result<Preparation, Failure>> {
        Box::pin(kubernetes::prepare(run, installs))
    }

    fn check_config(&self, role: Role, files: &[(&str, &str)]) -> Result<(), String> {
        config_check::check(role, files)
    }

    fn check_registries(&self, path: &str, text: &str) -> Result<(), Vec<SourceDiagnostic>> {
        Registries::parse(path, text).map(drop)
    }

    fn binds_node_address(&self) -> bool {
        true
    }

    fn check_release<'a>(
        &self,
        run: &'a mut dyn RunState,
        applies_settings: bool,
    ) -> LocalBoxFuture<'a, Result<(), Failure>> {
        Box::pin(ready(if applies_settings { kubernetes::check_changes(run) } else { Ok(()) }))
    }

    fn preflight_differences(&self, run: &dyn RunState) -> Vec<String> {
        let servers = run.hosts().into_iter().filter(|host| host.role == Some(Role::Server));
        let settings =
            servers.map(|host| (host.name, NodeSettings::of(host.inventory_vars).etcd_arg()));
        critical_mismatches(&settings.collect::<Vec<_>>())
    }
}
