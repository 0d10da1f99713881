//! `k3sup-rs upgrade`: upgrades every node, one server at a time.

use k3sup_rs_core::error::Failure;

use super::output::{self, Format};
use super::playbook::RunArgs;
use crate::ops::upgrade::{FollowUp, UpgradeRequest, upgrade};

/// Arguments of `upgrade`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs upgrade -i inventory.yaml                         to the version of this binary
  k3sup-rs upgrade -i inventory.yaml --to ./k3sup-rs-0.2.0   to another build of k3sup-rs
  k3sup-rs upgrade -i inventory.yaml --to v1.36.3+k3s1       to a K3s version, with `distribution: k3s`
  k3sup-rs upgrade -i inventory.yaml --to v1.36              to the newest K3s in a channel, such as `stable`
  k3sup-rs upgrade -i inventory.yaml --to ./k3s --check      show the order

Servers are upgraded one at a time with health checks, the leader last and after a leader transfer.
Agents follow in batches; K3s agents are drained first. The previous binary is kept next to the new
one and restored if a node fails to start. Skipping a minor version and downgrading are refused, and
the error names the version to install first. If the command is interrupted, run it again.")]
pub struct Args {
    /// Upgrade target: a local binary, or a K3s version or channel [default for K3s: the
    /// inventory's version, or the newest in its channel]
    #[arg(long, value_name = "BINARY|VERSION|CHANNEL")]
    pub to: Option<String>,
    /// Run options
    #[command(flatten)]
    pub run: RunArgs,
}

/// Validates the versions, asks for confirmation, and upgrades.
pub async fn run(args: Args) -> Result<(), Failure> {
    let follow_up = upgrade(&args.run.context(), &UpgradeRequest { to: args.to }).await?;
    match follow_up.filter(|_| args.run.output == Format::Text) {
        Some(FollowUp::UpdateInventory) => output::line(
            "\nUpdate the inventory too (k3s_version or k3s_binary), because `k3sup-rs \
                 up` installs the version set there.",
        ),
        Some(FollowUp::UpdateControlNode { version }) => output::line(&format!(
            "\nThe nodes now run {version}, but this program is {}: upgrade it on this \
                 machine too. An older `k3sup-rs up` leaves newer binaries unchanged.",
            k3sup_rs_core::version::current_version()
        )),
        None => Ok(()),
    }
}
