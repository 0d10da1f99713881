//! `k3sup-rs snapshot rehearse`.

use std::path::Path;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_node::node::host::StopSignals;
use serde::Serialize;

use super::args;
use crate::cli::output::{self, Format, render, table};
use crate::ops::snapshot::{self, Rehearsal, RehearsalReport, RehearsalRequest};

#[derive(Serialize)]
struct RehearsalOutput<'a> {
    #[serde(flatten)]
    report: &'a RehearsalReport,
    kubeconfig: Option<&'a Path>,
}

pub(super) async fn run(args: args::Rehearse) -> Result<(), Failure> {
    let args::Rehearse { snapshot, api_server, keep, content } = args;
    let (context, access, format) = content.into_parts();
    let request = RehearsalRequest { snapshot, access, api_server };
    // A signal must not leave the API server or the decrypted keys behind.
    let mut signals = StopSignals::new()?;
    let rehearsal = tokio::select! {
        rehearsal = snapshot::rehearse(&context, &request) => rehearsal?,
        () = signals.wait() => return Err(Failure::new(ExitCode::Interrupted, "interrupted")),
    };
    let shown = show(&rehearsal, keep, format);
    if keep && shown.is_ok() {
        signals.wait().await;
    }
    let verdict = rehearsal.report.ensure_restorable();
    rehearsal.stop().await;
    verdict.and(shown)
}

fn show(rehearsal: &Rehearsal, keep: bool, format: Format) -> Result<(), Failure> {
    let (report, kubeconfig) = (&rehearsal.report, rehearsal.kubeconfig().filter(|_| keep));
    for warning in &report.warnings {
        output::error(&format!("warning: {warning}"));
    }
    match format {
        Format::Json => output::json(&RehearsalOutput { report, kubeconfig })?,
        Format::Text => show_text(report, kubeconfig)?,
    }
    if keep && kubeconfig.is_none() {
        return Err(Failure::new(ExitCode::BadInput, "--keep needs an API server"));
    }
    Ok(())
}

fn show_text(report: &RehearsalReport, kubeconfig: Option<&Path>) -> Result<(), Failure> {
    if !report.kinds.is_empty() {
        let mut rows = table(["KIND", "STORED", "LISTED"]);
        for count in &report.kinds {
            rows.add_row([count.kind.clone(), count.stored.to_string(), count.listed.to_string()]);
        }
        output::line(&format!("\n{}\n", render(&mut rows)))?;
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
