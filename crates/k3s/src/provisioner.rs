//! K3s's implementation of the playbook runner's interface.

use futures::future::LocalBoxFuture;
use k3sup_rs_cluster::checks::RequiredPort;
use k3sup_rs_cluster::k3s::diagnose::{diagnose, log_excerpt};
use k3sup_rs_cluster::k3s::log::SEARCHED_LINES;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::pki::token::derive_agent_password;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_distribution::{
    Files, FirewallNeeds, KubernetesNode, NodeInputs, Preparation, Provisioner, RunState,
    SettingLookup,
};
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_protocol::k3s::installed::DERIVED_PREFIX;
use k3sup_rs_protocol::layout::{K3sNode, Role, ServerComponents};
use k3sup_rs_template::{Engine, Vars};

use crate::prepare::ReleasePlanner;
use crate::{config_check, network, node};

/// The number of log lines that are shown.
const SHOWN_LOG_LINES: usize = 8;

/// Provisions K3s.
#[derive(Debug)]
pub struct K3sProvisioner;

impl Provisioner for K3sProvisioner {
    fn files(&self) -> Files {
        k3sup_rs_distribution::K3S_FILES
    }

    fn playbook_folder(&self) -> Option<&'static str> {
        Some("k3s")
    }

    fn release_variable(&self) -> Option<&'static str> {
        Some("k3s_source")
    }

    fn listeners(&self, node: NodeInputs<'_>) -> Vec<(String, u16)> {
        let is_lab = node.facts.lab_root.is_some();
        node::k3s_listeners(NodeSettings::of(node.vars), node.role, is_lab, node.node_ip)
    }

    fn k3s_node(&self, node: NodeInputs<'_>) -> Option<K3sNode> {
        Some(node::describe_node(node))
    }

    fn kubernetes(&self, node: NodeInputs<'_>) -> Option<KubernetesNode> {
        let k3s = (node.role != Role::LoadBalancer).then(|| node::describe_node(node))?;
        Some(KubernetesNode { api: k3s.is_server.then(|| k3s.api()), has_kubelet: k3s.has_kubelet })
    }

    fn installs_charts(&self) -> bool {
        true
    }

    fn derive_agent_secret(&self, server_secret: &Secret) -> Secret {
        Secret::new(format!("{DERIVED_PREFIX}{}", derive_agent_password(server_secret).expose()))
    }

    fn duties(&self, engine: &Engine, vars: &Vars) -> ServerComponents {
        node::server_components(engine, vars)
    }

    fn firewall_needs(&self, setting: SettingLookup<'_>, _: bool) -> Result<FirewallNeeds, String> {
        let mut needs = FirewallNeeds::default();
        // metrics-server may run on any node.
        needs.ports.push(RequiredPort { port: k3sup_rs_core::limits::KUBELET_PORT, udp: false });
        if setting("flannel-backend")?.iter().any(|backend| backend == "wireguard-native") {
            needs.ports.extend([51820, 51821].map(|port| RequiredPort { port, udp: true }));
        }
        if setting("embedded-registry")?.iter().any(|value| value == "true") {
            needs.ports.push(RequiredPort { port: 5001, udp: false });
        }
        needs.add_cluster_networks(setting)?;
        Ok(needs)
    }

    fn log_lines(&self) -> u32 {
        SEARCHED_LINES
    }

    fn explain_log(&self, service: &str, log: &str) -> Option<String> {
        let lines = log_excerpt(log.trim_end(), SHOWN_LOG_LINES);
        Some(match diagnose(log) {
            Some(diagnosis) => {
                format!("{}: {}\nthe log of {service}:\n{lines}", diagnosis.cause, diagnosis.remedy)
            }
            None => format!("the log of {service} (no known cause was recognized):\n{lines}"),
        })
    }

    fn prepare<'a>(
        &self,
        run: &'a mut dyn RunState,
        installs: bool,
    ) -> LocalBoxFuture<'a, Result<Preparation, Failure>> {
        Box::pin(async move {
            let mut preparation = ReleasePlanner::new(run).prepare_k3s(installs).await?;
            network::add_network_settings(run, &mut preparation.hosts);
            Ok(preparation)
        })
    }

    fn check_config(&self, _: Role, files: &[(&str, &str)]) -> Result<(), String> {
        config_check::check(files)
    }

    fn binds_node_address(&self) -> bool {
        false
    }

    fn check_release<'a>(
        &self,
        run: &'a mut dyn RunState,
        applies_settings: bool,
    ) -> LocalBoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            if applies_settings {
                crate::prepare::networks::check_unchanged(run).await?;
                crate::prepare::proxy::check_exemptions(run).await?;
            }
            ReleasePlanner::new(run).refuse_cgroup_v1(applies_settings).await
        })
    }

    fn preflight_differences(&self, _: &dyn RunState) -> Vec<String> {
        // `prepare` has compared all settings.
        Vec::new()
    }
}
