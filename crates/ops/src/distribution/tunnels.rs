//! Lets the clients of a drill reach servers that are behind a proxy command or a jump host.

use std::collections::BTreeMap;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::limits::CONNECT_TIMEOUT;
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_ssh::{RemoteError, Tunnel};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::verify::Endpoints;

/// The forwarded ports, by the URL that each leads to.
#[derive(Default)]
pub(super) struct Tunnels(BTreeMap<String, Tunnel>);

impl Tunnels {
    /// Forwards each server's URLs through that server, and the load balancers' through the first.
    pub(super) async fn open(
        connector: &InventoryConnector,
        endpoints: &Endpoints,
    ) -> Result<Self, Failure> {
        let servers = endpoints.servers.iter().map(|(server, urls)| (server, urls));
        let balancers = endpoints.servers.first().map(|(server, _)| (server, &endpoints.balancers));
        let mut tunnels = BTreeMap::new();
        for (server, urls) in servers.chain(balancers) {
            for url in urls {
                tunnels.extend(open(connector, server, url).await?.map(|it| (url.clone(), it)));
            }
        }
        Ok(Self(tunnels))
    }

    /// Returns the URL at which the control node reaches `url`. Every server's certificate is valid
    /// for 127.0.0.1.
    pub(super) fn local_url(&self, url: &str) -> String {
        self.0.get(url).map_or_else(|| url.to_owned(), |it| format!("https://{}", it.address()))
    }
}

async fn open(
    connector: &InventoryConnector,
    server: &str,
    url: &str,
) -> Result<Option<Tunnel>, Failure> {
    // The client reports an invalid URL.
    let Ok(url) = reqwest::Url::parse(url) else { return Ok(None) };
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let address = (host, url.port_or_known_default().unwrap_or_default());
    let error = match connector.tunnel(server, address).await {
        Ok(tunnel) => return Ok(tunnel),
        Err(error) => error,
    };
    if let Ok(Ok(_)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        return Ok(None);
    }
    let failure =
        Failure::new(ExitCode::Unreachable, format!("{server}: {error}; nothing was stopped"));
    Err(match error {
        RemoteError::Unreachable { hint: Some(hint), .. } => failure.hint(hint),
        _ => failure,
    })
}
