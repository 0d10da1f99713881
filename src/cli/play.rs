//! `k3sup-rs play FILE`: runs a custom playbook with the same engine, modules and checks as `up`.

mod options;

use std::path::{Path, PathBuf};

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_ops::playbook_run::{PlaybookRun, Purpose};

pub(crate) use self::options::AnsibleOptions;
use super::playbook::RunArgs;

/// Arguments of `play`.
#[derive(Debug, clap::Args)]
// Like `ansible-playbook`, accept abbreviated and repeated options.
#[command(
    infer_long_args = true,
    args_override_self = true,
    after_help = "\
Examples:
  k3sup-rs play -i inventory.yaml web.yml                  run it like ansible-playbook
  k3sup-rs play -i inventory.yaml web.yml --check --diff   show what would change, and why

Templates and files are looked up next to the playbook and in its templates/ and files/ directories.
For the built-in modules, hosts need only sshd and a POSIX shell, not Python. See
docs/guide/playbooks.md and docs/reference/modules.md."
)]
pub(crate) struct Args {
    /// Playbook file
    pub(crate) playbook: PathBuf,
    /// Playbooks to run afterwards, unless a host has failed
    #[arg(value_name = "PLAYBOOK")]
    pub(crate) more_playbooks: Vec<PathBuf>,
    /// User to log in as, unless the inventory or playbook sets one
    #[arg(long, short)]
    pub(crate) user: Option<String>,
    /// Private SSH key to log in with, unless the inventory sets one
    #[arg(long = "ssh-key", aliases = ["private-key", "key-file"], value_name = "FILE")]
    pub(crate) private_key: Option<String>,
    /// Run tasks with privilege escalation, unless the playbook overrides it
    #[arg(long = "become", short = 'b')]
    pub(crate) becomes: bool,
    /// User to become [default: root]
    #[arg(long, value_name = "USER")]
    pub(crate) become_user: Option<String>,
    /// Run handlers even on hosts that failed
    #[arg(long)]
    pub(crate) force_handlers: bool,
    /// Connection type, unless the inventory or playbook sets one
    #[arg(long, short, value_parser = ["ssh", "smart", "paramiko", "local", "docker", "podman"])]
    pub(crate) connection: Option<String>,
    /// Start at the first task with this name
    #[arg(long, value_name = "NAME")]
    pub(crate) start_at_task: Option<String>,
    /// The other options of `ansible-playbook`
    #[command(flatten)]
    pub(crate) ansible_options: AnsibleOptions,
    /// Listing options
    #[command(flatten)]
    pub(crate) listing: super::listing::Listing,
    /// Run options
    #[command(flatten)]
    pub(crate) run: RunArgs,
}

/// Runs the playbook. `Purpose::Own` marks it as a user's playbook rather than a built-in one.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let (directory, name) = split_playbook_path(&args.playbook)?;
    for path in &args.more_playbooks {
        require_same_variable_files(&directory, &split_playbook_path(path)?.0)?;
    }
    let listing = args.listing;
    let paths: Vec<PathBuf> =
        [&args.playbook].into_iter().chain(&args.more_playbooks).cloned().collect();
    let mut run = options::resolve(args)?;
    if listing.is_requested() {
        return paths.iter().try_for_each(|path| {
            let (directory, name) = split_playbook_path(path)?;
            let playbook_dir = run.playbook_dir.clone().or(Some(directory));
            listing.show(&RunArgs { playbook_dir, ..run.clone() }, path, &name)
        });
    }
    let playbook_dir = run.playbook_dir.get_or_insert(directory.clone());
    let found = ["", "playbooks"].map(|it| playbook_dir.join(it).join(&name).canonicalize().ok());
    if found.into_iter().flatten().next() != directory.join(&name).canonicalize().ok() {
        let message = format!("--playbook-dir does not contain {}", directory.join(name).display());
        return Err(Failure::new(ExitCode::BadInput, message)
            .hint("omit the option: `play` looks for files next to the playbook"));
    }
    PlaybookRun::new(&name, Purpose::Own).run_to_success(&run.context()).await.map(drop)
}

/// Refuses playbooks whose directories have different `group_vars` or `host_vars`, because a run
/// reads those only once.
fn require_same_variable_files(first: &Path, other: &Path) -> Result<(), Failure> {
    let resolved = |directory: &Path, name| directory.join(name).canonicalize().ok();
    let mut names = ["group_vars", "host_vars"].into_iter();
    let Some(name) = names.find(|name| resolved(first, *name) != resolved(other, *name)) else {
        return Ok(());
    };
    let (first, other) = (first.display(), other.display());
    let message = format!("the playbooks in {first} and {other} do not have the same {name}");
    Err(Failure::new(ExitCode::BadInput, message).hint("run them with separate commands"))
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
    let directory = path.parent().filter(|parent| !parent.is_empty());
    Ok((directory.unwrap_or(Path::new(".")).to_owned(), name.to_owned()))
}
