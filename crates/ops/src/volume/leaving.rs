//! Names the volumes that `remove`, `replace` and `reset` strand or delete, before they ask.

use std::path::Path;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::risk::Risk;
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_protocol::layout::{Layout, Role};
use k3sup_rs_safeguards::volumes::restores_files;
use k3sup_rs_volumes::{
    Backup, BackupChoice, Comparison, NodeState, Request, Restoration, RestoreResult, Volume,
};

use super::node::{NodeSession, list_through_server};
use super::placement::Placement;
use super::report::{self, Evidence};
use super::restore::{FileRestore, includes_files};
use crate::journal::now_unix_s;
use crate::server::ServerSession;
use crate::{Context, kubernetes, units};

/// The effect of a command on a node's volumes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The node leaves for good, and its host keeps the files.
    Stranded,
    /// The same, for a host that cannot be reached, so that its applications have no files already.
    Lost,
    /// A node of the same name follows.
    Inherited,
    /// The same, on another machine and while the old one is reachable.
    Moved,
    /// The data directory is deleted.
    Erased,
}

/// Names each volume on the hosts or nodes `names`, and returns their directories. Refuses to leave an
/// application without the files that it has now.
pub(crate) async fn announce(
    context: &Context,
    inventory: &Inventory,
    names: &[&str],
    fate: Fate,
) -> Result<Vec<String>, Failure> {
    if names.is_empty() || !kubernetes::is_enabled(inventory) {
        return Ok(Vec::new());
    }
    let connector = context.connector(inventory)?;
    let Ok(mut placement) = Placement::observe(inventory, &connector).await else {
        return without_list(context, inventory, names, fate).await.map(|()| Vec::new());
    };
    let with_volumes = |name: &&str| {
        let host = inventory.host(name);
        let node = host.map_or_else(|| (*name).to_owned(), |it| placement.node_of(inventory, it));
        (host, placement.on(&node), node)
    };
    let nodes: Vec<_> = names.iter().map(with_volumes).filter(|it| !it.1.is_empty()).collect();
    placement
        .volumes
        .retain(|volume| nodes.iter().flat_map(|it| &it.1).any(|it| it.name == volume.name));
    let list = report::survey(inventory, &connector, &placement, Evidence::Repositories).await;
    let (mut problems, mut stranded) = (list.problems, Vec::new());
    for (host, volumes, node) in &nodes {
        let reports = list.volumes.iter().filter(|it| it.node.as_ref() == Some(node));
        let mut backups: Vec<_> = reports.filter_map(|it| it.last.clone()).collect();
        if super::is_enabled(inventory)
            && (host.is_none() || volumes.iter().any(|it| it.is_released))
        {
            match list_through_server(inventory, &connector, node).await {
                Ok(all) => backups = all,
                Err(failure) => problems.push(failure.message),
            }
        }
        for volume in volumes {
            let last = BackupChoice::Newest.select(&backups, &inventory.cluster_name, volume);
            let backup = describe_backup(last, problems.first());
            let effect = describe_effect(inventory, *host, volume, fate, last.is_some());
            context.warning(&format!(
                "warning: volume {} ({node}:{}): {effect}; {backup}",
                volume.claim, volume.path
            ));
            let stays_behind =
                fate == Fate::Stranded || (fate == Fate::Moved && !is_restored(inventory, volume));
            stranded.extend((stays_behind && !volume.is_released).then_some(&*volume.claim));
        }
    }
    if !stranded.is_empty() {
        let message = format!("no node would have the files of {}", stranded.join(", "));
        let relocate = Remedy::manual("move them to another node, or delete these claims");
        let refusal = Problem::new(message, relocate.then_again()).unchanged("no node was changed");
        context.require_consent(refusal.accepted_as(Risk::StrandedData))?;
    }
    Ok(placement.volumes.into_iter().map(|it| it.path).collect())
}

/// Judges by the data directory alone, because no API server lists the volumes.
async fn without_list(
    context: &Context,
    inventory: &Inventory,
    names: &[&str],
    fate: Fate,
) -> Result<(), Failure> {
    let effect = if fate == Fate::Erased { "are DELETED" } else { "stay there" };
    context.warning(&format!("note: no API server lists the volumes; any files in the data directory's `storage` {effect}"));
    let hosts = names.iter().filter_map(|name| inventory.host(name));
    for host in hosts.filter(|_| matches!(fate, Fate::Stranded | Fate::Moved)) {
        let mut session =
            ServerSession::open(inventory, &context.connector(inventory)?, host).await?;
        let storage = format!("{}/storage", session.location.layout.data_dir);
        if !session.client.list_dir(storage.clone()).await?.is_empty() {
            let message = format!("no node might have the files in {}:{storage}", host.name);
            let repair = Remedy::up().which("starts the API").then_again();
            let refusal = Problem::new(message, repair).unchanged("no node was changed");
            context.require_consent(refusal.accepted_as(Risk::StrandedData))?;
        }
    }
    Ok(())
}

