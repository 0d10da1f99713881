//! The release that runs after a restore, and the restore that undoes an upgrade.

use k3sup_rs_cluster::rolling::skew::Version;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_template::{Var, with_templates_disabled};
use serde_json::{Map, Value as Json};

use super::check::UNTOUCHED;
use super::job::RestoreJob;
use super::server::UNKNOWN_RELEASE;
use super::servers::RestoreServers;
use super::{RestoreOutcome, RestoreRequest};
use crate::server::ServerSession;
use crate::snapshot::SnapshotAccess;
use crate::snapshot::reader::SnapshotReader;
use crate::upgrade::{SNAPSHOT_NAME, expected_release};
use crate::{Context, distribution, kubernetes};

fn is_same(first: &str, second: &str) -> bool {
    Version::parse(first) == Version::parse(second)
}

pub(super) fn newest(versions: Vec<Option<String>>) -> Option<String> {
    versions.into_iter().flatten().max_by_key(|version| Version::parse(version))
}

/// The release that the servers run after a restore.
pub(super) struct ReleasePlan {
    /// The line for the user.
    pub(super) note: String,
    /// Whether it replaces another.
    pub(super) is_change: bool,
}

/// Determines the release after the restore. If that is a change, it becomes part of the goal.
pub(super) async fn plan(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
) -> Option<ReleasePlan> {
    let installed = servers.newest_release().await;
    let next = job.distribution.release_after_restore(&job.inventory, installed.as_deref())?;
    let is_change = installed.as_ref().is_some_and(|it| !is_same(it, &next));
    let note = match (installed, kubernetes::version(&job.inventory)) {
        (Some(installed), _) if is_change => {
            job.operation.expect(expected_release(&job.inventory, None, Some(next.clone())));
            format!("the nodes will run {next} instead of {installed}")
        }
        (_, Some(wanted)) if Version::parse(&wanted) < Version::parse(&next) => format!(
            "the nodes will still run {next}, although the inventory has {wanted}; to undo the upgrade, run \
             `k3sup-rs upgrade --rollback --to {wanted}` instead"
        ),
        _ => format!("the nodes will run {next}"),
    };
    Some(ReleasePlan { note, is_change })
}

/// Undoes an upgrade: restores the snapshot that preceded it, with the release that the nodes ran then.
///
/// `to` names that release as for an upgrade. Without it, the last upgrade is undone.
pub async fn undo_upgrade(context: &Context, to: Option<&str>) -> Result<RestoreOutcome, Failure> {
    let inventory = context.inventory()?;
    if !kubernetes::is_enabled(&inventory) {
        return Err(Failure::new(
            ExitCode::BadInput,
            "the cluster runs no Kubernetes, so it needs no older data",
        )
        .hint("to install another build, pass its file to `k3sup-rs upgrade --to`"));
    }
    let installed = installed_release(context, &inventory).await?;
    let mut selected = inventory.clone();
    let distribution = distribution::select(inventory.distribution);
    let requested = match to {
        Some(to) => distribution.resolve_target(context, &mut selected, Some(to)).await?.kubernetes,
        None => None,
    };
    if requested.as_ref().is_some_and(|it| is_same(it, &installed)) {
        return Ok(RestoreOutcome::AlreadyDone);
    }
    let (snapshot, version) = find_snapshot(context, &inventory, &installed, requested).await?;
    let planned = distribution.release_after_restore(&inventory, Some(&installed));
    // The inventory may have the files of that release, which then need no download.
    if planned.is_some_and(|it| is_same(&it, &version))
        && to.is_none_or(|it| Version::parse(it).is_some())
    {
        selected = inventory;
    } else if to.is_none() {
        context.warning(&format!(
            "note: the inventory does not have {version}; to use local files instead of a download, add `--to` with \
             the path of that release"
        ));
        distribution.resolve_target(context, &mut selected, Some(&version)).await?;
    }
    let is_source = |name: &str| name.starts_with("k3s_") || name.starts_with("kubernetes_");
    let variables = selected.extra.iter().filter_map(|(name, value)| match value {
        Var::Plain(value) if is_source(name) => Some((name.clone(), value.clone())),
        _ => None,
    });
    let variables = with_templates_disabled(Json::Object(variables.collect::<Map<_, _>>()));
    let context = context.with_options(|options| options.extra_vars.push(variables.to_string()));
    super::restore(&context, &RestoreRequest::new(snapshot)).await
}

