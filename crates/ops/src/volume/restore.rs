//! Restores the files of one claim, or those that the volumes of a snapshot lack.

use futures::future::join_all;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_safeguards::volumes::{restores_files, skipped_claims, unknown_skipped_claims};
use k3sup_rs_volumes::{BackupChoice, Request, Restoration, RestoreOptions, RestoreResult};

use super::node::{self, NodeSession};
use super::placement::{self, HostVolumes, Placement};
use crate::Context;
use crate::operation::{Operation, OperationRequest, OperationSpec};
use crate::step_journal::StepJournal;

pub(crate) const WITHOUT_FILES: &str =
    "to continue without the files of volumes, add -e volume_restore=false";

/// A request to restore the files of one claim.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct VolumeRestoreRequest {
    /// The claim: `namespace/name`, or a unique name.
    pub claim: String,
    /// The ID of a backup, which may be another claim's. By default, the newest complete one.
    pub backup: Option<String>,
    /// The node in whose repository the backup is. By default, the volume's.
    pub from: Option<String>,
    /// Moves existing files aside. Otherwise they are a reason to refuse.
    pub overwrite: bool,
    /// Accepts a disk that is not mounted or becomes nearly full, and a directory with another claim's files.
    pub force: bool,
}

/// Restores the files of a claim that no pod uses. In check mode, the result is the plan.
pub async fn restore(
    context: &Context,
    request: &VolumeRestoreRequest,
) -> Result<Vec<Restoration>, Failure> {
    OperationRequest::new(context, OperationSpec::RESTORE_VOLUME, &context.inventory()?)
        .with_arguments([request.claim.as_str()])
        .run(async |operation| restore_claim(operation, request).await)
        .await
}

async fn restore_claim(
    operation: &Operation<'_>,
    request: &VolumeRestoreRequest,
) -> Result<Vec<Restoration>, Failure> {
    let (context, inventory) = (operation.context, &operation.envelope.inventory);
    let mut placement = Placement::observe(inventory, &context.connector(inventory)?).await?;
    let claim = placement.select(std::slice::from_ref(&request.claim))?.concat();
    // A claim that has opted out may have backups from before.
    placement.volumes.iter_mut().for_each(|it| it.is_excluded = false);
    let choice = request.backup.clone().map_or(BackupChoice::NewestByName, BackupChoice::Id);
    let mut files = FileRestore::new(context, inventory, choice);
    (files.hosts, files.from) = (placement.by_host(inventory), request.from.as_deref());
    if files.hosts.is_empty() {
        return Err(Failure::new(ExitCode::BadInput, format!("the node of {claim} is not in the inventory"))
            .hint("delete the claim, create it again on another node, and restore that with --from OLD_NODE"));
    }
    let options = &mut files.options;
    (options.overwrite, options.force, options.checks_pods) =
        (request.overwrite, request.force, !context.options.check);
    let plan = files.on_all_hosts(true).await?;
    if !plan.iter().any(is_restored) {
        return Err(if plan.iter().any(|it| it.result.has_files()) {
            let remedy = Remedy::again_with("--overwrite").which("moves them aside");
            let comparisons = plan.iter().filter_map(|it| it.comparison.as_ref());
            let message = comparisons
                .fold(format!("the volume of {claim} has files"), |text, it| {
                    format!("{text} ({it})")
                });
            Problem::new(message, remedy).nothing_changed().into()
        } else {
            Failure::new(ExitCode::BadInput, format!("the node of {claim} has no such backup"))
                .hint(format!("`k3sup-rs volume ls {claim}` lists its backups; --from names another node's repository"))
        });
    }
    if context.options.check {
        return Ok(plan);
    }
    let lines: Vec<_> = plan.iter().map(ToString::to_string).collect();
    operation.begin(&format!("The {}. Continue?", lines.join(", and the "))).await?;
    let mut journal = StepJournal::start(context, &operation.envelope.command_line, inventory)?;
    journal.end(files.on_all_hosts(false).await)
}

