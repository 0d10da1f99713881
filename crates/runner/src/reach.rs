//! Turns each host's inventory variables into connection settings, and opens sessions.
//!
//! `Said`, `SaidBecome` and `SaidKeys` are aliases for the inventory's connection, `become` and
//! host key settings, whose own names clash with the SSH client's types.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use futures::future::BoxFuture;
use k3sup_rs_ansible::plan::become_words;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_inventory::{
    Become as SaidBecome, BecomeMethod, Connection as Said, Host, HostKeys as SaidKeys, Inventory,
    Ssh, resolve_connection,
};
use k3sup_rs_lab::LabHost;
use k3sup_rs_ssh::config::{LocalUser, Options, Settings, SshConfig};
use k3sup_rs_ssh::hostkey::HostKeyMode;
use k3sup_rs_ssh::ssh::keys::AskPassphrase;
use k3sup_rs_ssh::{
    Become, BecomeCommand, Binaries, ConnectOptions, Connection, Executor, Method, Progress,
    RemoteError, Route, Session, Target, Tunnel,
};
use k3sup_rs_template::{Engine, Var, Vars};
use parking_lot::Mutex;

use super::context::Connector;
use crate::hosts::fleet::{Fleet, FleetHost};
use crate::hosts::ssh_arguments;
use crate::silence::{HEAD_START, Silence};

/// The file beside an inventory with its hosts' keys. Ansible and k3sup-rs skip this ending when they read a
/// directory of inventories.
const SHARED_HOST_KEYS: &str = "known_hosts.txt";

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
    let directory = directory.filter(|path| !path.is_empty()).unwrap_or(Path::new("."));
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
    hosts: BTreeMap<String, Result<Access, RemoteError>>,
    /// The arguments that the inventory had before any host was contacted.
    trusted: TrustedArguments,
    /// The variables of the hosts, which configure privilege escalation.
    vars: BTreeMap<String, Vars>,
    lab: String,
    /// The [`SHARED_HOST_KEYS`], if the inventory is on disk.
    shared_host_keys: Option<PathBuf>,
    /// The hosts that have a role. A playbook for other hosts leaves its directory alone.
    cluster_hosts: BTreeSet<String>,
    login_options: LoginOptions,
    options: ConnectOptions,
    start_labs: bool,
    /// The lab hosts that stay stopped despite `start_labs`.
    left_out: Vec<String>,
    on_progress: ProgressCallback,
    /// The sessions that a run has given back, if they are kept.
    idle_sessions: Option<Mutex<IdleSessions>>,
    servers: Vec<String>,
    /// What is known about silent servers, if the command can do without them.
    silence: Option<Arc<Silence>>,
}

