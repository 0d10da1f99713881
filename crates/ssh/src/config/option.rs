//! Typed values for the relevant options of `ssh_config(5)`. Performs no I/O.
//!
//! Options that affect neither the destination nor trust (forwarding, multiplexing, terminals,
//! custom algorithm lists) are ignored in favor of our own settings. An option that needs
//! [`Settings`](super::Settings) is recorded as an error if it is set here.

use std::time::Duration;

use super::command::is_plain_text;
use crate::hostkey::HostKeyMode;
use crate::target::Family;

/// The options for one host. As in OpenSSH, the first value wins, except that key and certificate
/// files accumulate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// `HostName`, tokens not expanded.
    pub host_name: Option<String>,
    /// `User`.
    pub user: Option<String>,
    /// `Port`.
    pub port: Option<u16>,
    /// `IdentityFile`, tokens not expanded.
    pub identity_files: Vec<String>,
    /// `CertificateFile`, tokens not expanded.
    pub certificate_files: Vec<String>,
    /// `IdentitiesOnly`.
    pub identities_only: Option<bool>,
    /// `IdentityAgent`, tokens not expanded.
    pub identity_agent: Option<String>,
    /// `ProxyJump` or `ProxyCommand`, whichever came first.
    pub proxy: Option<Proxy>,
    /// `HostKeyAlias`.
    pub host_key_alias: Option<String>,
    /// `UserKnownHostsFile`, tokens not expanded.
    pub user_known_hosts: Option<Vec<String>>,
    /// `GlobalKnownHostsFile`.
    pub global_known_hosts: Option<Vec<String>>,
    /// `HashKnownHosts`.
    pub hash_known_hosts: Option<bool>,
    /// `StrictHostKeyChecking`.
    pub strict: Option<HostKeyMode>,
    /// `ConnectTimeout`.
    pub connect_timeout: Option<Duration>,
    /// `AddressFamily`.
    pub family: Option<Family>,
    /// `Tag`.
    pub tag: Option<String>,
    /// The location and description of the first unsupported option, if any.
    pub refused: Option<String>,
}

/// The proxy setting for a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proxy {
    /// `none`: connect directly.
    Direct,
    /// `ProxyJump`, tokens not expanded.
    Jump(String),
    /// `ProxyCommand`, whose text is in [`Settings`](super::Settings).
    Command,
}

impl Options {
    /// Sets the option `keyword` (in lower case) unless it is already set. `location` is its file
    /// and line, for error messages.
    pub fn set(
        &mut self,
        location: &str,
        keyword: &str,
        arguments: &[String],
    ) -> Result<(), String> {
        let single_value = || single_value(keyword, arguments);
        match keyword {
            "hostname" => set_if_unset(&mut self.host_name, single_value()?.to_owned()),
            "user" => set_if_unset(&mut self.user, single_value()?.to_owned()),
            "port" => set_if_unset(&mut self.port, port(single_value()?)?),
            "identityfile" => add_unique(&mut self.identity_files, single_value()?),
            "certificatefile" => add_unique(&mut self.certificate_files, single_value()?),
            "identitiesonly" => {
                set_if_unset(&mut self.identities_only, parse_flag(keyword, single_value()?)?);
            }
            "identityagent" => set_if_unset(&mut self.identity_agent, single_value()?.to_owned()),
            "proxyjump" => {
                let spec = single_value()?;
                let is_none = spec.eq_ignore_ascii_case("none");
                let jump = if is_none { Proxy::Direct } else { Proxy::Jump(spec.to_owned()) };
                set_if_unset(&mut self.proxy, jump);
            }
            "proxycommand" => self.proxy_command(location, arguments),
            "hostkeyalias" => set_if_unset(&mut self.host_key_alias, single_value()?.to_owned()),
            "userknownhostsfile" => set_if_unset(&mut self.user_known_hosts, arguments.to_vec()),
            "globalknownhostsfile" => {
                set_if_unset(&mut self.global_known_hosts, arguments.to_vec());
            }
            "hashknownhosts" => {
                set_if_unset(&mut self.hash_known_hosts, parse_flag(keyword, single_value()?)?);
            }
            "stricthostkeychecking" => {
                set_if_unset(&mut self.strict, parse_host_key_mode(single_value()?)?);
            }
            "connecttimeout" => {
                if let Some(limit) = parse_duration(single_value()?)? {
                    set_if_unset(&mut self.connect_timeout, limit);
                }
            }
            "tag" => set_if_unset(&mut self.tag, single_value()?.to_owned()),
            "addressfamily" => set_if_unset(&mut self.family, family(single_value()?)?),
            "revokedhostkeys" | "knownhostscommand" | "bindaddress" | "bindinterface" if !matches!(arguments, [only] if only.eq_ignore_ascii_case("none")) =>
            {
                self.record_unsupported(location, keyword);
            }
            "canonicalizehostname" if !single_value()?.eq_ignore_ascii_case("no") => {
                self.record_unsupported(location, keyword);
            }
            _ => {}
        }
        Ok(())
    }

    fn proxy_command(&mut self, location: &str, arguments: &[String]) {
        if self.proxy.is_some() {
            return;
        }
        let proxy = parse_proxy_command(&arguments.join(" "));
        if proxy == Proxy::Command {
            self.record_unsupported(location, "proxycommand");
        }
        self.proxy = Some(proxy);
    }

