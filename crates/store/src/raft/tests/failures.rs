//! Tests of behaviour under failures.

use std::time::Duration;

use super::cluster::{Cluster, eventually, revision, succeeds_once};
use super::journal::MemJournal;
use crate::raft::api::{Consensus, ConsensusError, RaftStatus};
use crate::store::types::MemberRecord;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_new_leader_takes_over_and_the_old_one_catches_up() {
    let mut cluster = Cluster::with_voters(3).await;
    let old = cluster.leader().await;
    let before = cluster.put(old, "before", "1").await.unwrap();
    cluster.kill(old);
    let leader = cluster.leader().await;
    let after = cluster.put(leader, "after", "2").await.unwrap();
    assert!(after.term > before.term);
    assert!(revision(&after) > revision(&before));

    cluster.start(old).await;
    assert_eq!(cluster.read(old, "after").await.as_deref(), Some("2"));
    assert_eq!(cluster.read(old, "before").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_follower_whose_disk_was_rolled_back_catches_up() {
    let mut cluster = Cluster::with_voters(3).await;
    let leader = cluster.leader().await;
    let (follower, copy) = (leader % 3 + 1, tempfile::tempdir().unwrap());
    cluster.put(leader, "k", "1").await.unwrap();
    assert_eq!(cluster.read(follower, "k").await.as_deref(), Some("1"));
    let disk = cluster.members[&follower].dir.path().join(".");
    let copied = std::process::Command::new("cp").arg("-a").arg(disk).arg(copy.path()).status();
    assert!(copied.unwrap().success());
    cluster.put(leader, "k", "2").await.unwrap();
    assert_eq!(cluster.read(follower, "k").await.as_deref(), Some("2"));
    cluster.kill(follower);
    let _newer = std::mem::replace(&mut cluster.members.get_mut(&follower).unwrap().dir, copy);
    cluster.start(follower).await;
    assert_eq!(cluster.read(follower, "k").await.as_deref(), Some("2"));
    assert_eq!(cluster.status(leader).failed, None);
    cluster.kill(follower % 3 + 1);
    cluster.put(cluster.leader().await, "k", "3").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: run `cargo xtask test`"]
async fn without_a_quorum_nothing_is_answered_and_nothing_is_lost() {
    let mut cluster = Cluster::with_voters(3).await;
    let leader = cluster.leader().await;
    cluster.put(leader, "kept", "1").await.unwrap();
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    for id in &others {
        cluster.kill(*id);
    }
    assert_eq!(cluster.put(leader, "lost", "2").await.unwrap_err(), ConsensusError::Timeout);
    assert_eq!(cluster.get(leader, "kept").await.unwrap_err(), ConsensusError::Timeout);
    for id in &others {
        cluster.start(*id).await;
    }
    assert_eq!(cluster.read(others[0], "kept").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_leader_that_is_cut_off_stops_answering_and_rejoins() {
    let cluster = Cluster::with_voters(3).await;
    let old = cluster.leader().await;
    cluster.put(old, "k", "1").await.unwrap();
    cluster.isolate(old);
    let rest: Vec<u64> = (1..=3).filter(|id| *id != old).collect();
    let leader = cluster.leader_among(&rest).await;
    cluster.put(leader, "k", "2").await.unwrap();
    assert!(cluster.get(old, "k").await.is_err(), "a stale read from the old leader");
    cluster.heal();
    cluster.until(old, |status| status.leader.is_some_and(|id| id != old)).await;
    assert_eq!(cluster.read(old, "k").await.as_deref(), Some("2"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_follower_that_was_cut_off_does_not_disturb_the_term() {
    let cluster = Cluster::with_voters(3).await;
    succeeds_once("an unchanged term", async || {
        let leader = cluster.leader().await;
        let follower = (1..=3).find(|id| *id != leader).unwrap();
        let term = cluster.put(leader, "k", "1").await.unwrap().term;
        cluster.isolate(follower);
        // Long enough for several elections, if the follower started any.
        tokio::time::sleep(Duration::from_secs(5)).await;
        let written = cluster.put(leader, "k", "2").await.unwrap();
        cluster.heal();
        assert_eq!(cluster.read(follower, "k").await.as_deref(), Some("2"));
        assert!(written.term >= term);
        cluster.status(follower).term == written.term
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_broken_log_stops_the_member() {
    let mut cluster = Cluster::single_member().await;
    for id in 2..=3 {
        cluster.create(id).await;
        cluster.members.get_mut(&id).unwrap().journal = Some(MemJournal::default());
        cluster.join_created(id, true).await;
        cluster.until(1, |status| status.voters.contains(&id)).await;
    }
    let old = cluster.node(1);
    cluster.on(1, async move { old.transfer_leader(Some(2)).await }).await.unwrap();
    cluster.until(2, RaftStatus::is_leader).await;
    let leader = 2;
    cluster.members[&leader].journal.as_ref().unwrap().inject_failure();
    let _ = cluster.put(leader, "k", "1").await;
    cluster.until(leader, |status| status.failed.is_some()).await;
    assert_eq!(cluster.put(leader, "k", "2").await.unwrap_err(), ConsensusError::Stopped);
    let rest: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let next = cluster.leader_among(&rest).await;
    cluster.put(next, "k", "3").await.unwrap();
    eventually("the remaining members to apply the write", || {
        rest.iter().all(|id| cluster.peek(*id, "k").as_deref() == Some("3"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: run `cargo xtask test`"]
async fn lost_leader_is_no_longer_reported() {
    let mut cluster = Cluster::with_voters(3).await;
    let leader = cluster.leader().await;
    let follower = (1..=3).find(|id| *id != leader).unwrap();
    let last = (1..=3).find(|id| ![leader, follower].contains(id)).unwrap();

    // A follower that lost both its leader and the quorum.
    cluster.kill(last);
    cluster.kill(leader);
    cluster.until(follower, |status| status.leader.is_none()).await;
    let node = cluster.node(follower);
    let (renewed, added) = (node.clone(), cluster.record(last));
    let added = MemberRecord { id: 9, name: "new".to_owned(), ..added };
    let renewed = cluster.spawn(follower, async move { renewed.lease_renew(1).await });
    let added = cluster.on(follower, async move { node.member_add(added, true).await }).await;
    assert_eq!(added.unwrap_err(), ConsensusError::Unhealthy);
    assert_eq!(renewed.await.unwrap().unwrap_err(), ConsensusError::NoLeader);

    // The cluster recovers when the members return, including the old leader, which does not resume
    // leadership on its own.
    cluster.start(leader).await;
    cluster.until(follower, |status| status.leader.is_some()).await;
    cluster.until(leader, |status| status.leader.is_some()).await;
    cluster.start(last).await;
    cluster.until(last, |status| status.leader.is_some()).await;
    cluster.put(follower, "k", "1").await.unwrap();

    // A leader that lost its quorum.
    let leader = cluster.leader().await;
    let term = cluster.status(leader).term;
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    for id in &others {
        cluster.kill(*id);
    }
    cluster.until(leader, |status| status.leader.is_none()).await;
    assert_eq!(cluster.status(leader).term, term);
    cluster.start(others[0]).await;
    cluster.until(leader, |status| status.leader.is_some()).await;
    cluster.put(leader, "k", "2").await.unwrap();
}
