//! The part of `doctor` that asks what would outlast the loss of all machines.

use k3sup_rs_ansible::inventory::Inventory;
use k3sup_rs_cluster::checks::{Check, Finding, Severity};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_runner::reach::InventoryConnector;

use super::total_loss::{Prediction, Risk, Volumes};
use crate::snapshot::s3_checks;
use crate::snapshot::s3_probe::S3ProbeResult;
use crate::volume::exposure::OwnAddresses;
use crate::volume::placement::{Placement, objects};
use crate::volume::report::{Evidence, Survey};
use crate::volume::{self, VolumeList};
use crate::{Context, kubernetes};

/// The value of the finding whose message says what could be restored after a total loss.
pub const TOTAL_LOSS: &str = "total loss";

fn finding(
    check: Check,
    severity: Severity,
    value: &str,
    message: String,
    remedy: Option<Remedy>,
) -> Finding {
    let why = "only a backup outside the cluster outlasts its machines";
    let (value, action) = (value.to_owned(), remedy.map(String::from));
    Finding {
        check,
        host: None,
        severity,
        value,
        message,
        why,
        action,
        forceable: false,
        fixable: false,
    }
}

pub(super) async fn examine(
    context: &Context,
    inventory: &Inventory,
    connector: &InventoryConnector,
) -> Vec<Finding> {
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
    let mut findings = vec![finding(Check::Snapshots, Severity::Good, TOTAL_LOSS, summary, None)];
    findings.extend(risks.into_iter().map(|Risk { message, advice }| {
        let remedy = Remedy::from_hint(&advice);
        finding(Check::Snapshots, Severity::Warning, "not off-site", message, Some(remedy))
    }));
    let volumes = cluster.map(|(placement, _, survey)| survey.list(inventory, &placement));
    if let Some(S3ProbeResult { failure: Some(reason), is_rejected, .. }) = bucket {
        let severity = if is_rejected { Severity::Bad } else { Severity::Warning };
        let remedy = Remedy::manual("correct `snapshot.s3` or the connection to its endpoint");
        findings.push(finding(
            Check::Snapshots,
            severity,
            "S3",
            format!("`snapshot.s3` does not work on {reason}"),
            Some(remedy.then(Remedy::up())),
        ));
    }
    let VolumeList { volumes, problems, .. } =
        volumes.filter(|_| volume::is_enabled(inventory)).unwrap_or_default();
    let mut add = |severity, message, remedy| {
        findings.push(finding(Check::Volumes, severity, "backup", message, Some(remedy)));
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
            add(
                Severity::Warning,
                format!("volume {}: {fact}", volume.claim),
                Remedy::from_hint(&advice),
            );
        }
    }
    findings
}
