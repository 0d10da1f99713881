//! Parses configuration strings into typed values, collecting all errors with their origins.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::path::PathBuf;

use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::layout::{Distribution, Layout, Role};

use super::etcd::EtcdArgs;
use super::schema::FLAGS;
use super::source::{ConfigValues, SourcedValue, split};
use super::{ConfigError, KubernetesConfig, NodeConfig};

/// The valid taint effects.
const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

/// Longest node name: a DNS name's 253 characters.
const NAME_LENGTH_MAX: usize = 253;

/// The address of a server, or of a load balancer in front of the servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerUrl {
    /// Host name or address, without brackets.
    pub host: String,
    /// Port; 443 when the URL has none.
    pub port: u16,
}

impl ServerUrl {
    /// Parses a URL of exactly the form `https://host[:port]`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let Some(rest) = text.strip_prefix("https://") else {
            return Err(format!("only https:// URLs are supported, invalid scheme: {text}"));
        };
        let invalid_url = || format!("invalid server URL {text}: write https://host:port");
        let uri: http::Uri = text.parse().map_err(|_| invalid_url())?;
        let host = uri.host().filter(|host| !host.is_empty()).ok_or_else(invalid_url)?;
        let plain = matches!(uri.path(), "" | "/") && uri.query().is_none() && !rest.contains('@');
        if !plain {
            return Err(invalid_url());
        }
        Ok(Self {
            host: host.trim_start_matches('[').trim_end_matches(']').to_owned(),
            port: uri.port_u16().unwrap_or(443),
        })
    }

    /// Returns `host:port`, with an IPv6 address in brackets.
    pub fn authority(&self) -> String {
        k3sup_rs_core::address::authority(&self.host, self.port)
    }
}

impl fmt::Display for ServerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "https://{}", self.authority())
    }
}

/// Reads typed values and collects errors.
pub(super) struct ConfigValueReader<'a> {
    values: &'a ConfigValues,
    errors: Vec<String>,
}

impl<'a> ConfigValueReader<'a> {
    pub(super) fn new(values: &'a ConfigValues) -> Self {
        Self { values, errors: Vec::new() }
    }

    /// Returns `config`, or the collected errors.
    pub(super) fn finish<T>(self, config: T) -> Result<T, ConfigError> {
        if self.errors.is_empty() { Ok(config) } else { Err(ConfigError(self.errors)) }
    }

    pub(super) fn add_error(&mut self, message: String) {
        self.errors.push(message);
    }

    /// Reports that the flag `name` has the problem `predicate`, if it is set.
    pub(super) fn refuse(&mut self, name: &str, predicate: &str) {
        if let Some(setting) = self.last_value(name) {
            self.add_error_at(setting, &format!("--{name} {predicate}"));
        }
    }

    fn add_error_at(&mut self, setting: &SourcedValue, message: &str) {
        self.errors.push(format!("{}: {message}", setting.origin));
    }

    pub(super) fn node(&mut self) -> NodeConfig {
        let (ips, kubernetes) = (self.node_ips(), KubernetesConfig::read(self));
        if kubernetes.is_some() && ips.first().is_some_and(IpAddr::is_ipv6) {
            self.add_error(
                "Kubernetes on this node needs an IPv4 address as the first --node-ip".to_owned(),
            );
        }
        NodeConfig {
            name: self.node_name(),
            ips,
            kubernetes,
            labels: self.labels(),
            taints: self.taints(),
            data_dir: self.data_dir(),
            server: self.server(),
            token: self.secret("token", "token-file"),
            token_file: self.path("token-file"),
            debug: self.switch("debug"),
            log: self.path("log"),
        }
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        let layout = Layout::new(Distribution::Embedded, Role::Server, None);
        self.path("data-dir").unwrap_or_else(|| PathBuf::from(layout.data_dir))
    }

