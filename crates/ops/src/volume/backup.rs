//! Backs up volumes now.

use futures::future::join_all;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_volumes::{NodeState, Request};

use super::node::{NodeSession, has_backups};
use super::placement::{HostVolumes, Placement};
use super::{VolumeList, VolumeReport};
use crate::Context;
use crate::operation::{Operation, OperationRequest, OperationSpec};
use crate::snapshot::save_as_step;

/// A request to back up volumes.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct BackupRequest {
    /// The claims, each `namespace/name` or a unique name; all if there are none.
    pub claims: Vec<String>,
    /// Accepts a volume that has become empty or is on another disk, and replaces a lost repository.
    pub force: bool,
    /// Lets the backups expire that are held because a volume was emptied or shrank.
    pub release: bool,
    /// First reads all data in the repositories, and records any damage.
    pub verify: bool,
    /// Also saves a snapshot, without which a new claim cannot be restored.
    pub saves_snapshot: bool,
}

/// Backs up the volumes, on their nodes in parallel. The failures of single ones are in the result.
pub async fn backup(context: &Context, request: &BackupRequest) -> Result<VolumeList, Failure> {
    OperationRequest::new(context, OperationSpec::BACK_UP_VOLUMES, &context.inventory()?)
        .run(async |operation| run(operation, request).await)
        .await
}

async fn run(operation: &Operation<'_>, request: &BackupRequest) -> Result<VolumeList, Failure> {
    let (context, inventory) = (operation.context, &operation.envelope.inventory);
    if !super::is_enabled(inventory) {
        return Err(super::not_configured());
    }
    let connector = context.connector(inventory)?;
    let mut placement = Placement::observe(inventory, &connector).await?;
    let claims = placement.select(&request.claims)?;
    placement.volumes.retain(|it| !it.is_excluded || claims.contains(&it.claim));
    if let Some(volume) = placement.volumes.iter().find(|it| it.is_excluded) {
        return Err(Failure::new(
            ExitCode::BadInput,
            format!("{} has opted out with the annotation k3sup-rs/backup", volume.claim),
        ));
    }
    if context.options.check {
        return Err(Failure::new(ExitCode::WouldChange, "a run would change something"));
    }
    operation.begin("Back up the volumes?").await?;
    let mut hosts = placement.by_host(inventory);
    hosts.retain(|it| has_backups(it.host));
    let message = Request::Backup {
        claims,
        force: request.force,
        release: request.release,
        verify: request.verify,
    };
    let send = async |host: &HostVolumes<'_>| {
        NodeSession::open(inventory, &connector, host.host, &host.node)
            .await?
            .perform::<NodeState>(context, &message)
            .await
    };
    let mut list = VolumeList::default();
    for (host, result) in hosts.iter().zip(join_all(hosts.iter().map(&send)).await) {
        match result {
            Ok(state) => add(&mut list, &host.node, state),
            Err(failure) => list.problems.push(failure.message),
        }
    }
    let missed = placement
        .volumes
        .iter()
        .filter(|volume| list.volumes.iter().all(|it| it.claim != volume.claim));
    list.problems.extend(missed.map(|it| format!("no node has backed up {}", it.claim)));
    if request.saves_snapshot
        && let Err(failure) = Box::pin(save_as_step(context, inventory)).await
    {
        list.problems.push(failure.message);
    }
    Ok(list)
}

fn add(list: &mut VolumeList, node: &str, state: NodeState) {
    list.problems.extend(state.problems.iter().map(|it| format!("{node}: {it}")));
    list.volumes.extend(state.volumes.into_iter().map(|it| VolumeReport {
        claim: it.volume.claim,
        node: Some(node.to_owned()),
        path: it.volume.path,
        last: it.last,
        failure: it.failure,
        warnings: it.warnings,
        ..VolumeReport::default()
    }));
}
