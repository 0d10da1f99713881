//! Connects to servers and finds one whose node responds.

mod session;
mod wait;

use k3sup_rs_ansible::inventory::{Host, Inventory};
use k3sup_rs_ansible::template::Engine;
use k3sup_rs_cluster::layout::{Layout, Role};
use k3sup_rs_cluster::protocol::{Facts, Read, ReadResult};
use k3sup_rs_cluster::view::ClusterView;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_runner::address::NodeLocation;
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_ssh::Session;
pub(crate) use session::ServerSession;
pub(crate) use wait::wait_for_active;

use crate::context::Context;

/// Returns the cluster as its servers see it.
pub async fn cluster_view(context: &Context) -> Result<ClusterView, Failure> {
    let inventory = context.inventory()?;
    let connector = context.connector(&inventory)?;
    find_active(&inventory, &connector).await.map(|server| server.view).map_err(|failure| {
        failure.hint(format!(
            "start the cluster: k3sup-rs up -i {}",
            context.options.quoted_inventories()
        ))
    })
}

/// A server whose node responds.
pub struct ActiveServer<'a> {
    /// The server.
    pub host: &'a Host,
    /// The cluster as its node sees it.
    pub view: ClusterView,
    /// Paths and names of its node.
    pub layout: Layout,
    /// Address and port of its supervisor.
    pub supervisor: String,
    /// The open session on the server.
    pub session: Box<dyn Session>,
}

/// Returns the first server whose node responds. Prefers a server that sees a leader, and among
/// those one that is not the only member of its store.
pub async fn find_active<'a>(
    inventory: &'a Inventory,
    connector: &InventoryConnector,
) -> Result<ActiveServer<'a>, Failure> {
    let (mut single_member, mut leaderless) = (None, None);
    let mut reasons = Vec::new();
    for host in inventory.servers() {
        match probe_server(inventory, connector, host).await {
            Ok(Some(active)) if active.view.leader_id.is_some() => {
                if active.view.members.len() != 1 {
                    return Ok(active);
                }
                single_member = single_member.or(Some(active));
            }
            Ok(Some(active)) => leaderless = leaderless.or(Some(active)),
            Ok(None) => reasons.push(format!("{}: no node answers", host.name)),
            Err(reason) => reasons.push(format!("{}: {reason}", host.name)),
        }
    }
    single_member.or(leaderless).ok_or_else(|| {
        Failure::new(ExitCode::Unreachable, format!("no server answers\n{}", reasons.join("\n")))
    })
}

/// Opens a session on `host`, as the user that its variables specify.
pub async fn session(
    connector: &InventoryConnector,
    host: &Host,
) -> Result<Box<dyn Session>, Failure> {
    // Default to `become`, because the files that operations read belong to root.
    let uses_become = host.r#become.enabled.unwrap_or(true);
    let user = uses_become.then_some(host.r#become.user.as_str());
    let session = connector.session(&host.name, user).await;
    session.map_err(|error| Failure::new(ExitCode::Unreachable, format!("{}: {error}", host.name)))
}

async fn probe_server<'a>(
    inventory: &Inventory,
    connector: &InventoryConnector,
    host: &'a Host,
) -> Result<Option<ActiveServer<'a>>, String> {
    let mut session = session(connector, host).await.map_err(|failure| failure.message)?;
    let facts = facts(session.as_mut()).await?;
    let engine = Engine::new();
    let location = NodeLocation::locate(
        &engine,
        &host.name,
        Role::Server,
        &host.vars,
        &facts,
        inventory.distribution,
    );
    let responses = session.read(vec![location.cluster_read()]).await;
    match responses.map_err(|error| error.to_string())?.pop() {
        Some(Ok(ReadResult::Cluster(view))) => {
            let NodeLocation { layout, supervisor, .. } = location;
            Ok(view.map(|view| ActiveServer { host, view: *view, layout, supervisor, session }))
        }
        Some(Err(error)) => Err(error.to_string()),
        _ => Err("unexpected reply to the cluster status request".to_owned()),
    }
}

/// Gathers the facts of a host.
pub async fn facts(session: &mut dyn Session) -> Result<Facts, String> {
    match session.read(vec![Read::Facts]).await.map_err(|error| error.to_string())?.pop() {
        Some(Ok(ReadResult::Facts(facts))) => Ok(*facts),
        Some(Err(error)) => Err(error.to_string()),
        _ => Err("unexpected reply to the request for host facts".to_owned()),
    }
}
