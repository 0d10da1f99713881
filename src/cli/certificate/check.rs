//! `certificate check`: lists the certificates of all nodes in one table.

use clap::ValueEnum;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_ops::certificate::{self, CertificateListing};
use k3sup_rs_ops::journal::now_unix_s;
use serde_json::json;

use super::LocalNodeArgs;
use crate::cli::output::{self, Format};
use crate::cli::target::Target;
use crate::report::certificates::{Row, row, text};

/// The four output formats that K3s supports for certificates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum CertificateFormat {
    /// A table.
    #[default]
    Text,
    /// Same as `text`.
    Table,
    /// JSON.
    Json,
    /// JSON, which is valid YAML.
    Yaml,
}

/// Arguments of `certificate check`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs certificate check -i inventory.yaml
  k3sup-rs certificate check -i inventory.yaml --output json
  k3sup-rs certificate check --data-dir /var/lib/k3sup   check the local node only

STATE is OK, WARNING (fewer than 120 days left) or EXPIRED. Exits with 1 if a certificate has
expired, and with 4 if a host is unreachable.")]
pub(crate) struct Check {
    /// Cluster options
    #[command(flatten)]
    target: Target,
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    output: CertificateFormat,
    /// Local node options
    #[command(flatten)]
    node: LocalNodeArgs,
}

pub(super) async fn run(args: Check) -> Result<(), Failure> {
    let node = args.node.find(&args.target.inventory);
    let CertificateListing { certificates, unreachable } = if let Some(node) = node {
        let Target { inventory, extra_vars, .. } = &args.target;
        let unused =
            [("--inventory", inventory.is_given()), ("--extra-vars", !extra_vars.is_empty())];
        output::warn_unused("the local node", unused);
        let certificates = node.certificates().into_iter().map(|view| (String::new(), view));
        CertificateListing { certificates: certificates.collect(), unreachable: Vec::new() }
    } else {
        certificate::list(&args.target.context(Format::Text)).await?
    };
    let now = now_unix_s();
    let rows: Vec<Row> =
        certificates.into_iter().map(|(host, view)| row(&host, view, now)).collect();
    match args.output {
        CertificateFormat::Json | CertificateFormat::Yaml => {
            output::json(&json!({ "Certificates": rows }))?;
        }
        CertificateFormat::Text | CertificateFormat::Table => output::line(&text(&rows))?,
    }
    if !unreachable.is_empty() {
        let reasons: Vec<_> =
            unreachable.iter().map(|(host, reason)| format!("{host}: {reason}")).collect();
        let message = format!("some hosts are unreachable\n{}", reasons.join("\n"));
        return Err(Failure::new(ExitCode::Unreachable, message));
    }
    let expired: Vec<String> = rows.iter().filter_map(Row::expired_name).collect();
    if expired.is_empty() {
        return Ok(());
    }
    let message = format!("these certificates have expired: {}", expired.join(", "));
    Err(Failure::new(ExitCode::Error, message).hint(
        "renew the expired certificates with k3sup-rs certificate rotate; a node also \
             renews its certificates when it starts",
    ))
}
