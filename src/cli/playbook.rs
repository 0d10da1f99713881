//! The arguments of every command that runs a playbook.

use std::path::PathBuf;

use k3sup_rs_core::error::Failure;
use k3sup_rs_ops::{Context, Preflight};

use super::ansible_cfg::AnsibleConfig;
use super::observer::Terminal;
use super::options::{InventoryArgs, SharedOptions};
use super::output::{self, Format};
use super::prompt::Passwords;
use super::vault::VaultArgs;

/// Arguments of every command that runs a playbook.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    pub(super) inventory: InventoryArgs,
    /// Limit to hosts matching a pattern, such as `agents`, `server1,server2` or `all:!agent3`
    #[arg(long, short)]
    pub(crate) limit: Option<String>,
    /// Run only tasks with these tags
    #[arg(long, short, value_delimiter = ',')]
    pub(crate) tags: Vec<String>,
    /// Skip tasks with these tags
    #[arg(long, value_delimiter = ',')]
    pub(crate) skip_tags: Vec<String>,
    /// Show what would change without changing it; exits with 7 if there are changes
    #[arg(long, short = 'C')]
    pub(crate) check: bool,
    /// Show diffs of changed files
    #[arg(long, short = 'D')]
    pub(crate) diff: bool,
    /// Number of hosts to work on in parallel [default: 20]
    #[arg(long, short)]
    pub(crate) forks: Option<usize>,
    /// Set variables that override the inventory: `key=value`, a mapping or `@file`
    #[arg(long, short = 'e', value_name = "VARS")]
    pub(crate) extra_vars: Vec<String>,
    /// Show more detail: reasons, stages, round trips; may be repeated
    #[arg(long, short, action = clap::ArgAction::Count)]
    pub(crate) verbose: u8,
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    pub(crate) output: Format,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Passwords
    #[command(flatten)]
    pub(crate) passwords: Passwords,
    /// Vault passwords
    #[command(flatten)]
    pub(crate) vault: VaultArgs,
    /// Directory of playbooks and templates that override the built-in ones
    #[arg(long, value_name = "DIR", value_parser = super::options::existing_directory())]
    pub(crate) playbook_dir: Option<PathBuf>,
    /// Directory of binaries for other architectures, such as `k3sup-rs-aarch64`
    #[arg(long, value_name = "DIR", env = "K3SUP_BIN_DIR")]
    pub(crate) bin_dir: Option<PathBuf>,
    /// Take the cluster lock even if another operator holds it
    #[arg(long)]
    pub(crate) break_lock: bool,
    /// The handling of hosts that fail the preflight checks.
    #[arg(skip)]
    pub(crate) preflight: Preflight,
    /// Suppresses output when nothing changes. Only `up` exposes this as a flag.
    #[arg(skip)]
    pub(crate) quiet: bool,
    /// The settings from `ansible.cfg`, which only `play` reads.
    #[arg(skip)]
    pub(crate) ansible: AnsibleConfig,
}

impl RunArgs {
    /// Returns the text that follows `-i` in a suggested command.
    pub(super) fn quoted_inventories(&self) -> String {
        self.context().options.quoted_inventories()
    }

    /// Lets the `hosts` that the command has as operands, if any, stand for `--limit`.
    pub(super) fn limit_to(&mut self, hosts: &[String]) {
        if !hosts.is_empty() {
            self.limit = Some(hosts.join(","));
        }
    }

    /// Like [`Self::context`], with the command's `more` options.
    pub(super) fn context_with(&self, more: &[&dyn SharedOptions]) -> Context {
        self.context().with_options(|options| more.iter().for_each(|group| group.apply(options)))
    }

    /// Returns the context for an operation that reports to the terminal.
    pub(super) fn context(&self) -> Context {
        let mut options = self.inventory.run_options();
        options.extra_vars.clone_from(&self.extra_vars);
        options.limit.clone_from(&self.limit);
        options.tags.clone_from(&self.tags);
        options.skip_tags.clone_from(&self.skip_tags);
        options.check = self.check;
        options.diff = self.diff;
        options.forks = self.forks.unwrap_or(options.forks);
        options.verbosity = self.verbose;
        options.assume_yes = self.yes;
        options.playbook_dir.clone_from(&self.playbook_dir);
        options.bin_dir.clone_from(&self.bin_dir);
        options.break_lock = self.break_lock;
        options.preflight = self.preflight;
        options.play_defaults = self.ansible.plays.clone();
        options.search_paths = self.ansible.shared();
        let terminal = Terminal {
            format: self.output,
            quiet: self.quiet,
            is_check: self.check,
            is_brief: self.verbose == 0,
            passwords: self.passwords,
            vault: self.vault.clone(),
            ansible: self.ansible.clone(),
        };
        Context::new(options, terminal)
    }
}

/// Prints the closing `message` and suggests `command` as the next step.
pub(super) fn print_next_step(run: &RunArgs, message: &str, command: &str) -> Result<(), Failure> {
    if run.check || run.output != Format::Text {
        return Ok(());
    }
    output::line(&format!("\n{message}\n  k3sup-rs {command} -i {}", run.quoted_inventories()))
}
