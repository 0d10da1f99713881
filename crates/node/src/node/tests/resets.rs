//! Tests of `--cluster-reset`, including servers that were offline during the reset.

use std::path::PathBuf;

use k3sup_rs_core::digest::Sha256;
use k3sup_rs_core::error::ExitCode;
use k3sup_rs_store::rpc::disk::Disk;

use super::*;
use crate::node::{fence, reset};

/// Writes a snapshot as `etcdctl snapshot save` receives it.
async fn snapshot(server: &Server, to: PathBuf) -> String {
    let mut file = server.context().disk.snapshot().await.unwrap();
    let mut bytes = Vec::new();
    std::io::Read::read_to_end(&mut file, &mut bytes).unwrap();
    let hash = Sha256::digest(&bytes);
    bytes.extend_from_slice(&hash);
    std::fs::write(&to, bytes).unwrap();
    to.to_string_lossy().into_owned()
}

impl LoopbackCluster {
    fn reset(&self, number: u32, more: &[(&'static str, &str)]) -> Result<(), Failure> {
        let more = [&[("cluster-reset", "true")], more].concat();
        reset::run(&self.server(number, &more))
    }

    /// Starts a server whose cluster was superseded. The server detects this during startup or
    /// shortly afterwards.
    async fn fenced(&self, number: u32) -> Failure {
        match self.start(number, &[]).await {
            Err(refused) => refused,
            Ok(server) => {
                let ended =
                    tokio::time::timeout(TEST_TIMEOUT, server.wait_for_failure()).await.unwrap();
                server.stop().await;
                ended
            }
        }
    }

    fn aside(&self, number: u32) -> Vec<String> {
        let entries = std::fs::read_dir(self.data(number).db()).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name.starts_with("etcd-old-")).collect()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_becomes_a_new_cluster_and_the_old_one_is_kept_aside() {
    let cluster = LoopbackCluster::new(6);
    let one = cluster.start(1, &[("token", "s3cret")]).await.unwrap();
    put(&one, "before").await;
    let path = snapshot(&one, cluster.directory.path().join("snapshot")).await;
    put(&one, "after").await;
    let (before, revision) =
        (cluster.view(1, SUPERVISOR_PORT).await, one.context().state.revision() - 1);
    one.stop().await;

    let from = [("cluster-reset-restore-path", path.as_str())];
    let missing = [("cluster-reset-restore-path", "/nowhere")];
    let missing = cluster.reset(1, &missing).unwrap_err();
    assert_eq!(missing.message, "etcd: snapshot path does not exist: /nowhere");
    let mut damaged = std::fs::read(&path).unwrap();
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    let bad = cluster.directory.path().join("damaged");
    std::fs::write(&bad, damaged).unwrap();
    let bad = bad.to_string_lossy().into_owned();
    assert!(cluster.reset(1, &[("cluster-reset-restore-path", &bad)]).is_err());
    assert!(cluster.aside(1).is_empty());

    cluster.reset(1, &from).unwrap();
    assert_eq!(cluster.aside(1).len(), 1);
    assert!(cluster.data(1).db().join("reset-flag").exists());
    let one = cluster.start(1, &[]).await.unwrap();
    assert!(!cluster.data(1).db().join("reset-flag").exists());
    assert!(has(&one, "before").await && !has(&one, "after").await);
    assert_eq!(one.context().state.revision(), revision);
    let after = cluster.view(1, SUPERVISOR_PORT).await;
    assert_ne!(after.cluster_id, before.cluster_id);
    assert_ne!(after.member_id, before.member_id);
    assert_eq!((after.members.len(), after.ca_hash), (1, before.ca_hash));
    assert!(after.term >= before.term);
    put(&one, "again").await;
    one.stop().await;
    // The restored cluster persists across a restart.
    let one = cluster.start(1, &[]).await.unwrap();
    assert!(has(&one, "again").await && !has(&one, "after").await);
    one.stop().await;

    // A snapshot on a fresh host, which has no CA and no token of its own.
    let fresh = cluster.reset(2, &from).unwrap_err();
    assert!(fresh.message.contains("token of the snapshot's cluster is needed"), "{fresh}");
    let wrong = cluster.reset(2, &[from[0], ("token", "another")]).unwrap_err();
    assert!(wrong.message.contains("token is not the one"), "{wrong}");
    cluster.reset(2, &[from[0], ("token", "s3cret")]).unwrap();
    let two = cluster.start(2, &[]).await.unwrap();
    assert!(has(&two, "before").await && !has(&two, "after").await);
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_quorum_is_recovered_and_stale_servers_fence_themselves() {
    let cluster = LoopbackCluster::new(7);
    let one = cluster.start(1, &[]).await.unwrap();
    put(&one, "a").await;
    let two = cluster.joined(2).await;
    let three = cluster.joined(3).await;
    put(&three, "b").await;
    let old = one.context().identity.cluster_id;
    three.stop().await;
    two.stop().await;
    one.stop().await;

    cluster.reset(1, &[]).unwrap();
    let again = cluster.reset(1, &[]).unwrap_err();
    assert!(again.message.contains("was previously reset, please remove"), "{again}");
    let one = cluster.start(1, &[]).await.unwrap();
    assert!(has(&one, "a").await && has(&one, "b").await);
    assert_eq!(one.context().identity.supersedes, [old]);

    // These two would form a quorum of the old cluster, but the reset server informs them.
    let (two, three) = tokio::join!(cluster.fenced(2), cluster.fenced(3));
    for (number, refused) in [(2, two), (3, three)] {
        assert_eq!(refused.code, ExitCode::Refused, "{refused}");
        assert!(refused.message.contains("this server is fenced"), "{refused}");
        assert!(fence::read(&cluster.data(number)).unwrap().unwrap().is_closed());
        let refused = cluster.start(number, &[]).await.map(drop).unwrap_err();
        assert!(refused.message.contains("this server is fenced"), "{refused}");
    }
    // A server that joined the restored cluster also knows which cluster it superseded.
    std::fs::rename(cluster.data(2).store(), cluster.data(2).db().join("etcd-old-1")).unwrap();
    std::fs::remove_file(cluster.data(2).path().join("server/fence.json")).unwrap();
    let two = cluster.joined(2).await;
    assert_eq!(two.context().identity.supersedes, [old]);
    assert!(has(&two, "b").await);
    one.stop().await;
    std::fs::remove_file(cluster.data(3).path().join("server/fence.json")).unwrap();
    let refused = cluster.start(3, &[]).await.map(drop).unwrap_err();
    assert!(refused.message.contains("this server is fenced"), "{refused}");
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn superseded_running_member_stops() {
    let cluster = LoopbackCluster::new(8);
    let one = cluster.start(1, &[]).await.unwrap();
    let two = cluster.joined(2).await;
    one.stop().await;
    // The second server keeps running without a quorum while the first one is reset.
    cluster.reset(1, &[]).unwrap();
    let one = cluster.start(1, &[]).await.unwrap();
    let ended = tokio::time::timeout(TEST_TIMEOUT, two.wait_for_failure()).await.unwrap();
    assert_eq!(ended.code, ExitCode::Refused, "{ended}");
    assert!(fence::read(&cluster.data(2)).unwrap().unwrap().is_closed());
    two.stop().await;
    one.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_reset_is_completed_at_the_next_start() {
    let cluster = LoopbackCluster::new(9);
    let one = cluster.start(1, &[]).await.unwrap();
    put(&one, "a").await;
    let old = one.context().identity.clone();
    one.stop().await;
    cluster.reset(1, &[]).unwrap();
    let db = cluster.data(1).db();
    let aside = db.join(&cluster.aside(1)[0]);
    // Simulate a crash after the first rename, and then one before it.
    std::fs::rename(db.join("etcd"), db.join("etcd-reset")).unwrap();
    let one = cluster.start(1, &[]).await.unwrap();
    assert!(has(&one, "a").await);
    assert_ne!(one.context().identity.cluster_id, old.cluster_id);
    one.stop().await;
    std::fs::rename(db.join("etcd"), db.join("etcd-reset")).unwrap();
    std::fs::rename(aside, db.join("etcd")).unwrap();
    let one = cluster.start(1, &[]).await.unwrap();
    assert!(has(&one, "a").await);
    assert_ne!(one.context().identity.cluster_id, old.cluster_id);
    one.stop().await;
    assert_eq!(cluster.aside(1).len(), 1);
}
