//! Builds the connection target from a host's SSH options: the login, keys and jump hosts. Each
//! jump host is resolved by its own name, as with `ssh -J`.

use std::path::PathBuf;

use super::command::CommandTemplate;
use super::option::{Options, Proxy, is_enabled};
use super::tokens::{TokenValues, expand_variables};
use super::{Settings, SshConfig, resolve, tokenizer};
use crate::Route;
use crate::hostkey::sources::{KeySources, KnownHostsCommand};
use crate::hostkey::{HostKeyMode, HostKeys};
use crate::ssh::proxy::ProxyCommand;
use crate::ssh::source::Source;
use crate::target::{Agent, SshTarget};

/// The maximum length of a chain of jump hosts.
const HOPS_MAX: usize = 8;

/// The default user `known_hosts` files (`ssh_config(5)`).
const USER_KNOWN_HOSTS: [&str; 2] = ["~/.ssh/known_hosts", "~/.ssh/known_hosts2"];
const GLOBAL_KNOWN_HOSTS: [&str; 2] = ["/etc/ssh/ssh_known_hosts", "/etc/ssh/ssh_known_hosts2"];

/// One host in a jump chain, written as `[user@]host[:port]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Hop {
    user: Option<String>,
    pub(super) host: String,
    port: Option<u16>,
}

impl SshConfig {
    /// Resolves the host `name` to its address and jump hosts. The options in `overrides` take
    /// precedence over the files. Blocks while `Match exec` runs or a name is canonicalised.
    ///
    /// # Errors
    /// Returns an error if the configuration is invalid or unsupported, or if the jump hosts form a
    /// cycle.
    pub fn route(&self, name: &str, overrides: Settings) -> Result<(SshTarget, Route), String> {
        self.resolve_hop(name, overrides, &mut Vec::new())
    }

    /// Like [`SshConfig::route`], for a host that needs no [`Route`].
    ///
    /// # Errors
    /// Also returns an error if the host needs one.
    pub fn destination(&self, name: &str, overrides: Options) -> Result<SshTarget, String> {
        let (target, route) = self.route(name, overrides.into())?;
        (route == Route::default())
            .then_some(target)
            .ok_or_else(|| format!("the options of {name} need `SshConfig::route`"))
    }

    fn resolve_hop(
        &self,
        name: &str,
        overrides: Settings,
        visited: &mut Vec<(String, u16, String)>,
    ) -> Result<(SshTarget, Route), String> {
        let (host, settings) = resolve::resolve(self, name, overrides)?;
        let options = &settings.options;
        if let Some(unsupported) = &options.refused {
            return Err(unsupported.clone());
        }
        let tokens = TokenValues::new(&self.local_user, name, &host, options);
        let (port, user) = (tokens.port, tokens.user.to_owned());
        // Different hosts may have the same address, each as seen from its own jump host.
        let endpoint = (name.to_owned(), port, user.clone());
        if visited.contains(&endpoint) || visited.len() > HOPS_MAX {
            return Err(format!("the ProxyJump hosts form a circle at {user}@{host}:{port}"));
        }
        visited.push(endpoint);
        let mut route = route(&settings, &tokens)?;
        let path = |text: &String| tokens.path(text).map_err(|reason| format!("{name}: {reason}"));
        let keys = options.identity_files.iter().map(path).collect::<Result<Vec<_>, _>>()?;
        let certificates =
            options.certificate_files.iter().map(path).collect::<Result<Vec<_>, _>>()?;
        let agent = match options.identity_agent.as_deref() {
            None | Some("SSH_AUTH_SOCK") => Agent::Usual,
            Some("none") => Agent::None,
            Some(text) => match text.strip_prefix('$').filter(|name| !name.starts_with('{')) {
                Some(variable) => std::env::var_os(variable)
                    .map_or(Agent::None, |socket| Agent::At(PathBuf::from(socket))),
                None => Agent::At(path(&text.to_owned())?),
            },
        };
        let host_keys = host_keys(options, &path)?;
        let via = match &options.proxy {
            Some(Proxy::Jump(spec)) => {
                let spec = tokens.expand(spec).map_err(|reason| format!("{name}: {reason}"))?;
                let (hop, hop_route) = self.resolve_jump(&spec, visited)?;
                route.via = (hop_route != Route::default()).then(|| Box::new(hop_route));
                Some(Box::new(hop))
            }
            _ => None,
        };
        let target = SshTarget {
            address: host,
            port,
            user,
            keys,
            certificates,
            identities_only: options.identities_only.unwrap_or(false),
            agent,
            host_keys: Some(host_keys),
            host_key_alias: options.host_key_alias.clone(),
            connect_timeout: options.connect_timeout,
            family: options.family.unwrap_or_default(),
            via,
            password: None,
        };
        Ok((target, route))
    }