/// Open sessions, by their host and their `become_user`.
type IdleSessions = BTreeMap<(String, Option<String>), Box<dyn Session>>;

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
        let mut configs = SshConfigCache::new(TrustedArguments::default());
        let lab = inventory.cluster_name.clone();
        let mut host_target = |host: &Host| {
            let connection = match host.connection() {
                Said::Ssh(_) if !login_options.connection_vars.is_empty() => {
                    &login_options.resolve(&host.name, host.vars.clone())?.0
                }
                connection => connection,
            };
            configs.trusted.add(connection);
            access(&lab, &host.name, (connection, &host.r#become), login_options, &mut configs)
        };
        let hosts = inventory.hosts.iter().map(|it| (it.name.clone(), host_target(it))).collect();
        let vars = inventory.hosts.iter().map(|it| (it.name.clone(), it.vars.clone())).collect();
        Self {
            hosts,
            trusted: configs.trusted,
            vars,
            lab,
            shared_host_keys: (!inventory.built_in && Path::new(&inventory.file).exists())
                .then(|| Path::new(&directory(inventory)).join(SHARED_HOST_KEYS)),
            cluster_hosts: inventory
                .hosts
                .iter()
                .filter(|it| it.role().is_some())
                .map(|it| it.name.clone())
                .collect(),
            login_options: login_options.clone(),
            options,
            start_labs,
            left_out: Vec::new(),
            on_progress,
            idle_sessions: None,
            servers: inventory.servers().map(|host| host.name.clone()).collect(),
            silence: None,
        }
    }

    /// Takes the executor from `directory` (`--bin-dir`) for hosts on which this program cannot
    /// run.
    #[must_use]
    pub fn with_binaries(mut self, directory: Option<&Path>) -> Self {
        self.options.binaries = Binaries::with_default_dirs(directory);
        self
    }

    /// Gives up early on a server that `silence`, which other connectors may share, finds silent.
    #[must_use]
    pub fn with_silence(self, silence: Option<Arc<Silence>>) -> Self {
        Self { silence, ..self }
    }

    /// Never starts the lab hosts `names`, which stand for lost machines.
    #[must_use]
    pub fn leaving_out(self, names: &[String]) -> Self {
        Self { left_out: names.to_vec(), ..self }
    }

    /// Lets [`Self::session`] return the sessions of a run without changes, which saves a login. Nothing checks
    /// that they are still open, so they must be used at once.
    #[must_use]
    pub fn keeping_sessions(self) -> Self {
        Self { idle_sessions: Some(Mutex::default()), ..self }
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
        let key = (name.to_owned(), become_user.map(str::to_owned));
        if let Some(session) = self.idle_sessions.as_ref().and_then(|it| it.lock().remove(&key)) {
            return Ok(session);
        }
        match self.hosts.get(name).zip(self.vars.get(name)) {
            Some((access, vars)) => {
                self.session_at(name, access.clone()?, vars, become_user, &self.options).await
            }
            None => Err(unreachable(format!("{name} is not in the inventory"), None)),
        }
    }

    /// Forwards a local port to `address` through the host `name`. Returns `None` unless that host
    /// is behind a proxy command or a jump host.
    ///
    /// # Errors
    /// Returns an error if the host cannot be reached, or forbids forwarding.
    pub async fn tunnel(
        &self,
        name: &str,
        address: (&str, u16),
    ) -> Result<Option<Tunnel>, RemoteError> {
        let Some(access) = self.hosts.get(name) else { return Ok(None) };
        let (Connection::Ssh(target), route) = self.route(name, access.clone()?.transport).await?
        else {
            return Ok(None);
        };
        Tunnel::open(target, route, self.options.clone(), address).await
    }

    /// Resolves `transport`, and adds the keys beside the inventory unless the user keeps none.
    async fn route(
        &self,
        name: &str,
        transport: Transport,
    ) -> Result<(Connection, Route), RemoteError> {
        let (mut connection, route) = transport.resolve().await?;
        let mut hop =
            if let Connection::Ssh(target) = &mut connection { Some(target) } else { None };
        while let Some((target, file)) = hop.zip(self.shared_host_keys.as_ref()) {
            if let Some(keys) = target.host_keys.as_mut().filter(|it| it.learn_into.is_some()) {
                keys.files.push(file.clone());
                keys.share_in = self.cluster_hosts.contains(name).then(|| file.clone());
            }
            hop = target.via.as_deref_mut();
        }
        Ok((connection, route))
    }

    async fn session_at(
        &self,
        name: &str,
        access: Access,
        vars: &Vars,
        become_user: Option<&str>,
        options: &ConnectOptions,
    ) -> Result<Box<dyn Session>, RemoteError> {
        let session = Box::pin(self.log_in(name, access, vars, become_user, options));
        let is_server = self.servers.iter().any(|server| server == name);
        let Some(silence) = self.silence.as_ref().filter(|_| is_server) else {
            return session.await;
        };
        let silent = async {
            if !silence.is_silent(name) {
                tokio::time::sleep(HEAD_START).await;
                let others = self.try_other_servers(name, silence);
                tokio::select! {
                    () = silence.confirmed(name, self.servers.len()) => {}
                    never = Box::pin(others) => match never {},
                }
            }
        };
        tokio::select! {
            biased;
            () = silent => {
                let hint = "check that the host is up; to wait longer for it, set `ansible_timeout`";
                let message = format!("{name} does not answer, although the other servers do");
                Err(unreachable(message, Some(hint.to_owned())))
            }
            session = session => session,
        }
    }

    /// Logs in to the servers that have not answered yet, unless `name` has, to learn whether they answer.
    async fn try_other_servers(&self, name: &str, silence: &Silence) -> Infallible {
        let is_open = |other: &&String| {
            *other != name && !silence.has_answered(name) && !silence.has_answered(other)
        };
        let mut logins = Vec::new();
        for other in self.servers.iter().filter(is_open) {
            if let (Some(Ok(access)), Some(vars)) = (self.hosts.get(other), self.vars.get(other)) {
                logins.push(self.log_in(other, access.clone(), vars, None, &self.options));
            }
        }
        futures::future::join_all(logins).await;
        std::future::pending().await
    }

    async fn log_in(
        &self,
        name: &str,
        access: Access,
        vars: &Vars,
        become_user: Option<&str>,
        options: &ConnectOptions,
    ) -> Result<Box<dyn Session>, RemoteError> {
        let (connection, route) = self.route(name, access.transport).await?;
        let escalation =
            become_user.map(|user| Become { user: user.to_owned(), ..access.escalation });
        let target = Target { name: name.to_owned(), connection, escalation };
        if let Connection::Lab(host) = &target.connection
            && (!self.start_labs || self.left_out.iter().any(|it| it == name))
            && !k3sup_rs_lab::hosts::is_up(host)
        {
            let hint = format!("start it: `k3sup-rs lab start {name}`");
            return Err(unreachable(format!("lab host {name} is down"), Some(hint)));
        }
        let (callback, host) = (Arc::clone(&self.on_progress), name.to_owned());
        let (silence, started_at) = (self.silence.clone(), Instant::now());
        let silence = silence.filter(|_| self.servers.iter().any(|server| server == name));
        // Only SSH can be silent, and the user's own timeout is honoured.
        let is_timed = match &target.connection {
            Connection::Ssh(target) => target.connect_timeout.is_none(),
            other => matches!(other, Connection::Lab(_)),
        };
        let on_progress = move |progress| {
            if let Some(silence) =
                silence.as_ref().filter(|_| !is_timed || progress == Progress::Answered)
            {
                silence.note_answer(&host, started_at.elapsed());
            }
            callback(&host, progress);
        };
        let command = become_command(&target, vars)?;
        let options = ConnectOptions { remote_tmp: self.remote_tmp(vars), ..options.clone() };
        let mut session =
            k3sup_rs_ssh::connect_by(&target, &route, &command, &options, &on_progress).await?;
        session.report_uploads(Box::new(on_progress));
        Ok(session)
    }
}

