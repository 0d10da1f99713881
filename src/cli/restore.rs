//! `k3sup-rs restore` and `k3sup-rs recover`.

use k3sup_rs_cluster::fence::FenceOperation;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::risk::Risk;
use k3sup_rs_ops::restore::{self, RecoverRequest, RestoreEvent, RestoreOutcome, RestoreRequest};
use serde_json::json;

use super::options::{ReviewArgs, SafetySnapshotArgs};
use super::output::{self, Format};
use super::playbook::RunArgs;
use super::snapshot::BundleKey;
pub(crate) use super::snapshot::namespace::NamespaceArgs;

const INSTEAD_OF_OPERAND: [&str; 3] = ["snapshot", "resume", "rollback"];

/// Arguments of `restore`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs restore latest --namespace shop         only one namespace; stops nothing
  k3sup-rs restore latest -n shop --only secret/db
  k3sup-rs restore latest                          the newest on any server or in S3
  k3sup-rs restore --snapshot on-demand-server1-1790000000
  k3sup-rs restore ./snapshot.db                   a local file
  k3sup-rs restore backup.age --identity key.txt   a bundle from `snapshot fetch`
  k3sup-rs restore s3://bucket/folder/on-demand-server1-1790000000
  k3sup-rs restore latest --check                  only run the checks and show the plan
  k3sup-rs restore --resume                        resume an interrupted restore
  k3sup-rs restore --rollback                      roll back the last restore

Without --namespace, the whole cluster returns to the snapshot. All checks run while it is still up.
Then every server is fenced and stopped, one is restored, and the others join it with an empty
store. Old data is moved aside on each server (server/db/etcd-old-*) and never deleted.")]
#[command(mut_arg("limit", crate::cli::options::hide_refused))]
pub(crate) struct Args {
    /// Snapshot to restore: `latest`, the name of one on a server or in S3, a local snapshot or
    /// bundle file, or `s3://BUCKET/FOLDER/NAME`
    #[arg(value_name = "SNAPSHOT", required_unless_present_any = INSTEAD_OF_OPERAND, conflicts_with_all = INSTEAD_OF_OPERAND)]
    operand: Option<String>,
    /// Snapshot to restore, like the argument SNAPSHOT
    #[arg(long, short, value_name = "NAME")]
    pub(crate) snapshot: Option<String>,
    /// Server to restore first, and the only server that is searched for SNAPSHOT [default: the one that has the snapshot, otherwise the first server]
    #[arg(long, value_name = "SERVER")]
    pub(crate) to: Option<String>,
    /// Continue without this unreachable server; may be repeated
    #[arg(long, value_name = "SERVER", value_delimiter = ',')]
    pub(crate) leave_out: Vec<String>,
    /// Resume an interrupted restore, and rejoin servers that came back with old data
    #[arg(long, conflicts_with_all = ["snapshot", "rollback", "to", "identity", "passphrase_file"])]
    pub(crate) resume: bool,
    /// Roll back to the data from before the last restore
    #[arg(long, conflicts_with_all = ["snapshot", "to", "identity", "passphrase_file"])]
    pub(crate) rollback: bool,
    /// Options for restoring one namespace
    #[command(flatten)]
    pub(crate) objects: NamespaceArgs,
    /// Bundle decryption options
    #[command(flatten)]
    pub(crate) key: BundleKey,
    /// Run options
    #[command(flatten)]
    pub(crate) run: RunArgs,
    #[command(flatten)]
    review: ReviewArgs,
    #[command(flatten)]
    safety: SafetySnapshotArgs,
    /// Restore a K3s snapshot from before `certificate rotate-ca`, whose CAs then count again
    #[arg(long)]
    allow_old_cas: bool,
    /// Restore K3s onto other servers than those that have saved the snapshots in its S3 folder
    #[arg(long)]
    allow_shared_folder: bool,
}

/// Arguments of `recover`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs recover --check                       show which server is kept and what may be lost
  k3sup-rs recover                               ask for confirmation, then recover
  k3sup-rs recover --leave-out server2,server3   two of three servers are permanently lost