/// Returns the newest release on any reachable server. It reads only files, because the cluster may be down.
async fn installed_release(context: &Context, inventory: &Inventory) -> Result<String, Failure> {
    let (connector, distribution) =
        (context.connector(inventory)?, distribution::select(inventory.distribution));
    let reads = inventory.servers().map(async |host| {
        let release = async {
            let mut server = ServerSession::open(inventory, &connector, host).await?;
            distribution.installed_release(&mut server.client, &server.location.layout).await
        };
        context.or_warn(release.await, UNKNOWN_RELEASE).flatten()
    });
    newest(futures::future::join_all(reads).await).ok_or_else(|| {
        Failure::new(ExitCode::Unreachable, "no reachable server has a release installed")
            .hint("run `k3sup-rs doctor` for the cause")
    })
}

/// Returns the snapshot from before the last upgrade, or before the last one from `requested`, and its release.
async fn find_snapshot(
    context: &Context,
    inventory: &Inventory,
    installed: &str,
    requested: Option<String>,
) -> Result<(String, String), Failure> {
    let mut reader =
        SnapshotReader::new(context, &SnapshotAccess::default(), &[])?.with_inventory(inventory);
    let (mut candidates, unlisted) = reader.list("latest").await?;
    for Failure { message, .. } in unlisted {
        context.warning(&format!(
            "warning: a later snapshot `{SNAPSHOT_NAME}-…` may exist: {message}"
        ));
    }
    candidates.retain(|it| it.view.name.starts_with(SNAPSHOT_NAME));
    let mut others = Vec::new();
    for stored in candidates.iter().rev() {
        let file = reader.download(stored).await?;
        // A cluster without Nodes has no record of its version.
        let version = match file.view.k3s.clone() {
            None => reader.open(&file)?.contents.kubelet_version().map(Version::without_build),
            version => version,
        };
        let name = stored.view.name.clone();
        let Some(version) = version.or_else(|| requested.clone()) else {
            let message = format!("the snapshot {name} has no Node, so its version is unknown");
            let remedy = Remedy::manual("name the version from before the upgrade with --to");
            return Err(Problem::new(message, remedy.then_again()).unchanged(UNTOUCHED).into());
        };
        // An upgrade that was continued has saved further snapshots, but so has one that was undone already.
        let is_last = others.is_empty() && Version::parse(&version) < Version::parse(installed);
        if requested.as_ref().map_or(is_last, |it| is_same(it, &version)) {
            return Ok((name, version));
        }
        others.push(version);
    }
    let older = others.iter().find(|it| Version::parse(it) < Version::parse(installed));
    let message = match (requested, others.first()) {
        (Some(version), _) => format!("no snapshot `{SNAPSHOT_NAME}-…` was taken with {version}"),
        (None, Some(last)) => format!(
            "the last snapshot `{SNAPSHOT_NAME}-…` was taken with {last}, and the servers have {installed}"
        ),
        (None, None) => format!("there is no snapshot `{SNAPSHOT_NAME}-…`"),
    };
    let remedy = match older {
        Some(version) => Remedy::run(&format!("upgrade --rollback --to {version}"))
            .to(&format!("return to {version}")),
        None => Remedy::run("snapshot ls").which("lists the others").then(Remedy::manual(
            "restore one with its version, as docs/operations/upgrade.md shows",
        )),
    };
    Err(Problem::new(message, remedy).unchanged(UNTOUCHED).into())
}
