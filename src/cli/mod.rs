//! The command-line interface. Each command has one file, which turns its arguments into a typed
//! request for the modules that do the work.

mod adopt;
mod agent;
mod audit;
mod authoring;
mod bundle;
mod certificate;
mod completion;
mod default_inventory;
mod defrag;
mod doctor;
mod embed;
mod etcd;
mod etcd_snapshot;
#[cfg(test)]
mod examples;
mod exec;
mod help;
mod host;
mod inventory;
mod k3s;
mod k3sup;
mod kubeconfig;
mod lab;
mod listing;
mod logs;
mod nodes;
mod observer;
mod options;
mod os;
mod output;
mod play;
mod playbook;
mod power;
mod preflight;
mod prompt;
mod reboot;
mod remove;
mod render;
mod replace;
mod report;
mod reset;
mod restart;
mod restore;
mod runs;
mod secrets_encrypt;
mod server;
mod snapshot;
mod snapshot_flags;
mod status;
mod target;
mod token;
mod up;
mod upgrade;
mod vault;
mod verify;
mod version;
mod volume;

use std::path::Path;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
pub use embed::run_if_invoked;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_etcdctl as etcdctl;
use k3sup_rs_ops::ansible_cfg;

const AFTER_HELP: &str = "\
Examples:
  k3sup-rs init                        choose hosts and software, and write inventory.yaml
  k3sup-rs up --check --diff           show what would change, and why
  k3sup-rs up                          create the cluster, or apply your changes
  k3sup-rs kubeconfig                  add the cluster to ~/.kube/config
  k3sup-rs doctor                      diagnose the cluster and suggest fixes
  k3sup-rs up -i inventories/lab.yaml  try it on simulated hosts, without root or Kubernetes

Exit codes: 0 ok, 1 error, 2 host failed, 4 unreachable, 5 bad input, 6 refused as unsafe,
7 --check found changes, 8 locked or plan outdated, 9 declined, 10 stopped at its deadline,
130 interrupted.";

/// Install and operate highly available Kubernetes clusters over SSH: K3s or upstream Kubernetes
#[derive(Debug, Parser)]
#[command(name = "k3sup-rs", version = k3sup_rs_core::version::current_version(), after_help = AFTER_HELP, propagate_version = true)]
struct Cli {
    /// The command to run.
    #[command(subcommand)]
    command: Command,
}

