//! Reports each claim's last backup, and what is wrong with it.

use std::time::Duration;

use futures::future::join_all;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_safeguards::volumes::{restores_files, skipped_claims};
use k3sup_rs_volumes::{Backup, BackupChoice, NodeState, Request, Storage, Volume};
use serde::Serialize;

use super::exposure::{Exposure, OwnAddresses};
use super::forecast::{Repository, newest_unclaimed};
use super::node::{NodeSession, has_backups, list_through_server, settings};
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
    /// The backups of claims that the cluster does not have.
    pub unclaimed: Vec<VolumeReport>,
}

/// A claim's volume and its backups.
#[derive(Clone, Debug, Default, Serialize)]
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

impl VolumeReport {
    /// Describes each backup that does not expire, with the advice for it.
    pub(crate) fn describe_holds(&self) -> impl Iterator<Item = (String, Remedy)> {
        let claim = &self.claim;
        self.last.iter().flat_map(|it| &it.holds).map(move |id| {
            let fact = format!("it was emptied or shrank sharply after the backup {id}, which therefore does not expire");
            let restore = Remedy::run(&format!("volume restore {claim} --backup {id} --overwrite"));
            let release = Remedy::run(&format!("volume backup {claim} --release"));
            let remedy = Remedy::manual("stop the claim's pods").then(restore).to("return to that backup");
            (fact, remedy.or(release.when("the current files are right")))
        })
    }

    /// Returns the failure, the warnings and the held backups, as one text each.
    pub fn describe_problems(&self) -> impl Iterator<Item = String> {
        let holds = self.describe_holds().map(|(fact, advice)| format!("{fact}; {advice}"));
        self.failure.iter().chain(&self.warnings).cloned().chain(holds)
    }
}

/// The evidence that a report rests on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// The nodes' records of their runs.
    Records,
    /// Those, and the repositories.
    Repositories,
    /// Those, also of nodes without volumes, and the storage that holds them.
    Everything,
}

/// Lists the volumes of `claims`, or all, with the backups that their repositories hold.
pub async fn list(context: &Context, claims: &[String]) -> Result<VolumeList, Failure> {
    let inventory = context.inventory()?;
    let connector = context.connector(&inventory)?;
    let mut placement = Placement::observe(&inventory, &connector).await?;
    if claims.is_empty() {
        return Ok(survey(&inventory, &connector, &placement, Evidence::Everything).await);
    }
    let whole = placement.clone();
    let Err(failure) = placement.select(claims) else {
        return Ok(survey(&inventory, &connector, &placement, Evidence::Repositories).await);
    };
    // The repositories may have backups of claims that the cluster lacks.
    let mut list = survey(&inventory, &connector, &whole, Evidence::Everything).await;
    let has_name = |it: &VolumeReport, name: &String| super::placement::has_name(&it.claim, name);
    for reports in [&mut list.volumes, &mut list.unclaimed] {
        reports.retain(|it| claims.iter().any(|name| has_name(it, name)));
    }
    let is_found = |name| list.volumes.iter().chain(&list.unclaimed).any(|it| has_name(it, name));
    if list.unclaimed.is_empty() || !claims.iter().all(is_found) { Err(failure) } else { Ok(list) }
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
    let Ok(Some(VolumeList { volumes, mut problems, .. })) =
        tokio::time::timeout(STATUS_TIMEOUT, read).await
    else {
        return vec!["the volume backups were not checked; run `k3sup-rs volume ls`".to_owned()];
    };
    for volume in volumes {
        problems
            .extend(volume.describe_problems().map(|it| format!("volume {}: {it}", volume.claim)));
    }
    problems
}

/// What is known about one node.
#[derive(Default)]
struct NodeFacts {
    state: Option<NodeState>,
    backups: Option<Vec<Backup>>,
    storage: Storage,
    /// Whether the survey covers all claims, so that the backups of others are unclaimed.
    is_whole: bool,
    problems: Vec<String>,
}

/// What the nodes say about their backups.
pub(crate) struct Survey<'a> {
    hosts: Vec<HostVolumes<'a>>,
    /// The facts about each of `hosts`.
    facts: Vec<NodeFacts>,
}

/// The repositories as new hosts would find them.
#[derive(Default)]
pub(crate) struct AfterLoss {
    pub(crate) repositories: Vec<Repository>,
    pub(crate) exposures: Vec<Exposure>,
    /// The mount points that new hosts need, and that the inventory does not describe.
    pub(crate) mounts: std::collections::BTreeSet<String>,
}

