//! Commits the peer URLs of a member that has started at a new address.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::config::peer_addresses;
use super::forward::ForwardRequest;
use super::shared::RaftShared;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Runs until the cluster records this member as it is configured.
pub(super) async fn announce(shared: Arc<RaftShared>) {
    let Ok(addresses) = peer_addresses(&shared.member.peer_urls) else { return };
    let (id, peer_urls) = (shared.id, &shared.member.peer_urls);
    loop {
        let has_leader = shared.status.borrow().leader.is_some();
        let is_current = has_leader && shared.read_barrier().await.is_ok();
        let (roster, record) = (shared.links.context.roster.load_full(), shared.state.member(id));
        let has_moved = roster.nodes.get(&id).is_some_and(|node| node.addresses != addresses)
            || record.as_ref().is_some_and(|record| record.peer_urls != *peer_urls);
        if has_moved {
            // A leader that cannot reach this member is unknown to it, so all members are asked.
            let calls = roster.nodes.keys().map(|to| {
                let update = ForwardRequest::MemberUpdate { id, peer_urls: peer_urls.clone() };
                timeout(shared.timing.request_timeout(), shared.call_at(*to, update))
            });
            if join_all(calls).await.iter().any(|result| matches!(result, Ok(Ok(_)))) {
                tracing::info!("this member has moved to {}", peer_urls.join(", "));
            }
        } else if is_current && record.as_ref() == Some(&shared.member) {
            // Until the client URLs are published too, that write may restore the old peer URLs.
            return;
        }
        sleep(RETRY_INTERVAL).await;
    }
}