    /// Resolves the last host in `spec`, to be reached through the hosts before it.
    fn resolve_jump(
        &self,
        spec: &str,
        visited: &mut Vec<(String, u16, String)>,
    ) -> Result<(SshTarget, Route), String> {
        let (before, last) = match spec.rsplit_once(',') {
            Some((before, last)) => (Some(before), last),
            None => (None, spec),
        };
        let hop =
            Hop::parse(last).ok_or_else(|| format!("ProxyJump: `{last}` is not a valid host"))?;
        let overrides = Options {
            user: hop.user,
            port: hop.port,
            proxy: before.map(|before| Proxy::Jump(before.to_owned())),
            ..Options::default()
        };
        self.resolve_hop(&hop.host, overrides.into(), visited)
    }
}

/// Returns the route of one host, without that of its jump host.
fn route(settings: &Settings, tokens: &TokenValues<'_>) -> Result<Route, String> {
    let proxy = match &settings.proxy_command {
        Some(command) => Some(ProxyCommand {
            label: command.label.clone(),
            line: command.shell_line(tokens)?,
            passes_socket: settings.proxy_use_fdpass.unwrap_or(false),
        }),
        None => None,
    };
    let address = settings.bind_address.clone().filter(|name| is_enabled(name));
    let interface = settings.bind_interface.clone().filter(|name| is_enabled(name));
    let source = address.map(Source::Address).or(interface.map(Source::Interface));
    let files = settings.revoked_host_keys.iter().flatten().filter(|file| is_enabled(file));
    let key_sources = KeySources {
        command: known_hosts_command(settings, tokens)?,
        revocation_files: files.map(|file| tokens.path(file)).collect::<Result<_, _>>()?,
    };
    Ok(Route { proxy, source, key_sources, via: None })
}

fn known_hosts_command(
    settings: &Settings,
    tokens: &TokenValues<'_>,
) -> Result<Option<KnownHostsCommand>, String> {
    let option = settings.known_hosts_command.as_ref().filter(|(_, text)| is_enabled(text));
    let Some((origin, text)) = option else { return Ok(None) };
    let command = CommandTemplate::new("KnownHostsCommand", origin, text);
    let invalid = |reason: &str| format!("{}: {reason}", command.label);
    let words = tokenizer::arguments(command.checked_text(tokens)?).map_err(invalid)?;
    let (program, arguments) = words.split_first().ok_or_else(|| invalid("it is empty"))?;
    let variable = |name: &str| Some(std::env::var(name).ok()?.replace('%', "%%"));
    let arguments = arguments.iter().map(|argument| expand_variables(argument, variable));
    Ok(Some(KnownHostsCommand {
        label: command.label.clone(),
        program: program.clone(),
        arguments: arguments.collect::<Result<_, _>>().map_err(|reason| invalid(&reason))?,
        tokens: tokens.all(),
    }))
}

fn host_keys(
    options: &Options,
    path: &dyn Fn(&String) -> Result<PathBuf, String>,
) -> Result<HostKeys, String> {
    let files = |options: &Option<Vec<String>>, defaults: [&str; 2]| {
        let defaults = || defaults.map(str::to_owned).to_vec();
        let names = options.clone().unwrap_or_else(defaults);
        let enabled = names.iter().filter(|name| is_enabled(name));
        enabled.map(path).collect::<Result<Vec<PathBuf>, String>>()
    };
    let mut all = files(&options.user_known_hosts, USER_KNOWN_HOSTS)?;
    let dev_null = PathBuf::from("/dev/null");
    let learn_into = all.first().filter(|file| **file != dev_null).cloned();
    all.extend(files(&options.global_known_hosts, GLOBAL_KNOWN_HOSTS)?);
    Ok(HostKeys {
        files: all,
        learn_into,
        share_in: None,
        hashed: options.hash_known_hosts.unwrap_or(false),
        mode: options.strict.unwrap_or(HostKeyMode::AcceptNew),
    })
}

impl Hop {
    /// Parses `[user@]host[:port]`, optionally prefixed with `ssh://`. An IPv6 address with a port
    /// must be in brackets.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let text = text.strip_prefix("ssh://").map_or(text, |uri| uri.trim_end_matches('/'));
        let (user, host_port) = match text.rsplit_once('@') {
            Some((user, host_port)) => (Some(user.to_owned()), host_port),
            None => (None, text),
        };
        let (host, port) = if let Some(rest) = host_port.strip_prefix('[') {
            let (host, port) = rest.split_once(']')?;
            (host, if port.is_empty() { None } else { Some(port.strip_prefix(':')?) })
        } else if host_port.matches(':').count() == 1 {
            host_port.split_once(':').map(|(host, port)| (host, Some(port)))?
        } else {
            (host_port, None)
        };
        let port = match port {
            Some(port) => Some(port.parse().ok().filter(|port| *port != 0)?),
            None => None,
        };
        let is_name = |text: &str| {
            let is_forbidden =
                |c: char| c.is_control() || c.is_whitespace() || "'\"`$;&|<>()\\/".contains(c);
            !text.is_empty() && !text.starts_with('-') && !text.contains(is_forbidden)
        };
        let is_valid = is_name(host) && user.as_deref().is_none_or(is_name);
        is_valid.then(|| Self { user, host: host.to_owned(), port })
    }
}