    fn record_unsupported(&mut self, location: &str, keyword: &str) {
        self.refused.get_or_insert_with(|| format!("{location}: {keyword} needs `Settings::set`"));
    }
}

pub(super) fn single_value<'a>(keyword: &str, arguments: &'a [String]) -> Result<&'a str, String> {
    match arguments {
        [only] if !only.is_empty() => Ok(only),
        [] | [_] => Err(format!("{keyword} has no value")),
        _ => Err(format!("{keyword} takes one value")),
    }
}

/// Returns whether `value` is anything but `none`, which turns an option off.
pub(super) fn is_enabled(value: &str) -> bool {
    !value.eq_ignore_ascii_case("none")
}

pub(super) fn parse_proxy_command(command: &str) -> Proxy {
    if is_enabled(command) {
        jump(command).map_or(Proxy::Command, Proxy::Jump)
    } else {
        Proxy::Direct
    }
}

/// Returns the jump host of a command that is equivalent to `ProxyJump`:
/// `ssh -W %h:%p [user@]host`. Hosts then share one login to it.
fn jump(command: &str) -> Option<String> {
    let words = shell_words::split(command).ok()?;
    let mut words = words.iter().map(String::as_str);
    let program = words.next()?;
    if program != "ssh" && !program.ends_with("/ssh") {
        return None;
    }
    let (mut forwards, mut user, mut port, mut host) = (false, None, None, None);
    while let Some(word) = words.next() {
        match word {
            "-q" | "-a" | "-x" | "-T" => {}
            "-W" => forwards = matches!(words.next()?, "%h:%p" | "[%h]:%p"),
            "-l" => user = Some(words.next()?),
            "-p" => port = Some(words.next()?),
            other if other.starts_with('-') || host.is_some() => return None,
            other => host = Some(other),
        }
    }
    let host = host.filter(|_| forwards)?;
    let needs_shell = ![user, port, Some(host)].into_iter().flatten().all(is_plain_text);
    if needs_shell || (user.is_some() && host.contains('@')) {
        return None;
    }
    let user = user.map_or_default(|user| format!("{user}@"));
    let port = port.map_or_default(|port| format!(":{port}"));
    Some(format!("{user}{host}{port}"))
}

/// Appends `file` to a cumulative option, skipping duplicates and `none`.
fn add_unique(files: &mut Vec<String>, file: &str) {
    if !files.iter().any(|existing| existing == file) && !file.eq_ignore_ascii_case("none") {
        files.push(file.to_owned());
    }
}

pub(super) fn set_if_unset<T>(slot: &mut Option<T>, value: T) {
    slot.get_or_insert(value);
}

fn port(text: &str) -> Result<u16, String> {
    let port = text.parse().ok().filter(|port| *port != 0);
    port.ok_or_else(|| format!("`{text}` is not a valid port"))
}

pub(super) fn parse_flag(keyword: &str, text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "yes" | "true" => Ok(true),
        "no" | "false" => Ok(false),
        _ => Err(format!("{keyword} must be `yes` or `no`, not `{text}`")),
    }
}

/// Parses `StrictHostKeyChecking`. `ask` is treated as `yes`, because prompting is impractical with
/// many hosts at once.
fn parse_host_key_mode(text: &str) -> Result<HostKeyMode, String> {
    match text.to_ascii_lowercase().as_str() {
        "yes" | "true" | "ask" => Ok(HostKeyMode::Yes),
        "accept-new" => Ok(HostKeyMode::AcceptNew),
        "no" | "false" | "off" => Ok(HostKeyMode::Off),
        _ => Err(format!(
            "StrictHostKeyChecking cannot be `{text}`: expected `yes`, `no`, `ask` or \
             `accept-new`"
        )),
    }
}

fn family(text: &str) -> Result<Family, String> {
    match text.to_ascii_lowercase().as_str() {
        "any" => Ok(Family::Any),
        "inet" => Ok(Family::V4),
        "inet6" => Ok(Family::V6),
        _ => Err(format!("AddressFamily must be `any`, `inet` or `inet6`, not `{text}`")),
    }
}

/// Parses seconds, or numbers with units (`sshd_config(5)`, TIME FORMATS). Returns `None` for
/// `none`.
fn parse_duration(text: &str) -> Result<Option<Duration>, String> {
    let invalid = || format!("`{text}` is not a valid duration");
    if text.eq_ignore_ascii_case("none") {
        return Ok(None);
    }
    let (mut total, mut number) = (0_u64, String::new());
    for c in text.chars().chain(['s']) {
        if c.is_ascii_digit() {
            number.push(c);
            continue;
        }
        let seconds = match c.to_ascii_lowercase() {
            's' => 1,
            'm' => 60,
            'h' => 3600,
            'd' => 86_400,
            'w' => 604_800,
            _ => return Err(invalid()),
        };
        if number.is_empty() {
            // This is the appended default unit `s`, following an explicit unit.
            continue;
        }
        let count: u64 = number.parse().map_err(|_| invalid())?;
        total =
            count.checked_mul(seconds).and_then(|t| total.checked_add(t)).ok_or_else(invalid)?;
        number.clear();
    }
    if total == 0 { Err(invalid()) } else { Ok(Some(Duration::from_secs(total))) }
}
