//! `k3sup-rs host-task`: the tasks that operations and services run on a host.

use std::path::PathBuf;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_kube::audit::AuditQuery;
use k3sup_rs_node::node::kubernetes::stop_requests;
use k3sup_rs_ops::snapshot::s3_probe::S3Probe;
use k3sup_rs_volumes::{Config, Request, Restoration};
use serde::de::DeserializeOwned;

use super::node_task::{self, Applications};
use crate::cli::output;

#[derive(Debug, clap::Subcommand)]
pub(in crate::cli) enum Command {
    /// Search the audit log for the object on standard input
    Audit,
    /// Test the S3 settings on standard input
    S3,
    /// Respond to the request about volumes on standard input
    Volumes,
    /// The same for the restore in a playbook, with a response for people
    RestoreVolumes,
    /// Test a configuration of volume backups, and create its repository
    OpenRepository {
        /// The configuration
        file: PathBuf,
    },
    /// Print the warnings about the repository of the configuration on standard input
    InspectRepository {
        /// Refuse if it has backups that a new cluster will not use
        #[arg(long)]
        new_cluster: bool,
    },
    /// Cordon all nodes, and end the pods of applications
    StopApplications(Applications),
    /// Record the stop signals and hooks of the containers
    RecordStopRequests {
        /// The socket of the container runtime
        socket: PathBuf,
    },
    /// Lift those cordons, and wait for the applications
    ResumeApplications(Applications),
    /// The same at the start of a server, which also ends the drains that a power cut has interrupted
    ResumeUnattended(Applications),
    /// Test whether this server's API is ready
    CheckApi {
        /// The address of its readiness
        url: String,
        /// The client's certificate
        certificate: String,
        /// The client's key
        key: String,
    },
    /// Back up the volumes on their schedule
    BackUpVolumes {
        /// The configuration
        file: PathBuf,
    },
}

pub(in crate::cli) async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Audit => {
            let entries = input::<AuditQuery>()?.search();
            output::json(
                &entries.map_err(|it| failure(format!("cannot read the audit log: {it}")))?,
            )
        }
        Command::S3 => output::json(&input::<S3Probe>()?.run().await),
        Command::Volumes => output::json(&respond().await?),
        Command::RestoreVolumes => {
            let hint = "to start the node without the files, add -e volume_restore=false";
            let response = respond().await.map_err(|failure| failure.hint(hint))?;
            let all: Vec<Restoration> =
                serde_json::from_value(response).map_err(|it| failure(it.to_string()))?;
            all.iter().try_for_each(|it| output::line(&it.to_string()))
        }
        Command::OpenRepository { file } => {
            k3sup_rs_volumes::open(&Config::read(&file).map_err(failure)?).await.map_err(failure)
        }
        Command::InspectRepository { new_cluster } => {
            let warnings =
                k3sup_rs_volumes::inspect(&input()?, new_cluster).await.map_err(failure)?;
            warnings.iter().try_for_each(|it| output::line(&format!("warning: {it}")))
        }
        Command::StopApplications(applications) => applications.stop().await,
        Command::RecordStopRequests { socket } => {
            stop_requests::record(&socket).await.map_err(|error| failure(error.to_string()))
        }
        Command::ResumeApplications(applications) => applications.resume().await,
        Command::ResumeUnattended(applications) => applications.resume_unattended().await,
        Command::CheckApi { url, certificate, key } => {
            node_task::check_api(url, certificate, key).await
        }
        Command::BackUpVolumes { file } => {
            k3sup_rs_node::node::host::init_logging(false, None)?;
            k3sup_rs_volumes::serve(&file).await.map_err(failure)
        }
    }
}

async fn respond() -> Result<serde_json::Value, Failure> {
    let (config, request): (Config, Request) = input()?;
    request.handle(&config).await.map_err(failure)
}

fn failure(reason: String) -> Failure {
    Failure::new(ExitCode::Error, reason)
}

fn input<T: DeserializeOwned>() -> Result<T, Failure> {
    // The parser's message may quote a secret.
    serde_json::from_reader(std::io::stdin().lock())
        .map_err(|_| Failure::new(ExitCode::BadInput, "standard input has no valid request"))
}
