//! The part of `doctor` that asks what would outlast the loss of all machines.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem, Severity};
use k3sup_rs_inventory::Inventory;
use k3sup_rs_runner::reach::InventoryConnector;

use super::total_loss::{Prediction, Volumes};
use crate::snapshot::s3_checks;
use crate::snapshot::s3_probe::S3ProbeResult;
use crate::volume::exposure::OwnAddresses;
use crate::volume::placement::{Placement, objects};
use crate::volume::report::{Evidence, Survey};
use crate::volume::{self, VolumeList};
use crate::{Context, kubernetes};

/// The value of the finding whose message says what could be restored after a total loss.
pub const TOTAL_LOSS: &str = "total loss";

pub(super) async fn examine(
    context: &Context,
    inventory: &Inventory,
    connector: &InventoryConnector,
) -> Vec<Problem> {
    let cluster = async {
        let (mut placement, mut services) = (Placement::default(), Vec::new());
        if kubernetes::is_enabled(inventory) {
            let client = Box::pin(kubernetes::connect(inventory, connector)).await.ok()?;
            placement = Placement::read(&client).await.ok()?;
            services = objects(&client, "services").await.ok()?;
        }
        let survey = Survey::take(inventory, connector, &placement, Evidence::Everything).await;
        Some((placement, services, survey))
    };
    let (bucket, cluster) = futures::join!(s3_checks::list(inventory, connector), cluster);
    let own = match &cluster {
        Some((placement, services, _)) => OwnAddresses::new(inventory, placement, services),
        None => OwnAddresses::new(inventory, &Placement::default(), &[]),
    };
    let volumes = cluster
        .as_ref()
        .map(|(placement, _, survey)| Volumes { placement, after_loss: survey.after_loss(&own) });
    let Prediction { summary, risks } =
        Prediction::new(context, inventory, bucket.as_ref(), &own, volumes).await;
    let mut findings = vec![Problem::passed(Check::Snapshots, TOTAL_LOSS).map_message(|_| summary)];
    findings.extend(risks);
    let volumes = cluster.map(|(placement, _, survey)| survey.list(inventory, &placement));
    if let Some(S3ProbeResult { failure: Some(reason), is_rejected, .. }) = bucket {
        let severity = if is_rejected { Severity::Bad } else { Severity::Warning };
        let remedy = Remedy::manual("correct `snapshot.s3` or the connection to its endpoint");
        let message = format!("`snapshot.s3` does not work on {reason}");
        let problem = Problem::warning(Check::Snapshots, "S3", message).rated(severity);
        findings.push(problem.advise(remedy.then(Remedy::up())));
    }
    let VolumeList { volumes, problems, .. } =
        volumes.filter(|_| volume::is_enabled(inventory)).unwrap_or_default();
    let mut add = |severity, message: String, remedy: Remedy| {
        findings.push(
            Problem::warning(Check::Volumes, "backup", message).rated(severity).advise(remedy),
        );
    };
    let (repair, backup) = (|| Remedy::manual("remove the cause"), || Remedy::run("volume backup"));
    for problem in problems {
        add(Severity::Warning, problem, repair().then(Remedy::up()).then(backup()));
    }
    for volume in volumes {
        let failure = volume.failure.iter().map(|it| (Severity::Bad, it));
        for (severity, text) in
            failure.chain(volume.warnings.iter().map(|it| (Severity::Warning, it)))
        {
            add(severity, format!("volume {}: {text}", volume.claim), repair().then(backup()));
        }
        for (fact, advice) in volume.describe_holds() {
            add(Severity::Warning, format!("volume {}: {fact}", volume.claim), advice);
        }
    }
    let why = "only a backup outside the cluster outlasts its machines";
    findings.into_iter().map(|finding| finding.with_impact(why)).collect()
}
