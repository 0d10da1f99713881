//! The node's configuration. In order of precedence: flags, `config.yaml` with its drop-ins, and
//! the environment.
//!
//! Names, merge rules and validation messages follow K3s, with two differences described in
//! docs/reference/configuration.md: an unknown key is rejected with its file and line, and a K3s setting that
//! this node lacks is rejected by name.

pub mod etcd;
pub mod file;
mod kubernetes;
mod parse;
pub(crate) mod record;
mod registries;
pub mod schema;
mod snapshots;
pub mod source;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

pub use etcd::EtcdArgs;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::limits::API_SERVER_PORT;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::yaml;
use k3sup_rs_protocol::layout::{Distribution, Layout, Role};
pub use kubernetes::{ClusterNetwork, KubernetesConfig};
pub use parse::ServerUrl;
pub use record::NodeArguments;
pub use registries::Registries;
pub use schema::NodeCommand;
pub use snapshots::{S3Config, SnapshotConfig};
pub use source::ConfigValues;

/// An invalid configuration, with all error messages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct ConfigError(pub Vec<String>);

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        Self::new(ExitCode::BadInput, error.to_string())
    }
}

/// The configuration shared by servers and agents.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The node's name, lower case.
    pub name: String,
    /// The node's addresses. Other nodes use the first. Never empty.
    pub ips: Vec<IpAddr>,
    /// Labels, set when the node registers.
    pub labels: BTreeMap<String, String>,
    /// Taints as `key=value:effect`, also set at registration.
    pub taints: Vec<String>,
    /// The data directory.
    pub data_dir: PathBuf,
    /// Server to join through.
    pub server: Option<ServerUrl>,
    /// The token as given.
    pub token: Option<Secret>,
    /// The file that the token came from. A rotation writes the new token there while the node
    /// runs.
    pub token_file: Option<PathBuf>,
    /// Whether to enable debug logging.
    pub debug: bool,
    /// Write the log to this file.
    pub log: Option<PathBuf>,
    /// The settings of Kubernetes, if the node runs it.
    pub kubernetes: Option<KubernetesConfig>,
}

impl NodeConfig {
    /// Returns the current token: the content of the token file if it is readable, or else the
    /// configured token.
    pub fn token_now(&self) -> Option<Secret> {
        let text = self.token_file.as_ref().and_then(|file| std::fs::read_to_string(file).ok());
        let text = text.map(|text| Secret::new(zeroize::Zeroizing::new(text).trim()));
        text.filter(|text| !text.is_empty()).or_else(|| self.token.clone())
    }

    /// Returns the address that other nodes use.
    pub fn ip(&self) -> IpAddr {
        self.ips.first().copied().unwrap_or(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST))
    }
}

/// Configuration of `server`.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The settings shared with agents.
    pub node: NodeConfig,
    /// Whether to create a new cluster.
    ///
    /// If it is not set, a server without `server` creates one too.
    pub cluster_init: Option<bool>,
    /// Whether to become the only member of a new cluster with the current data, and then exit.
    pub cluster_reset: bool,
    /// The snapshot file to take the data from.
    pub cluster_reset_restore_path: Option<PathBuf>,
    /// A separate token for agents.
    pub agent_token: Option<Secret>,
    /// Additional names and addresses for the server's certificate.
    pub tls_san: Vec<String>,
    /// The address to listen on; an unspecified address means all.
    pub bind_address: IpAddr,
    /// The address that the supervisor advertises.
    pub advertise_address: IpAddr,
    /// The supervisor's port.
    pub https_listen_port: u16,
    /// The path of the client bundle.
    pub bundle_path: PathBuf,
    /// Permission bits of the client bundle.
    pub bundle_mode: u32,
    /// The store's settings.
    pub etcd: EtcdArgs,
    /// The snapshot settings.
    pub snapshots: SnapshotConfig,
}

impl ServerConfig {
    /// Returns the addresses to listen on at `port`: the bind address if it is specific, or else
    /// loopback and the node's address, as K3s does for 2379 and 2380.
    pub fn listen(&self, port: u16) -> Vec<SocketAddr> {
        if !self.bind_address.is_unspecified() {
            return vec![SocketAddr::new(self.bind_address, port)];
        }
        let loopback: IpAddr = if self.node.ip().is_ipv6() {
            std::net::Ipv6Addr::LOCALHOST.into()
        } else {
            std::net::Ipv4Addr::LOCALHOST.into()
        };
        let mut addresses = vec![SocketAddr::new(loopback, port)];
        let node_address = SocketAddr::new(self.node.ip(), port);
        if !addresses.contains(&node_address) {
            addresses.push(node_address);
        }
        addresses
    }

    /// Returns the supervisor's advertised URL.
    pub fn supervisor_url(&self) -> String {
        format!("https://{}", SocketAddr::new(self.advertise_address, self.https_listen_port))
    }

    /// Returns the URL at which other members and clients reach this server on `port`.
    pub fn url(&self, port: u16) -> String {
        format!("https://{}", SocketAddr::new(self.node.ip(), port))
    }

