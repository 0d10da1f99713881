//! `k3sup-rs status`: members, leader, quorum, certificates and nodes of a cluster.

mod outage;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use super::output::{self, Format};
use super::target::{self, Target};
use crate::cluster::layout::Distribution;
use crate::cluster::snapshots::SnapshotStanding;
use crate::cluster::view::ClusterView;
use crate::error::{ExitCode, Failure};
use crate::inventory::{Host, Inventory};
use crate::ops::server::ServerSession;
use crate::protocol::{Measure, Measured};
use crate::report;
use crate::run::reach::Reach;

/// How long a K3s server may take to report its snapshots, which includes listing S3.
const SNAPSHOTS_TIMEOUT: Duration = Duration::from_secs(15);

/// Which cluster, and how to show it.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs status -i inventory.yaml
  k3sup-rs status -i inventory.yaml --watch      again every 2 seconds, with the load of each host

Ends with 1 when the cluster has no quorum or its store has an alarm, and with 4 when no server answers.")]
pub struct Args {
    #[command(flatten)]
    target: Target,
    /// How to show it
    #[arg(long, short, value_enum, default_value_t)]
    output: Format,
    /// Look again and again, every 2 seconds or so many
    #[arg(long, short, num_args = 0..=1, require_equals = true, default_missing_value = "2", value_name = "SECONDS")]
    watch: Option<u64>,
}

/// Asks the first server that answers and prints the state. A cluster that refuses writes is an
/// error, so that a script can tell.
pub async fn run(args: Args) -> Result<(), Failure> {
    if let Some(seconds) = args.watch {
        return watch::run(&args.target, args.output, seconds).await;
    }
    let inventory = args.target.read()?;
    let reach = Reach::new(&inventory, &args.target.asked()?, false, Arc::new(|_, _| {}))
        .with_binaries(args.target.bin_dir.as_deref());
    let flags = format!("-i {}", shell_words::quote(&args.target.inventory.to_string_lossy()));
    let mut view = match target::view_of_any(&inventory, &reach).await {
        Ok(server) => server.view,
        Err(silence) => return Err(outage::explain(silence, &inventory, &reach, &flags).await),
    };
    if inventory.distribution == Distribution::K3s && !view.members.is_empty() {
        let each = inventory.servers().map(|host| k3s_snapshots(&inventory, &reach, host));
        view.snapshots = join_all(each).await.into_iter().flatten().collect();
    }
    match args.output {
        Format::Json => output::json(&view)?,
        Format::Text => output::line(&report::cluster::status(&view, target::now_unix_s()))?,
    }
    verdict(&view, &flags)
}

/// Returns the newest snapshots of a K3s server; `None` if it has no member or does not answer.
async fn k3s_snapshots(
    inventory: &Inventory,
    reach: &Reach,
    host: &Host,
) -> Option<SnapshotStanding> {
    let ask = async {
        let mut server = ServerSession::open(inventory, reach, host).await.ok()?;
        let node = server.place.k3s.clone()?;
        server.measure(Measure::K3sSnapshots(node)).await.ok()
    };
    let Measured::Snapshots(standing) =
        tokio::time::timeout(SNAPSHOTS_TIMEOUT, ask).await.ok()??
    else {
        return None;
    };
    Some(SnapshotStanding { node: host.name.clone(), ..*standing? })
}

fn verdict(view: &ClusterView, flags: &str) -> Result<(), Failure> {
    let failure = |message: &str| Failure::new(ExitCode::Error, message);
    if view.leader_id.is_none() {
        return Err(failure("the cluster has no leader that a quorum follows")
            .hint("start the servers that are down: `k3sup-rs up` with the same inventory"));
    }
    match view.alarms.iter().find(|alarm| !alarm.starts_with("NOSPACE")) {
        Some(alarm) => Err(failure(&format!("the store has the alarm {alarm}"))
            .hint(format!("k3sup-rs doctor {flags} says what to do"))),
        None if view.alarms.is_empty() => Ok(()),
        None => Err(failure(
            "the store refuses all writes: it has reached its quota, or a disk is full",
        )
        .hint(defrag_hint(flags))),
    }
}

fn defrag_hint(flags: &str) -> String {
    format!("compact, defragment and clear the alarm: k3sup-rs defrag {flags}")
}
