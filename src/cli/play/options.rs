//! Combines the options of `play` with Ansible's configuration. The options take precedence.

use std::path::{Path, PathBuf};

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_ops::ansible_cfg::AnsibleConfig;

use super::Args;
use crate::cli::playbook::RunArgs;
use crate::cli::{output, prompt, vault};

/// The other options of `ansible-playbook`.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct AnsibleOptions {
    /// Privilege escalation method, unless the inventory or playbook sets one [default: sudo]
    #[arg(long, value_name = "METHOD", value_parser = ["sudo", "doas", "su"])]
    become_method: Option<String>,
    /// File containing the privilege escalation password, an executable that prints it, or `-`
    #[arg(
        long,
        alias = "become-pass-file",
        value_name = "FILE",
        conflicts_with = "ask_become_pass"
    )]
    become_password_file: Option<PathBuf>,
    /// File containing the SSH password, an executable that prints it, or `-`
    #[arg(long, alias = "conn-pass-file", value_name = "FILE", conflicts_with = "ask_pass")]
    connection_password_file: Option<PathBuf>,
    /// Connection timeout, unless the inventory sets one
    #[arg(long, short = 'T', value_name = "SECONDS", value_parser = crate::cli::options::seconds::<u32>)]
    timeout: Option<u32>,
    /// Default for `ansible_ssh_common_args`, such as '-J jump.example.com'
    #[arg(long, value_name = "ARGS", allow_hyphen_values = true)]
    ssh_common_args: Option<String>,
    /// Default for `ansible_ssh_extra_args`
    #[arg(long, value_name = "ARGS", allow_hyphen_values = true)]
    ssh_extra_args: Option<String>,
    /// Colon-separated directories to search for modules first; may be repeated
    #[arg(long, short = 'M', value_name = "DIRS", value_delimiter = ':')]
    module_path: Vec<String>,
    /// Clear the cached facts of all hosts in the inventory
    #[arg(long)]
    flush_cache: bool,
    // Known only so that they are refused with a reason.
    #[arg(long, hide = true)]
    step: bool,
    #[arg(long, hide = true, allow_hyphen_values = true)]
    scp_extra_args: Option<String>,
    #[arg(long, hide = true, allow_hyphen_values = true)]
    sftp_extra_args: Option<String>,
}

impl AnsibleOptions {
    fn refuse_unsupported(&self) -> Result<(), Failure> {
        let no_transfer = "files are sent through the SSH session; use --ssh-common-args";
        let is_given = |args: &Option<String>| args.as_ref().is_some_and(|it| !it.is_empty());
        let unsupported = [
            (self.step, "--step", "preview with --check --diff, or use --tags or --start-at-task"),
            (is_given(&self.scp_extra_args), "--scp-extra-args", no_transfer),
            (is_given(&self.sftp_extra_args), "--sftp-extra-args", no_transfer),
        ];
        match unsupported.into_iter().find(|(is_given, ..)| *is_given) {
            Some((_, option, hint)) => {
                Err(Failure::new(ExitCode::BadInput, format!("{option} is not supported"))
                    .hint(hint))
            }
            None => Ok(()),
        }
    }
}

/// Returns the arguments of the run, with the configuration filling in what the options leave open.
pub(super) fn resolve(args: Args) -> Result<RunArgs, Failure> {
    let Args { mut run, ansible_options: options, .. } = args;
    options.refuse_unsupported()?;
    let mut ansible = AnsibleConfig::find()?;
    let config = std::sync::Arc::clone(&ansible.plays.config);
    ansible.remote_user = args.user.or(ansible.remote_user);
    ansible.private_key_file = args.private_key.or(ansible.private_key_file);
    let plays = &mut ansible.plays;
    plays.becomes |= args.becomes;
    plays.become_user = args.become_user.or(plays.become_user.take());
    plays.become_method = options.become_method.or(plays.become_method.take());
    plays.force_handlers |= args.force_handlers;
    plays.connection = args.connection.or(plays.connection.take());
    plays.start_at = args.start_at_task;
    plays.flush_cache = options.flush_cache;
    plays.later_playbooks = args.more_playbooks;
    ansible.prepend_module_paths(options.module_path.iter().map(|path| config.expand(path)));
    for (name, value) in [
        ("ansible_timeout", options.timeout.map(|seconds| seconds.to_string())),
        ("ansible_ssh_common_args", options.ssh_common_args),
        ("ansible_ssh_extra_args", options.ssh_extra_args),
    ] {
        if let Some(value) = value {
            ansible.set_connection_default(name, value);
        }
    }
    for warning in ansible.check()? {
        output::error(&format!("warning: {warning}"));
    }

    let passwords = &mut run.passwords;
    let file = |option: Option<PathBuf>, name: &str, is_asked: bool| {
        option.or_else(|| config.text(name).filter(|_| !is_asked).map(PathBuf::from))
    };
    match file(options.connection_password_file, "CONNECTION_PASSWORD_FILE", passwords.ask_pass) {
        Some(file) => ansible.password = Some(read_password("SSH password", &file)?),
        None => passwords.ask_pass |= config.flag("DEFAULT_ASK_PASS"),
    }
    match file(options.become_password_file, "BECOME_PASSWORD_FILE", passwords.ask_become_pass) {
        Some(file) => ansible.become_password = Some(read_password("become password", &file)?),
        None => passwords.ask_become_pass |= config.flag("DEFAULT_BECOME_ASK_PASS"),
    }
    run.ansible = ansible;
    add_configured_vaults(&mut run);
    fill_run_defaults(&mut run);
    Ok(run)
}

fn read_password(what: &str, file: &Path) -> Result<Secret, Failure> {
    if file == Path::new("-") {
        prompt::new_secret(what, false)
    } else {
        vault::read_password(what, file, &[])
    }
}

/// Adds the configured vault passwords to those of the command line.
fn add_configured_vaults(RunArgs { vault, ansible, .. }: &mut RunArgs) {
    let config = &ansible.plays.config;
    let identities = config.list("DEFAULT_VAULT_IDENTITY_LIST").into_iter().map(|identity| {
        match identity.split_once('@') {
            Some((label, source)) => format!("{label}@{}", config.expand(source)),
            None => config.expand(&identity),
        }
    });
    vault.vault_id.splice(..0, identities);
    vault.ask_vault_pass |= config.flag("DEFAULT_ASK_VAULT_PASS");
    let Some(file) = &ansible.vault_password_file else { return };
    if !vault.is_empty() && !file.exists() {
        output::error(&format!("warning: vault password {} does not exist", file.display()));
    } else if !vault.vault_password_file.contains(file) {
        vault.vault_password_file.push(file.clone());
    }
}

/// Applies the settings that have an option in every command that runs a playbook.
fn fill_run_defaults(run: &mut RunArgs) {
    let config = &run.ansible.plays.config;
    if run.forks.is_none() && config.set_by("DEFAULT_FORKS").is_some() {
        run.forks = config.integer("DEFAULT_FORKS").and_then(|forks| forks.try_into().ok());
    }
    if run.verbose == 0 {
        let verbosity = config.integer("DEFAULT_VERBOSITY").unwrap_or_default();
        run.verbose = verbosity.try_into().unwrap_or(u8::MAX);
    }
    run.diff |= config.flag("DIFF_ALWAYS");
    // As in Ansible, the options add to the configured tags.
    for (tags, name) in [(&mut run.tags, "TAGS_RUN"), (&mut run.skip_tags, "TAGS_SKIP")] {
        let given = tags.iter().map(|tag| tag.trim().to_owned());
        *tags = config.list(name).into_iter().chain(given).collect();
    }
}