pub(crate) fn is_restored(restoration: &Restoration) -> bool {
    matches!(restoration.result, RestoreResult::Restored(_))
}

/// Returns whether the restore of a snapshot includes files.
pub(crate) fn includes_files(inventory: &Inventory) -> bool {
    super::is_enabled(inventory) && placement::hosts(inventory).any(|it| restores_files(&it.vars))
}

/// Refuses the names in `volume_restore_except` that `placement` does not have.
pub(crate) fn refuse_unknown_claims(
    inventory: &Inventory,
    placement: &Placement,
) -> Result<(), Failure> {
    let hosts = placement::hosts(inventory).map(|it| &it.vars);
    let unknown = unknown_skipped_claims(hosts, &placement.volumes);
    if unknown.is_empty() {
        return Ok(());
    }
    Err(Failure::new(ExitCode::BadInput, unknown.join("\n")).hint("correct or remove that name"))
}

/// Returns the backups that go with the snapshot that was `requested`. `latest` loses the least with the newest.
pub(crate) fn choice_for(requested: &str, created_unix_s: u64) -> BackupChoice {
    if requested == "latest" || created_unix_s == 0 {
        BackupChoice::Newest
    } else {
        BackupChoice::Nearest(created_unix_s)
    }
}

/// A restore of files on several hosts.
pub(crate) struct FileRestore<'a> {
    context: &'a Context,
    inventory: &'a Inventory,
    pub(crate) hosts: Vec<HostVolumes<'a>>,
    options: RestoreOptions,
    from: Option<&'a str>,
}

impl<'a> FileRestore<'a> {
    fn new(context: &'a Context, inventory: &'a Inventory, choice: BackupChoice) -> Self {
        let options = RestoreOptions { choice, ..RestoreOptions::default() };
        Self { context, inventory, hosts: Vec::new(), options, from: None }
    }

    /// Fills the missing and empty volumes of `placement`.
    pub(crate) fn of_missing(
        context: &'a Context,
        inventory: &'a Inventory,
        placement: &Placement,
        choice: BackupChoice,
    ) -> Self {
        let mut hosts = placement.by_host(inventory);
        hosts.retain(|it| restores_files(&it.host.vars));
        Self { hosts, ..Self::new(context, inventory, choice) }
    }

    /// Leaves the volumes without files alone, which needs neither restic nor a repository.
    pub(crate) fn skip_missing(&mut self) {
        let volumes = self.hosts.iter().flat_map(|it| &it.volumes);
        self.options.skipped = volumes.map(|it| it.claim.clone()).collect();
    }

    /// Fails if any host does.
    pub(crate) async fn on_all_hosts(&self, check: bool) -> Result<Vec<Restoration>, Failure> {
        Ok(self.on_each_host(check).await.into_iter().collect::<Result<Vec<_>, _>>()?.concat())
    }

    pub(crate) async fn on_each_host(&self, check: bool) -> Vec<Result<Vec<Restoration>, Failure>> {
        join_all(self.hosts.iter().map(|host| Box::pin(self.on_host(host, check)))).await
    }

    async fn on_host(
        &self,
        host: &HostVolumes<'_>,
        check: bool,
    ) -> Result<Vec<Restoration>, Failure> {
        let connector = self.context.connector(self.inventory)?;
        let mut session =
            NodeSession::open(self.inventory, &connector, host.host, &host.node).await?;
        if let Some(other) = self.from {
            session.config.environment = node::settings(host.host)?.environment(other);
        }
        let mut options = self.options.clone();
        options.check = check;
        // `volume restore` names its claim.
        if !matches!(options.choice, BackupChoice::NewestByName | BackupChoice::Id(_)) {
            options.skipped.extend(skipped_claims(&host.host.vars));
        }
        let request = Request::Restore(host.volumes.clone(), options);
        if check {
            return session.ask(&request).await;
        }
        session.install_restic().await?;
        session.perform(self.context, &request).await
    }
}
