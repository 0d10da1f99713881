//! Options that select a cluster, and helpers to query its state.

use std::path::{Path, PathBuf};

use k3sup_rs_ansible::inventory::Inventory;
use k3sup_rs_cluster::view::ClusterView;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::yaml;
use k3sup_rs_runner::reach::LoginOptions;

use super::observer::Terminal;
use super::output::Format;
use super::playbook::Occurrences;
use super::prompt::Passwords;
use super::vault::VaultArgs;
#[doc(hidden)]
pub use crate::ops::journal::now_unix_s;
#[doc(hidden)]
pub use crate::ops::server::{
    ActiveServer as Answering, facts, find_active as view_of_any, session,
};
use crate::ops::{Context, RunOptions};

/// Options that select a cluster.
#[derive(Debug, clap::Args)]
pub struct Target {
    #[command(flatten)]
    pub(super) occurrences: Occurrences,
    /// Inventory: a file, a directory, an executable, a host list such as `ops@web1,web2`, or `-`
    /// for standard input; may be repeated
    #[arg(long, short, alias = "inventory-file", env = "K3SUP_INVENTORY", default_value = "inventory.yaml", action = clap::ArgAction::Append)]
    pub inventory: PathBuf,
    /// Set variables that override the inventory: `key=value`, a mapping or `@file`
    #[arg(long, short = 'e', value_name = "VARS")]
    extra_vars: Vec<String>,
    #[command(flatten)]
    passwords: Passwords,
    #[command(flatten)]
    vault: VaultArgs,
    /// Directory of binaries for other architectures, such as `k3sup-rs-aarch64`
    #[arg(long, value_name = "DIR", env = "K3SUP_BIN_DIR")]
    pub bin_dir: Option<PathBuf>,
}

impl Target {
    /// Returns the context for an operation that reports to the terminal in `format`.
    pub(super) fn context(&self, format: Format) -> Context {
        let mut options = RunOptions::new(&self.inventory);
        self.occurrences.apply_to(&mut options);
        options.extra_vars.clone_from(&self.extra_vars);
        options.bin_dir.clone_from(&self.bin_dir);
        let (passwords, vault) = (self.passwords, self.vault.clone());
        Context::new(options, Terminal { format, passwords, vault, ..Terminal::default() })
    }

    /// Returns the login options, prompting for passwords if requested.
    pub fn login_options(&self) -> Result<LoginOptions, Failure> {
        self.passwords.ask()
    }

    /// Reads the cluster's inventory, reporting all of its errors at once.
    pub fn read(&self) -> Result<Inventory, Failure> {
        self.context(Format::Text).inventory()
    }
}

/// Returns the cluster as its servers see it.
pub async fn cluster_view(target: &Target) -> Result<ClusterView, Failure> {
    crate::ops::server::cluster_view(&target.context(Format::Text)).await
}

/// Reads the inventory file at `path`. Superseded by [`Target::read`].
#[doc(hidden)]
pub fn inventory(path: &Path, extra_vars: &[String]) -> Result<Inventory, Failure> {
    let invalid =
        |diagnostics: Vec<_>| Failure::new(ExitCode::BadInput, yaml::report(&diagnostics));
    let extra = Inventory::extra_vars(extra_vars).map_err(invalid)?;
    Inventory::load(path, extra).map_err(invalid)
}