/// The commands.
#[derive(Debug, Subcommand)]
#[expect(clippy::large_enum_variant, reason = "only one value exists")]
enum Command {
    /// Write an inventory, the file that describes a cluster
    Init(Box<authoring::init::Args>),
    /// Check an inventory, its manifests and its charts without a host or a key
    Validate(authoring::validate::Args),
    /// Print the JSON Schema of an inventory, for editors
    Schema(authoring::schema::Args),
    /// Show the hosts, groups and variables of an inventory
    Inventory(inventory::Args),
    /// Create a cluster, or bring an existing one in line with the inventory
    Up(up::Args),
    /// Generate an inventory for an existing K3s cluster
    Adopt(adopt::Args),
    /// Check that hosts meet the requirements before changing them
    Preflight(preflight::Args),
    /// Diagnose a cluster and suggest fixes
    Doctor(doctor::Args),
    /// Run a custom playbook
    Play(play::Args),
    /// Run a command or module on many hosts in parallel
    Exec(Box<exec::Args>),
    /// Uninstall the nodes of a cluster and delete all their data
    Reset(reset::Args),
    /// Permanently remove nodes from the cluster
    Remove(remove::Args),
    /// Replace a failed or damaged node with a fresh one
    Replace(replace::Args),
    /// Upgrade all nodes, one server at a time, without an outage
    Upgrade(upgrade::Args),
    /// Restart the nodes, one server at a time, without an outage
    Restart(restart::Args),
    /// Reboot the hosts that need it, one at a time, without an outage
    Reboot(reboot::Args),
    /// Maintain the operating system of the hosts
    #[command(subcommand)]
    Os(os::Command),
    /// Run a failure drill: stop and kill each server, and check that no write is lost
    Verify(verify::Args),
    /// Restore a cluster or one namespace from a snapshot, or roll back a restore
    Restore(Box<restore::Args>),
    /// Recover a cluster that has permanently lost quorum
    Recover(Box<restore::RecoverArgs>),
    /// Repair a full store: compact it, defragment its members and clear its alarm
    Defrag(defrag::Args),
    /// Show whether a cluster is healthy, with its members, nodes and snapshots
    Status(status::Args),
    /// Write an HTML report of a cluster, its snapshots and its recent runs
    Report(report::Args),
    /// List and inspect the runs from this machine, and other operators' changes
    #[command(subcommand)]
    Runs(runs::Command),
    /// Show who has changed a Kubernetes object
    Audit(audit::Args),
    /// Print a file as it would be written to a host
    Render(render::Args),
    /// List the nodes of a cluster, like `kubectl get nodes`
    Nodes(nodes::Args),
    /// Fetch the cluster's kubeconfig, or issue a personal one
    Kubeconfig(kubeconfig::Args),
    /// Show, locate or rotate the cluster token
    #[command(subcommand)]
    Token(token::Command),
    /// Save, list, show, compare, verify and fetch snapshots of a cluster
    #[command(subcommand)]
    Snapshot(Box<snapshot::Command>),
    /// Check and rotate certificates and CAs
    #[command(subcommand)]
    Certificate(certificate::Command),
    /// Encrypt the Secrets of a cluster at rest, and rotate the keys
    #[command(subcommand)]
    SecretsEncrypt(secrets_encrypt::Command),
    /// Run a server of the built-in node
    Server(Box<server::Args>),
    /// Save, list and delete the snapshots of the local built-in server
    EtcdSnapshot(Box<etcd_snapshot::Args>),
    /// Run a stand-alone store member with etcd's flags
    Etcd(etcd::Args),
    /// Run etcdctl-compatible commands against a cluster
    Etcdctl(Box<etcdctl::Args>),
    /// Run an agent of the built-in node
    Agent(Box<agent::Args>),
    /// List, stop, start and kill local lab hosts
    #[command(subcommand)]
    Lab(lab::Command),
    /// Run a lab host
    #[command(hide = true)]
    LabHost(lab::DaemonArgs),
    /// Run the executor on a host
    #[command(hide = true)]
    Host(host::Args),
    /// Install K3s on one server and fetch its kubeconfig, as k3sup does
    Install(Box<k3sup::install::Args>),
    /// Join a host to a K3s cluster as an agent or a server, as k3sup does
    Join(Box<k3sup::join::Args>),
    /// Print a script that creates a K3s cluster from a list of machines
    Plan(k3sup::plan::Args),
    /// Wait until all nodes of a kubeconfig's cluster are ready
    Ready(k3sup::ready::Args),
    /// Print the join token of a K3s server
    NodeToken(k3sup::node_token::Args),
    /// Fetch the kubeconfig of a K3s server, without an inventory
    GetConfig(k3sup::get_config::Args),
    /// Print a shell completion script
    Completion(completion::Args),
    /// Print the manual page, or write one for each command
    Man(completion::ManArgs),
    /// Print the version and the supported protocol versions
    Version(version::Args),
    /// Print the logs of the nodes and load balancers, merged by time
    Logs(logs::Args),
    /// List, back up and restore the files of local volumes
    #[command(subcommand)]
    Volume(volume::Command),
    /// Stop all applications and nodes for a planned outage, and keep their data
    Stop(power::StopArgs),
    /// Start the nodes of a stopped cluster
    Start(power::StartArgs),
    /// Run a task on a host
    #[command(subcommand, hide = true)]
    HostTask(host::task::Command),
}

