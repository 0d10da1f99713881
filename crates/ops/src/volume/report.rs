//! Reports each claim's last backup, and what is wrong with it.

use std::time::Duration;

use futures::future::join_all;
use k3sup_rs_ansible::inventory::Inventory;
use k3sup_rs_core::error::Failure;
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_volumes::{Backup, BackupChoice, NodeState, Request, Volume};
use serde::Serialize;

use super::node::{NodeSession, has_backups, list_through_server};
use super::placement::{HostVolumes, Placement};
use crate::journal::now_unix_s;
use crate::{Context, units};

/// The time after which `status` is shown without the volumes.
const STATUS_TIMEOUT: Duration = Duration::from_secs(20);

/// The volumes of a cluster.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct VolumeList {
    /// One entry for each claim, and for each further node that has files of it.
    pub volumes: Vec<VolumeReport>,
    /// The problems that concern a whole node.
    pub problems: Vec<String>,
}

/// A claim's volume and its backups.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct VolumeReport {
    /// The claim, as `namespace/name`.
    pub claim: String,
    /// The node that has the files, if it is known.
    pub node: Option<String>,
    /// The directory; empty if the volume is not a local one.
    pub path: String,
    /// The backup that a restore would use.
    pub last: Option<Backup>,
    /// All backups under the claim's name, oldest first.
    pub backups: Vec<Backup>,
    /// The reason why no backup is attempted.
    pub uncovered: Option<&'static str>,
    /// The reason why the backups are failing or too old.
    pub failure: Option<String>,
    /// Other reasons for doubt.
    pub warnings: Vec<String>,
}

/// The evidence that a report rests on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// The nodes' records of their runs.
    Records,
    /// Those, and the repositories.
    Repositories,
}

/// Lists the volumes of `claims`, or all, with the backups that their repositories hold.
pub async fn list(context: &Context, claims: &[String]) -> Result<VolumeList, Failure> {
    let inventory = context.inventory()?;
    let connector = context.connector(&inventory)?;
    let mut placement = Placement::observe(&inventory, &connector).await?;
    if !claims.is_empty() {
        placement.select(claims)?;
    }
    Ok(survey(&inventory, &connector, &placement, Evidence::Repositories).await)
}

/// Returns the lines for `status`. Without `volume_backup`, it contacts nobody.
pub(crate) async fn problems(inventory: &Inventory, connector: &InventoryConnector) -> Vec<String> {
    if !super::is_enabled(inventory) {
        return Vec::new();
    }
    let read = async {
        let placement = Placement::observe(inventory, connector).await.ok()?;
        Some(survey(inventory, connector, &placement, Evidence::Records).await)
    };
    let Ok(Some(VolumeList { volumes, mut problems })) =
        tokio::time::timeout(STATUS_TIMEOUT, read).await
    else {
        return vec!["the volume backups were not checked; run `k3sup-rs volume ls`".to_owned()];
    };
    for VolumeReport { claim, failure, warnings, .. } in volumes {
        problems.extend(failure.iter().chain(&warnings).map(|it| format!("volume {claim}: {it}")));
    }
    problems
}

/// What is known about one node.
#[derive(Default)]
struct NodeFacts {
    state: Option<NodeState>,
    backups: Option<Vec<Backup>>,
    problems: Vec<String>,
}

pub(crate) async fn survey(
    inventory: &Inventory,
    connector: &InventoryConnector,
    placement: &Placement,
    evidence: Evidence,
) -> VolumeList {
    let hosts = placement.by_host(inventory);
    let facts =
        join_all(hosts.iter().map(|host| Box::pin(observe(inventory, connector, host, evidence))))
            .await;
    let mut list = VolumeList::default();
    for volume in placement.volumes.iter().filter(|it| !it.is_released) {
        let candidates = hosts
            .iter()
            .zip(&facts)
            .filter(|it| it.0.volumes.iter().any(|it| it.name == volume.name));
        let mut reports: Vec<_> = candidates
            .map(|(host, facts)| judge(&inventory.cluster_name, volume, host, facts))
            .collect();
        let has_files = |it: &VolumeReport| it.last.is_some() || it.failure.is_some();
        if reports.iter().any(has_files) {
            reports.retain(has_files);
        } else if reports.len() != 1 {
            let report = reports.pop().unwrap_or_else(|| without_host(volume));
            reports = vec![VolumeReport { node: volume.sole_node().map(str::to_owned), ..report }];
        }
        list.volumes.extend(reports);
    }
    list.problems.extend(facts.into_iter().flat_map(|it| it.problems));
    list
}