impl InventoryConnector {
    fn remote_tmp(&self, vars: &Vars) -> String {
        let mut vars = vars.clone();
        vars.push_below(self.login_options.connection_vars.clone());
        let value = |_| {
            let rendered =
                Engine::new().render("{{ ansible_remote_tmp | default('', true) }}", &vars);
            rendered.ok().map(|directory| directory.text).filter(|text| !text.is_empty())
        };
        vars.get("ansible_remote_tmp").and_then(value).unwrap_or_default()
    }

    /// Builds the access to a host that is not in the inventory, or whose login a play overrides.
    fn resolve_access(&self, host: &FleetHost) -> Result<Access, RemoteError> {
        let (name, vars) = (&host.name, host.connection_vars());
        let mut trusted = self.trusted.clone();
        trusted.add(&self.login_options.resolve(name, ssh_arguments::only_trusted(&vars))?.0);
        let (connection, escalation) = self.login_options.resolve(name, vars)?;
        let mut configs = SshConfigCache::new(trusted);
        access(&self.lab, name, (&connection, &escalation), &self.login_options, &mut configs)
    }
}

impl Connector for InventoryConnector {
    fn connect<'a>(
        &'a self,
        host: &'a FleetHost,
        become_user: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Box<dyn Session>, RemoteError>> {
        Box::pin(async move {
            let access = match self.hosts.get(&host.name) {
                Some(access) if host.login.is_empty() => access.clone()?,
                _ => self.resolve_access(host)?,
            };
            let mut options = self.options.clone();
            let is_local = matches!(&access.transport, Transport::Other(it) if matches!(**it, Connection::Local));
            if !host.needs_program && !is_local {
                options.executor = Executor::small().await;
            }
            self.session_at(&host.name, access, &host.connection_vars(), become_user, &options)
                .await
        })
    }

