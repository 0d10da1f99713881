//! Reads the state of servers that run the built-in node.

use async_trait::async_trait;
use k3sup_rs_protocol::{MeasureRequest, StoreEndpoint};

use super::Builtin;
use crate::distribution::inspect::{Inspect, node_address};
use crate::server::ServerSession;

#[async_trait(?Send)]
impl Inspect for Builtin {
    fn removed_servers_rejoin(&self) -> bool {
        false
    }

    fn store_endpoint(&self, server: &ServerSession, retry_ms: u64) -> StoreEndpoint {
        let data_dir = server.location.layout.data_dir.clone();
        StoreEndpoint { data_dir, is_k3s: false, addresses: node_address(server), retry_ms }
    }

    fn log_request(&self, service: String) -> MeasureRequest {
        MeasureRequest::NodeLog { service, is_k3s: false }
    }
}
