//! Prints the events and results of snapshot operations as text or JSON. A snapshot's `place` is
//! the name of the server that has it, or `s3`.

use k3sup_rs_core::error::Failure;
use k3sup_rs_ops::journal::now_unix_s;
use k3sup_rs_ops::snapshot::{
    FetchRequest, PushOutcome, RemoveOutcome, SnapshotEvent, SnapshotList, StoredSnapshot,
    describe_saved,
};
use serde_json::{Value as Json, json};

use crate::cli::output::{self, Format, age, bytes, render, table};

/// Prints the progress of a snapshot operation.
pub(in crate::cli) fn event(event: &SnapshotEvent<'_>, format: Format) -> Result<(), Failure> {
    match (*event, format) {
        (SnapshotEvent::Saved { snapshots, .. }, Format::Text) => {
            snapshots.iter().try_for_each(|saved| {
                output::line(&format!("{}: {}", saved.place, describe_saved(&saved.view)))
            })
        }
        (SnapshotEvent::Saved { snapshots, problems }, Format::Json) => {
            let views: Vec<_> = snapshots.iter().map(|saved| &saved.view).collect();
            output::json(&json!({ "snapshots": views, "problems": problems }))
        }
        (SnapshotEvent::Pushed(pushed), _) => {
            let PushOutcome { server, snapshot, uploaded, .. } = pushed;
            let text = if *uploaded {
                format!("{server}: {}, verified", pushed.describe())
            } else {
                format!("{server} already has {}", pushed.describe())
            };
            print(
                format,
                &text,
                &json!({ "where": server, "sent": uploaded, "snapshot": snapshot }),
            )
        }
        (SnapshotEvent::RemovalPlanned { snapshots, check }, Format::Text) => {
            let action = if check { "would remove" } else { "to remove" };
            snapshots.iter().try_for_each(|stored| {
                output::line(&format!("{action}: {} on {}", stored.view.name, stored.place))
            })
        }
        (SnapshotEvent::Removed(stored), Format::Text) => {
            output::line(&format!("removed {} on {}", stored.view.name, stored.place))
        }
        (SnapshotEvent::RemovalFinished { removed, problems }, Format::Json) => {
            output::json(&json!({ "removed": removed, "problems": problems }))
        }
        _ => Ok(()),
    }
}

pub(super) fn planned_save(servers: &[String], all: bool, format: Format) -> Result<(), Failure> {
    let quantity = if all { "each of" } else { "the first available of" };
    let text = format!("would take a snapshot on {quantity}: {}", servers.join(", "));
    print(format, &text, &json!({ "would_save_on": servers, "all": all }))
}

pub(super) fn planned_push(planned: &PushOutcome, format: Format) -> Result<(), Failure> {
    let PushOutcome { server, name, snapshot, .. } = planned;
    let text = format!("would upload {} to {server}", planned.describe());
    print(format, &text, &json!({ "would_push": name, "to": server, "snapshot": snapshot }))
}

/// Prints what the events of a removal have not shown. A planned removal ends with exit code 7.
pub(super) fn removal(outcome: &RemoveOutcome, format: Format) -> Result<(), Failure> {
    match outcome {
        RemoveOutcome::NothingToRemove { problems } => {
            print(format, "nothing to remove", &json!({ "removed": [], "problems": problems }))
        }
        RemoveOutcome::Planned(SnapshotList { snapshots, problems }) => {
            if format == Format::Json {
                output::json(&json!({ "would_remove": snapshots, "problems": problems }))?;
            }
            Err(super::would_change())
        }
        RemoveOutcome::Removed(_) => Ok(()),
    }
}

pub(super) fn fetched(
    request: &FetchRequest,
    fetched: &StoredSnapshot,
    format: Format,
) -> Result<(), Failure> {
    let StoredSnapshot { place: location, view } = fetched;
    let is_bundle = request.key.is_some();
    let text = format!(
        "{} from {location}: verified, revision {}, {}\n{} {}",
        view.name,
        view.revision,
        bytes(view.bytes),
        if is_bundle { "the bundle is in" } else { "the snapshot is in" },
        request.file.display()
    );
    let value =
        json!({ "where": location, "file": request.file, "bundle": is_bundle, "snapshot": view });
    print(format, &text, &value)
}

pub(super) fn list(list: &SnapshotList, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json => output::json(list),
        Format::Text => output::line(&text(&list.snapshots, now_unix_s())),
    }
}

fn print(format: Format, text: &str, value: &Json) -> Result<(), Failure> {
    match format {
        Format::Text => output::line(text),
        Format::Json => output::json(value),
    }
}

/// Renders the snapshot table.
fn text(snapshots: &[StoredSnapshot], now_unix_s: u64) -> String {
    let mut rows = table(["NAME", "WHERE", "SIZE", "AGE", "REVISION", "CLUSTER", "VERIFIED"]);
    for StoredSnapshot { place: location, view } in snapshots {
        let known = |known: bool, text: String| if known { text } else { "-".to_owned() };
        let verified = match (&view.problem, view.verified_unix_s) {
            (Some(problem), _) => format!("WRONG: {problem}"),
            (None, Some(time)) => format!("{} ago", age(now_unix_s.saturating_sub(time))),
            (None, None) => "NO".to_owned(),
        };
        rows.add_row([
            view.name.clone(),
            location.clone(),
            bytes(view.bytes),
            known(view.created_unix_s > 0, age(now_unix_s.saturating_sub(view.created_unix_s))),
            known(view.revision > 0, view.revision.to_string()),
            known(!view.cluster_id.is_empty(), view.cluster_id.clone()),
            verified,
        ]);
    }
    render(&mut rows)
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::snapshots::SnapshotView;

    use super::*;

    fn found(location: &str, name: &str, created_unix_s: u64) -> StoredSnapshot {
        let view = SnapshotView {
            name: name.to_owned(),
            created_unix_s,
            bytes: 2048,
            ..SnapshotView::default()
        };
        StoredSnapshot { place: location.to_owned(), view }
    }

    #[test]
    fn table_shows_known_fields_and_dashes_for_the_rest() {
        let mut good = found("server1", "a-server1-100", 100);
        good.view.revision = 7;
        good.view.cluster_id = "c1".to_owned();
        good.view.verified_unix_s = Some(100);
        let mut bad = found("s3", "a-server2-160", 160);
        bad.view.problem = Some("it is cut off".to_owned());
        let shown = text(&[good, bad, found("server2", "b-server2-190", 190)], 200);
        let expected = "\
NAME            WHERE     SIZE      AGE    REVISION   CLUSTER   VERIFIED
a-server1-100   server1   2.0 KiB   100s   7          c1        100s ago
a-server2-160   s3        2.0 KiB   40s    -          -         WRONG: it is cut off
b-server2-190   server2   2.0 KiB   10s    -          -         NO";
        assert_eq!(shown, expected);
    }
}
