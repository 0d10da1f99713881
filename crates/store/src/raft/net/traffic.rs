//! Observer hooks for the traffic between this member and its peers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::store::types::MemberId;

/// The direction of a transfer, relative to this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrafficDirection {
    /// To the peer.
    Out,
    /// From the peer.
    In,
}

/// An observer of peer traffic. Its methods are called for every message, so they should only
/// update counters.
pub trait Traffic: Send + Sync {
    /// Called when the connection for votes and heartbeats opens.
    fn connected(&self, peer: MemberId);
    /// Called when the connection for votes and heartbeats breaks.
    fn disconnected(&self, peer: MemberId);
    /// Called with the number of bytes written to the network.
    fn sent(&self, to: MemberId, bytes: usize);
    /// Called when a message could not be sent, or the connection broke before the response.
    fn send_failed(&self, to: MemberId);
    /// Called with the number of bytes received.
    fn received(&self, from: MemberId, bytes: usize);
    /// Called when an incoming connection from the peer breaks.
    fn receive_failed(&self, from: MemberId);
    /// Called with the round-trip time of a ping.
    fn round_trip(&self, to: MemberId, duration: Duration);
    /// Called when a snapshot transfer starts.
    fn snapshot_begins(&self, peer: MemberId, direction: TrafficDirection);
    /// Called when a snapshot transfer ends, with its duration, or `None` if it failed.
    fn snapshot_ends(
        &self,
        peer: MemberId,
        direction: TrafficDirection,
        duration: Option<Duration>,
    );
}

/// An observer that does nothing.
impl Traffic for () {
    fn connected(&self, _: MemberId) {}
    fn disconnected(&self, _: MemberId) {}
    fn sent(&self, _: MemberId, _: usize) {}
    fn send_failed(&self, _: MemberId) {}
    fn received(&self, _: MemberId, _: usize) {}
    fn receive_failed(&self, _: MemberId) {}
    fn round_trip(&self, _: MemberId, _: Duration) {}
    fn snapshot_begins(&self, _: MemberId, _: TrafficDirection) {}
    fn snapshot_ends(&self, _: MemberId, _: TrafficDirection, _: Option<Duration>) {}
}

/// A guard for a snapshot transfer. Dropping it without calling `succeeded` reports a failure.
pub(crate) struct SnapshotTransfer {
    traffic: Arc<dyn Traffic>,
    peer: MemberId,
    direction: TrafficDirection,
    started_at: Instant,
    succeeded: bool,
}

impl SnapshotTransfer {
    /// Reports the start of a transfer.
    pub(crate) fn start(
        traffic: &Arc<dyn Traffic>,
        peer: MemberId,
        direction: TrafficDirection,
    ) -> Self {
        traffic.snapshot_begins(peer, direction);
        let traffic = Arc::clone(traffic);
        Self { traffic, peer, direction, started_at: Instant::now(), succeeded: false }
    }

    /// Reports that the transfer succeeded.
    pub(crate) fn succeeded(mut self) {
        self.succeeded = true;
    }
}

impl Drop for SnapshotTransfer {
    fn drop(&mut self) {
        let duration = self.succeeded.then(|| self.started_at.elapsed());
        self.traffic.snapshot_ends(self.peer, self.direction, duration);
    }
}
