//! `k3sup-rs snapshot show` and `k3sup-rs snapshot diff`.

use k3sup_rs_backup::StoredObject;
use k3sup_rs_backup::diff::{Change, DiffOptions, FieldChange};
use k3sup_rs_backup::summary::{Summary, Usage};
use k3sup_rs_core::error::Failure;
use k3sup_rs_ops::snapshot::{
    self, DiffRequest, ShowRequest, SnapshotContent, SnapshotDiff, SnapshotOrigin,
};
use k3sup_rs_terminal::escape::printable;
use serde::Serialize;
use serde_json::Value as Json;

use super::args;
use crate::cli::output::{self, Format, bytes, render, table};

/// The JSON document of `snapshot show`.
#[derive(Serialize)]
struct ShowOutput<'a> {
    snapshot: &'a SnapshotOrigin,
    #[serde(flatten)]
    summary: Option<&'a Summary>,
    #[serde(skip_serializing_if = "Option::is_none")]
    objects: Option<&'a [StoredObject]>,
}

pub(super) async fn show(args: args::Show) -> Result<(), Failure> {
    let args::Show { snapshot, selector, namespace, reveals_secrets: show_secrets, content } = args;
    let (context, access, format) = content.into_parts();
    let request = ShowRequest { snapshot, access, namespace, selector, show_secrets };
    let (origin, content) = snapshot::show(&context, &request).await?;
    let document = ShowOutput { snapshot: &origin, summary: None, objects: None };
    match (content, format) {
        (SnapshotContent::Summary(summary), Format::Json) => {
            output::json(&ShowOutput { summary: Some(&summary), ..document })
        }
        (SnapshotContent::List(objects), Format::Json) => {
            output::json(&ShowOutput { objects: Some(&objects), ..document })
        }
        (SnapshotContent::Object(object), Format::Json) => output::json(&object),
        (SnapshotContent::Summary(summary), Format::Text) => {
            print(&summary_text(&origin, &summary))
        }
        (SnapshotContent::List(objects), Format::Text) => print(&list_text(&objects)),
        (SnapshotContent::Object(mut object), Format::Text) => {
            // kubectl hides them too.
            if let Some(metadata) = object.get_mut("metadata").and_then(Json::as_object_mut) {
                metadata.shift_remove("managedFields");
            }
            print(k3sup_rs_kube::manifests::to_yaml(&object).trim_end_matches('\n'))
        }
    }
}

/// Prints text from a snapshot, in which not even colours may reach the terminal.
pub(super) fn print(text: &str) -> Result<(), Failure> {
    output::line(&printable(text, false))
}

fn summary_text(origin: &SnapshotOrigin, summary: &Summary) -> String {
    let section = |heading: &str, unit: &str, unnamed: &str, usages: &[Usage]| {
        let mut rows = table([heading, unit, "SIZE"]);
        for Usage { name, count, bytes: size } in usages {
            let name = if name.is_empty() { unnamed } else { name };
            rows.add_row([name.to_owned(), count.to_string(), bytes(*size)]);
        }
        (!usages.is_empty()).then(|| render(&mut rows))
    };
    let sections = [
        Some(origin.to_string()),
        section("KIND", "OBJECTS", "", &summary.kinds),
        section("NAMESPACE", "OBJECTS", "(cluster-scoped)", &summary.namespaces),
        section("OTHER KEYS", "KEYS", "(no prefix)", &summary.other_keys),
    ];
    sections.into_iter().flatten().collect::<Vec<_>>().join("\n\n")
}

fn list_text(objects: &[StoredObject]) -> String {
    let mut rows = table(["KIND", "NAMESPACE", "NAME", "SIZE"]);
    for StoredObject { kind, namespace, name, bytes: size, .. } in objects {
        let namespace = if namespace.is_empty() { "-" } else { namespace };
        rows.add_row([kind.to_string(), namespace.to_owned(), name.clone(), bytes(*size)]);
    }
    render(&mut rows)
}

pub(super) async fn diff(args: args::Diff) -> Result<(), Failure> {
    let args::Diff { before, after, namespace, only, fields, all, show_secrets, content } = args;
    let (context, access, format) = content.into_parts();
    let options = DiffOptions { namespace, selector: only, all, fields, show_secrets };
    let diff = snapshot::diff(&context, &DiffRequest { before, after, access, options }).await?;
    match format {
        Format::Json => output::json(&diff),
        Format::Text => print(&diff_text(&diff)),
    }
}

fn diff_text(SnapshotDiff { before, after, after_revision, diff }: &SnapshotDiff) -> String {
    let after = after.as_ref().map_or_else(
        || format!("the running cluster: revision {after_revision}"),
        ToString::to_string,
    );
    let mut lines = vec![format!("from {before}"), format!("to   {after}"), String::new()];
    let verb = |change| match change {
        Change::Added => "added  ",
        Change::Removed => "removed",
        Change::Changed => "changed",
    };
    let value = |value: &Option<Json>| value.as_ref().map_or("(none)".to_owned(), Json::to_string);
    for object in &diff.objects {
        lines.push(format!("{}  {}", verb(object.change), object.object));
        lines.extend(
            object.problem.iter().map(|it| format!("    only its bytes were compared: {it}")),
        );
        lines.extend(object.fields.iter().map(|FieldChange { path, before, after }| {
            format!("    {path}: {} -> {}", value(before), value(after))
        }));
    }
    lines.extend(diff.other_keys.iter().map(|it| format!("{}  key {}", verb(it.change), it.key)));
    let [added, removed, changed] =
        [Change::Added, Change::Removed, Change::Changed].map(|it| diff.count(it));
    lines.push(format!("{added} added, {removed} removed, {changed} changed"));
    lines.join("\n")
}
