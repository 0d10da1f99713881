//! `k3sup-rs volume`: lists, backs up and restores the files of local volumes.

use std::path::PathBuf;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_ops::journal::now_unix_s;
use k3sup_rs_ops::units;
use k3sup_rs_ops::volume::{
    self, Backup, BackupRequest, VolumeFetchRequest, VolumeList, VolumeReport, VolumeRestoreRequest,
};
use k3sup_rs_terminal::table::{render, table};

use super::options::{ReviewArgs, SharedOptions as _};
use super::output::{self, Format};
use super::target::Target;

#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Examples:
  k3sup-rs volume ls                              each claim with its last backup
  k3sup-rs volume backup                          back up all volumes now
  k3sup-rs volume restore shop/data --overwrite   return one claim to its last backup

`volume_backup` in the inventory turns backups on. See docs/operations/volumes.md.")]
pub(super) enum Command {
    /// List the claims with their last backups, or all backups of some claims
    #[command(
        visible_alias = "list",
        after_help = "\
Examples:
  k3sup-rs volume ls
  k3sup-rs volume ls shop/data   all backups of one claim"
    )]
    Ls(ClaimArgs),
    /// Back up volumes now, and save a snapshot with their claims
    #[command(after_help = "\
Examples:
  k3sup-rs volume backup
  k3sup-rs volume backup shop/data --force     the volume was emptied on purpose
  k3sup-rs volume backup shop/data --release   its earlier files are no longer needed")]
    Backup(BackupArgs),
    /// Restore the files of one claim, whose pods must be stopped
    #[command(after_help = "\
Examples:
  k3sup-rs volume restore shop/data                                 fill an empty volume
  k3sup-rs volume restore shop/data --backup 4f2a91c0 --overwrite   move the current files aside
  k3sup-rs volume restore shop/data --from agent2                   the claim was on that node")]
    Restore(RestoreArgs),
    /// Copy one file or directory from a backup to this machine, while the application keeps running
    #[command(after_help = "\
Examples:
  k3sup-rs volume fetch shop/data uploads/logo.png
  k3sup-rs volume fetch shop/data uploads --backup 4f2a91c0 --to old-uploads")]
    Fetch(FetchArgs),
    /// Print the variables with which plain restic opens a node's repository, including secrets
    #[command(after_help = "\
Examples:
  k3sup-rs volume env agent1   pass the output to `eval`, and run `restic snapshots`")]
    Env {
        /// The node
        node: String,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(Debug, clap::Args)]
pub(super) struct ClaimArgs {
    /// Claims, as NAMESPACE/NAME or a unique NAME [default: all]
    claims: Vec<String>,
    #[command(flatten)]
    target: Target,
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    output: Format,
}

#[derive(Debug, clap::Args)]
pub(super) struct BackupArgs {
    #[command(flatten)]
    selection: ClaimArgs,
    /// Accept a volume that has become empty or is on another disk, and replace a lost repository
    #[arg(long)]
    force: bool,
    /// Let the backups from before a volume was emptied or shrank expire
    #[arg(long, requires = "claims")]
    release: bool,
    /// First read all data in the repositories, to find damage
    #[arg(long)]
    verify: bool,
    /// Do not save a snapshot
    #[arg(long)]
    no_snapshot: bool,
    #[command(flatten)]
    review: ReviewArgs,
    /// Take the cluster lock even if another operator holds it
    #[arg(long)]
    break_lock: bool,
}

#[derive(Debug, clap::Args)]
pub(super) struct RestoreArgs {
    /// The claim, as NAMESPACE/NAME or a unique NAME
    claim: String,
    #[command(flatten)]
    target: Target,
    /// The backup, which may be another claim's [default: the newest complete one]
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Take the backup from this node's repository
    #[arg(long, value_name = "NODE")]
    from: Option<String>,
    /// Move the volume's current files aside
    #[arg(long)]
    overwrite: bool,
    /// Continue if the volume's disk is not mounted or becomes nearly full, or if other claims share its directory
    #[arg(long)]
    force: bool,
    /// Only show the backup that would be restored, and exit with 7
    #[arg(long, short = 'C')]
    check: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Take the cluster lock even if another operator holds it
    #[arg(long)]
    break_lock: bool,
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    output: Format,
}