    /// Returns the names and addresses of the serving certificate: those that K3s uses, except the
    /// Kubernetes service names.
    pub fn sans(&self) -> Vec<String> {
        let mut sans = vec!["localhost".to_owned(), "127.0.0.1".to_owned(), "::1".to_owned()];
        let mut add = |name: String| {
            if !sans.contains(&name) {
                sans.push(name);
            }
        };
        add(self.node.name.clone());
        if let Some((short, _)) = self.node.name.split_once('.') {
            add(short.to_owned());
        }
        self.node.ips.iter().for_each(|ip| add(ip.to_string()));
        add(self.advertise_address.to_string());
        if !self.bind_address.is_unspecified() {
            add(self.bind_address.to_string());
        }
        self.tls_san.iter().for_each(|name| add(name.to_lowercase()));
        sans
    }

    /// Returns the settings that must be equal on all servers, as flag name and value.
    pub fn critical(&self) -> Vec<(String, String)> {
        self.etcd.critical()
    }
}

/// Configuration of `agent`.
#[derive(Clone, Debug)]
pub struct AgentConfig {
    /// The settings shared with servers. `server` is always set.
    pub node: NodeConfig,
    /// The address that the local load balancer listens on.
    pub bind_address: IpAddr,
    /// The load balancer's port for the supervisor.
    pub lb_server_port: u16,
}

/// Returns the path of the default configuration file.
pub fn default_file() -> PathBuf {
    PathBuf::from(Layout::new(Distribution::Embedded, Role::Server, None).config_file)
}

/// Merges the sources for `command`, and returns the values and the file's path. `config` is the
/// `--config` flag; as in K3s, `K3S_CONFIG_FILE` overrides it.
pub fn merge_sources(
    command: NodeCommand,
    command_line: ConfigValues,
    config: Option<&Path>,
    environment: impl Fn(&str) -> Option<String>,
) -> Result<(ConfigValues, PathBuf), ConfigError> {
    let explicit_path = environment("K3S_CONFIG_FILE")
        .filter(|path| !path.is_empty())
        .map(PathBuf::from)
        .or_else(|| config.map(Path::to_path_buf));
    let required = explicit_path.is_some();
    let path = explicit_path.unwrap_or_else(default_file);
    if ["http://", "https://"].iter().any(|scheme| path.to_string_lossy().starts_with(scheme)) {
        let message = format!(
            "{}: unlike K3s, this node cannot read its configuration from a URL",
            path.display()
        );
        return Err(ConfigError(vec![message]));
    }
    let file = file::read(&path, command, required).map_err(|diagnostics| {
        ConfigError(yaml::report(&diagnostics).lines().map(str::to_owned).collect())
    })?;
    let environment = ConfigValues::from_environment(command, environment);
    Ok((command_line.with_fallback(file).with_fallback(environment), path))
}

impl ServerConfig {
    /// Validates the merged values and applies defaults. By default, the client bundle is written
    /// next to `config_file`.
    pub fn from_values(values: &ConfigValues, config_file: &Path) -> Result<Self, ConfigError> {
        let mut reader = parse::ConfigValueReader::new(values);
        let node = reader.node();
        let bind_address = reader.address("bind-address");
        let advertise_address = reader.address("advertise-address");
        let https_listen_port =
            reader.port("https-listen-port", k3sup_rs_core::limits::SUPERVISOR_PORT);
        let bundle = config_file.parent().unwrap_or(Path::new("/")).join("k3sup.yaml");
        let config = Self {
            cluster_init: reader.optional_switch("cluster-init"),
            cluster_reset: reader.switch("cluster-reset"),
            cluster_reset_restore_path: reader.path("cluster-reset-restore-path"),
            agent_token: reader.secret("agent-token", "agent-token-file"),
            tls_san: reader.list("tls-san"),
            bind_address: bind_address.unwrap_or(IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED)),
            advertise_address: advertise_address.unwrap_or_else(|| node.ip()),
            https_listen_port,
            bundle_path: reader.path("write-kubeconfig").unwrap_or(bundle),
            bundle_mode: reader.mode("write-kubeconfig-mode", 0o600),
            etcd: reader.etcd(),
            snapshots: SnapshotConfig::read(&mut reader),
            node,
        };
        if config.node.kubernetes.is_some() && https_listen_port == API_SERVER_PORT {
            reader.refuse(
                "https-listen-port",
                "is the port of kube-apiserver itself: choose another",
            );
        }
        if config.cluster_reset_restore_path.is_some() && !config.cluster_reset {
            reader.add_error(
                "invalid flag use; --cluster-reset required with --cluster-reset-restore-path"
                    .to_owned(),
            );
        }
        reader.finish(config)
    }
}

impl AgentConfig {
    /// Validates the merged values and applies defaults. If `registered` is set, the agent has a
    /// certificate from an earlier run and needs no token.
    pub fn from_values(values: &ConfigValues, registered: bool) -> Result<Self, ConfigError> {
        let mut reader = parse::ConfigValueReader::new(values);
        let node = reader.node();
        if node.token.is_none() && !registered {
            reader.add_error("--token is required".to_owned());
        }
        if node.server.is_none() {
            reader.add_error("--server is required".to_owned());
        }
        let bind_address = reader.address("bind-address");
        let config = Self {
            bind_address: bind_address.unwrap_or(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST)),
            lb_server_port: reader.port("lb-server-port", k3sup_rs_core::limits::AGENT_LB_PORT),
            node,
        };
        reader.finish(config)
    }

    /// Returns the data directory, without validating the other values.
    pub fn data_dir(values: &ConfigValues) -> PathBuf {
        parse::ConfigValueReader::new(values).data_dir()
    }
}
