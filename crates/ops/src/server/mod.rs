//! Connects to servers and finds one whose node responds.

mod session;
mod wait;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_protocol::Facts;
use k3sup_rs_protocol::layout::Layout;
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_safeguards::address::NodeLocation;
use k3sup_rs_ssh::Session;
pub(crate) use session::{ServerSession, locate};
pub(crate) use wait::{refuse_outage, wait_for_active};

use crate::client::{ClientError, ClientResult, ErrorCause, HostClient, open_session};
use crate::context::Context;
use crate::failures;
use crate::status::outage;

/// Returns the view of an active server. The error says why there is none, and how to start the cluster.
pub(crate) async fn current_view(
    context: &Context,
    inventory: &Inventory,
    connector: &InventoryConnector,
) -> Result<ClusterView, Failure> {
    match probe_servers(inventory, connector).await {
        (Some(server), _) => Ok(server.view),
        (None, errors) => Err(outage::explain(context, &errors, inventory, connector).await),
    }
}

/// A server whose node responds.
pub(crate) struct ActiveServer<'a> {
    /// The server.
    pub(crate) host: &'a Host,
    /// The cluster as its node sees it.
    pub(crate) view: ClusterView,
    /// Paths and names of its node.
    pub(crate) layout: Layout,
    /// Address and port of its supervisor.
    pub(crate) supervisor: String,
    /// The open session on the server.
    pub(crate) session: Box<dyn Session>,
}

/// Returns the first server whose node responds. Prefers a server that sees a leader, and among
/// those one that is not the only member of its store.
pub(crate) async fn find_active<'a>(
    inventory: &'a Inventory,
    connector: &InventoryConnector,
) -> Result<ActiveServer<'a>, Failure> {
    let (active, errors) = probe_servers(inventory, connector).await;
    active.ok_or_else(|| {
        no_server_answers(&errors.into_iter().map(Failure::from).collect::<Vec<_>>())
    })
}

pub(crate) fn no_server_answers(causes: &[Failure]) -> Failure {
    failures::combined(ExitCode::Unreachable, "no server answers", causes)
}

/// Like [`find_active`], but also returns the errors of the servers that were tried in vain.
pub(crate) async fn probe_servers<'a>(
    inventory: &'a Inventory,
    connector: &InventoryConnector,
) -> (Option<ActiveServer<'a>>, Vec<ClientError>) {
    let (mut single_member, mut leaderless) = (None, None);
    let mut errors = Vec::new();
    for host in inventory.servers() {
        match probe_server(inventory, connector, host).await {
            Ok(active) if active.view.leader_id.is_some() => {
                if active.view.members.len() != 1 {
                    return (Some(active), errors);
                }
                single_member = single_member.or(Some(active));
            }
            Ok(active) => leaderless = leaderless.or(Some(active)),
            Err(error) => errors.push(ClientError { host: host.name.clone(), ..error }),
        }
    }
    (single_member.or(leaderless), errors)
}

/// Opens a session on `host`, as the user that its variables specify.
pub async fn session(
    connector: &InventoryConnector,
    host: &Host,
) -> Result<Box<dyn Session>, Failure> {
    Ok(open_session(connector, host).await?)
}

async fn probe_server<'a>(
    inventory: &Inventory,
    connector: &InventoryConnector,
    host: &'a Host,
) -> ClientResult<ActiveServer<'a>> {
    let mut session = open_session(connector, host).await?;
    let mut client = HostClient::borrowing(session.as_mut());
    let location = locate(inventory, host, &client.facts().await?);
    let view = client.cluster_view(location.cluster_read()).await?;
    let view = view.ok_or_else(|| client.error(ErrorCause::NodeUnresponsive))?;
    let NodeLocation { layout, supervisor, .. } = location;
    Ok(ActiveServer { host, view, layout, supervisor, session })
}

/// Gathers the facts of a host.
pub async fn facts(session: &mut dyn Session) -> Result<Facts, String> {
    HostClient::borrowing(session).facts().await.map_err(|error| error.to_string())
}
