//! `k3sup-rs snapshot rehearse`.

use std::path::Path;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_node::node::host::StopSignals;
use k3sup_rs_ops::snapshot::{self, Rehearsal, RehearsalReport, RehearsalRequest};
use k3sup_rs_ops::units;
use k3sup_rs_ops::volume::{RehearsedVolume, VolumeRehearsal, VolumeRehearsalRequest};
use serde::Serialize;

use super::args;
use crate::cli::output::{self, Format, render, table};

#[derive(Serialize)]
struct RehearsalOutput<'a> {
    #[serde(flatten)]
    report: &'a RehearsalReport,
    kubeconfig: Option<&'a Path>,
    #[serde(skip_serializing_if = "Option::is_none")]
    volumes: Option<&'a VolumeRehearsal>,
}

pub(super) async fn run(args: args::Rehearse) -> Result<(), Failure> {
    let args::Rehearse { snapshot, api_server, keep, volumes, claim, scratch_dir, content } = args;
    let (context, access, format) = content.into_parts();
    let request = RehearsalRequest { snapshot, access, api_server };
    let has_volumes = volumes || !claim.is_empty();
    if scratch_dir.is_some() && !has_volumes {
        return Err(Failure::new(ExitCode::BadInput, "--scratch-dir needs --volumes or --claim"));
    }
    let mut volume_request = VolumeRehearsalRequest::default();
    (volume_request.claims, volume_request.scratch_dir) = (claim, scratch_dir);
    // A signal must not leave the API server, the decrypted keys or restored files behind.
    let mut signals = StopSignals::new()?;
    let interrupted = || Failure::new(ExitCode::Interrupted, "interrupted");
    let mut rehearsal = tokio::select! {
        rehearsal = snapshot::rehearse(&context, &request) => rehearsal?,
        () = signals.wait() => return Err(interrupted()),
    };
    let mut volumes = Ok(None);
    if has_volumes {
        volumes = tokio::select! {
            volumes = rehearsal.restore_volumes(&context, &volume_request) => volumes.map(Some),
            () = signals.wait() => Err(interrupted()),
        };
    }
    for volumes in volumes.iter().flatten() {
        rehearsal.report.problems.extend_from_slice(&volumes.problems);
        rehearsal.report.warnings.extend_from_slice(&volumes.warnings);
    }
    let shown = volumes.and_then(|it| show(&rehearsal, it.as_ref(), keep, format));
    if keep && shown.is_ok() {
        signals.wait().await;
    }
    let verdict = rehearsal.report.ensure_restorable();
    rehearsal.stop().await;
    verdict.and(shown)
}

fn show(
    rehearsal: &Rehearsal,
    volumes: Option<&VolumeRehearsal>,
    keep: bool,
    format: Format,
) -> Result<(), Failure> {
    let (report, kubeconfig) = (&rehearsal.report, rehearsal.kubeconfig().filter(|_| keep));
    for warning in &report.warnings {
        output::error(&format!("warning: {warning}"));
    }
    match format {
        Format::Json => output::json(&RehearsalOutput { report, kubeconfig, volumes })?,
        Format::Text => show_text(report, volumes, kubeconfig)?,
    }
    if keep && kubeconfig.is_none() {
        return Err(Failure::new(ExitCode::BadInput, "--keep needs an API server"));
    }
    Ok(())
}

fn show_text(
    report: &RehearsalReport,
    volumes: Option<&VolumeRehearsal>,
    kubeconfig: Option<&Path>,
) -> Result<(), Failure> {
    if !report.kinds.is_empty() {
        let mut rows = table(["KIND", "STORED", "LISTED"]);
        for count in &report.kinds {
            rows.add_row([count.kind.clone(), count.stored.to_string(), count.listed.to_string()]);
        }
        output::line(&format!("\n{}\n", render(&mut rows)))?;
    }
    if let Some(VolumeRehearsal { restored, .. }) = volumes.filter(|it| !it.restored.is_empty()) {
        let mut rows = table(["CLAIM", "NODE", "BACKUP", "FILES", "SIZE", "TIME"]);
        for RehearsedVolume { node, backup, seconds, .. } in restored {
            let (files, size) = (backup.files.to_string(), units::bytes(backup.bytes));
            rows.add_row([
                backup.claim.clone(),
                node.clone(),
                backup.id.clone(),
                files,
                size,
                format!("{seconds:.1} s"),
            ]);
        }
        let seconds: f64 = restored.iter().map(|it| it.seconds).sum();
        output::line(&format!(
            "{}\n\nthese volumes were restored and verified in {seconds:.1} s",
            render(&mut rows)
        ))?;
    } else if volumes.is_some_and(|it| it.problems.is_empty()) {
        output::line("the snapshot has no local volume with backups")?;
    }
    if report.problems.is_empty() {
        output::line(match (&report.api_server, report.objects) {
            (None, 1..) => {
                "the snapshot loads and its objects decode, but no API server has read them"
            }
            _ => "the snapshot restores",
        })?;
    }
    kubeconfig.map_or(Ok(()), |path| {
        let path = path.display();
        output::line(&format!("the copy runs until you press Ctrl-C:\n  export KUBECONFIG={path}"))
    })
}
