//! `k3sup-rs report`: one page about a cluster, for a browser or an archive.

use std::path::PathBuf;
use std::sync::Arc;

use futures::future::join_all;

use super::certificate::check;
use super::target::{self, Target};
use super::{clusters, output};
use crate::cluster::layout::Role;
use crate::error::{ExitCode, Failure};
use crate::inventory::Connection;
use crate::pki::files;
use crate::report::page::{Drill, Page};
use crate::run::reach::Reach;

/// How many runs are shown.
const RUNS_MAX: usize = 20;

/// What a drill is kept as, beside the cluster's token.
pub(super) const DRILL_FILE: &str = "drill.json";

/// Which cluster, and where the page goes.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  k3sup-rs report -i inventory.yaml -o cluster.html

The page has the cluster's map, versions, certificates and snapshots with their dates, the last runs of this machine, and
what the last failure drill (`k3sup-rs verify`) measured. It is one file and loads nothing.")]
pub struct Args {
    #[command(flatten)]
    target: Target,
    /// File for the page [default: standard output]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
}

/// Asks all hosts and writes the page.
pub async fn run(args: Args) -> Result<(), Failure> {
    let inventory = args.target.read()?;
    let reach = Reach::new(&inventory, &args.target.asked()?, false, Arc::new(|_, _| {}))
        .with_binaries(args.target.bin_dir.as_deref());
    let view = target::view_of_any(&inventory, &reach).await?.view;
    let (mut certificates, mut silent) = (Vec::new(), Vec::new());
    let nodes = inventory.hosts.iter().filter(|host| host.role() != Some(Role::LoadBalancer));
    let asked = nodes.map(async |host| (host, check::of(&inventory, &reach, host).await));
    for (host, answer) in join_all(asked).await {
        match answer {
            Ok(views) => {
                certificates.extend(views.into_iter().map(|view| (host.name.clone(), view)));
            }
            Err(why) => silent.push((host.name.clone(), why)),
        }
    }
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
        at_unix_s: target::now_unix_s(),
        view,
        balancers: balancers.collect(),
        certificates,
        silent,
        runs: crate::ops::journal::list(Some(&inventory.cluster_name), RUNS_MAX)?,
        drill: drill(&inventory.cluster_name)?,
        cluster: inventory.cluster_name,
    };
    let Some(path) = args.output else { return output::write_all(page.html().as_bytes()) };
    std::fs::write(&path, page.html()).map_err(|error| clusters::failed(&path, &error))?;
    output::line(&format!("{} is written", path.display()))
}

/// The last failure drill of a cluster, if there was one.
fn drill(cluster: &str) -> Result<Option<Drill>, Failure> {
    let path = clusters::directory(cluster)?.join(DRILL_FILE);
    let text = files::read_private(&path).map_err(|error| clusters::failed(&path, &error))?;
    let parsed = text.as_deref().map(serde_json::from_str).transpose();
    parsed.map_err(|error| Failure::new(ExitCode::Error, format!("{}: {error}", path.display())))
}
