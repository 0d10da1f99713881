//! `k3sup-rs snapshot`: manages a cluster's snapshots on its servers and in S3.

mod args;
mod contents;
pub(super) mod namespace;
mod rehearse;
mod show;

pub(crate) use args::{BundleKey, SnapshotAccessArgs};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_ops::snapshot::{
    self, FetchRequest, PruneRequest, PushRequest, SaveOutcome, SaveRequest, SaveTarget,
    VerifySelection,
};
pub(super) use show::event as show_event;

use super::options::SharedOptions as _;

/// Subcommands of `snapshot`.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Examples:
  k3sup-rs snapshot save -i inventory.yaml     on the leader, or the first available server
  k3sup-rs snapshot ls -i inventory.yaml       list all servers and S3 in one table
  k3sup-rs snapshot verify -i inventory.yaml   verify the newest in each location
  k3sup-rs snapshot show latest -i inventory.yaml   what it contains
  k3sup-rs snapshot diff latest -i inventory.yaml   what has changed since
  k3sup-rs snapshot rehearse -i inventory.yaml      prove that it restores
  k3sup-rs snapshot fetch latest -i inventory.yaml --file backup.age --recipient age1…
  k3sup-rs snapshot push backup.age -i inventory.yaml --identity key.txt
  k3sup-rs snapshot rm on-demand-server1-1755900000 -i inventory.yaml
  k3sup-rs snapshot prune --keep 5 -i inventory.yaml

To restore a snapshot, run `k3sup-rs restore latest`. `snapshot restore` is the same command.")]
pub(crate) enum Command {
    /// Take a snapshot now
    Save(args::Save),
    /// List the snapshots on all servers and in S3
    #[command(visible_alias = "list")]
    Ls(args::Ls),
    /// Delete snapshots from the servers and S3
    Rm(args::Rm),
    /// Delete the oldest scheduled snapshots of each server
    Prune(args::Prune),
    /// Download a snapshot as an encrypted bundle with everything a restore needs
    Fetch(args::Fetch),
    /// Upload a snapshot or bundle to a server
    Push(args::Push),
    /// Check the integrity of snapshots by reading them in full, as a restore would
    Verify(args::Verify),
    /// Show the Kubernetes objects in a snapshot
    Show(args::Show),
    /// Compare a snapshot with another one, or with the running cluster
    Diff(args::Diff),
    /// Prove that a snapshot restores, without touching the cluster
    Rehearse(args::Rehearse),
    /// The same as `k3sup-rs restore`
    #[command(hide = true)]
    Restore(Box<super::restore::Args>),
}

/// Runs a snapshot command.
pub(crate) async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Restore(args) => super::restore::run(*args).await,
        Command::Save(args) => save(args).await,
        Command::Ls(args) => {
            let list = snapshot::list(&args.common.context()).await?;
            show::list(&list, args.common.output)?;
            list.ensure_complete()
        }
        Command::Rm(args::Rm { names, how }) => {
            let outcome = snapshot::remove(&how.context(), &names, how.from.as_deref()).await?;
            show::removal(&outcome, how.common.output)
        }
        Command::Prune(args::Prune { keep, name, removal: how, review }) => {
            let request = PruneRequest { keep, name, from: how.from.clone() };
            let context = how.context().with_options(|options| review.apply(options));
            show::removal(&snapshot::prune(&context, &request).await?, how.common.output)
        }
        Command::Fetch(args::Fetch { name, common, file, from, key, plain }) => {
            let request = FetchRequest { name, file, from, key: (!plain).then(|| key.source()) };
            let fetched = snapshot::fetch(&common.context(), &request).await?;
            show::fetched(&request, &fetched, common.output)
        }
        Command::Push(args) => push(args).await,
        Command::Verify(args) => verify(args).await,
        Command::Show(args) => contents::show(args).await,
        Command::Diff(args) => contents::diff(args).await,
        Command::Rehearse(args) => rehearse::run(args).await,
    }
}

async fn save(args: args::Save) -> Result<(), Failure> {
    let target = match args.on {
        Some(server) => SaveTarget::Server(server),
        None if args.all => SaveTarget::All,
        None => SaveTarget::Any,
    };
    let context = args.common.locking_context(args.check, args.hold);
    match snapshot::save(&context, &SaveRequest { name: args.name, target }).await? {
        SaveOutcome::Planned { servers } => {
            show::planned_save(&servers, args.all, args.common.output)?;
            Err(would_change())
        }
        SaveOutcome::Saved(saved) => {
            for problem in saved.problems {
                super::output::error(&format!("warning: {problem}"));
            }
            Ok(())
        }
    }
}

async fn push(args: args::Push) -> Result<(), Failure> {
    let args::Push { file, common, to, name, key, check, lock: hold } = args;
    let request = PushRequest { file, to, name, key: key.source() };
    let outcome = snapshot::push(&common.locking_context(check, hold), &request).await?;
    if check {
        show::planned_push(&outcome, common.output)?;
        return Err(would_change());
    }
    Ok(())
}

async fn verify(args: args::Verify) -> Result<(), Failure> {
    let selection = if args.all {
        VerifySelection::All
    } else if args.names.is_empty() {
        VerifySelection::Newest
    } else {
        VerifySelection::Named(args.names)
    };
    let list = snapshot::verify(&args.common.context(), &selection, &args.key.source()).await?;
    show::list(&list, args.common.output)?;
    list.ensure_intact()?;
    list.ensure_complete()
}

/// Returns the silent failure that ends a check which found something to do.
fn would_change() -> Failure {
    Failure::new(ExitCode::WouldChange, "")
}