#[derive(Debug, clap::Args)]
pub(super) struct FetchArgs {
    /// The claim, as NAMESPACE/NAME or a unique NAME
    claim: String,
    /// The file or directory, from the volume's root
    path: String,
    /// The backup [default: the newest complete one]
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// The path of the copy, which must not exist, or the directory for it [default: the working directory]
    #[arg(long, value_name = "PATH")]
    to: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

pub(super) async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Ls(args) => {
            let list =
                Box::pin(volume::list(&args.target.context(args.output), &args.claims)).await?;
            show(&list, args.output, !args.claims.is_empty())
        }
        Command::Backup(args) => Box::pin(backup(args)).await,
        Command::Restore(args) => Box::pin(restore(args)).await,
        Command::Fetch(FetchArgs { claim, path, backup, to, target }) => {
            let mut request = VolumeFetchRequest::default();
            (request.claim, request.path, request.backup, request.destination) =
                (claim, path, backup, to);
            let (copy, backup) =
                Box::pin(volume::fetch(&target.context(Format::Text), &request)).await?;
            output::line(&format!("saved {} from the backup {backup}", copy.display()))
        }
        Command::Env { node, target } => {
            let variables = volume::environment(&target.context(Format::Text), &node)?;
            variables.iter().try_for_each(|(name, value)| {
                output::line(&format!(
                    "export {}={}",
                    shell_words::quote(name),
                    shell_words::quote(value.expose())
                ))
            })
        }
    }
}

async fn backup(args: BackupArgs) -> Result<(), Failure> {
    let ClaimArgs { claims, target, output } = args.selection;
    let mut context = target.context(output);
    args.review.apply(&mut context.options);
    context.options.break_lock = args.break_lock;
    let mut request = BackupRequest::default();
    (request.claims, request.force, request.saves_snapshot) =
        (claims, args.force, !args.no_snapshot);
    (request.release, request.verify) = (args.release, args.verify);
    let list = volume::backup(&context, &request).await?;
    show(&list, output, false)?;
    if list.problems.is_empty() && list.volumes.iter().all(|it| it.failure.is_none()) {
        return Ok(());
    }
    Err(Failure::new(ExitCode::HostFailed, "the backup has failed in part or in whole: see above"))
}

async fn restore(args: RestoreArgs) -> Result<(), Failure> {
    let mut context = args.target.context(args.output);
    let options = &mut context.options;
    (options.check, options.assume_yes, options.break_lock) =
        (args.check, args.yes, args.break_lock);
    let mut request = VolumeRestoreRequest::default();
    (request.claim, request.backup, request.from) = (args.claim, args.backup, args.from);
    (request.overwrite, request.force) = (args.overwrite, args.force);
    let restorations = volume::restore(&context, &request).await?;
    match args.output {
        Format::Json => output::json(&restorations)?,
        Format::Text => {
            let prefix = if args.check { "" } else { "done: " };
            restorations.iter().try_for_each(|it| output::line(&format!("{prefix}{it}")))?;
            if request.backup.is_some() && !args.check {
                output::error(&format!(
                    "note: a later restore takes the newest backup; run `k3sup-rs volume backup {}` to make that these files",
                    request.claim
                ));
            }
        }
    }
    if args.check {
        Err(Failure::new(ExitCode::WouldChange, "a run would change something"))
    } else {
        Ok(())
    }
}

fn show(list: &VolumeList, format: Format, shows_history: bool) -> Result<(), Failure> {
    if format == Format::Json {
        return output::json(list);
    }
    let mut rows = table(["CLAIM", "NODE", "BACKUP", "AGE", "FILES", "SIZE", "NOTE"]);
    for volume in list.volumes.iter().chain(&list.unclaimed) {
        if shows_history && !volume.backups.is_empty() {
            rows.add_rows(volume.backups.iter().map(|it| row(volume, Some(it))));
        } else {
            rows.add_row(row(volume, volume.last.as_ref()));
        }
    }
    output::line(&if list.volumes.is_empty() && list.unclaimed.is_empty() {
        "no volumes".to_owned()
    } else {
        render(&mut rows)
    })?;
    for volume in &list.volumes {
        for text in volume.describe_problems() {
            output::error(&format!("warning: {}: {text}", volume.claim));
        }
    }
    for problem in &list.problems {
        output::error(&format!("warning: {problem}"));
    }
    Ok(())
}

fn row(volume: &VolumeReport, backup: Option<&Backup>) -> [String; 7] {
    let cell = |text: fn(&Backup) -> String| backup.map_or_else(|| "-".to_owned(), text);
    let note = match (backup, &volume.last) {
        (Some(it), _) if !it.is_complete => "INCOMPLETE",
        (Some(it), Some(last)) if last.holds.contains(&it.id) => "held",
        (Some(it), Some(last)) if it.cluster != last.cluster => {
            &format!("of cluster {}", it.cluster)
        }
        (Some(it), _) if it.has_dump => "with dump",
        (Some(_), _) => "live copy",
        (None, _) => "",
    };
    [
        volume.claim.clone(),
        volume.node.clone().unwrap_or_else(|| "-".to_owned()),
        cell(|it| it.id.clone()),
        cell(|it| units::age(now_unix_s().saturating_sub(it.created_unix_s))),
        cell(|it| it.files.to_string()),
        cell(|it| units::bytes(it.bytes)),
        volume.uncovered.unwrap_or(note).to_owned(),
    ]
}
