//! The listeners of a built-in node, and the reads that observe it.

use k3sup_rs_core::address::authority;
use k3sup_rs_core::limits::{AGENT_HEALTH_PORT, AGENT_LB_PORT, CLIENT_PORT, PEER_PORT};
use k3sup_rs_core::pki::token::SERVER_USER;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_distribution::NodeReads;
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_node::node::http::basic;
use k3sup_rs_protocol::layout::{Layout, Role};
use k3sup_rs_protocol::{HttpRequest, MeasureRequest, MetricsSource, Read};

/// Builds the reads that observe a built-in node.
pub struct BuiltInReads<'a> {
    /// The node's paths.
    pub layout: &'a Layout,
    /// The `address:port` of the supervisor, or of an agent's health endpoint.
    pub supervisor: &'a str,
}

impl NodeReads for BuiltInReads<'_> {
    fn disk(&self) -> Read {
        Read::Disk { data_dir: self.layout.data_dir.clone() }
    }

    fn log_end(&self) -> Read {
        Read::LogEnd { data_dir: self.layout.data_dir.clone() }
    }

    fn cluster(&self) -> Read {
        Read::Cluster {
            data_dir: self.layout.data_dir.clone(),
            supervisor: self.supervisor.to_owned(),
        }
    }

    fn installed_release(&self) -> Option<Read> {
        Some(crate::kubernetes::current_release_read(self.layout))
    }

    fn token_check(&self, password: &Secret) -> Option<Read> {
        let authorization = basic(SERVER_USER, password).to_str().ok()?.to_owned();
        Some(Read::Http(Box::new(HttpRequest {
            url: format!("https://{}/v1-k3sup/config", self.supervisor),
            method: "GET".to_owned(),
            headers: vec![("authorization".to_owned(), authorization)],
            follow: "none".to_owned(),
            ca_path: Some(format!("{}/server/tls/server-ca.crt", self.layout.data_dir)),
            ..HttpRequest::default()
        })))
    }

    fn ready(&self, timeout_ms: u64) -> Read {
        Read::Ready {
            data_dir: self.layout.data_dir.clone(),
            supervisor: self.supervisor.to_owned(),
            timeout_ms,
        }
    }

    fn metrics(&self, node_ip: &str, _: bool) -> MetricsSource {
        MetricsSource::Embedded {
            data_dir: self.layout.data_dir.clone(),
            authority: authority(node_ip, CLIENT_PORT),
        }
    }

    fn service_log(&self) -> MeasureRequest {
        MeasureRequest::NodeLog { service: self.layout.service.clone(), is_k3s: false }
    }

    fn snapshots(&self) -> Option<MeasureRequest> {
        None
    }

    fn includes_kubernetes(&self) -> bool {
        false
    }
}

/// Returns the addresses and ports on which a node listens. They must match the node's defaults and
/// the templates of its configuration. `is_lab` marks a simulated lab host, which shares its
/// machine with other hosts and so binds to `node_ip` by default.
pub(crate) fn listen_addresses(
    settings: NodeSettings<'_>,
    role: Role,
    is_lab: bool,
    node_ip: &str,
) -> Vec<(String, u16)> {
    let bind = settings.bind_address().or_else(|| is_lab.then(|| node_ip.to_owned()));
    let endpoint = |address: &str, port: u16| (address.to_owned(), port);
    match role {
        Role::LoadBalancer => Vec::new(),
        Role::Agent => {
            let bind = bind.as_deref().unwrap_or("127.0.0.1");
            let lb = endpoint(bind, settings.lb_server_port().unwrap_or(AGENT_LB_PORT));
            let health = endpoint(if is_lab { bind } else { "127.0.0.1" }, AGENT_HEALTH_PORT);
            vec![lb, endpoint(bind, CLIENT_PORT), health]
        }
        Role::Server => {
            let supervisor = settings.server_port();
            match bind.as_deref() {
                Some(bind) if bind != "0.0.0.0" && bind != "::" => {
                    vec![
                        endpoint(bind, supervisor),
                        endpoint(bind, CLIENT_PORT),
                        endpoint(bind, PEER_PORT),
                    ]
                }
                wildcard => vec![
                    endpoint(wildcard.unwrap_or("0.0.0.0"), supervisor),
                    endpoint(node_ip, CLIENT_PORT),
                    endpoint("127.0.0.1", CLIENT_PORT),
                    endpoint(node_ip, PEER_PORT),
                    endpoint("127.0.0.1", PEER_PORT),
                ],
            }
        }
    }
}
