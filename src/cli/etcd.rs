//! `k3sup-rs etcd`, also run when the binary is invoked as `etcd`: a stand-alone store member.

use std::fmt::Write as _;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_node::etcd::config::Config;
use k3sup_rs_node::etcd::flags::{EtcdFlagSupport, FLAGS};
use k3sup_rs_node::etcd::server::Server;
use k3sup_rs_node::etcd::{log, source};
use k3sup_rs_node::node::host;
use k3sup_rs_store::rpc::ETCD_API_VERSION;
use sd_notify::NotifyState;

/// Run a stand-alone store member with etcd's flags and environment variables.
#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true, disable_version_flag = true)]
pub(crate) struct Args {
    /// etcd's flags; `k3sup-rs etcd --help` lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "FLAG")]
    flags: Vec<String>,
}

/// Runs a member until it receives a stop signal. In `--help`, a flag is `Served` (implemented),
/// `Idle` (ignored with a warning) or `Refused` (only its default value is accepted).
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let is_one_of = |names: &[&str]| args.flags.iter().any(|flag| names.contains(&flag.as_str()));
    if is_one_of(&["-h", "-help", "--help"]) {
        return super::output::line(help().trim_end());
    }
    if is_one_of(&["-version", "--version"]) {
        return super::output::line(version().trim_end());
    }
    if let Some(command) = args.flags.first().filter(|first| !first.starts_with('-')) {
        let message = format!(
            "etcd {command} is not supported: k3sup-rs runs only as a member, not as a proxy"
        );
        return Err(Failure::new(ExitCode::BadInput, message));
    }
    host::harden();
    host::reduce_memory_usage();
    let values = source::gather(&args.flags, std::env::vars())?;
    let config = Config::new(&values)?;
    log::init_logging(&config.log)?;
    for warning in &values.warnings {
        tracing::warn!("{warning}");
    }
    tracing::info!(
        version = k3sup_rs_core::version::current_version(),
        api = ETCD_API_VERSION,
        "starting a stand-alone etcd member"
    );
    let mut signals = host::StopSignals::new()?;
    let server = tokio::select! {
        started = Server::start(config) => started?,
        // Progress so far is on disk, and the next start resumes from it.
        () = signals.wait() => return Ok(()),
    };
    let outcome = tokio::select! {
        outcome = serve(&server) => outcome,
        () = signals.wait() => Ok(()),
    };
    host::notify(&[NotifyState::Stopping]);
    server.stop().await;
    outcome
}

async fn serve(server: &Server) -> Result<(), Failure> {
    server.ready().await?;
    host::notify_ready();
    Err(server.ended().await)
}

/// Returns the version in etcd's format. Scripts parse the first line.
fn version() -> String {
    format!(
        "etcd Version: {ETCD_API_VERSION}\nk3sup-rs Version: {}\n",
        k3sup_rs_core::version::current_version()
    )
}

fn help() -> String {
    let mut text = "\
Run a stand-alone store member with etcd's flags and environment variables

Usage: k3sup-rs etcd [FLAG]...
       etcd [FLAG]...            if the binary is named etcd

Each flag has an environment variable: ETCD_ followed by the flag's name in upper case, with _ for -.
Flags override variables, and both are ignored with --config-file. Flags take one dash or two.

Examples:
  k3sup-rs etcd                              one member, plain HTTP on localhost:2379
  k3sup-rs etcd --name m1 --data-dir /var/lib/etcd \\
    --listen-peer-urls http://10.0.0.1:2380 --initial-advertise-peer-urls http://10.0.0.1:2380 \\
    --listen-client-urls http://10.0.0.1:2379 --advertise-client-urls http://10.0.0.1:2379 \\
    --initial-cluster m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380,m3=http://10.0.0.3:2380
"
    .to_owned();
    let mut group = "";
    for flag in FLAGS {
        // Writing to a string cannot fail.
        if flag.group != group {
            group = flag.group;
            let _ = writeln!(text, "\n{group}:");
        }
        let note = match flag.used {
            EtcdFlagSupport::Served => "",
            EtcdFlagSupport::Idle => "has no effect. ",
            EtcdFlagSupport::Refused => "only the default is supported. ",
        };
        let _ = writeln!(text, "  --{} '{}'\n      {note}{}", flag.name, flag.default, flag.help);
    }
    text
}
