//! `k3sup-rs agent`: runs an agent node.

use k3sup_rs_core::error::Failure;
use k3sup_rs_node::node::agent::{Agent, is_registered};
use k3sup_rs_node::node::config::{AgentConfig, ConfigValues, NodeArguments, NodeCommand};
use k3sup_rs_node::node::host;
use sd_notify::NotifyState;

use super::k3s::K3sOnly;
use super::server::{KubernetesFlags, NodeArgs, gather, single_flag};

const EXAMPLES: &str = "\
Examples:
  k3sup-rs agent -s https://10.0.0.11:6443 --token-file /etc/k3sup/token
  k3sup-rs agent -c /etc/k3sup/config.yaml

The host can then reach a healthy server at https://127.0.0.1:6444 (supervisor) and
https://127.0.0.1:2379 (etcd). To check readiness: curl http://127.0.0.1:6445/readyz";

/// Run an agent: a node with local ports that forward to a healthy server.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Options shared with servers
    #[command(flatten)]
    pub(crate) node: NodeArgs,

    /// Local port that forwards to the servers' supervisors [env: `K3S_LB_SERVER_PORT`] [default:
    /// 6444]
    #[arg(long, value_name = "PORT")]
    pub(crate) lb_server_port: Option<String>,

    #[command(flatten)]
    kubernetes: KubernetesFlags<false>,

    #[command(flatten)]
    k3s: K3sOnly,
}

impl Args {
    /// Builds the configuration from the command line, the configuration file and the environment.
    fn config(&self) -> Result<(AgentConfig, NodeArguments), Failure> {
        let mut flags = self.node.flag_values();
        flags.push(single_flag("lb-server-port", self.lb_server_port.as_deref()));
        flags.extend(self.kubernetes.flag_values());
        let command_line = ConfigValues::from_command_line(flags);
        let (values, _) = gather(NodeCommand::Agent, command_line, self.node.config.as_deref())?;
        let registered = is_registered(&AgentConfig::data_dir(&values));
        Ok((AgentConfig::from_values(&values, registered)?, NodeArguments::of(&values)))
    }
}

/// Runs an agent until it receives a stop signal.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    host::harden();
    host::reduce_memory_usage();
    let (config, arguments) = args.config()?;
    let data_dir = config.node.data_dir.clone();
    host::init_logging(config.node.debug, config.node.log.as_deref())?;
    let mut signals = host::StopSignals::new()?;
    let agent = tokio::select! {
        started = Agent::start(config) => started?,
        () = signals.wait() => return Ok(()),
    };
    arguments.record(&data_dir);
    tracing::info!("k3sup-rs agent is up and running");
    host::notify(&[NotifyState::Ready]);
    host::start_watchdog();
    signals.wait().await;
    host::notify(&[NotifyState::Stopping]);
    agent.stop().await;
    Ok(())
}