    fn give_back(&self, host: &str, become_user: Option<String>, session: Box<dyn Session>) {
        if let Some(sessions) = &self.idle_sessions {
            sessions.lock().insert((host.to_owned(), become_user), session);
        }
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

fn config_error(reason: String) -> RemoteError {
    unreachable(reason, Some("see docs/guide/ssh.md".to_owned()))
}

/// How to reach a host and to become another user there.
#[derive(Clone)]
struct Access {
    transport: Transport,
    escalation: Become,
}

#[derive(Clone)]
enum Transport {
    /// Like `ssh`, each connection evaluates the configuration, because `Match exec` may prepare
    /// the login.
    Ssh {
        config: Arc<SshConfig>,
        address: String,
        overrides: Box<Settings>,
        password: Option<Secret>,
    },
    Other(Box<Connection>),
}

impl Transport {
    async fn resolve(self) -> Result<(Connection, Route), RemoteError> {
        match self {
            Self::Other(connection) => Ok((*connection, Route::default())),
            Self::Ssh { config, address, overrides, password } => {
                let task = tokio::task::spawn_blocking(move || config.route(&address, *overrides));
                let resolved = task.await.map_err(|error| unreachable(error.to_string(), None))?;
                let (mut target, route) = resolved.map_err(config_error)?;
                target.password = password;
                Ok((Connection::Ssh(target), route))
            }
        }
    }
}

/// The `ssh` arguments that no host has influenced. Only these may supply a command.
#[derive(Clone, Default)]
struct TrustedArguments {
    options: BTreeSet<(String, String)>,
    config_files: BTreeSet<String>,
}

impl TrustedArguments {
    fn add(&mut self, connection: &Said) {
        if let Said::Ssh(ssh) = connection {
            self.options.extend(ssh.options.iter().cloned());
            self.config_files.extend(ssh.config_file.clone());
        }
    }
}

/// A cache of SSH configuration files, so that each is read once.
struct SshConfigCache {
    local_user: LocalUser,
    trusted: TrustedArguments,
    configs: BTreeMap<Option<String>, Result<Arc<SshConfig>, String>>,
}

impl SshConfigCache {
    fn new(trusted: TrustedArguments) -> Self {
        Self { local_user: LocalUser::current(), trusted, configs: BTreeMap::new() }
    }

    fn transport(&mut self, ssh: &Ssh, login_options: &LoginOptions) -> Result<Transport, String> {
        let Self { local_user, trusted, configs } = self;
        let config = configs.entry(ssh.config_file.clone()).or_insert_with_key(|file| {
            let config = SshConfig::read(local_user.clone(), file.as_deref())?;
            let is_trusted = file.as_ref().is_none_or(|file| trusted.config_files.contains(file));
            Ok(Arc::new(if is_trusted { config } else { config.untrusted() }))
        });
        let mut overrides = Settings::from(ssh_options(ssh, login_options));
        for option @ (keyword, value) in &ssh.options {
            let is_trusted = trusted.options.contains(option);
            overrides.set("ansible_ssh_*args", keyword, value, is_trusted)?;
        }
        Ok(Transport::Ssh {
            config: config.clone()?,
            address: ssh.address.clone(),
            overrides: Box::new(overrides),
            password: ssh.password.as_ref().or(login_options.password.as_ref()).cloned(),
        })
    }
}

/// Converts the inventory's settings to SSH options, which take precedence over the configuration
/// files.
fn ssh_options(ssh: &Ssh, login_options: &LoginOptions) -> Options {
    let key = ssh.private_key_file.as_ref().or(login_options.private_key_file.as_ref());
    Options {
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
    }
}

fn access(
    lab: &str,
    name: &str,
    (connection, become_settings): (&Said, &SaidBecome),
    login_options: &LoginOptions,
    configs: &mut SshConfigCache,
) -> Result<Access, RemoteError> {
    let other = |connection| Transport::Other(Box::new(connection));
    let transport = match connection {
        Said::Container(container) => {
            let user = container.user.as_ref().or(login_options.user.as_ref());
            let user = user.map(|user| format!("--user={user}"));
            let exec_command = [container.program, "exec", "--interactive"].map(str::to_owned);
            let argv = exec_command.into_iter().chain(user).chain([container.name.clone()]);
            other(Connection::Program(argv.collect()))
        }
        Said::Local => other(Connection::Local),
        Said::Lab { address } => other(Connection::Lab(LabHost {
            lab: lab.to_owned(),
            name: name.to_owned(),
            address: *address,
        })),
        Said::Ssh(ssh) => configs.transport(ssh, login_options).map_err(config_error)?,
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
    Ok(Access { transport, escalation })
}
