//! Saves the plan of `up` for a review, and lets a later run apply it only if it still holds.
//!
//! The file has no instructions. That run checks again, and compares its own plan with the one that was read.

mod document;
mod steps;

use std::path::Path;
use std::sync::Arc;

use k3sup_rs_cluster::change_plan::list;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::fs::write_atomic;
use k3sup_rs_core::object_ref::ObjectRef;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_runner::RunSummary;
use k3sup_rs_runner::operator::owner;
use k3sup_rs_safeguards::envelope::{OperationRecord, Review, Reviewer};
use parking_lot::Mutex;

use self::document::{Document, Origin};
use self::steps::Steps;
use crate::audit::audit;
use crate::cluster_state::io_failure;
use crate::failures::bad_input;
use crate::journal::now_unix_s;
use crate::playbook_run::{PlaybookRun, Purpose, ensure_success};
use crate::snapshot::s3_checks;
use crate::{Context, up};

/// The number of differences that a refusal lists, and of the objects whose authors it looks up.
const DIFFERENCES_MAX: usize = 20;
const AUDITED_MAX: usize = 3;

/// What a check has shown, also if it has failed.
struct Check {
    review: Option<Review>,
    steps: Steps,
    result: Result<RunSummary, Failure>,
}

async fn check(context: &Context, inventory: &Inventory) -> Check {
    let context = &context.with_options(|options| (options.check, options.diff) = (true, true));
    let (review, steps) = (Arc::new(Mutex::new(None)), Arc::new(Mutex::new(Steps::default())));
    let slot = Arc::clone(&review);
    let reviewer: Reviewer = Arc::new(move |review| {
        *slot.lock() = Some(review);
        Ok(())
    });
    let run = PlaybookRun::new(up::PLAYBOOK, Purpose::Up).on(inventory.clone());
    let run = run.with_listener(Arc::clone(&steps) as _).with_reviewer(Some(reviewer));
    let result = Box::pin(run.run(context)).await;
    let result = result.and_then(|it| ensure_success(&it.summary, false).map(|()| it.summary));
    let (review, steps) = (review.lock().take(), std::mem::take(&mut *steps.lock()));
    Check { review, steps, result }
}

/// Checks the inventory, and writes the plan to `path`. Like any check, it fails if there are changes.
pub(crate) async fn save(
    context: &Context,
    inventory: &Inventory,
    path: &Path,
) -> Result<(), Failure> {
    let is_plan = |bytes: Vec<u8>| bytes.is_empty() || Document::is_one(&bytes);
    if path.exists() && !(path.is_file() && std::fs::read(path).is_ok_and(is_plan)) {
        return Err(bad_input(format!("{} exists, and is not a plan", path.display()))
            .hint("name another file"));
    }
    let context = &context.with_options(|options| options.check = true);
    Box::pin(s3_checks::before_up(context, inventory)).await?;
    let Check { review, steps, result } = check(context, inventory).await;
    let (summary, review) = (result?, review.unwrap_or_default());
    let origin = Origin {
        cluster: inventory.cluster_name.clone(),
        by: owner(),
        unix_s: now_unix_s(),
        commit: review.commit.clone(),
        last_operation: review.operations.last().map(|it| it.id.clone()),
    };
    let text = Document::new(origin, &review, &steps).to_markdown(&steps.warnings);
    write_atomic(path, text.as_bytes()).map_err(|error| io_failure(path, &error))?;
    let name = shell_words::quote(&path.to_string_lossy()).into_owned();
    context.progress(&format!(
        "\nThe plan is saved. To apply exactly that:\n  k3sup-rs up --plan {name} -i {}",
        context.options.quoted_inventories()
    ))?;
    ensure_success(&summary, true)
}

/// Fails unless the plan in `path` still holds. Returns the reviewer for the run that applies it, because the
/// cluster may change until that run has its lock.
pub(crate) async fn confirm(
    context: &Context,
    inventory: &Inventory,
    path: &Path,
) -> Result<Reviewer, Failure> {
    let saved = Document::read(path)?;
    if saved.origin.cluster != inventory.cluster_name {
        let (planned, given) = (&saved.origin.cluster, &inventory.cluster_name);
        return Err(bad_input(format!(
            "{} is a plan for the cluster {planned}, not {given}",
            path.display()
        ))
        .hint("name its inventory with -i"));
    }
    let Check { review, steps, result } = check(&context.silenced()?, inventory).await;
    let result = result.map_err(|failure| steps.explain(failure));
    let Some(review) = review else { return result.and(Err(refusal(&saved, &[], &[]))) };
    let mut differences = saved.differences(&review);
    if differences.is_empty() {
        result?;
        differences = saved.differing_steps(&steps);
    } else if let Err(failure @ Failure { code: ExitCode::Unreachable, .. }) = result {
        // The plan lacks a host that is down.
        return Err(failure);
    }
    if !differences.is_empty() {
        differences.truncate(DIFFERENCES_MAX);
        for object in saved.changed_objects(&review).take(AUDITED_MAX) {
            differences.extend(authors(context, &object.into(), &saved.origin).await);
        }
        return Err(refusal(&saved, &differences, &review.operations));
    }
    Ok(Arc::new(move |review| match saved.differences(&review).as_slice() {
        [] => Ok(()),
        differences => Err(refusal(&saved, differences, &review.operations)),
    }))
}

/// Describes the changes of `object` with other tools since the plan, as far as the audit logs have them.
async fn authors(context: &Context, object: &ObjectRef, origin: &Origin) -> Vec<String> {
    // This only adds detail to a refusal.
    let events = Box::pin(audit(context, object)).await.map_or_default(|history| history.events);
    let recent = events.into_iter().filter(|it| it.run.is_none() && it.time >= origin.time());
    let describe = |it: crate::audit::ObjectEvent| {
        format!("{} changed {object} at {} ({}, with {})", it.by, it.time, it.action, it.with)
    };
    recent.map(describe).take(DIFFERENCES_MAX).collect()
}

fn refusal(saved: &Document, differences: &[String], operations: &[OperationRecord]) -> Failure {
    let Origin { by, last_operation, .. } = &saved.origin;
    let is_later = |it: &&OperationRecord| Some(&it.id) != last_operation.as_ref();
    let mut later: Vec<_> =
        operations.iter().rev().take_while(is_later).take(DIFFERENCES_MAX).collect();
    later.reverse();
    let describe = |run: &OperationRecord| {
        let commit = run.commit.as_ref().map_or_default(|commit| format!(" from commit {commit}"));
        let changes = if run.changes.is_empty() {
            String::new()
        } else {
            format!(": {}", list(&run.changes))
        };
        format!(
            "{} ran `{}` at {}{commit}{changes}",
            run.by,
            run.command_line,
            document::time(run.started_unix_s)
        )
    };
    let heading = format!("the plan that {by} saved at {} no longer holds", saved.origin.time());
    let lines = [heading]
        .into_iter()
        .chain(differences.iter().cloned())
        .chain(later.into_iter().map(describe));
    // The file and the servers are not trusted with the terminal.
    let lines: Vec<String> = lines.map(|line| line.replace(char::is_control, " ")).collect();
    Failure::new(ExitCode::Locked, lines.join("\n"))
        .hint("nothing was changed; save a new plan with --save-plan, and review that")
}
