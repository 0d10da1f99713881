//! Reads cluster state from K3s's data directory, without a running node.

use std::fs;
use std::path::Path;

use k3sup_rs_cluster::fence::{K3S_RESET_MARKER_PATH, K3sMark};
use k3sup_rs_core::pki::token;
use k3sup_rs_protocol::HostError;
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::view::{Datastore, DiskView};
use sha2::{Digest, Sha256};
use x509_parser::pem::Pem;

/// The cluster ID used when the CA is missing from disk: the data belongs to a cluster that cannot
/// be identified.
const UNKNOWN_CLUSTER: &str = "unknown";

/// The number of digits of the CA hash that serve as the cluster ID. K3s stores no cluster ID on
/// disk.
const CLUSTER_DIGITS: usize = 16;

/// Handles [`k3sup_rs_protocol::Read::K3sDisk`]. Blocks the thread. Returns `None` if the server has
/// no local datastore. The member name is used as the member ID, because the real ID exists only in
/// the store.
pub fn disk(data_dir: &str) -> HostResult<Option<DiskView>> {
    let db = Path::new(data_dir).join("server/db");
    let exists = |name: &str| {
        let path = db.join(name);
        path.try_exists().map_err(|error| HostError::io("stat", path.display(), &error))
    };
    // K3s itself treats `member/wal` as the sign of an initialized datastore (`pkg/etcd/etcd.go`).
    let datastore = if exists("etcd/member/wal")? {
        Datastore::Etcd
    } else if exists("state.db")? {
        Datastore::Sqlite
    } else if exists("state.dqlite")? {
        Datastore::Dqlite
    } else {
        return Ok(None);
    };
    let name = db.join("etcd/name");
    let member_name = match fs::read_to_string(&name) {
        Ok(text) => text.trim().to_owned(),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        Err(error) => return Err(HostError::io("read", name.display(), &error)),
    };
    let ca_hash = ca_hash(data_dir);
    let cluster = ca_hash.as_deref().and_then(|hash| hash.get(..CLUSTER_DIGITS));
    Ok(Some(DiskView {
        cluster_id: cluster.unwrap_or(UNKNOWN_CLUSTER).to_owned(),
        member_id: member_name.clone(),
        member_name,
        removed: exists("etcd/tombstone")?,
        ca_hash,
        datastore,
        restore_id: read_restore_id(data_dir),
        ..DiskView::default()
    }))
}

/// Returns when the host's kubelet last started, in seconds since the Unix epoch, or `None` if it
/// never did. K3s rewrites the kubelet's kubeconfig just before each start
/// (`pkg/agent/config/config.go`).
pub(super) fn kubelet_start(data_dir: &str) -> Option<u64> {
    let metadata = fs::metadata(Path::new(data_dir).join("agent/kubelet.kubeconfig")).ok()?;
    let since_epoch = metadata.modified().ok()?.duration_since(std::time::UNIX_EPOCH).ok()?;
    Some(since_epoch.as_secs())
}

/// Returns the ID of the restore that last reset the store, if k3sup-rs performed one. An
/// unreadable marker counts as missing, so the store is reset again.
fn read_restore_id(data_dir: &str) -> Option<String> {
    let text = fs::read(Path::new(data_dir).join(K3S_RESET_MARKER_PATH)).ok()?;
    serde_json::from_slice::<K3sMark>(&text).ok().map(|marker| marker.restore_id)
}

/// Returns the hash of the cluster's CA as it appears in a K3s token (`pkg/clientaccess/token.go`):
/// the hash of the file if it holds one certificate, otherwise that of the root certificate's DER.
pub(super) fn ca_hash(data_dir: &str) -> Option<String> {
    let paths = ["server/tls/server-ca.crt", "agent/server-ca.crt"];
    let text = paths.iter().find_map(|path| fs::read(Path::new(data_dir).join(path)).ok())?;
    let pem = String::from_utf8_lossy(&text);
    if pem.matches("-----BEGIN CERTIFICATE-----").count() < 2 {
        return Some(token::ca_hash(&pem));
    }
    let blocks: Vec<Pem> = Pem::iter_from_buffer(&text).collect::<Result<_, _>>().ok()?;
    let is_root = |block: &&Pem| {
        block.parse_x509().is_ok_and(|certificate| certificate.subject() == certificate.issuer())
    };
    blocks.iter().find(is_root).map(|root| hex::encode(Sha256::digest(&root.contents)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(root: &Path, name: &str, text: &str) {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    #[test]
    fn each_datastore_kind_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let seen = || disk(root.to_str().unwrap()).unwrap();
        assert_eq!(seen(), None);
        put(root, "server/tls/server-ca.crt", "not really a certificate\n");
        assert_eq!(seen(), None, "certificates alone are not a datastore");
        put(root, "server/db/state.dqlite/1", "");
        assert_eq!(seen().unwrap().datastore, Datastore::Dqlite);
        put(root, "server/db/state.db", "");
        assert_eq!(seen().unwrap().datastore, Datastore::Sqlite);
        put(root, "server/db/etcd/member/wal/0.wal", "");
        put(root, "server/db/etcd/name", "server1-0123abcd\n");
        let view = seen().unwrap();
        assert_eq!((view.datastore, view.removed), (Datastore::Etcd, false));
        assert_eq!((view.member_id.as_str(), view.cluster_id.len()), ("server1-0123abcd", 16));
        assert_eq!(view.ca_hash.unwrap(), token::ca_hash("not really a certificate\n"));
        put(root, "server/db/etcd/tombstone", "");
        assert!(seen().unwrap().removed);
        fs::remove_file(root.join("server/tls/server-ca.crt")).unwrap();
        assert_eq!(
            seen().unwrap().cluster_id,
            "unknown",
            "data without a CA is still reported, so it is never overwritten"
        );
    }

    #[test]
    fn an_unreadable_datastore_does_not_count_as_missing() {
        let root = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("server", root.path().join("server")).unwrap();
        disk(root.path().to_str().unwrap()).unwrap_err();
    }
}
