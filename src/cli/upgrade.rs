//! `k3sup-rs upgrade`: another version on every host, one server at a time.

use k3sup_rs_core::error::Failure;

use super::output::{self, Format};
use super::playbook::RunArgs;
use crate::ops::upgrade::{FollowUp, UpgradeRequest, upgrade};

/// To what, and how.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs upgrade -i inventory.yaml                             to this very program
  k3sup-rs upgrade -i inventory.yaml --to ./k3sup-rs-0.2.0       to another build of it
  k3sup-rs upgrade -i inventory.yaml --to v1.36.3+k3s1           K3s, with `distribution: k3s`
  k3sup-rs upgrade -i inventory.yaml --to v1.36                  its newest release of a minor, or `stable`
  k3sup-rs upgrade -i inventory.yaml --to ./k3s --check          in which order

Servers go one at a time behind gates, the leader last and after handing over; then agents in batches
(K3s's are drained first). The previous binary stays beside the new one and is put back when a node does
not come up. One minor version at a time, never back; a refusal says where to go first. Killed in the
middle: run it again.")]
pub struct Args {
    /// A binary on this machine, or a version or channel of K3s [default for K3s: what the inventory names, or the
    /// newest of its channel]
    #[arg(long, value_name = "BINARY|VERSION|CHANNEL")]
    pub to: Option<String>,
    /// How to run
    #[command(flatten)]
    pub run: RunArgs,
}

/// Judges the versions, asks, and upgrades.
pub async fn run(args: Args) -> Result<(), Failure> {
    let follow_up = upgrade(&args.run.context(), &UpgradeRequest { to: args.to }).await?;
    match follow_up.filter(|_| args.run.output == Format::Text) {
        Some(FollowUp::UpdateInventory) => output::line(
            "\nSay so in the inventory, too (k3s_version or k3s_binary): `k3sup-rs up` installs what stands there.",
        ),
        Some(FollowUp::UpdateControlNode { version }) => output::line(&format!(
            "\nThe nodes run {version} now, and this program is {}: use the new one on this machine, too. `k3sup-rs up` of \
             an older program leaves newer binaries as they are.",
            k3sup_rs_core::version::own()
        )),
        None => Ok(()),
    }
}
