//! `k3sup-rs host-task`: the tasks that operations and services run on a host.

use k3sup_rs_core::error::{ExitCode, Failure};
use serde::de::DeserializeOwned;

use super::output;
use crate::ops::snapshot::s3_probe::S3Probe;

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Test the S3 settings on standard input
    S3,
}

pub(super) async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::S3 => output::json(&input::<S3Probe>()?.run().await),
    }
}

fn input<T: DeserializeOwned>() -> Result<T, Failure> {
    // The parser's message may quote a secret.
    serde_json::from_reader(std::io::stdin().lock())
        .map_err(|_| Failure::new(ExitCode::BadInput, "standard input has no valid request"))
}
