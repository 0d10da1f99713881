//! Parses Ansible's connection variables into typed settings.

use std::time::Duration;

use k3sup_rs_core::secret::Secret;
use k3sup_rs_template::{Engine, Vars};
use serde_json::Value as Json;

use super::names::{is_address, is_plain_word};
use super::ssh_args::{self, SshArgs};

/// The connection type and settings of a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Connection {
    /// An SSH connection.
    Ssh(Ssh),
    /// The host is the control node.
    Local,
    /// A lab host on the control node, with a loopback address. The lab has the cluster's name.
    Lab {
        /// The host's loopback address.
        address: std::net::IpAddr,
    },
    /// A running container.
    Container(Container),
}

/// A container accessed with `docker exec` or `podman exec`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Container {
    /// `docker` or `podman`.
    pub program: &'static str,
    /// The container name (`ansible_host`, defaulting to the inventory name).
    pub name: String,
    /// The user to run as (`ansible_user`, defaulting to the image's user).
    pub user: Option<String>,
}

/// An SSH connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ssh {
    /// Host name or address (`ansible_host`, else the host's name).
    pub address: String,
    /// Port (`ansible_port`).
    pub port: Option<u16>,
    /// The login user (`ansible_user`).
    pub user: Option<String>,
    /// Private key file (`ansible_ssh_private_key_file`), `~` not expanded.
    pub private_key_file: Option<String>,
    /// Password (`ansible_password`).
    pub password: Option<Secret>,
    /// The host key policy (`ansible_host_key_checking`).
    pub host_keys: Option<HostKeys>,
    /// The connection timeout (`ansible_ssh_timeout`, in seconds).
    pub timeout: Option<Duration>,
    /// Lower-case `ssh_config(5)` keywords and their values (`ansible_ssh_common_args`,
    /// `ansible_ssh_extra_args`, `ansible_ssh_args`).
    pub options: Vec<(String, String)>,
    /// The file to read instead of `~/.ssh/config` and the system configuration (`-F` in the SSH
    /// arguments).
    pub config_file: Option<String>,
}

/// The policy for verifying SSH host keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostKeys {
    /// Accepts and records the key of a new host, and rejects a changed key.
    AcceptNew,
    /// Accepts only known keys (`ansible_host_key_checking: true`).
    Strict,
    /// Accepts any key (`ansible_host_key_checking: false`).
    Off,
}

/// Privilege escalation settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Become {
    /// `ansible_become`; `None` leaves it to the play.
    pub enabled: Option<bool>,
    /// `ansible_become_user`.
    pub user: String,
    /// `ansible_become_method`.
    pub method: BecomeMethod,
    /// `ansible_become_password`.
    pub password: Option<Secret>,
}

/// The privilege escalation command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BecomeMethod {
    /// `sudo`.
    Sudo,
    /// `doas`.
    Doas,
    /// `su`.
    Su,
}

/// The variables that configure privilege escalation, besides the common connection variables.
pub const BECOME_VARIABLES: [&str; 10] = [
    "ansible_become_exe",
    "ansible_become_flags",
    "ansible_su_exe",
    "ansible_su_flags",
    "ansible_su_pass",
    "ansible_su_user",
    "ansible_sudo_exe",
    "ansible_sudo_flags",
    "ansible_sudo_pass",
    "ansible_sudo_user",
];

/// The supported `ansible_` connection variables, including Ansible's aliases.
pub const KNOWN: [&str; 25] = [
    "ansible_host",
    "ansible_port",
    "ansible_user",
    "ansible_ssh_host",
    "ansible_ssh_port",
    "ansible_ssh_user",
    "ansible_ssh_private_key_file",
    "ansible_private_key_file",
    "ansible_password",
    "ansible_ssh_pass",
    "ansible_ssh_password",
    "ansible_connection",
    "ansible_become",
    "ansible_become_user",
    "ansible_become_method",
    "ansible_become_pass",
    "ansible_become_password",
    "ansible_host_key_checking",
    "ansible_ssh_host_key_checking",
    "ansible_ssh_timeout",
    "ansible_timeout",
    "ansible_ssh_common_args",
    "ansible_ssh_extra_args",
    "ansible_ssh_args",
    "ansible_remote_tmp",
];

/// Ansible variables that have no effect here and are safe to ignore.
pub(super) const IGNORED_VARIABLES: [&str; 6] = [
    "ansible_python_interpreter",
    "ansible_ssh_pipelining",
    "ansible_pipelining",
    "ansible_ssh_retries",
    "ansible_ssh_use_tty",
    "ansible_control_path",
];

