//! `k3sup-rs get-config`: fetches the kubeconfig of a K3s server.

use std::sync::Arc;

use k3sup_rs_core::error::Failure;
use k3sup_rs_runner::reach::InventoryConnector;

use super::login::Login;
use super::save::KubeconfigSaveArgs;
use crate::cli::prompt::Passwords;

/// Arguments of `get-config`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs get-config --host 192.168.0.100 --user ubuntu
  k3sup-rs get-config --host 192.168.0.100 --merge --local-path $HOME/.kube/config --context home
  k3sup-rs get-config --local")]
pub(crate) struct Args {
    #[command(flatten)]
    login: Login,
    #[command(flatten)]
    save: KubeconfigSaveArgs,
    #[command(flatten)]
    passwords: Passwords,
}

/// Fetches the kubeconfig and saves it. The connector does not start stopped lab hosts (`false`)
/// and reports no progress.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let inventory = args.login.single_server_inventory()?.inventory(&[])?;
    let connector =
        InventoryConnector::new(&inventory, &args.passwords.ask()?, false, Arc::new(|_, _| {}));
    args.save.fetch(&inventory, &connector, &args.login).await
}
