//! Turns each host's inventory variables into connection settings, and opens sessions.
//!
//! `Said`, `SaidBecome` and `SaidKeys` are aliases for the inventory's connection, `become` and
//! host key settings, whose own names clash with the SSH client's types.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;
use k3sup_rs_ansible::inventory::{
    Become as SaidBecome, BecomeMethod, Connection as Said, Host, HostKeys as SaidKeys, Inventory,
    Ssh, resolve_connection,
};
use k3sup_rs_ansible::plan::become_words;
use k3sup_rs_ansible::template::{Var, Vars};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_lab::LabHost;
use k3sup_rs_ssh::config::{LocalUser, Options, SshConfig};
use k3sup_rs_ssh::hostkey::HostKeyMode;
use k3sup_rs_ssh::ssh::keys::AskPassphrase;
use k3sup_rs_ssh::{
    Become, BecomeCommand, Binaries, ConnectOptions, Connection, Executor, Method, Progress,
    RemoteError, Session, SshTarget, Target,
};

use super::context::Connector;
use crate::hosts::fleet::{Fleet, FleetHost};

/// A callback that receives a host's name and its connection progress.
pub type ProgressCallback = Arc<dyn Fn(&str, Progress) + Send + Sync>;

/// Converts an inventory into the hosts of a run. `token` is the cluster's token. A host with a
/// role has `needs_program` set: its executor must be the full k3sup-rs binary, so that it can be
/// installed there.
pub fn fleet(inventory: &Inventory, token: Secret) -> Fleet {
    let host = |host: &Host| FleetHost {
        name: host.name.clone(),
        role: host.role(),
        groups: host.groups.clone(),
        vars: host.vars.clone(),
        become_: host.r#become.enabled,
        become_user: host.r#become.user.clone(),
        login: BTreeMap::new(),
        needs_program: host.role().is_some(),
    };
    Fleet {
        hosts: inventory.hosts.iter().map(host).collect(),
        groups: inventory.groups.clone(),
        directory: directory(inventory),
        extra: Arc::clone(&inventory.extra),
        distribution: inventory.distribution,
        cluster_name: inventory.cluster_name.clone(),
        token,
        outside: inventory.outside.clone(),
        origin: inventory.origin.clone(),
    }
}

/// Returns the inventory's directory.
fn directory(inventory: &Inventory) -> String {
    let path = Path::new(&inventory.file);
    let directory = if path.is_dir() { Some(path) } else { path.parent() };
    let directory = directory.filter(|path| !path.as_os_str().is_empty()).unwrap_or(Path::new("."));
    directory.to_string_lossy().into_owned()
}

/// The login defaults and passwords that the user supplied for this run. Inventory settings take
/// precedence.
#[derive(Clone, Default)]
pub struct LoginOptions {
    /// The default login user.
    pub user: Option<String>,
    /// The default private key file.
    pub private_key_file: Option<String>,
    /// The default host key checking mode.
    pub host_keys: Option<SaidKeys>,
    /// The login password.
    pub password: Option<Secret>,
    /// The password for privilege escalation.
    pub become_password: Option<Secret>,
    /// The callback that provides key passphrases.
    pub passphrases: Option<Arc<AskPassphrase>>,
    /// Defaults for other connection variables, such as `ansible_ssh_common_args`.
    pub connection_vars: BTreeMap<String, Var>,
}

impl LoginOptions {
    /// Resolves the connection settings in `vars`, with the defaults for those that it lacks.
    fn resolve(&self, name: &str, mut vars: Vars) -> Result<(Said, SaidBecome), RemoteError> {
        vars.push_below(self.connection_vars.clone());
        resolve_connection(name, &vars).map_err(|reason| unreachable(reason, None))
    }
}

/// Opens sessions on the hosts of an inventory.
pub struct InventoryConnector {
    hosts: BTreeMap<String, Result<Target, RemoteError>>,
    /// The variables of the hosts, which configure privilege escalation.
    vars: BTreeMap<String, Vars>,
    lab: String,
    login_options: LoginOptions,
    options: ConnectOptions,
    start_labs: bool,
    on_progress: ProgressCallback,
}

