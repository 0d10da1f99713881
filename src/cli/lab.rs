//! `k3sup-rs lab`: manages lab hosts, which are simulated hosts on the local machine for practising
//! failure scenarios.

use std::path::PathBuf;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_lab as lab;
use k3sup_rs_lab::hosts::{LabHost, LabHostView};
use k3sup_rs_lab::{LabError, hosts};

use super::output::{self, Format};

/// Subcommands of `lab`.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Examples:
  k3sup-rs lab ls
  k3sup-rs lab kill server1    simulate a power failure
  k3sup-rs lab start server1   start the host and its services again
  k3sup-rs lab rm --yes        remove the lab and all its data")]
pub(crate) enum Command {
    /// List lab hosts
    Ls {
        /// Output format
        #[arg(long, short, value_enum, default_value_t)]
        output: Format,
    },
    /// Shut down hosts gracefully, stopping their services first
    Stop(Hosts),
    /// Start hosts and their enabled services
    Start(Hosts),
    /// Simulate a power failure: send SIGKILL to hosts and all their services
    Kill(Hosts),
    /// Remove hosts and all their data
    Rm {
        /// Host selection
        #[command(flatten)]
        hosts: Hosts,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
}

/// A selection of lab hosts.
#[derive(Debug, clap::Args)]
pub(crate) struct Hosts {
    /// Host names [default: all hosts of the lab]
    names: Vec<String>,
    /// Lab name; required if there are several labs
    #[arg(long, short)]
    lab: Option<String>,
}

/// Arguments of the hidden command that runs a lab host.
#[derive(Debug, clap::Args)]
pub(crate) struct DaemonArgs {
    /// Root directory of the lab host
    root: PathBuf,
}

/// Runs a lab host in the foreground.
pub(crate) async fn daemon(args: DaemonArgs) -> Result<(), Failure> {
    lab::run_daemon(&args.root).await.map_err(|error| failure(&error))
}

/// Runs a lab command.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Ls { output } => list(*output),
        Command::Stop(selection) => for_each_host(selection, "stopped", hosts::stop),
        Command::Start(selection) => {
            for_each_host(selection, "started", |host| lab::ensure_running(host).map(|_| ()))
        }
        Command::Kill(selection) => for_each_host(selection, "killed", hosts::kill),
        Command::Rm { hosts: selection, yes } => {
            let selected = select_hosts(selection)?;
            let names: Vec<_> =
                selected.iter().map(|host| format!("{}/{}", host.lab, host.name)).collect();
            let question = format!("Remove {} and delete all data there?", names.join(", "));
            if !selected.is_empty() {
                super::prompt::confirm(&question, *yes)?;
            }
            for_each_host(selection, "removed", hosts::remove)
        }
    }
}

fn for_each_host(
    selection: &Hosts,
    status: &str,
    action: impl Fn(&LabHost) -> Result<(), LabError>,
) -> Result<(), Failure> {
    for host in select_hosts(selection)? {
        action(&host).map_err(|error| failure(&error))?;
        output::line(&format!("{}/{} {status}", host.lab, host.name))?;
    }
    Ok(())
}

/// Returns the selected hosts. Fails rather than guessing if there are several labs and none is
/// named.
fn select_hosts(selection: &Hosts) -> Result<Vec<LabHost>, Failure> {
    let all_hosts: Vec<LabHost> = hosts::list().into_iter().map(|view| view.host).collect();
    let mut labs: Vec<&str> = all_hosts.iter().map(|host| host.lab.as_str()).collect();
    labs.dedup();
    let lab = match (&selection.lab, labs.as_slice()) {
        (Some(lab), _) if labs.contains(&lab.as_str()) => lab.clone(),
        (Some(lab), _) => return Err(selection_error(&format!("there is no lab {lab}"), &labs)),
        (None, [only]) => (*only).to_owned(),
        (None, []) => return Ok(Vec::new()),
        (None, _) => {
            return Err(selection_error("there are several labs: name one with --lab", &labs));
        }
    };
    let lab_hosts: Vec<LabHost> =
        all_hosts.iter().filter(|host| host.lab == lab).cloned().collect();
    if selection.names.is_empty() {
        return Ok(lab_hosts);
    }
    let find = |name: &String| {
        let matching_host = lab_hosts.iter().find(|host| host.name == *name).cloned();
        let names: Vec<&str> = lab_hosts.iter().map(|host| host.name.as_str()).collect();
        matching_host
            .ok_or_else(|| selection_error(&format!("lab {lab} has no host {name}"), &names))
    };
    selection.names.iter().map(find).collect()
}

fn selection_error(message: &str, available: &[&str]) -> Failure {
    let failure = Failure::new(ExitCode::BadInput, message);
    if available.is_empty() {
        return failure.hint("create a lab with `k3sup-rs up -i inventories/lab.yaml`");
    }
    failure.hint(format!("available: {}", available.join(", ")))
}

fn list(format: Format) -> Result<(), Failure> {
    let views = hosts::list();
    if format == Format::Json {
        return output::json(&views);
    }
    let mut table =
        output::table(["LAB", "HOST", "ADDRESS", "STATE", "PID", "SERVICES", "DIRECTORY"]);
    for view in &views {
        table.add_row(row(view));
    }
    output::line(&output::render(&mut table))
}

fn row(view: &LabHostView) -> [String; 7] {
    [
        view.host.lab.clone(),
        view.host.name.clone(),
        view.host.address.to_string(),
        if view.pid.is_some() { "up" } else { "down" }.to_owned(),
        view.pid.map_or("-".to_owned(), |pid| pid.to_string()),
        if view.services.is_empty() { "-".to_owned() } else { view.services.join(",") },
        view.directory.display().to_string(),
    ]
}

fn failure(error: &LabError) -> Failure {
    Failure::new(ExitCode::Error, k3sup_rs_core::error::chain(error))
}
