//! Wakes a wait as soon as the objects that it depends on change.

use std::time::Duration;

use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};

use crate::Client;
use crate::client::{POLL_INTERVAL, with_query};
use crate::objects::{Object, Unread};

/// The longest pause. A wait may also depend on other objects, and has a deadline to keep.
const RESYNC_INTERVAL: Duration = Duration::from_secs(1);

/// The time in which further changes are collected, so that a busy cluster is not read without a pause.
const COALESCING_TIME: Duration = Duration::from_millis(100);

/// A watch on a collection. It only says that something has changed; the caller reads the objects.
pub(crate) struct Watch(Option<BoxStream<'static, ()>>);

impl Watch {
    /// Starts to watch the collection at `path`, which may have a query. If the transport or the API
    /// server cannot do that, [`Self::changed`] pauses for a fixed interval.
    pub(crate) async fn start(client: &Client, path: &str) -> Self {
        let list = client.get::<Object<Unread, Unread>>(&with_query(path, "limit=1")).await;
        let Ok(list) = list else { return Self(None) };
        let query = format!("watch=true&resourceVersion={}", list.metadata.resource_version);
        let chunks = client.watch(&with_query(path, &query)).await;
        Self(chunks.map(|chunks| chunks.map(drop).boxed()))
    }

    /// Returns once an object has changed since the last call, or after a short time.
    pub(crate) async fn changed(&mut self) {
        let limit = if self.0.is_some() { RESYNC_INTERVAL } else { POLL_INTERVAL };
        self.changed_within(limit).await;
    }

    /// Returns whether an object changes within `limit`.
    pub(crate) async fn changed_within(&mut self, limit: Duration) -> bool {
        let Some(changes) = &mut self.0 else {
            tokio::time::sleep(limit).await;
            return false;
        };
        match tokio::time::timeout(limit, changes.next()).await {
            Ok(Some(())) => {
                tokio::time::sleep(COALESCING_TIME).await;
                while changes.next().now_or_never().flatten().is_some() {}
            }
            // The API server has stopped.
            Ok(None) => self.0 = None,
            Err(_) => return false,
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use futures::channel::mpsc;

    use super::*;

    #[tokio::test]
    async fn a_burst_of_changes_wakes_a_wait_once_and_the_end_of_the_stream_only_once() {
        let (sender, changes) = mpsc::unbounded();
        let mut watch = Watch(Some(changes.fuse().boxed()));
        assert!(!watch.changed_within(Duration::ZERO).await);
        for _ in 0..3 {
            sender.unbounded_send(()).unwrap();
        }
        assert!(watch.changed_within(Duration::MAX).await);
        assert!(!watch.changed_within(Duration::ZERO).await);
        drop(sender);
        assert!(watch.changed_within(Duration::MAX).await);
        assert!(!watch.changed_within(Duration::ZERO).await);
    }
}
