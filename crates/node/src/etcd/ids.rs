//! Derives cluster and member IDs from the URLs and the cluster token exactly as etcd does
//! (`server/etcdserver/api/membership`), so the same configuration gives the same IDs.

use k3sup_rs_store::store::types::{ClusterId, MemberId};
use sha1::{Digest, Sha1};

/// Returns the ID of a member of a new cluster.
pub(crate) fn member_id(peer_urls: &[String], cluster_token: &str) -> MemberId {
    let mut sorted = peer_urls.to_vec();
    sorted.sort();
    let mut hash = Sha1::new();
    for url in &sorted {
        hash.update(url);
    }
    hash.update(cluster_token);
    id_from_hash(hash)
}

/// Returns the ID of a new cluster.
pub(crate) fn cluster_id(members: &[MemberId]) -> ClusterId {
    let mut sorted = members.to_vec();
    sorted.sort_unstable();
    let mut hash = Sha1::new();
    for id in sorted {
        hash.update(id.to_be_bytes());
    }
    id_from_hash(hash)
}

/// Returns the first eight bytes of the hash as a big-endian integer.
fn id_from_hash(hash: Sha1) -> u64 {
    hash.finalize().iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte))
}
