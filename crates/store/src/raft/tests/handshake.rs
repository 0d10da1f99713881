//! Tests of the handshake between starting members.

use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::cluster::{CLUSTER, Cluster, name, succeeds_once};
use super::tls::Ca;
use crate::raft::api::{Consensus, ConsensusError};
use crate::raft::net::identity::{PeerContext, Roster};
use crate::raft::net::{link, server};
use crate::store::state::State;
use crate::store::types::{ClusterId, MemberId};

fn context(
    ca: &Ca,
    id: MemberId,
    cluster: ClusterId,
    supersedes: &[ClusterId],
) -> Arc<PeerContext> {
    Arc::new(PeerContext {
        id,
        name: name(id),
        cluster,
        tls: Some(ca.member(&format!("server{id}"), id)),
        locate: None,
        roster: ArcSwap::from_pointee(Roster::default()),
        removed: watch::Sender::new(false),
        supersedes: supersedes.to_vec(),
        superseded: watch::Sender::new(None),
        peer_connected: tokio::sync::Notify::new(),
        traffic: Arc::new(()),
    })
}

#[tokio::test]
async fn starting_member_responds_to_probes() {
    let ca = Ca::new();
    let prober = context(&ca, 1, CLUSTER, &[]);
    for (cluster, supersedes, expected) in
        [(CLUSTER, vec![], None), (CLUSTER + 1, vec![CLUSTER], Some(CLUSTER + 1))]
    {
        let greeting = context(&ca, 2, cluster, &supersedes);
        succeeds_once("a response in time", async || {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap().to_string();
            let state = State::new();
            let probe = link::probe(&prober, vec![(2, vec![address])]);
            let greeted = async {
                tokio::select! {
                    () = probe => {}
                    () = server::serve_handshakes(&listener, &greeting, &state) => {}
                }
            };
            // Well below the timeout for an unresponsive peer.
            tokio::time::timeout(link::PROBE_TIMEOUT / 2, greeted).await.is_ok()
        })
        .await;
        assert_eq!(*prober.superseded.borrow(), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn leader_without_quorum_abandons_the_transfer() {
    succeeds_once("a leader that gives up in time", async || {
        let mut cluster = Cluster::with_voters(3).await;
        let leader = cluster.leader().await;
        for id in (1..=3).filter(|id| *id != leader) {
            cluster.kill(id);
        }
        let node = cluster.node(leader);
        let answer = cluster.on(leader, async move { node.transfer_leader(None).await }).await;
        let refused = answer.unwrap_err();
        // The transfer started after leadership was already lost, or was delayed until it timed
        // out.
        let is_late = [ConsensusError::NotLeader, ConsensusError::Timeout].contains(&refused);
        assert!(is_late || refused == ConsensusError::Unhealthy, "{refused}");
        !is_late
    })
    .await;
}
