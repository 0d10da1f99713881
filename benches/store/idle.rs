//! The cost of three members at five writes a second, which is about what an idle Kubernetes sends.

use std::time::{Duration, Instant};

use super::cluster::Cluster;
use super::load::{LoadResult, connections};
use super::statistics::median;
use super::table::Round;
use super::work::{LoadClient, Work};

const WRITE_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn run(ours: &Cluster, peer: &Cluster, rounds: usize, span: Duration) {
    let write = async |cluster: &Cluster| write_slowly(cluster, span).await;
    let [ours, peer, _] = super::in_turn(rounds, [Some(ours), Some(peer), None], write).await;
    let percent = |round: &Round| round.cpu.div_duration_f64(span) * 100.0 / 3.0;
    println!(
        "CPU per member at five writes a second: {:.2} % of a core, against {:.2} %; ratio {:.2}",
        median(ours.iter().map(percent)),
        median(peer.iter().map(percent)),
        median(ours.iter().zip(&peer).map(|(ours, peer)| percent(ours) / percent(peer))),
    );
}

async fn write_slowly(cluster: &Cluster, span: Duration) -> LoadResult {
    let connection = connections(cluster, 1).await.remove(0);
    let mut client = LoadClient::begin(Work::Put, 0, connection).await;
    let (started_at, mut latencies) = (Instant::now(), Vec::new());
    let mut ticks = tokio::time::interval(WRITE_INTERVAL);
    while started_at.elapsed() < span {
        let due = ticks.tick().await;
        client.send_request().await;
        latencies.push(due.elapsed());
    }
    LoadResult::of(latencies, span)
}
