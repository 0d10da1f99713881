//! Reads the state of a cluster: members, leader, quorum, certificates and nodes.

mod builds;
mod monitor;
pub(crate) mod outage;
mod overview;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_inventory::Inventory;
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_runner::reach::InventoryConnector;
pub use monitor::{Monitor, Sample};
pub use overview::{ApiServerStatus, Overview};

use crate::client::ErrorCause;
use crate::{Context, distribution, operation, server};

/// Returns the cluster view of the first server that responds. If none responds, the error explains
/// the state of each.
pub async fn status(context: &Context) -> Result<ClusterView, Failure> {
    let inventory = context.inventory()?;
    let connector = context.connector(&inventory)?;
    let (mut view, _) = read_view(context, &inventory, &connector).await?;
    distribution::select(inventory.distribution)
        .add_snapshot_status(context, &inventory, &connector, &mut view)
        .await;
    Ok(view)
}

/// Like [`status`], with Kubernetes' view and the causes of silent members. Only servers are contacted,
/// and the nodes that back up a volume.
pub async fn overview(context: &Context) -> Result<Overview, Failure> {
    let context = &context.without_silent_servers();
    let inventory = context.inventory()?;
    let connector = context.connector(&inventory)?;
    let (mut view, unreachable) = read_view(context, &inventory, &connector).await?;
    let overview = Box::pin(Overview::observe(&inventory, &connector, view.clone(), &unreachable));
    let members = view.clone();
    let builds = Box::pin(builds::read(&inventory, &connector, &members));
    let snapshots = distribution::select(inventory.distribution)
        .add_snapshot_status(context, &inventory, &connector, &mut view);
    let volumes = Box::pin(crate::volume::report::problems(&inventory, &connector));
    let (mut overview, builds, (), problems) = tokio::join!(overview, builds, snapshots, volumes);
    overview.builds = builds;
    overview.problems.extend(problems);
    overview.view.snapshots = view.snapshots;
    Ok(overview)
}

/// Like [`overview()`], but does not wait for servers to list their snapshots.
pub async fn node_overview(context: &Context, inventory: &Inventory) -> Result<Overview, Failure> {
    let context = &context.without_silent_servers();
    let connector = context.connector(inventory)?;
    let (view, unreachable) = read_view(context, inventory, &connector).await?;
    Ok(Box::pin(Overview::observe(inventory, &connector, view, &unreachable)).await)
}

/// Returns a server's view, and the name and error of each host that was found to be unreachable.
async fn read_view(
    context: &Context,
    inventory: &Inventory,
    connector: &InventoryConnector,
) -> Result<(ClusterView, Vec<(String, String)>), Failure> {
    let (active, errors) = server::probe_servers(inventory, connector).await;
    let mut reachable = inventory.clone();
    reachable.hosts.retain(|host| {
        !errors
            .iter()
            .any(|it| it.host == host.name && matches!(it.cause, ErrorCause::Connection(_)))
    });
    let read_warnings = async |hosts| match operation::records(context, hosts).await {
        Ok(records) => records.warnings,
        // The error of the command says why no server answers.
        Err(_) if active.is_none() => Vec::new(),
        Err(failure) => {
            vec![format!("it is unknown whether an operation is unfinished: {}", failure.message)]
        }
    };
    // Every server has the records, so those that may be unreachable are waited for only to confirm a
    // warning: one server may have missed the end of a command.
    let mut first = reachable.clone();
    first.hosts.retain(|host| active.as_ref().is_none_or(|active| host.name == active.host.name));
    let mut warnings = read_warnings(&first).await;
    if active.is_some() && !warnings.is_empty() {
        reachable.hosts.retain(|host| inventory.servers().any(|server| server.name == host.name));
        warnings = read_warnings(&reachable).await;
    }
    for warning in warnings {
        context.warning(&format!("warning: {warning}"));
    }
    let Some(active) = active else {
        return Err(outage::explain(context, &errors, inventory, connector).await);
    };
    let unreachable = errors.into_iter().filter(|it| matches!(it.cause, ErrorCause::Connection(_)));
    Ok((active.view, unreachable.map(|error| (error.host, error.cause.to_string())).collect()))
}

/// Returns an error if the cluster has no leader or its store has an alarm.
pub fn ensure_writable(context: &Context, view: &ClusterView) -> Result<(), Failure> {
    let flags = inventory_flag(context);
    let failure = |message: &str| Failure::new(ExitCode::Error, message);
    if view.leader_id.is_none() {
        return Err(failure("the cluster has no leader that a quorum follows")
            .hint("start the servers that are down: `k3sup-rs up` with the same inventory"));
    }
    match view.alarms.iter().find(|alarm| !alarm.starts_with("NOSPACE")) {
        Some(alarm) => Err(failure(&format!("the store has the alarm {alarm}"))
            .hint(format!("run k3sup-rs doctor {flags} for advice"))),
        None if view.alarms.is_empty() => Ok(()),
        None => Err(failure(
            "the store refuses all writes: it has reached its quota, or a disk is full",
        )
        .hint(defrag_hint(&flags))),
    }
}

fn defrag_hint(flags: &str) -> String {
    format!("compact, defragment and clear the alarm: k3sup-rs defrag {flags}")
}

/// Returns the `-i` argument for suggested commands.
fn inventory_flag(context: &Context) -> String {
    format!("-i {}", context.options.quoted_inventories())
}
