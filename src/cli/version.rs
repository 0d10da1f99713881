//! `k3sup-rs version`.

use k3sup_rs_core::digest::Sha256;
use k3sup_rs_core::error::Failure;
use k3sup_rs_protocol::PROTOCOL_VERSION;
use serde::Serialize;

use super::output::{self, Format};
use crate::report::cluster::short_build;

/// Arguments of `version`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    pub(crate) output: Format,
}

#[derive(Serialize)]
struct Version {
    #[serde(rename = "version")]
    k3sup_rs: &'static str,
    architecture: &'static str,
    host_protocol: u32,
    /// The SHA-256 of the program, which tells builds of one version apart.
    build: Option<String>,
}

/// Returns the SHA-256 of this program, unless it may only be executed.
fn own_build() -> Option<String> {
    let file = std::env::current_exe().and_then(std::fs::File::open).ok()?;
    Sha256::of_all(file).ok().map(hex::encode)
}

/// Prints the version.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let version = Version {
        k3sup_rs: k3sup_rs_core::version::current_version(),
        architecture: std::env::consts::ARCH,
        host_protocol: PROTOCOL_VERSION,
        build: own_build(),
    };
    match args.output {
        Format::Json => output::json(&version),
        Format::Text => output::line(&format!(
            "k3sup-rs {} ({}, host protocol {}, build {})",
            version.k3sup_rs,
            version.architecture,
            version.host_protocol,
            version.build.as_deref().map_or("unknown", short_build)
        )),
    }
}
