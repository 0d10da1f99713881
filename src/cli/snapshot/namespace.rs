//! `k3sup-rs restore --namespace`.

use std::collections::BTreeMap;

use k3sup_rs_backup::Selector;
use k3sup_rs_backup::namespace::{Action, Plan, Scope, keeps_edits};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_ops::Context;
use k3sup_rs_ops::restore::namespace::{NamespaceRequest, NamespaceRestore, prepare};
use serde_json::json;

use super::contents::print;
use super::{BundleKey, SnapshotAccessArgs};
use crate::cli::output::{self, Format};
use crate::cli::playbook::RunArgs;

/// The options of `restore` that bring back objects of one namespace.
#[derive(Debug, Default, clap::Args)]
#[command(group = clap::ArgGroup::new("namespace_options")
    .args(["only", "exclude", "into", "overwrite", "drop_unknown_fields", "from", "encryption_config"])
    .multiple(true)
    .requires("namespace")
    .conflicts_with_all(["resume", "rollback", "to", "leave_out"]))]
pub(crate) struct NamespaceArgs {
    /// Recreate only the objects of this namespace, while the cluster runs. `latest` is then the
    /// newest snapshot that has them
    #[arg(long, short, conflicts_with_all = ["resume", "rollback", "to", "leave_out"])]
    namespace: Option<String>,
    /// Restore only this kind or object of the namespace; may be repeated
    #[arg(long, value_name = "KIND[/NAME]", value_delimiter = ',')]
    only: Vec<Selector>,
    /// Do not restore this kind or object of the namespace; may be repeated
    #[arg(long, value_name = "KIND[/NAME]", value_delimiter = ',')]
    exclude: Vec<Selector>,
    /// Create the objects in this namespace instead
    #[arg(long, value_name = "OTHER")]
    into: Option<String>,
    /// Start the copy's workloads and keep its routes, although it may then take the original's
    /// requests and jobs
    #[arg(long, requires = "into")]
    live: bool,
    /// Replace existing objects that differ from the snapshot
    #[arg(long)]
    overwrite: bool,
    /// Restore objects of a newer Kubernetes without the fields that k3sup-rs does not know
    #[arg(long)]
    drop_unknown_fields: bool,
    #[command(flatten)]
    access: SnapshotAccessArgs,
}

impl NamespaceArgs {
    pub(in crate::cli) fn is_given(&self) -> bool {
        self.namespace.is_some()
    }

    /// Refuses `--token-file` in a full restore. The parser would only ask for `--namespace`, which restores much less.
    pub(in crate::cli) fn refuse_token_file(&self) -> Result<(), Failure> {
        if self.access.token_file.is_none() {
            return Ok(());
        }
        Err(Failure::new(ExitCode::BadInput, "--token-file works only with --namespace").hint(
            "to restore the whole cluster, write `token: TOKEN` into a file, and pass `-e @FILE`",
        ))
    }

    pub(in crate::cli) async fn restore(
        self,
        snapshot: String,
        key: BundleKey,
        run: &RunArgs,
        context: &Context,
    ) -> Result<(), Failure> {
        let Self { namespace, only, exclude, into, live, overwrite, drop_unknown_fields, access } =
            self;
        output::warn_unused("--namespace; use `snapshot diff --fields`", [("--diff", run.diff)]);
        let namespace = namespace.unwrap_or_default();
        let scope = Scope { namespace, into, only, exclude, overwrite, drop_unknown_fields, live };
        let request = NamespaceRequest { snapshot, access: access.with_key(key), scope };
        let mut restore = prepare(context, &request).await?;
        show_plan(&restore, &request.scope, run.output)?;
        let has_changes = restore.plan.has_changes();
        if has_changes && run.check {
            return Err(Failure::new(ExitCode::WouldChange, "a run would change something"));
        }
        restore.execute().await?;
        let files = match restore.restored_claims().join(", ").as_str() {
            "" => "; no files of volumes were copied".to_owned(),
            claims => format!(", with the files of {claims}"),
        };
        match run.output {
            Format::Json => Ok(()),
            Format::Text
                if has_changes && request.scope.target() != request.scope.namespace && !live =>
            {
                output::line(&format!(
                    "done: the copy is in {}{files}\nIt runs no pods and has no routes. To start it, scale \
                 its workloads, or repeat this command with --live --overwrite",
                    request.scope.target()
                ))
            }
            Format::Text if has_changes => output::line(&format!(
                "done: the objects are back in {}{files}",
                request.scope.target()
            )),
            Format::Text if keeps_edits(&restore.plan) => output::line(
                "nothing to do: all objects exist; to replace the objects that differ, add --overwrite",
            ),
            Format::Text => output::line(
                "nothing to do: all objects exist, and the snapshot would not change them; to undo \
                 an earlier edit or deletion, name an older snapshot from `k3sup-rs snapshot ls`",
            ),
        }
    }
}

fn show_plan(restore: &NamespaceRestore<'_>, scope: &Scope, format: Format) -> Result<(), Failure> {
    let Plan { steps, left_out, notes } = &restore.plan;
    if format == Format::Json {
        return output::json(&json!({
            "snapshot": restore.snapshot,
            "namespace": scope.namespace,
            "into": scope.target(),
            "notes": notes,
            "steps": steps,
            "left_out": left_out,
        }));
    }
    let mut lines = vec![restore.snapshot.to_string()];
    lines.extend_from_slice(notes);
    lines.push("\nPlan:".to_owned());
    for step in steps {
        let action = match step.action {
            Action::Create => "create",
            Action::Overwrite => "overwrite",
            Action::Rebind => "rebind",
            Action::Finish => "finish",
            Action::Keep => "keep",
        };
        let separator = if step.notes.is_empty() { "" } else { ": " };
        lines.push(format!("  {action:<9}  {}{separator}{}", step.object, step.notes.join("; ")));
    }
    let mut reasons = BTreeMap::<_, BTreeMap<_, usize>>::new();
    for object in left_out {
        *reasons.entry(object.reason).or_default().entry(&object.object.kind).or_default() += 1;
    }
    for (reason, kinds) in reasons {
        let counts: Vec<_> = kinds.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        lines.push(format!("  leave out  {}: {reason}", counts.join(", ")));
    }
    print(&lines.join("\n"))
}