impl InventoryConnector {
    /// Creates a connector for all hosts of `inventory`. `start_labs` controls whether stopped lab
    /// hosts are started, which read-only commands must not do.
    pub fn new(
        inventory: &Inventory,
        login_options: &LoginOptions,
        start_labs: bool,
        on_progress: ProgressCallback,
    ) -> Self {
        let options = ConnectOptions::new().with_passphrases(login_options.passphrases.clone());
        let mut configs =
            SshConfigCache { local_user: LocalUser::current(), configs: BTreeMap::new() };
        let lab = inventory.cluster_name.clone();
        let mut host_target = |host: &Host| {
            let connection = match host.connection() {
                Said::Ssh(_) if !login_options.connection_vars.is_empty() => {
                    &login_options.resolve(&host.name, host.vars.clone())?.0
                }
                connection => connection,
            };
            target(&lab, &host.name, (connection, &host.r#become), login_options, &mut configs)
        };
        let hosts = inventory.hosts.iter().map(|it| (it.name.clone(), host_target(it))).collect();
        let vars = inventory.hosts.iter().map(|it| (it.name.clone(), it.vars.clone())).collect();
        Self {
            hosts,
            vars,
            lab,
            login_options: login_options.clone(),
            options,
            start_labs,
            on_progress,
        }
    }

    /// Takes the executor from `directory` (`--bin-dir`) for hosts on which this program cannot
    /// run.
    #[must_use]
    pub fn with_binaries(mut self, directory: Option<&Path>) -> Self {
        self.options.binaries = Binaries::with_default_dirs(directory);
        self
    }

    /// Opens a session on the host `name`, as `become_user` if given.
    ///
    /// # Errors
    /// Returns an error if the host cannot be reached.
    pub async fn session(
        &self,
        name: &str,
        become_user: Option<&str>,
    ) -> Result<Box<dyn Session>, RemoteError> {
        match self.hosts.get(name).zip(self.vars.get(name)) {
            Some((target, vars)) => {
                self.session_at(name, target.clone()?, vars, become_user, &self.options).await
            }
            None => Err(unreachable(format!("{name} is not in the inventory"), None)),
        }
    }

    async fn session_at(
        &self,
        name: &str,
        mut target: Target,
        vars: &Vars,
        become_user: Option<&str>,
        options: &ConnectOptions,
    ) -> Result<Box<dyn Session>, RemoteError> {
        match (&mut target.escalation, become_user) {
            (_, None) => target.escalation = None,
            (Some(escalation), Some(user)) => user.clone_into(&mut escalation.user),
            (None, Some(user)) => {
                target.escalation = Some(Become::new(user));
            }
        }
        if let Connection::Lab(host) = &target.connection
            && !self.start_labs
            && !k3sup_rs_lab::hosts::is_up(host)
        {
            let hint = format!("start it: `k3sup-rs lab start {name}`");
            return Err(unreachable(format!("lab host {name} is down"), Some(hint)));
        }
        let on_progress = |progress| (self.on_progress)(name, progress);
        let command = become_command(&target, vars)?;
        k3sup_rs_ssh::connect_with(&target, &command, options, &on_progress).await
    }
}

impl InventoryConnector {
    /// Builds the target for a host that is not in the inventory, or whose login a play overrides.
    fn resolve_target(&self, host: &FleetHost) -> Result<Target, RemoteError> {
        let (connection, escalation) =
            self.login_options.resolve(&host.name, host.connection_vars())?;
        let mut configs =
            SshConfigCache { local_user: LocalUser::current(), configs: BTreeMap::new() };
        target(&self.lab, &host.name, (&connection, &escalation), &self.login_options, &mut configs)
    }
}

impl Connector for InventoryConnector {
    fn connect<'a>(
        &'a self,
        host: &'a FleetHost,
        become_user: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Box<dyn Session>, RemoteError>> {
        Box::pin(async move {
            let target = match self.hosts.get(&host.name) {
                Some(target) if host.login.is_empty() => target.clone()?,
                _ => self.resolve_target(host)?,
            };
            let mut options = self.options.clone();
            if !host.needs_program && !matches!(target.connection, Connection::Local) {
                options.executor = Executor::small().await;
            }
            self.session_at(&host.name, target, &host.connection_vars(), become_user, &options)
                .await
        })
    }
}

/// Returns the custom command line for the privilege escalation of `target`.
fn become_command(target: &Target, vars: &Vars) -> Result<BecomeCommand, RemoteError> {
    let Some(escalation) = &target.escalation else { return Ok(BecomeCommand::default()) };
    let words = |setting| {
        become_words(vars, escalation.method.program(), setting)
            .map_err(|message| RemoteError::Become { message, hint: None })
    };
    Ok(BecomeCommand { program: words("exe")?, flags: words("flags")? })
}

fn unreachable(message: String, hint: Option<String>) -> RemoteError {
    RemoteError::Unreachable { message, hint }
}

/// A cache of SSH configuration files, so that each is read once.
struct SshConfigCache {
    local_user: LocalUser,
    configs: BTreeMap<Option<String>, Result<SshConfig, String>>,
}

impl SshConfigCache {
    fn destination(
        &mut self,
        ssh: &Ssh,
        login_options: &LoginOptions,
    ) -> Result<SshTarget, String> {
        let local_user = &self.local_user;
        let file = ssh.config_file.clone();
        let config = self
            .configs
            .entry(file)
            .or_insert_with_key(|file| SshConfig::read(local_user.clone(), file.as_deref()));
        config
            .as_ref()
            .map_err(Clone::clone)?
            .destination(&ssh.address, ssh_options(ssh, login_options)?)
    }
}

/// Converts the inventory's settings to SSH options, which take precedence over the configuration
/// files.
fn ssh_options(ssh: &Ssh, login_options: &LoginOptions) -> Result<Options, String> {
    let key = ssh.private_key_file.as_ref().or(login_options.private_key_file.as_ref());
    let mut options = Options {
        user: ssh.user.as_ref().or(login_options.user.as_ref()).cloned(),
        port: ssh.port,
        identity_files: key.into_iter().cloned().collect(),
        connect_timeout: ssh.timeout,
        strict: ssh.host_keys.or(login_options.host_keys).map(|mode| match mode {
            SaidKeys::AcceptNew => HostKeyMode::AcceptNew,
            SaidKeys::Strict => HostKeyMode::Yes,
            SaidKeys::Off => HostKeyMode::Off,
        }),
        ..Options::default()
    };
    for (keyword, value) in &ssh.options {
        let source = "ansible_ssh_common_args";
        let values = split_option_values(keyword, value);
        options.set(source, keyword, &values).map_err(|reason| format!("{source}: {reason}"))?;
    }
    Ok(options)
}

/// Splits `value` into words for options that take several values.
fn split_option_values(keyword: &str, value: &str) -> Vec<String> {
    match keyword {
        "userknownhostsfile" | "globalknownhostsfile" => {
            value.split_whitespace().map(str::to_owned).collect()
        }
        _ => vec![value.to_owned()],
    }
}

fn target(
    lab: &str,
    name: &str,
    (connection, become_settings): (&Said, &SaidBecome),
    login_options: &LoginOptions,
    configs: &mut SshConfigCache,
) -> Result<Target, RemoteError> {
    let connection = match connection {
        Said::Container(container) => {
            let user = container.user.as_ref().or(login_options.user.as_ref());
            let user = user.map(|user| format!("--user={user}"));
            let exec_command = [container.program, "exec", "--interactive"].map(str::to_owned);
            let argv = exec_command.into_iter().chain(user).chain([container.name.clone()]);
            Connection::Program(argv.collect())
        }
        Said::Local => Connection::Local,
        Said::Lab { address } => Connection::Lab(LabHost {
            lab: lab.to_owned(),
            name: name.to_owned(),
            address: *address,
        }),
        Said::Ssh(ssh) => {
            let mut target = configs
                .destination(ssh, login_options)
                .map_err(|reason| unreachable(reason, Some("see docs/guide/ssh.md".to_owned())))?;
            target.password = ssh.password.as_ref().or(login_options.password.as_ref()).cloned();
            Connection::Ssh(target)
        }
    };
    let escalation = Become {
        user: become_settings.user.clone(),
        password: become_settings
            .password
            .as_ref()
            .or(login_options.become_password.as_ref())
            .cloned(),
        method: match become_settings.method {
            BecomeMethod::Sudo => Method::Sudo,
            BecomeMethod::Doas => Method::Doas,
            BecomeMethod::Su => Method::Su,
        },
    };
    Ok(Target { name: name.to_owned(), connection, escalation: Some(escalation) })
}
