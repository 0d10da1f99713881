//! `k3sup-rs play FILE`: runs a custom playbook with the same engine, modules and checks as `up`.

use std::path::{Path, PathBuf};

use k3sup_rs_core::error::{ExitCode, Failure};

use super::playbook::RunArgs;
use crate::ops::ansible_cfg::AnsibleConfig;
use crate::ops::inventory_source::DEFAULT_INVENTORY;
use crate::ops::playbook_run::{PlaybookRun, Purpose};

/// Arguments of `play`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs play -i inventory.yaml web.yml                  run it like ansible-playbook
  k3sup-rs play -i inventory.yaml web.yml --check --diff   show what would change, and why

Templates and files are looked up next to the playbook and in its templates/ and files/ directories.
Hosts need only sshd and a POSIX shell, not Python. See docs/guide/playbooks.md for the modules and
keywords.")]
pub struct Args {
    /// Playbook file
    pub playbook: PathBuf,
    /// User to log in as, unless the inventory or playbook sets one
    #[arg(long, short)]
    pub user: Option<String>,
    /// Private key to log in with, unless the inventory sets one
    #[arg(long, visible_alias = "key-file", value_name = "FILE")]
    pub private_key: Option<String>,
    /// Run tasks with privilege escalation, unless the playbook overrides it
    #[arg(long = "become", short = 'b')]
    pub becomes: bool,
    /// User to become [default: root]
    #[arg(long, value_name = "USER")]
    pub become_user: Option<String>,
    /// Run handlers even on hosts that failed
    #[arg(long)]
    pub force_handlers: bool,
    /// Connection type, unless the inventory or playbook sets one
    #[arg(long, short, value_parser = ["ssh", "local", "docker", "podman"])]
    pub connection: Option<String>,
    /// Start at the first task with this name
    #[arg(long, value_name = "NAME")]
    pub start_at_task: Option<String>,
    /// Listing options
    #[command(flatten)]
    pub listing: super::listing::Listing,
    /// Run options
    #[command(flatten)]
    pub run: RunArgs,
}

/// Runs the playbook. `Purpose::Own` marks it as a user's playbook rather than a built-in one.
pub async fn run(mut args: Args) -> Result<(), Failure> {
    let (directory, name) = split_playbook_path(&args.playbook)?;
    args.run.playbook_dir.get_or_insert(directory);
    let mut ansible = AnsibleConfig::find()?;
    ansible.remote_user = args.user.or(ansible.remote_user);
    ansible.private_key_file = args.private_key.or(ansible.private_key_file);
    ansible.plays.becomes |= args.becomes;
    ansible.plays.become_user = args.become_user.or(ansible.plays.become_user);
    ansible.plays.force_handlers |= args.force_handlers;
    ansible.plays.connection = args.connection;
    ansible.plays.start_at = args.start_at_task;
    if args.run.vault.is_empty() {
        args.run.vault.vault_password_file.extend(ansible.vault_password_file.clone());
    }
    args.run.ansible = ansible;
    if let Some(inventory) = &args.run.ansible.inventory
        && args.run.inventory == Path::new(DEFAULT_INVENTORY)
        && !args.run.inventory.exists()
    {
        args.run.inventory.clone_from(inventory);
    }
    if args.listing.is_requested() {
        return args.listing.show(&args.run, &args.playbook, &name);
    }
    PlaybookRun::new(&name, Purpose::Own).run_to_success(&args.run.context()).await.map(drop)
}

/// Splits a playbook's path into its directory and file name.
fn split_playbook_path(path: &Path) -> Result<(PathBuf, String), Failure> {
    let bad_input =
        |reason: &str| Failure::new(ExitCode::BadInput, format!("{}: {reason}", path.display()));
    if !path.is_file() {
        return Err(bad_input("no such file"));
    }
    let name = path
        .file_name()
        .and_then(|name| name.to_str())
        .ok_or_else(|| bad_input("invalid file name for a playbook"))?;
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    Ok((directory.unwrap_or(Path::new(".")).to_owned(), name.to_owned()))
}