/// Resolves the connection settings of a host that is not in the inventory, such as one that a
/// playbook added or named.
///
/// # Errors
/// Fails if a connection variable is invalid.
pub fn resolve_connection(name: &str, vars: &Vars) -> Result<(Connection, Become), String> {
    let engine = Engine::new();
    let mut reader = ConnectionVarsReader { engine: &engine, vars, problems: Vec::new() };
    let settings = (reader.connection(name), reader.r#become());
    match reader.problems.first() {
        Some((variable, reason)) => Err(format!("`{variable}`: {reason}")),
        None => Ok(settings),
    }
}

/// The name of an invalid connection variable and the reason.
pub(super) type Problem = (&'static str, String);

/// Reads the connection variables of `vars`.
pub(super) struct ConnectionVarsReader<'a> {
    pub(super) engine: &'a Engine,
    pub(super) vars: &'a Vars,
    pub(super) problems: Vec<Problem>,
}

impl ConnectionVarsReader<'_> {
    /// Returns the rendered value of the first of `names` that is set. Null counts as unset.
    ///
    /// Ansible prefers the alias that a plugin documents last, wherever each is defined, so callers
    /// list `ansible_ssh_user` before `ansible_user`.
    fn read_value(&mut self, names: &[&'static str]) -> Option<(&'static str, Json)> {
        let vars = self.vars;
        for name in names.iter().copied().filter(|name| vars.get(name).is_some()) {
            let lookup = Json::String(format!("{{{{ {name} }}}}"));
            match self.engine.evaluate(&lookup, vars) {
                Ok(evaluated) if evaluated.value.is_null() => {}
                Ok(evaluated) => return Some((name, evaluated.value)),
                Err(error) => {
                    self.problems.push((name, error.to_string()));
                    return None;
                }
            }
        }
        None
    }

    fn report_invalid(&mut self, name: &'static str, reason: impl Into<String>) {
        self.problems.push((name, reason.into()));
    }

    fn read_string(&mut self, names: &[&'static str]) -> Option<(&'static str, String)> {
        match self.read_value(names)? {
            (name, Json::String(text)) => Some((name, text)),
            (name, Json::Number(number)) => Some((name, number.to_string())),
            (name, _) => {
                self.report_invalid(name, "it must be a string");
                None
            }
        }
    }

    /// Reads a host name or an IP address.
    fn read_address(&mut self, names: &[&'static str]) -> Option<String> {
        let (name, text) = self.read_string(names)?;
        if is_address(&text) {
            return Some(text);
        }
        self.report_invalid(name, "it must be a host name or an IP address");
        None
    }

    /// Reads a single shell-safe word, such as a user name.
    fn read_word(&mut self, names: &[&'static str]) -> Option<String> {
        let (name, text) = self.read_string(names)?;
        if is_plain_word(&text) {
            return Some(text);
        }
        self.report_invalid(
            name,
            "it must be a single word without whitespace, quotes or shell characters",
        );
        None
    }

    fn read_secret(&mut self, names: &[&'static str]) -> Option<Secret> {
        self.read_string(names).map(|(_, text)| Secret::new(text))
    }

    fn read_number(&mut self, names: &[&'static str], min: u64, max: u64) -> Option<u64> {
        let (name, text) = self.read_string(names)?;
        match text.trim().parse() {
            Ok(number) if (min..=max).contains(&number) => Some(number),
            _ => {
                self.report_invalid(name, format!("it must be an integer from {min} to {max}"));
                None
            }
        }
    }

    fn read_bool(&mut self, names: &[&'static str]) -> Option<bool> {
        match self.read_value(names)? {
            (_, Json::Bool(flag)) => Some(flag),
            (name, Json::String(text)) => {
                let flag = match text.trim().to_ascii_lowercase().as_str() {
                    "true" | "yes" | "on" | "1" => Some(true),
                    "false" | "no" | "off" | "0" => Some(false),
                    _ => None,
                };
                if flag.is_none() {
                    self.report_invalid(name, "it must be `true` or `false`");
                }
                flag
            }
            (name, _) => {
                self.report_invalid(name, "it must be `true` or `false`");
                None
            }
        }
    }

    /// Returns the connection settings of `host`.
    pub(super) fn connection(&mut self, host: &str) -> Connection {
        let kind = self.read_string(&["ansible_connection"]).map(|(_, kind)| kind);
        match kind.as_deref() {
            Some("docker" | "community.docker.docker") => self.container("docker", host),
            Some("podman" | "containers.podman.podman") => self.container("podman", host),
            Some("local" | "ansible.builtin.local") => Connection::Local,
            Some("lab") => self.lab(),
            None | Some("ssh" | "smart" | "paramiko" | "ansible.builtin.ssh") => {
                Connection::Ssh(self.ssh(host))
            }
            Some(_) => {
                self.report_invalid(
                    "ansible_connection",
                    "it must be `ssh`, `local`, `docker`, `podman` or `lab`",
                );
                Connection::Local
            }
        }
    }

    fn container(&mut self, program: &'static str, host: &str) -> Connection {
        let name = self.read_word(&["ansible_host"]).unwrap_or_else(|| host.to_owned());
        Connection::Container(Container { program, name, user: self.read_word(&["ansible_user"]) })
    }

    fn lab(&mut self) -> Connection {
        let address = self.read_address(&["ansible_ssh_host", "ansible_host"]);
        match address.as_deref().map(str::parse::<std::net::IpAddr>) {
            Some(Ok(address)) if address.is_loopback() => return Connection::Lab { address },
            Some(_) => {
                self.report_invalid(
                    "ansible_host",
                    "a lab host must have an address in 127.0.0.0/8",
                );
            }
            None => self.report_invalid(
                "ansible_connection",
                "a lab host needs a unique loopback address in `ansible_host` (such as \
                     127.77.0.11)",
            ),
        }
        Connection::Local
    }

    fn ssh(&mut self, host: &str) -> Ssh {
        let port = self.read_number(&["ansible_ssh_port", "ansible_port"], 1, u64::from(u16::MAX));
        let timeout = self.read_number(&["ansible_ssh_timeout", "ansible_timeout"], 1, 3600);
        let host_keys = self.host_keys();
        let SshArgs { options, config_file } = self.ssh_args();
        Ssh {
            address: self
                .read_address(&["ansible_ssh_host", "ansible_host"])
                .unwrap_or_else(|| host.to_owned()),
            port: port.and_then(|port| u16::try_from(port).ok()),
            user: self.read_word(&["ansible_ssh_user", "ansible_user"]),
            private_key_file: self
                .read_string(&["ansible_ssh_private_key_file", "ansible_private_key_file"])
                .map(|(_, file)| file),
            password: self.read_secret(&[
                "ansible_ssh_password",
                "ansible_ssh_pass",
                "ansible_password",
            ]),
            host_keys,
            timeout: timeout.map(Duration::from_secs),
            options,
            config_file,
        }
    }

    /// Reads the SSH argument variables in the order in which Ansible passes them to `ssh`.
    fn ssh_args(&mut self) -> SshArgs {
        let mut args = SshArgs::default();
        for name in ["ansible_ssh_args", "ansible_ssh_common_args", "ansible_ssh_extra_args"] {
            if let Some((name, text)) = self.read_string(&[name])
                && let Err(reason) = ssh_args::read(&text, &mut args)
            {
                self.report_invalid(name, reason);
            }
        }
        args
    }

    fn host_keys(&mut self) -> Option<HostKeys> {
        let names = ["ansible_ssh_host_key_checking", "ansible_host_key_checking"];
        match self.read_value(&names) {
            Some((_, Json::String(text))) if text == "accept-new" => Some(HostKeys::AcceptNew),
            Some(_) => {
                let strict = self.read_bool(&names)?;
                Some(if strict { HostKeys::Strict } else { HostKeys::Off })
            }
            None => None,
        }
    }

    /// Returns the privilege escalation settings.
    pub(super) fn r#become(&mut self) -> Become {
        let method = match self.read_string(&["ansible_become_method"]) {
            None => BecomeMethod::Sudo,
            Some((name, method)) => match method.trim_start_matches("ansible.builtin.") {
                "sudo" => BecomeMethod::Sudo,
                "doas" | "community.general.doas" => BecomeMethod::Doas,
                "su" => BecomeMethod::Su,
                _ => {
                    self.report_invalid(name, "it must be `sudo`, `doas` or `su`");
                    BecomeMethod::Sudo
                }
            },
        };
        let [short, long] = ["ansible_become_pass", "ansible_become_password"];
        let (user_alias, passwords) = match method {
            BecomeMethod::Sudo => ("ansible_sudo_user", ["ansible_sudo_pass", short, long]),
            BecomeMethod::Su => ("ansible_su_user", ["ansible_su_pass", short, long]),
            BecomeMethod::Doas => ("ansible_become_user", [short, long, "ansible_sudo_pass"]),
        };
        // A play may choose another method, so the aliases of the others count as a last resort.
        let users = [user_alias, "ansible_become_user", "ansible_sudo_user", "ansible_su_user"];
        Become {
            enabled: self.read_bool(&["ansible_become"]),
            user: self.read_word(&users).unwrap_or_else(|| "root".to_owned()),
            method,
            password: self.read_secret(&passwords),
        }
    }
}
