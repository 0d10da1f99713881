//! `k3sup-rs server`: runs a server node.

mod kubernetes_flags;

use std::path::{Path, PathBuf};

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_node::node::config::{ConfigValues, NodeArguments, NodeCommand, ServerConfig};
use k3sup_rs_node::node::server::Server;
use k3sup_rs_node::node::{config, host, reset};
use sd_notify::NotifyState;

pub(super) use self::kubernetes_flags::KubernetesFlags;
use super::k3s::K3sOnly;
use super::snapshot_flags::SnapshotFlags;

const EXAMPLES: &str = "\
Examples:
  k3sup-rs server --cluster-init                                            start a new cluster
  k3sup-rs server -s https://10.0.0.11:6443 --token-file /etc/k3sup/token   join an existing cluster
  k3sup-rs server -c /etc/k3sup/config.yaml                                 use a file of settings
  k3sup-rs server --cluster-reset --cluster-reset-restore-path /path/to/snapshot

Flags override the configuration file (and its config.yaml.d), which overrides the environment. A
server with data on disk resumes its existing membership and ignores --cluster-init, --server and
--token.";

/// Run a server: a member of the replicated store with the etcd v3 API and the supervisor.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Options shared with agents
    #[command(flatten)]
    pub(crate) node: NodeArgs,

    /// Initialize a new cluster [env: `K3S_CLUSTER_INIT`]
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub(crate) cluster_init: Option<String>,

    /// Become the only member of a new cluster, using this server's data or a snapshot, then exit
    /// [env: `K3S_CLUSTER_RESET`]
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub(crate) cluster_reset: Option<String>,

    /// Snapshot file for --cluster-reset to restore
    #[arg(long, value_name = "FILE")]
    pub(crate) cluster_reset_restore_path: Option<String>,

    /// Token that only agents can join with [env: `K3S_AGENT_TOKEN`]
    #[arg(long, value_name = "TOKEN")]
    pub(crate) agent_token: Option<Secret>,

    /// File containing the agent token [env: `K3S_AGENT_TOKEN_FILE`]
    #[arg(long, value_name = "FILE")]
    pub(crate) agent_token_file: Option<String>,

    /// Additional hostname or address for the server's certificate; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(crate) tls_san: Vec<String>,

    /// Address that other nodes use for the supervisor [default: the first --node-ip]
    #[arg(long, value_name = "IP")]
    pub(crate) advertise_address: Option<String>,

    /// Port of the supervisor [default: 6443]
    #[arg(long, value_name = "PORT")]
    pub(crate) https_listen_port: Option<String>,

    /// Write the client bundle to this file [env: `K3S_KUBECONFIG_OUTPUT`] [default: k3sup.yaml
    /// next to the configuration file]
    #[arg(long, short = 'o', value_name = "FILE")]
    pub(crate) write_kubeconfig: Option<String>,

    /// File mode of the client bundle, in octal [env: `K3S_KUBECONFIG_MODE`] [default: 0600]
    #[arg(long, value_name = "MODE")]
    pub(crate) write_kubeconfig_mode: Option<String>,

    /// Setting of the store, such as election-timeout=2000; may be repeated.
    /// docs/reference/configuration.md lists the keys
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) etcd_arg: Vec<String>,

    /// Snapshots and S3
    #[command(flatten)]
    pub(crate) snapshots: SnapshotFlags,

    #[command(flatten)]
    kubernetes: KubernetesFlags<true>,

    #[command(flatten)]
    k3s: K3sOnly,
}

/// Flags that `server` and `agent` share.
#[derive(Debug, clap::Args)]
pub(crate) struct NodeArgs {
    /// Configuration file [env: `K3S_CONFIG_FILE`, which takes precedence] [default:
    /// /etc/k3sup/config.yaml]
    #[arg(long, short, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,

    /// Join token; visible to other users of the host, so prefer --token-file [env: `K3S_TOKEN`]
    #[arg(long, short, value_name = "TOKEN")]
    pub(crate) token: Option<Secret>,

    /// File containing the join token [env: `K3S_TOKEN_FILE`]
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<String>,

    /// Server to join through [env: `K3S_URL`]
    #[arg(long, short, value_name = "URL")]
    pub(crate) server: Option<String>,

    /// Data directory of the node [env: `K3S_DATA_DIR`] [default: /var/lib/k3sup]
    #[arg(long, short, value_name = "DIR")]
    pub(crate) data_dir: Option<String>,

    /// Address to listen on [default: 0.0.0.0 on servers, 127.0.0.1 on agents]
    #[arg(long, value_name = "IP")]
    pub(crate) bind_address: Option<String>,

    /// Node name [env: `K3S_NODE_NAME`] [default: the hostname]
    #[arg(long, value_name = "NAME")]
    pub(crate) node_name: Option<String>,

    /// IP address of the node; may be repeated, and the first is used for peers and clients
    #[arg(long, short = 'i', value_name = "IP")]
    pub(crate) node_ip: Vec<String>,

    /// Label as key=value; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) node_label: Vec<String>,

