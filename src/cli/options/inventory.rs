//! The option that names the inventory.

use std::path::{Path, PathBuf};

use k3sup_rs_ops::RunOptions;
use k3sup_rs_ops::inventory_source::DEFAULT_INVENTORY;

const VARIABLE: &str = "K3SUP_INVENTORY";

#[derive(Clone, Debug, Default, clap::Args)]
pub(in crate::cli) struct InventoryArgs {
    /// Inventory: a file, a directory, an executable, a host list such as `ops@web1,web2`, or `-`
    /// for standard input; may be repeated [default: inventory.yaml]
    #[arg(id = "inventory", long, short, alias = "inventory-file", env = VARIABLE, value_name = "INVENTORY")]
    pub(in crate::cli) paths: Vec<PathBuf>,
}

impl InventoryArgs {
    pub(in crate::cli) fn first(&self) -> &Path {
        self.paths.first().map_or(Path::new(DEFAULT_INVENTORY), PathBuf::as_path)
    }

    pub(in crate::cli) fn is_default(&self) -> bool {
        self.paths.is_empty()
    }

    /// Returns whether the command line names an inventory, and not only the environment.
    pub(in crate::cli) fn is_given(&self) -> bool {
        let inherited = std::env::var_os(VARIABLE);
        self.paths.iter().any(|path| Some(path.as_os_str()) != inherited.as_deref())
    }

    /// Returns the default options for these inventories.
    pub(in crate::cli) fn run_options(&self) -> RunOptions {
        let mut options = RunOptions::new(self.first());
        options.more_inventories = self.paths.iter().skip(1).cloned().collect();
        options
    }
}
