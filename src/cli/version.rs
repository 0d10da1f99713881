//! `k3sup-rs version`.

use k3sup_rs_cluster::protocol::PROTOCOL_VERSION;
use k3sup_rs_core::error::Failure;
use serde::Serialize;

use super::output::{self, Format};

/// Arguments of `version`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    pub output: Format,
}

#[derive(Serialize)]
struct Version {
    #[serde(rename = "version")]
    k3sup_rs: &'static str,
    architecture: &'static str,
    host_protocol: u32,
}

/// Prints the version.
pub fn run(args: &Args) -> Result<(), Failure> {
    let version = Version {
        k3sup_rs: k3sup_rs_core::version::current_version(),
        architecture: std::env::consts::ARCH,
        host_protocol: PROTOCOL_VERSION,
    };
    match args.output {
        Format::Json => output::json(&version),
        Format::Text => output::line(&format!(
            "k3sup-rs {} ({}, host protocol {})",
            version.k3sup_rs, version.architecture, version.host_protocol
        )),
    }
}