    /// Taint as key=value:effect; may be repeated
    #[arg(long, value_name = "KEY=VALUE:EFFECT")]
    pub(crate) node_taint: Vec<String>,

    /// Enable debug logging [env: `K3S_DEBUG`]
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub(crate) debug: Option<String>,

    /// Log to this file
    #[arg(long, short, value_name = "FILE")]
    pub(crate) log: Option<String>,
}

/// A flag's name and its command-line values.
pub(crate) type CommandLineFlag<'a> = (&'static str, Vec<&'a str>);

/// Returns the entry for a flag with at most one value.
pub(crate) fn single_flag<'a>(name: &'static str, value: Option<&'a str>) -> CommandLineFlag<'a> {
    (name, value.into_iter().collect())
}

/// Returns the entry for a repeatable flag.
pub(crate) fn repeated_flag<'a>(name: &'static str, values: &'a [String]) -> CommandLineFlag<'a> {
    (name, values.iter().map(String::as_str).collect())
}

impl NodeArgs {
    /// Returns the flag values in the form that the configuration loader takes.
    pub(crate) fn flag_values(&self) -> Vec<CommandLineFlag<'_>> {
        vec![
            single_flag("token", self.token.as_ref().map(Secret::expose)),
            single_flag("token-file", self.token_file.as_deref()),
            single_flag("server", self.server.as_deref()),
            single_flag("data-dir", self.data_dir.as_deref()),
            single_flag("bind-address", self.bind_address.as_deref()),
            single_flag("node-name", self.node_name.as_deref()),
            repeated_flag("node-ip", &self.node_ip),
            repeated_flag("node-label", &self.node_label),
            repeated_flag("node-taint", &self.node_taint),
            single_flag("debug", self.debug.as_deref()),
            single_flag("log", self.log.as_deref()),
        ]
    }
}

impl Args {
    fn flag_values(&self) -> Vec<CommandLineFlag<'_>> {
        let mut flags = self.node.flag_values();
        flags.extend([
            single_flag("cluster-init", self.cluster_init.as_deref()),
            single_flag("cluster-reset", self.cluster_reset.as_deref()),
            single_flag("cluster-reset-restore-path", self.cluster_reset_restore_path.as_deref()),
            single_flag("agent-token", self.agent_token.as_ref().map(Secret::expose)),
            single_flag("agent-token-file", self.agent_token_file.as_deref()),
            repeated_flag("tls-san", &self.tls_san),
            single_flag("advertise-address", self.advertise_address.as_deref()),
            single_flag("https-listen-port", self.https_listen_port.as_deref()),
            single_flag("write-kubeconfig", self.write_kubeconfig.as_deref()),
            single_flag("write-kubeconfig-mode", self.write_kubeconfig_mode.as_deref()),
            repeated_flag("etcd-arg", &self.etcd_arg),
        ]);
        flags.extend(self.snapshots.flag_values());
        flags.extend(self.kubernetes.flag_values());
        flags
    }

    /// Builds the configuration from the command line, the configuration file and the environment.
    fn config(&self) -> Result<(ServerConfig, NodeArguments), Failure> {
        let command_line = ConfigValues::from_command_line(self.flag_values());
        let (values, file) =
            gather(NodeCommand::Server, command_line, self.node.config.as_deref())?;
        Ok((ServerConfig::from_values(&values, &file)?, NodeArguments::of(&values)))
    }
}

/// Merges the command line, the configuration file and the process's environment.
pub(crate) fn gather(
    command: NodeCommand,
    command_line: ConfigValues,
    file: Option<&Path>,
) -> Result<(ConfigValues, PathBuf), Failure> {
    Ok(config::merge_sources(command, command_line, file, |name| std::env::var(name).ok())?)
}

/// Runs a server until it receives a stop signal.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    host::harden();
    host::reduce_memory_usage();
    let (config, arguments) = args.config()?;
    let data_dir = config.node.data_dir.clone();
    host::init_logging(config.node.debug, config.node.log.as_deref())?;
    if config.cluster_reset {
        let reset = tokio::task::spawn_blocking(move || reset::run(&config)).await;
        return reset.map_err(|error| Failure::new(ExitCode::Error, error.to_string()))?;
    }
    let mut signals = host::StopSignals::new()?;
    let server = tokio::select! {
        started = Server::start(config) => started?,
        // Progress so far is on disk, and the next start resumes from it.
        () = signals.wait() => return Ok(()),
    };
    arguments.record(&data_dir);
    let outcome = tokio::select! {
        outcome = serve(&server) => outcome,
        () = signals.wait() => Ok(()),
    };
    host::notify(&[NotifyState::Stopping]);
    server.stop().await;
    outcome
}

/// Notifies the service manager once the server is ready, then waits for the server to stop.
async fn serve(server: &Server) -> Result<(), Failure> {
    server.ready().await?;
    tracing::info!("k3sup-rs is up and running");
    host::notify_ready();
    host::start_watchdog();
    Err(server.wait_for_failure().await)
}