    /// Returns the last value. As in K3s, an empty value counts as unset.
    fn last_value(&self, name: &str) -> Option<&'a SourcedValue> {
        self.values.last(name).filter(|setting| !setting.text.is_empty())
    }

    pub(super) fn path(&self, name: &str) -> Option<PathBuf> {
        self.last_value(name).map(|setting| PathBuf::from(setting.text.expose()))
    }

    /// Returns the last value as a string.
    pub(super) fn string(&self, name: &str) -> Option<String> {
        self.last_value(name).map(|setting| setting.text.expose().to_owned())
    }

    /// Reads a non-negative integer.
    pub(super) fn count(&mut self, name: &str) -> Option<usize> {
        let setting = self.last_value(name)?;
        let parsed = setting.text.expose().parse().ok();
        if parsed.is_none() {
            let text = setting.text.expose();
            self.add_error_at(
                setting,
                &format!("--{name} must be a non-negative number, found `{text}`"),
            );
        }
        parsed
    }

    pub(super) fn list(&self, name: &str) -> Vec<String> {
        let flag = FLAGS.iter().find(|flag| flag.name == name);
        let texts = self.values.all(name).iter().map(|setting| setting.text.expose());
        texts
            .flat_map(|text| flag.map_or_else(|| vec![text.to_owned()], |flag| split(flag, text)))
            .collect()
    }

    pub(super) fn switch(&mut self, name: &str) -> bool {
        let Some(setting) = self.last_value(name) else { return false };
        match setting.text.expose() {
            "true" | "1" | "t" | "T" | "TRUE" | "True" => true,
            "false" | "0" | "f" | "F" | "FALSE" | "False" => false,
            other => {
                self.add_error_at(
                    setting,
                    &format!("--{name} must be true or false, found `{other}`"),
                );
                false
            }
        }
    }

    /// Like [`Self::switch`], but tells `false` from a switch that is not set.
    pub(super) fn optional_switch(&mut self, name: &str) -> Option<bool> {
        self.last_value(name).is_some().then(|| self.switch(name))
    }

    pub(super) fn port(&mut self, name: &str, default: u16) -> u16 {
        let Some(setting) = self.last_value(name) else { return default };
        let parsed = setting.text.expose().parse().ok().filter(|port| *port != 0);
        parsed.unwrap_or_else(|| {
            let text = setting.text.expose();
            self.add_error_at(
                setting,
                &format!("--{name} must be a port from 1 to 65535, found `{text}`"),
            );
            default
        })
    }

    pub(super) fn address(&mut self, name: &str) -> Option<IpAddr> {
        let setting = self.last_value(name)?;
        let parsed = setting.text.expose().parse().ok();
        if parsed.is_none() {
            let text = setting.text.expose();
            self.add_error_at(setting, &format!("--{name} must be an IP address, found `{text}`"));
        }
        parsed
    }

    /// Reads permission bits in octal.
    pub(super) fn mode(&mut self, name: &str, default: u32) -> u32 {
        let Some(setting) = self.last_value(name) else { return default };
        let text = setting.text.expose().trim_start_matches("0o");
        let parsed = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777);
        parsed.unwrap_or_else(|| {
            self.add_error_at(setting, &format!("--{name} must be an octal mode such as 0600"));
            default
        })
    }

    /// Reads a secret given directly or in a file. As in K3s, the file takes precedence.
    pub(super) fn secret(&mut self, name: &str, file: &str) -> Option<Secret> {
        if let Some(setting) = self.last_value(file) {
            let path = PathBuf::from(setting.text.expose());
            let content = match std::fs::read_to_string(&path) {
                Ok(content) => zeroize::Zeroizing::new(content),
                Err(error) => {
                    let message = format!("--{file} {}: {error}", path.display());
                    self.add_error_at(setting, &message);
                    return None;
                }
            };
            let secret = Secret::new(content.trim());
            if secret.is_empty() {
                self.add_error_at(
                    setting,
                    &format!("--{file} {}: the file is empty", path.display()),
                );
                return None;
            }
            return Some(secret);
        }
        self.last_value(name).map(|setting| Secret::new(setting.text.expose().trim()))
    }

    pub(super) fn etcd(&mut self) -> EtcdArgs {
        let mut args = EtcdArgs::default();
        for setting in self.values.all("etcd-arg") {
            if let Err(message) = args.set(setting.text.expose()) {
                self.add_error_at(setting, &message);
            }
        }
        if let Err(message) = args.check() {
            self.add_error(message);
        }
        args
    }

    fn server(&mut self) -> Option<ServerUrl> {
        let setting = self.last_value("server")?;
        match ServerUrl::parse(setting.text.expose()) {
            Ok(url) => Some(url),
            Err(message) => {
                self.add_error_at(setting, &message);
                None
            }
        }
    }

    fn node_name(&mut self) -> String {
        let setting = self.last_value("node-name");
        let name = setting.map_or_else(
            || rustix::system::uname().nodename().to_string_lossy().into_owned(),
            |setting| setting.text.expose().to_owned(),
        );
        let name = name.to_lowercase();
        if !is_node_name(&name) {
            let message = format!(
                "invalid node name `{name}`: use only lower-case letters, digits, `-` and \
                     `.`, and start and end with a letter or digit"
            );
            match setting {
                Some(setting) => self.add_error_at(setting, &message),
                None => self.add_error(format!("{message}; set --node-name")),
            }
        }
        name
    }

    fn node_ips(&mut self) -> Vec<IpAddr> {
        let mut ips = Vec::new();
        for text in self.list("node-ip") {
            match text.parse() {
                Ok(ip) => ips.push(ip),
                Err(_) => {
                    self.add_error(format!("--node-ip must be an IP address, found `{text}`"));
                }
            }
        }
        if ips.is_empty() {
            let bind = self
                .last_value("bind-address")
                .and_then(|setting| setting.text.expose().parse().ok());
            let specific = bind.filter(|address: &IpAddr| !address.is_unspecified());
            ips.push(specific.unwrap_or_else(default_route_address));
        }
        ips
    }

    fn labels(&mut self) -> BTreeMap<String, String> {
        let mut labels = BTreeMap::new();
        for setting in self.values.all("node-label") {
            match setting.text.expose().split_once('=') {
                Some((key, value)) if !key.trim().is_empty() => {
                    labels.insert(key.trim().to_owned(), value.trim().to_owned());
                }
                _ => self.add_error_at(setting, "--node-label must be key=value"),
            }
        }
        labels
    }

    fn taints(&mut self) -> Vec<String> {
        let mut taints = Vec::new();
        for setting in self.values.all("node-taint") {
            let text = setting.text.expose();
            let valid = text
                .rsplit_once(':')
                .is_some_and(|(key, effect)| !key.is_empty() && EFFECTS.contains(&effect));
            if valid {
                taints.push(text.to_owned());
            } else {
                let effects = EFFECTS.join(", ");
                self.add_error_at(
                    setting,
                    &format!("--node-taint must be key=value:effect ({effects})"),
                );
            }
        }
        taints
    }
}

/// Returns whether `name` is a valid Kubernetes node name (RFC 1123).
fn is_node_name(name: &str) -> bool {
    let is_alphanumeric = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let bytes = name.as_bytes();
    name.len() <= NAME_LENGTH_MAX
        && bytes.first().is_some_and(|byte| is_alphanumeric(*byte))
        && bytes.last().is_some_and(|byte| is_alphanumeric(*byte))
        && bytes.iter().all(|byte| is_alphanumeric(*byte) || matches!(byte, b'-' | b'.'))
}

/// Returns the address of the default route's interface, or loopback if there is none. Only looks
/// up a route in the kernel; no packet is sent.
fn default_route_address() -> IpAddr {
    let lookup = || -> std::io::Result<IpAddr> {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.connect((Ipv4Addr::new(192, 0, 2, 1), 9))?;
        Ok(socket.local_addr()?.ip())
    };
    lookup().unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
}