Use this command when a cluster has permanently lost quorum. The server with the most recent log
becomes the first member of a new cluster, and the others join it. If the command is interrupted,
run it again.")]
#[command(mut_arg("limit", crate::cli::options::hide_refused))]
pub(crate) struct RecoverArgs {
    /// Continue without this unreachable server; may be repeated
    #[arg(long, value_name = "SERVER", value_delimiter = ',')]
    pub(crate) leave_out: Vec<String>,
    /// Keep this server's data instead of that of the server with the most recent log
    #[arg(long, value_name = "SERVER")]
    pub(crate) from: Option<String>,
    /// Run options
    #[command(flatten)]
    pub(crate) run: RunArgs,
    #[command(flatten)]
    review: ReviewArgs,
}

/// Runs `k3sup-rs restore`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let snapshot = args.operand.or(args.snapshot).unwrap_or_default();
    let mut context = args.run.context_with(&[&args.review, &args.safety]);
    let risks = &mut context.options.accepted_risks;
    risks.extend(args.allow_old_cas.then_some(Risk::OldCas));
    risks.extend(args.allow_shared_folder.then_some(Risk::SharedFolder));
    if args.objects.is_given() {
        return args.objects.restore(snapshot, args.key, &args.run, &context).await;
    }
    args.objects.refuse_token_file()?;
    let outcome = if args.rollback {
        restore::rollback(&context, &args.leave_out).await?
    } else if args.resume {
        restore::resume(&context, &args.leave_out).await?
    } else {
        let mut request = RestoreRequest::new(snapshot);
        request.first_server = args.to;
        request.leave_out = args.leave_out;
        request.key = args.key.source();
        restore::restore(&context, &request).await?
    };
    show_outcome(outcome, args.run.output)
}

/// Runs `k3sup-rs recover`.
pub(crate) async fn recover(args: RecoverArgs) -> Result<(), Failure> {
    let mut request = RecoverRequest::default();
    request.from = args.from;
    request.leave_out = args.leave_out;
    show_outcome(
        restore::recover(&args.run.context_with(&[&args.review]), &request).await?,
        args.run.output,
    )
}

/// Prints the progress of a restore. Only a check lists the steps in advance, because a run prints
/// each as it starts.
pub(super) fn show_event(
    event: &RestoreEvent<'_>,
    format: Format,
    is_check: bool,
) -> Result<(), Failure> {
    match (*event, format) {
        (RestoreEvent::Plan { intent, steps, notes }, Format::Json) => output::json(&json!({
            "restore_id": intent.id,
            "operation": intent.operation,
            "first": intent.first,
            "notes": notes,
            "steps": steps,
        })),
        (RestoreEvent::Plan { intent, steps, notes }, Format::Text) => {
            for note in notes {
                output::line(note)?;
            }
            if !is_check {
                return Ok(());
            }
            output::line("\nPlan:")?;
            for (number, step) in steps.iter().enumerate() {
                output::line(&format!("{:>4}. {}", number + 1, step.describe(intent)))?;
            }
            Ok(())
        }
        (RestoreEvent::Step { step, .. }, Format::Json) => {
            output::line(&json!({ "event": "step", "step": step }).to_string())
        }
        (RestoreEvent::Step { intent, step }, Format::Text) => {
            output::line(&format!("* {}", step.describe(intent)))
        }
        (RestoreEvent::Notice { kind, message }, Format::Json) => {
            output::line(&json!({ "event": kind, "message": message }).to_string())
        }
        (RestoreEvent::Notice { message, .. }, Format::Text) => {
            output::line(&format!("* {message}"))
        }
    }
}

pub(super) fn show_outcome(outcome: RestoreOutcome, format: Format) -> Result<(), Failure> {
    let nothing_to_do = |message| match format {
        Format::Json => {
            show_event(&RestoreEvent::Notice { kind: "unchanged", message }, format, false)
        }
        Format::Text => output::line(message),
    };
    match outcome {
        RestoreOutcome::NothingToResume => nothing_to_do(
            "no restore is in progress, and no server is known to have data from a replaced cluster",
        ),
        RestoreOutcome::AlreadyDone => {
            nothing_to_do("the operation is already complete; nothing left to do")
        }
        RestoreOutcome::Planned => {
            Err(Failure::new(ExitCode::WouldChange, "a run would change something"))
        }
        RestoreOutcome::Done { .. } if format == Format::Json => Ok(()),
        RestoreOutcome::Done { operation: FenceOperation::Rollback, .. } => {
            output::line("rolled back to the previous data")
        }
        RestoreOutcome::Done { backup_directory: None, .. } => output::line("done"),
        RestoreOutcome::Done { backup_directory: Some(directory), .. } => output::line(&format!(
            "done; the old data is in {directory} on each server that had data"
        )),
    }
}