/// Backs up the volumes on the host `name`, whose `node` moves to another machine.
pub(crate) async fn save_for_successor(
    context: &Context,
    inventory: &Inventory,
    name: &str,
    node: &str,
) -> Result<(), Failure> {
    let host = inventory.host(name).filter(|it| !context.options.check && restores_files(&it.vars));
    let Some(host) = host else { return Ok(()) };
    context.progress(&format!("Backing up the volumes of {name}"))?;
    let connector = context.connector(inventory)?;
    let request =
        Request::Backup { claims: Vec::new(), force: false, release: false, verify: false };
    let state: NodeState = NodeSession::open(inventory, &connector, host, node)
        .await?
        .perform(context, &request)
        .await?;
    let failure = state.volumes.iter().find_map(|it| {
        Some(format!("cannot back up {}: {}", it.volume.claim, it.failure.as_ref()?))
    });
    failure.map_or(Ok(()), |message| {
        Err(Failure::new(ExitCode::HostFailed, message).hint(
            "remove the cause and run the command again; if only the old host is at fault, switch it off to use the last backups",
        ))
    })
}

/// Refuses to move the node `name` to a host of `target` that still has its files of an earlier time.
pub(crate) async fn refuse_outdated_files(
    context: &Context,
    inventory: &Inventory,
    target: &Inventory,
    name: &str,
) -> Result<(), Failure> {
    let placement = Placement::observe(inventory, &context.connector(inventory)?).await?;
    let mut files = FileRestore::of_missing(context, target, &placement, BackupChoice::Newest);
    files.hosts.retain(|it| it.host.name == name);
    files.skip_missing();
    let plan = files.on_all_hosts(true).await?;
    let may_be_outdated = |it: &&Restoration| {
        matches!(it.result, RestoreResult::Outdated(_))
            || matches!(it.comparison, Some(Comparison::Unknown(_)))
    };
    let outdated: Vec<_> = plan.iter().filter(may_be_outdated).map(|it| it.path.as_str()).collect();
    if outdated.is_empty() {
        return Ok(());
    }
    let message =
        format!("the new host has files of volumes that may be outdated: {}", outdated.join(", "));
    Err(Problem::new(message, Remedy::manual("move these directories aside").then_again())
        .or(Remedy::again_with("-e volume_restore=false").to("use them"))
        .unchanged("no node was changed")
        .into())
}

fn describe_backup(last: Option<&Backup>, problem: Option<&String>) -> String {
    match (last, problem) {
        (Some(it), _) => format!(
            "its last backup, {}, is {} old",
            it.id,
            units::age(now_unix_s().saturating_sub(it.created_unix_s))
        ),
        (None, Some(problem)) => format!("no backup is known ({problem})"),
        (None, None) => "it has NO BACKUP".to_owned(),
    }
}

fn is_restored(inventory: &Inventory, volume: &Volume) -> bool {
    !volume.is_excluded && !volume.is_released && includes_files(inventory)
}

fn describe_effect(
    inventory: &Inventory,
    host: Option<&Host>,
    volume: &Volume,
    fate: Fate,
    has_backup: bool,
) -> &'static str {
    let is_restored = is_restored(inventory, volume);
    match fate {
        Fate::Stranded | Fate::Lost => "its files stay on that host, where no pod can use them",
        Fate::Moved if is_restored => "its files are backed up now, and restored on the new host",
        Fate::Inherited if has_backup && is_restored => {
            "its files stay on that host, and are restored if the new node lacks them"
        }
        Fate::Inherited | Fate::Moved => {
            "its files stay on that host, and a new disk will NOT have them; its pods may wait there until you create its directory with `mkdir -p -m 0777`"
        }
        Fate::Erased if is_in_data_directory(inventory, host, Path::new(&volume.path)) => {
            "its files are DELETED, unless they are on a mount of their own"
        }
        Fate::Erased => "its files stay on that host",
    }
}

fn is_in_data_directory(inventory: &Inventory, host: Option<&Host>, path: &Path) -> bool {
    let configured = host.and_then(|host| host.settings().data_dir());
    // An adopted K3s may have a data directory that the inventory does not name.
    path.starts_with(
        configured
            .unwrap_or_else(|| Layout::new(inventory.distribution, Role::Agent, None).data_dir),
    ) || path.parent().is_some_and(|it| it.ends_with("storage"))
}