impl<'a> Survey<'a> {
    pub(crate) async fn take(
        inventory: &'a Inventory,
        connector: &InventoryConnector,
        placement: &Placement,
        evidence: Evidence,
    ) -> Self {
        let mut hosts = placement.on_all_hosts(inventory);
        hosts.retain(|it| evidence == Evidence::Everything || !it.volumes.is_empty());
        let observations =
            hosts.iter().map(|it| Box::pin(observe(inventory, connector, it, evidence)));
        Self { facts: join_all(observations).await, hosts }
    }

    pub(crate) fn list(&self, inventory: &Inventory, placement: &Placement) -> VolumeList {
        compile(inventory, placement, &self.hosts, &self.facts)
    }

    /// Leaves out what would be lost together with the nodes, which have the addresses `own`.
    pub(crate) fn after_loss(&self, own: &OwnAddresses) -> AfterLoss {
        let mut result = AfterLoss::default();
        for (HostVolumes { host, node, .. }, facts) in self.hosts.iter().zip(&self.facts) {
            let Ok(settings) = settings(host) else { continue };
            let exposure =
                Exposure::of(host, &facts.storage, own).filter(|_| !settings.is_off_site());
            let backups = match (&exposure, &facts.backups) {
                (Some(exposure), _) => Err(exposure.reason.clone()),
                _ if facts.state.as_ref().is_some_and(|it| it.is_damaged) => {
                    Err(NodeState::DAMAGE.to_owned())
                }
                _ if !restores_files(&host.vars) => Err("`volume_restore` is off".to_owned()),
                (None, listed) => listed.clone().ok_or_else(|| "it was not listed".to_owned()),
            };
            let skipped = skipped_claims(&host.vars);
            let backups = backups
                .map(|all| all.into_iter().filter(|it| !skipped.contains(&it.claim)).collect());
            result.repositories.push(Repository { node: node.clone(), has_host: true, backups });
            result.exposures.extend(exposure);
            let mount = facts.storage.network_mount.as_ref().filter(|_| settings.mount().is_none());
            result.mounts.extend(mount.map(|it| it.display().to_string()));
        }
        result
    }
}

pub(crate) async fn survey(
    inventory: &Inventory,
    connector: &InventoryConnector,
    placement: &Placement,
    evidence: Evidence,
) -> VolumeList {
    Survey::take(inventory, connector, placement, evidence).await.list(inventory, placement)
}

fn compile(
    inventory: &Inventory,
    placement: &Placement,
    hosts: &[HostVolumes<'_>],
    facts: &[NodeFacts],
) -> VolumeList {
    let mut list = VolumeList::default();
    for volume in placement.volumes.iter().filter(|it| !it.is_released) {
        let candidates = hosts
            .iter()
            .zip(facts)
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
    let bound: Vec<_> = placement.volumes.iter().filter(|it| !it.is_released).collect();
    for (host, facts) in hosts.iter().zip(facts) {
        list.problems.extend(facts.problems.iter().filter(|_| !host.volumes.is_empty()).cloned());
        let backups = facts.backups.as_deref().filter(|_| facts.is_whole).unwrap_or_default();
        list.unclaimed.extend(newest_unclaimed(&inventory.cluster_name, backups, &bound).map(
            |last| VolumeReport {
                claim: last.claim.clone(),
                node: Some(host.node.clone()),
                last: Some(last.clone()),
                backups: backups.iter().filter(|it| it.claim == last.claim).cloned().collect(),
                uncovered: Some("its claim no longer exists"),
                ..VolumeReport::default()
            },
        ));
    }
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
        facts.is_whole = evidence == Evidence::Everything;
        if facts.is_whole {
            facts.storage = session.ask(&Request::Storage).await?;
        }
        if evidence != Evidence::Records {
            facts.backups =
                Some(session.ask::<Option<_>>(&Request::List).await?.unwrap_or_default());
        }
        Ok::<_, Failure>(())
    };
    if let Err(failure) = ask.await {
        facts.problems.push(format!("cannot check the volume backups: {}", failure.message));
        if evidence != Evidence::Records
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
        report.warnings.push(match volume.sole_node() {
            Some(node) => format!("its node is not in the inventory; create the claim again on another node, and run `k3sup-rs volume restore {} --from {node} --overwrite`", volume.claim),
            None => "no node of the inventory matches its affinity".to_owned(),
        });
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
