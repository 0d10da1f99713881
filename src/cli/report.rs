//! `k3sup-rs report`: writes a self-contained HTML report about a cluster.

use std::path::PathBuf;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::files;
use k3sup_rs_inventory::Connection;
use k3sup_rs_ops::verify::DRILL_FILE;
use k3sup_rs_ops::{certificate, cluster_state, journal, status};
use k3sup_rs_protocol::layout::Role;

use super::output::{self, Format};
use super::target::Target;
use crate::report::page::{Drill, Page};

/// The maximum number of runs in the report.
const RUNS_MAX: usize = 20;

/// Arguments of `report`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  k3sup-rs report -i inventory.yaml --file cluster.html

The report shows the cluster's topology, versions, certificates and snapshots with their dates, the
recent runs from this machine, and the results of the last failure drill (`k3sup-rs verify`). It is
a single file that loads no external resources.")]
pub(crate) struct Args {
    #[command(flatten)]
    target: Target,
    /// Write the report to this file [default: standard output]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

/// Queries all hosts and writes the report.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let context = args.target.context(Format::Text);
    let inventory = context.inventory()?;
    let connector = context.connector(&inventory)?;
    let overview = status::node_overview(&context, &inventory).await?;
    let nodes = inventory.hosts.iter().filter(|host| host.role() != Some(Role::LoadBalancer));
    let listing = certificate::list_on(&inventory, &connector, nodes).await;
    let balancers = inventory.load_balancers().map(|host| {
        let address = match host.connection() {
            Connection::Ssh(ssh) => ssh.address.clone(),
            Connection::Lab { address } => address.to_string(),
            Connection::Container(container) => container.name.clone(),
            Connection::Local => String::new(),
        };
        (host.name.clone(), address)
    });
    let page = Page {
        at_unix_s: journal::now_unix_s(),
        view: overview.kubernetes_view(),
        balancers: balancers.collect(),
        certificates: listing.certificates,
        silent: listing.unreachable,
        runs: journal::list(Some(&inventory.cluster_name))?.take(RUNS_MAX).collect(),
        drill: drill(&inventory.cluster_name)?,
        cluster: inventory.cluster_name,
    };
    let html = page.html(&overview);
    let Some(path) = args.file else { return output::write_all(html.as_bytes()) };
    std::fs::write(&path, html).map_err(|error| cluster_state::io_failure(&path, &error))?;
    output::line(&format!("wrote {}", path.display()))
}

/// Loads the cluster's last failure drill, if any.
fn drill(cluster: &str) -> Result<Option<Drill>, Failure> {
    let path = cluster_state::directory(cluster)?.join(DRILL_FILE);
    let text =
        files::read_private(&path).map_err(|error| cluster_state::io_failure(&path, &error))?;
    let parsed = text.as_deref().map(serde_json::from_str).transpose();
    parsed.map_err(|error| Failure::new(ExitCode::Error, format!("{}: {error}", path.display())))
}
