//! Brings back the objects of one namespace from a snapshot, while the cluster runs.
//!
//! [`prepare`] changes nothing and returns the plan, which [`NamespaceRestore::execute`] carries out.
//! An interrupted restore is prepared and executed again.

mod execution;
mod search;
mod volumes;

use k3sup_rs_backup::namespace::{self, Action, Plan, Scope};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_kube::Client;

use crate::context::Context;
use crate::kubernetes;
use crate::operation::{OperationRequest, OperationSpec};
use crate::snapshot::reader::SnapshotReader;
use crate::snapshot::{SnapshotAccess, SnapshotOrigin};
use crate::volume::placement::Placement;
use crate::volume::restore::{FileRestore, choice_for};

/// The most reasons that a refusal lists.
const PROBLEMS_MAX: usize = 20;

/// A request to restore objects of a namespace.
#[derive(Clone, Debug, Default)]
pub struct NamespaceRequest {
    /// The name of a snapshot, the path of a snapshot or bundle, or an S3 URL. `latest` is the newest
    /// snapshot that has the objects.
    pub snapshot: String,
    /// The options for reading it.
    pub access: SnapshotAccess,
    /// The objects and their destination.
    pub scope: Scope,
}

/// A restore that is planned and has changed nothing yet.
pub struct NamespaceRestore<'a> {
    /// The snapshot that was chosen.
    pub snapshot: SnapshotOrigin,
    /// The steps.
    pub plan: Plan,
    context: &'a Context,
    request: &'a NamespaceRequest,
    inventory: Inventory,
    reader: SnapshotReader<'a>,
    client: Client,
    /// The volumes whose files are restored.
    volumes: Placement,
}

/// Reads the snapshot and the cluster, and plans the restore.
pub async fn prepare<'a>(
    context: &'a Context,
    request: &'a NamespaceRequest,
) -> Result<NamespaceRestore<'a>, Failure> {
    let scope = &request.scope;
    context.refuse_selection("a namespace is restored through the API, not on hosts")?;
    scope.validate().map_err(|reason| Failure::new(ExitCode::BadInput, reason))?;
    let inventory = context.inventory()?;
    if !kubernetes::is_enabled(&inventory) {
        let message = "the cluster does not run Kubernetes, so it has no namespaces";
        return Err(Failure::new(ExitCode::BadInput, message));
    }
    let mut reader = SnapshotReader::new(context, &request.access, &[&request.snapshot])?
        .with_inventory(&inventory);
    let unchanged = |failure: Failure| failure.hint("nothing was changed");
    let mut found = search::find(&mut reader, &request.snapshot, scope).await.map_err(unchanged)?;
    let client = kubernetes::connect(&inventory, &context.connector(&inventory)?).await?;
    let volumes = Box::pin(volumes::plan(context, &inventory, &client, request, &mut found))
        .await
        .map_err(unchanged)?;
    let live = namespace::observe(&client, &found.selection, scope).await.map_err(|error| {
        unchanged(Failure::new(
            ExitCode::Error,
            format!("cannot read the cluster's objects: {error}"),
        ))
    })?;
    let mut plan = namespace::plan(found.selection, &live, scope).map_err(|problems| {
        let (name, list) = (&found.origin.name, list_problems(&problems));
        let message = format!("cannot restore {} from {name}\n{list}", scope.namespace);
        let remedy =
            Remedy::manual("remove these obstacles, or leave their objects out with --exclude");
        Failure::from(Problem::new(message, remedy.then_again()).nothing_changed())
    })?;
    plan.notes.splice(..0, found.notes);
    Ok(NamespaceRestore {
        snapshot: found.origin,
        plan,
        context,
        request,
        inventory,
        reader,
        client,
        volumes,
    })
}

/// Returns the command-line options that select `scope` within its namespace.
fn options_of(scope: &Scope) -> Vec<String> {
    let Scope { namespace: _, into, only, exclude, overwrite, drop_unknown_fields, live } = scope;
    let mut options = Vec::from_iter(into.as_ref().map(|name| format!("--into={name}")));
    options.extend(only.iter().map(|selector| format!("--only={selector}")));
    options.extend(exclude.iter().map(|selector| format!("--exclude={selector}")));
    options.extend(live.then(|| "--live".to_owned()));
    options.extend(overwrite.then(|| "--overwrite".to_owned()));
    options.extend(drop_unknown_fields.then(|| "--drop-unknown-fields".to_owned()));
    options
}

fn list_problems(problems: &[String]) -> String {
    let mut lines: Vec<_> = problems.iter().take(PROBLEMS_MAX).cloned().collect();
    if problems.len() > PROBLEMS_MAX {
        lines.push(format!("and {} more", problems.len() - PROBLEMS_MAX));
    }
    lines.join("\n")
}

impl NamespaceRestore<'_> {
    /// Returns the claims whose files come from a backup.
    pub fn restored_claims(&self) -> Vec<&str> {
        self.volumes.volumes.iter().map(|it| it.claim.as_str()).collect()
    }

    /// Asks for confirmation, and carries out the plan under the cluster's lock. Each step is
    /// reported as a [`RestoreEvent::Notice`](super::RestoreEvent::Notice). Does nothing in check mode.
    pub async fn execute(&mut self) -> Result<(), Failure> {
        let Self { snapshot, plan, context, request, inventory, reader, client, volumes } = self;
        let Scope { namespace, .. } = &request.scope;
        let question = format!(
            "Restore {namespace} into namespace {} of cluster {}? Objects to create: {}, to overwrite: {}.",
            request.scope.target(),
            inventory.cluster_name,
            plan.count(Action::Create),
            plan.count(Action::Overwrite),
        );
        let target = request.scope.target();
        OperationRequest::new(context, OperationSpec::RESTORE_NAMESPACE, inventory)
            .about(namespace)
            .with_arguments(["--snapshot", &snapshot.name])
            .with_arguments(options_of(&request.scope).iter().map(String::as_str))
            .run(async |operation| {
                if context.options.check || !plan.has_changes() {
                    return Ok(());
                }
                let action = async |stores: &mut _, journal: &mut _| {
                    // No pod can start before its files exist, and a repeated run keeps them.
                    let choice = choice_for(&request.snapshot, snapshot.created_unix_s);
                    for restoration in FileRestore::of_missing(context, inventory, volumes, choice)
                        .on_all_hosts(false)
                        .await?
                    {
                        let message = &restoration.to_string();
                        context.observer().restore_event(&super::RestoreEvent::Notice {
                            kind: "volume",
                            message,
                        })?;
                    }
                    execution::Execution::new(operation, stores, journal, target)
                        .run(client, plan)
                        .await
                };
                reader.stores().await?.execute(operation, &question, action).await
            })
            .await
    }
}
