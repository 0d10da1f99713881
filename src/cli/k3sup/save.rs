//! Saves the kubeconfig for the k3sup-compatible commands.

use std::path::PathBuf;

use k3sup_rs_core::error::Failure;
use k3sup_rs_distribution::settings;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_ops::kubeconfig;
use k3sup_rs_runner::reach::InventoryConnector;

use super::login::{Login, quoted};
use crate::cli::output;

/// Options for saving the kubeconfig.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct KubeconfigSaveArgs {
    /// Save the kubeconfig to this file
    #[arg(long, default_value = "kubeconfig", value_name = "FILE")]
    local_path: PathBuf,
    /// Name of the kubeconfig context
    #[arg(long, default_value = "default", value_name = "NAME")]
    context: String,
    /// Merge into the file instead of overwriting it
    #[arg(long)]
    merge: bool,
}

impl KubeconfigSaveArgs {
    /// Fetches the kubeconfig from the server of `login`, saves it and prints usage instructions.
    /// Merging does not switch the current context (`false`).
    pub(super) async fn fetch(
        &self,
        inventory: &Inventory,
        connector: &InventoryConnector,
        login: &Login,
    ) -> Result<(), Failure> {
        let port =
            inventory.servers().next().map_or(k3sup_rs_core::limits::SUPERVISOR_PORT, |server| {
                server.settings().server_port()
            });
        let url = settings::server_url(login.address()?, port);
        let config = kubeconfig::fetch(inventory, connector, &self.context, Some(&url)).await?;
        let path =
            std::path::absolute(&self.local_path).unwrap_or_else(|_| self.local_path.clone());
        if self.merge {
            kubeconfig::merge_into(&path, &config, false)?;
        } else {
            kubeconfig::replace(&path, &config)?;
        }
        let context = shell_words::quote(&self.context);
        output::line(&format!(
            "\nThe kubeconfig is in {}. To use it:\n  export KUBECONFIG={}\n  kubectl \
                 config use-context {context}\n  kubectl get node -o wide\nFor status, \
                 upgrades, snapshots and other operations, generate an inventory:\n  k3sup-rs \
                 adopt {}",
            path.display(),
            quoted(&path),
            login.adopt_args()?
        ))
    }
}
