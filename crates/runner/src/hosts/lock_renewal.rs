//! Keeps the operation lock from expiring while a command works on other hosts.
//!
//! The control node renews it, and not the executor, whose session can outlive a dead control node.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use k3sup_rs_protocol::Change;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::fleet::FleetHost;
use super::host::HostRun;
use crate::context::Connector;

/// A change renews the lock only on its own host, and a long step may change only agents.
pub const RENEWAL_INTERVAL: Duration = Duration::from_secs(120);

/// The time that a host gets for one renewal. It may be rebooting.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs `work`, and meanwhile `renew` after each `interval`. A renewal is never cancelled, because it
/// could then arrive after the release.
pub async fn while_renewing<T>(
    interval: Duration,
    work: impl Future<Output = T>,
    renew: impl AsyncFn(),
) -> T {
    let has_ended = Notify::new();
    let work = async {
        let result = work.await;
        has_ended.notify_one();
        result
    };
    let renewals = async {
        while timeout(interval, has_ended.notified()).await.is_err() {
            renew().await;
        }
    };
    futures::join!(work, renewals).0
}

/// The locks of a run, which are renewed in sessions of their own while the run uses its sessions.
#[derive(Clone, Debug, Default)]
pub struct HeldLocks(Rc<RefCell<Vec<HeldLock>>>);

#[derive(Clone, Debug)]
struct HeldLock {
    host: FleetHost,
    user: Option<String>,
    renewal: Change,
}

impl HeldLocks {
    /// Replaces the locks by those that `hosts` hold.
    pub(super) fn set(&self, hosts: &[HostRun]) {
        let held = |host: &HostRun| {
            let user = host.writing_user();
            let renewal = host.lock_of(user.as_deref())?;
            Some(HeldLock { host: host.fleet.clone(), user, renewal })
        };
        self.0.replace(hosts.iter().filter_map(held).collect());
    }

    /// Renews all locks. The run's next change on a host notices if its lock was lost.
    pub async fn renew(&self, connector: &dyn Connector) {
        let renew = async |HeldLock { host, user, renewal }| {
            let request = async {
                connector.connect(&host, user.as_deref()).await?.change(vec![renewal]).await
            };
            let result = timeout(RENEWAL_TIMEOUT, request).await;
            tracing::debug!("{}: renewal of the lock: {result:?}", host.name);
        };
        let locks = self.0.borrow().clone();
        join_all(locks.into_iter().map(renew)).await;
    }
}
