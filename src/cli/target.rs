//! Options that select a cluster.

use std::path::PathBuf;

use k3sup_rs_ops::Context;

use super::observer::Terminal;
use super::options::InventoryArgs;
use super::output::Format;
use super::prompt::Passwords;
use super::vault::VaultArgs;

/// Options that select a cluster.
#[derive(Debug, clap::Args)]
pub(crate) struct Target {
    #[command(flatten)]
    pub(super) inventory: InventoryArgs,
    /// Set variables that override the inventory: `key=value`, a mapping or `@file`
    #[arg(long, short = 'e', value_name = "VARS")]
    pub(crate) extra_vars: Vec<String>,
    #[command(flatten)]
    passwords: Passwords,
    #[command(flatten)]
    vault: VaultArgs,
    /// Directory of binaries for other architectures, such as `k3sup-rs-aarch64`
    #[arg(long, value_name = "DIR", env = "K3SUP_BIN_DIR")]
    pub(crate) bin_dir: Option<PathBuf>,
}

impl Target {
    /// Returns the context for an operation that reports to the terminal in `format`.
    pub(super) fn context(&self, format: Format) -> Context {
        let mut options = self.inventory.run_options();
        options.extra_vars.clone_from(&self.extra_vars);
        options.bin_dir.clone_from(&self.bin_dir);
        let (passwords, vault) = (self.passwords, self.vault.clone());
        Context::new(options, Terminal { format, passwords, vault, ..Terminal::default() })
    }
}
