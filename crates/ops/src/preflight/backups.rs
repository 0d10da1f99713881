//! The part of `doctor` that asks what would outlast the loss of all machines.

use k3sup_rs_ansible::inventory::Inventory;
use k3sup_rs_cluster::checks::{Check, Finding, Severity};
use k3sup_rs_runner::reach::InventoryConnector;

use crate::journal::now_unix_s;
use crate::snapshot::s3_probe::S3ProbeResult;
use crate::snapshot::{s3_checks, settings};
use crate::volume::placement::Placement;
use crate::volume::report::{Evidence, survey};
use crate::volume::{self, VolumeList};
use crate::{cluster_state, kubernetes, units};

/// The value of the finding whose message says what could be restored after a total loss.
pub const TOTAL_LOSS: &str = "total loss";

const VOLUME_ADVICE: &str = "remove the cause; then run `k3sup-rs volume backup`";

fn finding(
    check: Check,
    severity: Severity,
    value: &str,
    message: String,
    action: Option<&str>,
) -> Finding {
    let why = "only a backup outside the cluster outlasts its machines";
    let (value, action) = (value.to_owned(), action.map(str::to_owned));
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

pub(super) async fn examine(inventory: &Inventory, connector: &InventoryConnector) -> Vec<Finding> {
    let volumes = async {
        if !kubernetes::is_enabled(inventory) {
            return Some(VolumeList::default());
        }
        let placement = Placement::observe(inventory, connector).await.ok()?;
        Some(survey(inventory, connector, &placement, Evidence::Repositories).await)
    };
    let (bucket, volumes) = futures::join!(s3_checks::list(inventory, connector), volumes);
    let summary = summarize(inventory, bucket.as_ref(), volumes.as_ref());
    let mut findings = vec![finding(Check::Snapshots, Severity::Good, TOTAL_LOSS, summary, None)];
    if let Some(S3ProbeResult { failure: Some(reason), is_rejected, .. }) = bucket {
        let severity = if is_rejected { Severity::Bad } else { Severity::Warning };
        let advice =
            "correct `snapshot.s3` or the connection to its endpoint; then run `k3sup-rs up`";
        findings.push(finding(
            Check::Snapshots,
            severity,
            "S3",
            format!("`snapshot.s3` does not work on {reason}"),
            Some(advice),
        ));
    }
    let VolumeList { volumes, problems } =
        volumes.filter(|_| volume::is_enabled(inventory)).unwrap_or_default();
    let mut add = |severity, message| {
        findings.push(finding(Check::Volumes, severity, "backup", message, Some(VOLUME_ADVICE)));
    };
    for problem in problems {
        add(Severity::Warning, problem);
    }
    for volume in volumes {
        let failure = volume.failure.iter().map(|it| (Severity::Bad, it));
        for (severity, text) in
            failure.chain(volume.warnings.iter().map(|it| (Severity::Warning, it)))
        {
            add(severity, format!("volume {}: {text}", volume.claim));
        }
    }
    findings
}

fn summarize(
    inventory: &Inventory,
    bucket: Option<&S3ProbeResult>,
    volumes: Option<&VolumeList>,
) -> String {
    let age = |time: u64| units::age(now_unix_s().saturating_sub(time));
    let file = cluster_state::token_file(&inventory.cluster_name).unwrap_or_default();
    let token = if inventory.token.is_some() {
        "its `token`".to_owned()
    } else {
        format!("a copy of {}", file.display())
    };
    let objects = match bucket.filter(|it| it.failure.is_none()).map(|it| it.snapshots.iter().map(|it| it.created_unix_s).max()) {
        Some(Some(time)) => format!("a snapshot in S3 ({} old) could be restored with the inventory and {token}", age(time)),
        None if settings(inventory).is_ok_and(|it| it.s3.is_some()) => format!("a restore would need {token} and a snapshot in S3, which was not listed"),
        _ => "no snapshot is in S3, so only a bundle that you keep elsewhere could be restored, with its key".to_owned(),
    };
    let local: Vec<_> =
        volumes.iter().flat_map(|it| &it.volumes).filter(|it| !it.path.is_empty()).collect();
    let times: Vec<_> =
        local.iter().filter_map(|it| Some(it.last.as_ref()?.created_unix_s)).collect();
    let files = match times.iter().min() {
        _ if volumes.is_none() => "; the volumes are unknown".to_owned(),
        _ if local.is_empty() => String::new(),
        None => format!(
            "; none of the {} local volumes has a backup (docs/operations/volumes.md)",
            local.len()
        ),
        Some(oldest) => format!(
            "; {} of {} local volumes have a backup (up to {} old), which needs `volume_backup.password`",
            times.len(),
            local.len(),
            age(*oldest)
        ),
    };
    format!("If all servers and this machine were lost now: {objects}{files}.")
}