/// Runs the `k3sup-rs` command line with the process's arguments, and returns its exit code.
pub fn run_command_line() -> u8 {
    let arguments = arguments();
    let mut root = help::with_groups(Cli::command());
    let parsed = match parse(&mut root, &arguments) {
        Ok(matches) => match default_inventory::with_inventory(arguments, &root, &matches) {
            Ok(Some(arguments)) => parse(&mut root, &arguments),
            Ok(None) => Ok(matches),
            Err(failure) => return report_result(Err(failure)),
        },
        Err(error) => Err(error),
    };
    let outcome = parsed.and_then(|mut matches| {
        let inventories = help::hints::inventory_arguments(&matches);
        let is_brief = is_brief(&matches);
        let outcome = Cli::from_arg_matches_mut(&mut matches).map(|cli| run(cli.command));
        let finish = |result: Result<(), Failure>| {
            result.and_then(|()| output::finish()).map_err(|mut failure| {
                if is_brief {
                    failure.message = crate::report::kubernetes_messages::shorten(&failure.message);
                }
                help::hints::complete(failure, &inventories)
            })
        };
        outcome.map(finish).map_err(|error| error.format(&mut Cli::command()))
    });
    match outcome {
        Ok(result) => report_result(result),
        Err(error) => report_usage_error(&error),
    }
}

/// Returns whether the command counts `-v`, and has none.
fn is_brief(matches: &clap::ArgMatches) -> bool {
    match matches.subcommand() {
        Some((_, matches)) => is_brief(matches),
        None => matches!(matches.try_get_one::<u8>("verbose"), Ok(Some(0))),
    }
}

/// Parses `arguments`, with tips in errors.
fn parse(
    root: &mut clap::Command,
    arguments: &[std::ffi::OsString],
) -> Result<clap::ArgMatches, clap::Error> {
    root.try_get_matches_from_mut(arguments).map_err(|error| {
        let mut command = &*root;
        for name in arguments.iter().skip(1) {
            let Some(subcommand) = command.find_subcommand(name) else { break };
            command = subcommand;
        }
        help::with_tip(error, command)
    })
}

/// Prints the failure, if any, and returns the exit code.
fn report_result(result: Result<(), Failure>) -> u8 {
    match result {
        Ok(()) => ExitCode::Ok as u8,
        Err(failure) => {
            let text = failure.to_string();
            match text.strip_prefix("error: ") {
                _ if failure.message.is_empty() => {}
                // The preview has succeeded. Its exit code only tells scripts the result.
                Some(result) if failure.code == ExitCode::WouldChange => {
                    output::error(&format!("note: this was only a check; {result}"));
                }
                Some(result) if failure.code == ExitCode::Postponed => {
                    output::error(&format!("note: {result}"));
                }
                _ => output::error(&text),
            }
            failure.code as u8
        }
    }
}

/// Returns the process's arguments. If the binary was invoked as `etcd`, `etcdctl` or `etcdutl`,
/// inserts the matching subcommand.
fn arguments() -> Vec<std::ffi::OsString> {
    let mut arguments: Vec<_> = std::env::args_os().collect();
    let name = arguments.first().and_then(|program| Path::new(program).file_name());
    let known = [("etcd", "etcd"), ("etcdctl", "etcdctl"), ("etcdutl", "etcdctl")];
    let alias = known.into_iter().find(|(known, _)| name.is_some_and(|name| name == *known));
    if let Some((_, command)) = alias {
        arguments.insert(1, command.into());
    }
    arguments
}

/// Prints a clap error and returns the exit code: success for help and version output, bad input
/// otherwise.
fn report_usage_error(error: &clap::Error) -> u8 {
    // Ignore a closed pipe while printing help.
    let _ = error.print();
    if error.use_stderr() { ExitCode::BadInput as u8 } else { ExitCode::Ok as u8 }
}

fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Inventory(args) => inventory::run(&args),
        Command::Up(args) => block_on(up::run(args)),
        Command::Adopt(args) => block_on(adopt::run(args)),
        Command::Preflight(args) => block_on(preflight::run(args)),
        Command::Doctor(args) => block_on(doctor::run(args)),
        Command::Play(args) => block_on(play::run(args)),
        Command::Exec(args) => block_on(exec::run(*args)),
        Command::Reset(args) => block_on(reset::run(args)),
        Command::Remove(args) => block_on(remove::run(args)),
        Command::Replace(args) => block_on(replace::run(args)),
        Command::Upgrade(args) => block_on(upgrade::run(args)),
        Command::Restart(args) => block_on(restart::run(args)),
        Command::Reboot(args) => block_on(reboot::run(args)),
        Command::Os(command) => block_on(os::run(command)),
        Command::Verify(args) => block_on(verify::run(args)),
        Command::Restore(args) => block_on(restore::run(*args)),
        Command::Recover(args) => block_on(restore::recover(*args)),
        Command::Defrag(args) => block_on(defrag::run(args)),
        Command::Status(args) => block_on(status::run(args)),
        Command::Report(args) => block_on(report::run(args)),
        Command::Runs(command) => runs::run(&command),
        Command::Audit(args) => block_on(audit::run(args)),
        Command::Render(args) => render::run(&args),
        Command::Nodes(args) => block_on(nodes::run(args)),
        Command::Kubeconfig(args) => block_on(kubeconfig::run(args)),
        Command::Token(command) => block_on(token::run(command)),
        Command::Certificate(command) => block_on(certificate::run(command)),
        Command::SecretsEncrypt(command) => block_on(secrets_encrypt::run(command)),
        Command::Server(args) => block_on(server::run(*args)),
        Command::EtcdSnapshot(args) => block_on(etcd_snapshot::run(*args)),
        Command::Snapshot(command) => block_on(snapshot::run(*command)),
        Command::Etcd(args) => block_on(etcd::run(args)),
        Command::Etcdctl(args) => block_on(etcdctl::run(*args)),
        Command::Agent(args) => block_on(agent::run(*args)),
        Command::Lab(command) => lab::run(&command),
        Command::LabHost(args) => block_on(lab::daemon(args)),
        Command::Host(args) => block_on(host::run(args)),
        Command::Install(args) => block_on(k3sup::install::run(*args)),
        Command::Join(args) => block_on(k3sup::join::run(*args)),
        Command::Plan(args) => k3sup::plan::run(&args),
        Command::Ready(args) => block_on(k3sup::ready::run(args)),
        Command::NodeToken(args) => block_on(k3sup::node_token::run(args)),
        Command::GetConfig(args) => block_on(k3sup::get_config::run(args)),
        Command::Completion(args) => completion::run(&args),
        Command::Man(args) => completion::man(&args),
        Command::Init(args) => authoring::init::run(&args),
        Command::Validate(args) => block_on(authoring::validate::run(args)),
        Command::Schema(args) => authoring::schema::run(&args),
        Command::Version(args) => version::run(&args),
        Command::Logs(args) => block_on(logs::run(args)),
        Command::Volume(command) => block_on(volume::run(command)),
        Command::Stop(args) => block_on(power::stop(args)),
        Command::Start(args) => block_on(power::start(args)),
        Command::HostTask(command) => block_on(host::task::run(command)),
    }
}

/// Runs a command's future on a new runtime.
fn block_on(future: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    // Without the type erasure, the runtime would be compiled again for each command.
    let future: futures::future::LocalBoxFuture<'_, _> = Box::pin(future);
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .on_thread_park(k3sup_rs_allocator::release_when_idle)
        .build()
        .map_err(|error| {
            Failure::new(ExitCode::Error, format!("cannot start the async runtime: {error}"))
        })?
        .block_on(future)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }
}
