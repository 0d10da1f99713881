//! `k3sup-rs upgrade`: upgrades every node, one server at a time.

use k3sup_rs_core::error::Failure;
use k3sup_rs_core::risk::Risk;
use k3sup_rs_ops::restore::{RestoreOutcome, undo_upgrade};
use k3sup_rs_ops::upgrade::{FollowUp, UpgradeRequest, upgrade};

use super::options::{DeadlineArgs, DrainArgs, VerificationArgs};
use super::output::{self, Format};
use super::playbook::RunArgs;

/// Arguments of `upgrade`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs upgrade                         the built-in node, to the version of this binary
  k3sup-rs upgrade --to ./k3sup-rs-0.2.0   to another build of k3sup-rs
  k3sup-rs upgrade --to v1.34.3            to a Kubernetes version, with `kubernetes_version`
  k3sup-rs upgrade --to v1.36.3+k3s1       to a K3s version, with `distribution: k3s`
  k3sup-rs upgrade --to v1.36              to the newest release of that minor version
  k3sup-rs upgrade --to ./k3s --check      show the order
  k3sup-rs upgrade --rollback              undo the last upgrade, by restoring its snapshot

A snapshot is saved first. Servers are upgraded one at a time, the leader last, and agents follow.
Each node is drained, and the next one waits until the evicted pods are ready again. A node that
fails to start gets its previous version back. Several minor versions are crossed one at a time.
Returning to an earlier one and removing an API that is still in use are refused. If the command is
interrupted, run it again.")]
pub(crate) struct Args {
    /// Upgrade target: a local binary, a version, a K3s channel, or a directory of Kubernetes
    /// programs for the built-in node [default: the inventory's version, or the newest in its K3s
    /// channel; for the built-in node also this binary]
    #[arg(long, value_name = "BINARY|VERSION|CHANNEL")]
    pub(crate) to: Option<String>,
    /// A release to install on the way to a later minor version, in the forms of --to; may be repeated [default: the
    /// newest of each minor version]
    #[arg(long, value_name = "BINARY|VERSION", conflicts_with = "limit")]
    via: Vec<String>,
    /// Undo the last upgrade, or the last one from the release in --to. This interrupts the applications, and
    /// reverts all changes to the cluster's objects since then
    #[arg(long, conflicts_with_all = ["no_snapshot", "allow_removed_apis", "deadline", "via"])]
    rollback: bool,
    /// Undo it although `certificate rotate-ca` has run since, whose former CAs then count again on K3s
    #[arg(long, requires = "rollback")]
    allow_old_cas: bool,
    /// Do not save a snapshot first
    #[arg(long)]
    no_snapshot: bool,
    /// Upgrade even if clients, objects or charts use an API that the new version removes
    #[arg(long)]
    allow_removed_apis: bool,
    /// Run options
    #[command(flatten)]
    pub(crate) run: RunArgs,
    #[command(flatten)]
    deadline: DeadlineArgs,
    #[command(flatten)]
    verification: VerificationArgs,
    #[command(flatten)]
    drain: DrainArgs,
}

/// Validates the versions, asks for confirmation, and upgrades.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    if args.rollback {
        let mut context = args.run.context_with(&[&args.verification]);
        context.options.accepted_risks.extend(args.allow_old_cas.then_some(Risk::OldCas));
        let outcome = undo_upgrade(&context, args.to.as_deref()).await?;
        let is_done = matches!(outcome, RestoreOutcome::Done { .. });
        super::restore::show_outcome(outcome, args.run.output)?;
        let advice = "\nIf the inventory names the newer version, change that back before the next `k3sup-rs up`.";
        return if is_done { output::advice(args.run.output, advice) } else { Ok(()) };
    }
    let switches = [
        (args.no_snapshot, "upgrade_snapshot=false"),
        (args.allow_removed_apis, "upgrade_check_apis=false"),
    ];
    let variables =
        switches.into_iter().filter(|(is_set, _)| *is_set).map(|(_, variable)| variable.to_owned());
    let context = args
        .run
        .context_with(&[&args.deadline, &args.verification, &args.drain])
        .with_options(|options| {
            options.extra_vars.extend(variables);
            options.upgrade_via = args.via;
        });
    let follow_up = upgrade(&context, &UpgradeRequest { to: args.to }).await?;
    match follow_up.filter(|_| args.run.output == Format::Text) {
        Some(FollowUp::UpdateInventory) => output::line(
            "\nUpdate the inventory too (k3s_version, k3s_binary, kubernetes_version or kubernetes_bin_dir), because \
                 `k3sup-rs up` expects the version set there.",
        ),
        Some(FollowUp::UpdateControlNode { version }) => output::line(&format!(
            "\nThe nodes now run {version}, but this program is {}: upgrade it on this \
                 machine too. An older `k3sup-rs up` leaves newer binaries unchanged.",
            k3sup_rs_core::version::current_version()
        )),
        None => Ok(()),
    }
}
