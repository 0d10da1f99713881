//! The endpoints that the clients of the failure drill (`verify`) write to: each server, and the
//! load balancers.

use k3sup_rs_distribution::settings::{configured_address, server_url};
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_template::Engine;

use crate::kubernetes;

/// The client URLs of a cluster.
pub(crate) struct Endpoints {
    /// The name and the URLs of each server.
    pub(crate) servers: Vec<(String, Vec<String>)>,
    /// The URLs of the load balancers.
    pub(crate) balancers: Vec<String>,
}

/// The endpoints of one writer.
pub(super) struct Route<'a> {
    /// The URLs of each endpoint, in the order in which the writer fails over.
    pub(super) targets: Vec<&'a [String]>,
    /// Whether the endpoints are load balancers.
    pub(super) is_balanced: bool,
}

impl Endpoints {
    /// Collects the `urls` of each server that serves clients, and the load balancers that forward `port`.
    pub(crate) fn new(
        inventory: &Inventory,
        port: u16,
        urls: impl Fn(&Host) -> Vec<String>,
    ) -> Self {
        let servers = kubernetes::api_servers(inventory)
            .map(|host| (host.name.clone(), urls(host)))
            .collect();
        Self { servers, balancers: balancers(inventory, port) }
    }

    /// Returns one route that starts at each server, and one through the load balancers if there
    /// are any.
    pub(super) fn routes(&self) -> Vec<Route<'_>> {
        let starting_at = |first| {
            let mut targets: Vec<_> =
                self.servers.iter().map(|(_, urls)| urls.as_slice()).collect();
            targets.rotate_left(first);
            Route { targets, is_balanced: false }
        };
        let mut routes: Vec<_> = (0..self.servers.len()).map(starting_at).collect();
        if !self.balancers.is_empty() {
            routes.push(Route { targets: self.balancers.chunks(1).collect(), is_balanced: true });
        }
        routes
    }
}

/// Returns the URLs of the load balancers that forward `port`.
fn balancers(inventory: &Inventory, port: u16) -> Vec<String> {
    let engine = Engine::new();
    let forwards_port = |host: &&Host| {
        host.role() == Some(Role::LoadBalancer)
            && (host.vars.get("loadbalancer_ports").is_none()
                || host.settings().loadbalancer_ports().contains(&port))
    };
    let mut urls: Vec<String> = Vec::new();
    for host in inventory.hosts.iter().filter(forwards_port) {
        // Load balancers that share a virtual IP address count as one endpoint.
        let address = host
            .settings()
            .loadbalancer_vip_address()
            .unwrap_or_else(|| configured_address(&engine, &host.name, &host.vars));
        let url = server_url(&address, port);
        if !urls.contains(&url) {
            urls.push(url);
        }
    }
    urls
}
