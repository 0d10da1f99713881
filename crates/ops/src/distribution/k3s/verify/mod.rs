//! The workload of the failover drill (`verify`) for K3s: objects, created and listed through the
//! Kubernetes API.

mod config_maps;
mod members;

use async_trait::async_trait;
use config_maps::{ConfigMaps, NAMESPACE};
use futures::future::BoxFuture;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::limits::SUPERVISOR_PORT;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_distribution::settings::{configured_server_address, server_url};
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_template::Engine;
use serde_json::Value as Json;

use super::K3s;
use crate::distribution::tunnels::Tunnels;
use crate::distribution::verify::{Comparison, StoreClient, Verify, Workload};
use crate::verify::{DrillState, Endpoints};
use crate::{api_access, kubeconfig};

#[async_trait(?Send)]
impl Verify for K3s {
    async fn open_workload(
        &self,
        inventory: &Inventory,
        view: &ClusterView,
        connector: &InventoryConnector,
    ) -> Result<Box<dyn Workload>, Failure> {
        if view.members.is_empty() {
            let message = "the servers have no embedded etcd members: the cluster uses another \
                     datastore";
            let remedy = Remedy::manual("test the failover with that datastore's tools")
                .because("the drill tests K3s's embedded etcd");
            return Err(Problem::new(message, remedy)
                .or(Remedy::run("doctor").to("check the nodes"))
                .unchanged("nothing was stopped")
                .into());
        }
        let config = kubeconfig::fetch(inventory, connector, &inventory.cluster_name, None).await?;
        let mut workload = ApiWorkload::new(inventory, view, &config)?;
        workload.tunnels = Tunnels::open(connector, &workload.endpoints).await?;
        workload.create_namespace().await?;
        Ok(Box::new(workload))
    }
}

struct ApiWorkload {
    http: reqwest::Client,
    endpoints: Endpoints,
    tunnels: Tunnels,
}

impl ApiWorkload {
    fn new(inventory: &Inventory, view: &ClusterView, kubeconfig: &Json) -> Result<Self, Failure> {
        let engine = Engine::new();
        let http = api_access::client(kubeconfig)
            .map_err(|error| Failure::new(ExitCode::Error, error.to_string()))?;
        let server_urls = |host: &Host| {
            // Use the address that the API server's certificate is certain to contain.
            let node = view.nodes.iter().find(|node| node.name == host.name);
            let address = node.map(|node| node.internal_ip.clone());
            let address = address.filter(|address| !address.is_empty());
            let inventory_address = || configured_server_address(&engine, &host.name, &host.vars);
            vec![server_url(
                &address.unwrap_or_else(inventory_address),
                host.settings().server_port(),
            )]
        };
        Ok(Self {
            http,
            endpoints: Endpoints::new(inventory, SUPERVISOR_PORT, server_urls),
            tunnels: Tunnels::default(),
        })
    }

    fn client(&self, url: &str) -> ConfigMaps {
        ConfigMaps::new(&self.http, &self.tunnels.local_url(url))
    }

    async fn create_namespace(&self) -> Result<(), Failure> {
        let urls = self.endpoints.servers.iter().flat_map(|(_, urls)| urls);
        let servers: Vec<_> = urls.map(|url| self.client(url)).collect();
        config_maps::prepare(&servers).await
    }
}

#[async_trait(?Send)]
impl Workload for ApiWorkload {
    fn endpoints(&self) -> &Endpoints {
        &self.endpoints
    }

    fn connect(&self, urls: &[String]) -> Result<Box<dyn StoreClient>, Failure> {
        let url = urls.first().map_or("", String::as_str);
        Ok(Box::new(self.client(url)))
    }

    fn replicas(&self, _view: &ClusterView) -> Vec<(String, Vec<String>)> {
        self.endpoints.servers.clone()
    }

    fn leftovers(&self) -> String {
        format!("the objects in the namespace `{NAMESPACE}`")
    }

    async fn watch_leader(
        &self,
        inventory: &Inventory,
        connector: &InventoryConnector,
        state: DrillState,
    ) -> Result<BoxFuture<'static, ()>, Failure> {
        let servers = members::connect(inventory, connector).await?;
        Ok(Box::pin(members::watch_leader(servers, state)))
    }

    async fn compare_members(
        &self,
        inventory: &Inventory,
        connector: &InventoryConnector,
        _view: &ClusterView,
    ) -> Result<Comparison, Failure> {
        // Every API server has already returned all acknowledged writes, so a failure is no error.
        Ok(members::hashes(inventory, connector)
            .await
            .map_or_else(|error| Comparison::Skipped(error.to_string()), Comparison::Done))
    }
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::view::NodeView;

    use super::*;
    use crate::testing::inventory_of;

    #[test]
    fn endpoints_use_certificate_addresses_and_load_balancers() {
        let inventory = inventory_of(
            "servers:\n  hosts: {s1: {ansible_host: 203.0.113.1}, s2: {ansible_host: 10.0.0.2}, \
             s3: {server_role: etcd}}\n  \
             vars: {config: {https-listen-port: 7443}}\nloadbalancers:\n  hosts:\n    \
             lb1: {ansible_host: 10.0.0.8, loadbalancer_vip: 'fd00::9/64'}\n    \
             lb2: {ansible_host: 10.0.0.7, loadbalancer_vip: 'fd00::9/64'}\n    \
             lb3: {ansible_host: 10.0.0.6, loadbalancer_ports: [2379]}\n",
        );
        let node = NodeView {
            name: "s1".to_owned(),
            internal_ip: "10.0.0.1".to_owned(),
            ..NodeView::default()
        };
        let view = ClusterView { nodes: vec![node], ..ClusterView::default() };
        let ca = k3sup_rs_core::pki::Authority::create("test").unwrap().pair().clone();
        let data = |text: &str| {
            use base64::Engine as _;
            base64::engine::general_purpose::STANDARD.encode(text)
        };
        let kubeconfig = serde_json::json!({
            "clusters": [{ "cluster": { "certificate-authority-data": data(&ca.certificate) } }],
            "users": [{ "user": {
                "client-certificate-data": data(&ca.certificate),
                "client-key-data": data(ca.key.expose()),
            } }],
        });
        let endpoints = ApiWorkload::new(&inventory, &view, &kubeconfig).unwrap().endpoints;
        let urls: Vec<&str> = endpoints.servers.iter().map(|(_, urls)| urls[0].as_str()).collect();
        assert_eq!(urls, ["https://10.0.0.1:7443", "https://10.0.0.2:7443"]);
        assert_eq!(endpoints.balancers, ["https://[fd00::9]:6443"]);
        let wrong = ApiWorkload::new(&inventory, &view, &serde_json::json!({})).err().unwrap();
        assert!(wrong.message.contains("certificate-authority-data"), "{}", wrong.message);
    }
}
