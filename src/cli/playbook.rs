//! The arguments of every command that runs a playbook.

mod occurrences;

use std::path::PathBuf;

use k3sup_rs_ansible::inventory::Inventory;
use k3sup_rs_core::error::Failure;
use k3sup_rs_runner::reach::LoginOptions;

pub use self::occurrences::Occurrences;
pub(super) use self::occurrences::{
    accept_inventory, drain_force, from_cluster, hide_refused, hosts, keep_changes, operands,
};
use super::ansible_cfg::AnsibleConfig;
use super::observer::Terminal;
use super::output::{self, Format};
use super::prompt::Passwords;
use super::vault::VaultArgs;
#[doc(hidden)]
pub use crate::ops::Preflight;
pub(super) use crate::ops::inventory_source::DEFAULT_INVENTORY as INVENTORY;
use crate::ops::playbook_run::PlaybookRun;
#[doc(hidden)]
pub use crate::ops::playbook_run::{PlaybookOutcome as Finished, Purpose, ensure_success as ended};
use crate::ops::{Context, RunOptions};

/// Arguments of every command that runs a playbook.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct RunArgs {
    /// Repeated and defaulted options
    #[command(flatten)]
    pub occurrences: Occurrences,
    /// Inventory: a file, a directory, an executable, a host list such as `ops@web1,web2`, or `-`
    /// for standard input; may be repeated
    #[arg(long, short, alias = "inventory-file", env = "K3SUP_INVENTORY", default_value = INVENTORY, action = clap::ArgAction::Append)]
    pub inventory: PathBuf,
    /// Limit to hosts matching a pattern, such as `agents`, `server1,server2` or `all:!agent3`
    #[arg(long, short)]
    pub limit: Option<String>,
    /// Run only tasks with these tags
    #[arg(long, short, value_delimiter = ',')]
    pub tags: Vec<String>,
    /// Skip tasks with these tags
    #[arg(long, value_delimiter = ',')]
    pub skip_tags: Vec<String>,
    /// Show what would change without changing it; exits with 7 if there are changes
    #[arg(long, short = 'C')]
    pub check: bool,
    /// Show diffs of changed files
    #[arg(long, short = 'D')]
    pub diff: bool,
    /// Number of hosts to work on in parallel
    #[arg(long, short, default_value_t = 20)]
    pub forks: usize,
    /// Set variables that override the inventory: `key=value`, a mapping or `@file`
    #[arg(long, short = 'e', value_name = "VARS")]
    pub extra_vars: Vec<String>,
    /// Show more detail: reasons, stages, round trips; may be repeated
    #[arg(long, short, action = clap::ArgAction::Count)]
    pub verbose: u8,
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    pub output: Format,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
    /// Passwords
    #[command(flatten)]
    pub passwords: Passwords,
    /// Vault passwords
    #[command(flatten)]
    pub vault: VaultArgs,
    /// Directory of playbooks and templates that override the built-in ones
    #[arg(long, value_name = "DIR", value_parser = super::options::existing_directory())]
    pub playbook_dir: Option<PathBuf>,
    /// Directory of binaries for other architectures, such as `k3sup-rs-aarch64`
    #[arg(long, value_name = "DIR", env = "K3SUP_BIN_DIR")]
    pub bin_dir: Option<PathBuf>,
    /// Take the cluster lock even if another operator holds it
    #[arg(long)]
    pub break_lock: bool,
    /// The handling of hosts that fail the preflight checks.
    #[arg(skip)]
    pub preflight: Preflight,
    /// Suppresses output when nothing changes. Only `up` exposes this as a flag.
    #[arg(skip)]
    pub quiet: bool,
    /// Lets this run proceed on fenced servers, which an unfinished restore has blocked from
    /// starting.
    #[arg(skip)]
    pub past_fence: bool,
    /// The settings from `ansible.cfg`, which only `play` reads.
    #[arg(skip)]
    pub ansible: AnsibleConfig,
}

impl RunArgs {
    /// Returns the text that follows `-i` in a suggested command.
    pub(super) fn quoted_inventories(&self) -> String {
        self.context().options.quoted_inventories()
    }

    /// Lets the hosts that the command has as operands, if any, stand for `--limit`.
    pub(super) fn limit_to_operands(&mut self) {
        if !self.occurrences.operands.is_empty() {
            self.limit = Some(self.occurrences.operands.join(","));
        }
    }

    /// Returns the context for an operation that reports to the terminal.
    pub(super) fn context(&self) -> Context {
        let mut options = RunOptions::new(&self.inventory);
        options.extra_vars.clone_from(&self.extra_vars);
        self.occurrences.apply_to(&mut options);
        options.limit.clone_from(&self.limit);
        options.tags.clone_from(&self.tags);
        options.skip_tags.clone_from(&self.skip_tags);
        options.check = self.check;
        options.diff = self.diff;
        options.forks = self.forks;
        options.verbosity = self.verbose;
        options.assume_yes = self.yes;
        options.playbook_dir.clone_from(&self.playbook_dir);
        options.bin_dir.clone_from(&self.bin_dir);
        options.break_lock = self.break_lock;
        options.preflight = self.preflight;
        options.past_fence = self.past_fence;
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

/// Runs `playbook` on the inventory that the arguments name.
#[doc(hidden)]
pub async fn run(args: &RunArgs, playbook: &str, purpose: Purpose) -> Result<Finished, Failure> {
    PlaybookRun::new(playbook, purpose).run(&args.context()).await
}

/// Runs `playbook` on `inventory`. `cached_login` holds the login options between runs.
#[doc(hidden)]
pub async fn run_on(
    args: &RunArgs,
    inventory: Inventory,
    cached_login: &mut Option<LoginOptions>,
    playbook: &str,
    purpose: Purpose,
) -> Result<Finished, Failure> {
    let context = match cached_login.take() {
        Some(login) => args.context().with_login(login),
        None => args.context(),
    };
    let outcome = PlaybookRun::new(playbook, purpose).on(inventory).run(&context).await;
    *cached_login = context.cached_login();
    outcome
}

/// Prints the closing `message` and suggests `command` as the next step.
pub(super) fn print_next_step(run: &RunArgs, message: &str, command: &str) -> Result<(), Failure> {
    if run.check || run.output != Format::Text {
        return Ok(());
    }
    output::line(&format!("\n{message}\n  k3sup-rs {command} -i {}", run.quoted_inventories()))
}
