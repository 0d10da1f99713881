//! A client that renews leases and checks that none expires early.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use k3sup_rs_store::rpc::client::{Client, connect};
use k3sup_rs_store::rpc::pb::etcdserverpb as pb;

use super::clients::{get, heard, put};
use crate::support::seed::Random;

/// The TTL of a lease, in seconds.
const TTL: u8 = 4;

/// Repeatedly grants a lease with a key, renews it for a while and waits for it to expire. Returns
/// the number of expired leases.
pub(super) async fn holder(urls: Vec<String>, seed: u64, is_over: Arc<AtomicBool>) -> usize {
    let mut random = Random::of(seed);
    let members: Vec<Client> = urls.chunks(1).map(|url| connect(url, None).unwrap()).collect();
    let mut any = async || {
        tokio::time::sleep(Duration::from_millis(100)).await;
        members[usize::try_from(random.below(3)).unwrap()].clone()
    };
    let mut ended = 0;
    while !is_over.load(SeqCst) {
        let mut member = any().await;
        // The TTL starts no earlier than the request is sent.
        let mut renewed = Instant::now();
        let grant = pb::LeaseGrantRequest { ttl: TTL.into(), id: 0 };
        let Some(lease) = heard(member.lease.lease_grant(grant)).await else { continue };
        let key = format!("lease/{}", lease.id);
        if heard(member.kv.put(pb::PutRequest { lease: lease.id, ..put(&key, "") })).await.is_none()
        {
            continue;
        }
        for look in (0..).take_while(|_| !is_over.load(SeqCst)) {
            let mut member = any().await;
            let asked = Instant::now();
            if look < 20 && renew(&mut member, lease.id).await == Some(true) {
                renewed = asked;
            }
            if heard(member.kv.range(get(&key))).await.is_some_and(|range| range.kvs.is_empty()) {
                let lived = renewed.elapsed();
                assert!(lived.as_secs() >= TTL.into(), "{key} ended {lived:?} after its renewal");
                ended += 1;
                break;
            }
        }
    }
    ended
}

/// Renews a lease. Returns whether it is alive, or `None` without a response.
async fn renew(member: &mut Client, id: i64) -> Option<bool> {
    let once = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
    let mut answers = heard(member.lease.lease_keep_alive(once)).await?;
    let answer = heard(async { answers.message().await.map(tonic::Response::new) }).await??;
    Some(answer.ttl > 0)
}