async fn observe(
    inventory: &Inventory,
    connector: &InventoryConnector,
    host: &HostVolumes<'_>,
    evidence: Evidence,
) -> NodeFacts {
    let (HostVolumes { host, node, .. }, mut facts) = (host, NodeFacts::default());
    if !has_backups(host) {
        return facts;
    }
    let ask = async {
        let mut session = NodeSession::open(inventory, connector, host, node).await?;
        let state: &NodeState = facts.state.insert(session.ask(&Request::State).await?);
        facts.problems.extend(state.problems.iter().map(|it| format!("{}: {it}", host.name)));
        if evidence == Evidence::Repositories {
            facts.backups =
                Some(session.ask::<Option<_>>(&Request::List).await?.unwrap_or_default());
        }
        Ok::<_, Failure>(())
    };
    if let Err(failure) = ask.await {
        facts.problems.push(format!("cannot check the volume backups: {}", failure.message));
        if evidence == Evidence::Repositories
            && facts.state.as_ref().is_none_or(|it| it.volumes.is_empty())
        {
            facts.backups = list_through_server(inventory, connector, node).await.ok();
        }
    }
    facts
}

fn without_host(volume: &Volume) -> VolumeReport {
    let mut report = VolumeReport {
        claim: volume.claim.clone(),
        path: volume.path.clone(),
        ..VolumeReport::default()
    };
    if volume.path.is_empty() {
        report.uncovered = Some("not a local directory");
    } else {
        report.warnings.push("its node is not in the inventory; `k3sup-rs volume restore --from NODE` gives that node's backups to a new claim".to_owned());
    }
    report
}

fn judge(
    cluster: &str,
    volume: &Volume,
    host: &HostVolumes<'_>,
    facts: &NodeFacts,
) -> VolumeReport {
    let state =
        facts.state.iter().flat_map(|it| &it.volumes).find(|it| it.volume.name == volume.name);
    let recorded = state.and_then(|it| it.last.as_ref());
    let last = facts
        .backups
        .as_ref()
        .map_or(recorded, |all| BackupChoice::Newest.select(all, cluster, volume));
    let mut report = VolumeReport {
        claim: volume.claim.clone(),
        node: Some(host.node.clone()),
        path: volume.path.clone(),
        last: last.cloned(),
        backups: facts
            .backups
            .iter()
            .flatten()
            .filter(|it| it.claim == volume.claim)
            .cloned()
            .collect(),
        ..VolumeReport::default()
    };
    if volume.is_excluded || !has_backups(host.host) {
        report.uncovered =
            Some(if volume.is_excluded { "opted out" } else { "`volume_backup` is not set" });
        return report;
    }
    let (state, now) = (state.cloned().unwrap_or_default(), now_unix_s());
    report.failure = match (state.failure, last) {
        _ if last.is_some() && facts.state.as_ref().is_some_and(|it| it.is_damaged) => {
            Some(NodeState::DAMAGE.to_owned())
        }
        (Some(reason), _) => Some(format!("its last backup failed: {reason}")),
        (None, None) if recorded.is_some() => {
            Some("its backups are no longer in the repository".to_owned())
        }
        (None, Some(last)) if state.overdue_unix_s.is_some_and(|it| it < now) => Some(format!(
            "its last backup is {} old, and the next is overdue; check the service k3sup-volumes on {}",
            units::age(now.saturating_sub(last.created_unix_s)),
            host.host.name
        )),
        _ => None,
    };
    report.warnings = state.warnings;
    if last.is_none()
        && report.failure.is_none()
        && (facts.state.is_some() || facts.backups.is_some())
    {
        report.warnings.push("it has no backup yet".to_owned());
    }
    report
}
