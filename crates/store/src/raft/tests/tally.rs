//! Counts the traffic between members.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use super::super::{Traffic, TrafficDirection};
use crate::store::types::MemberId;

/// Event counts by event name and peer.
#[derive(Default)]
pub(super) struct TrafficCounters(Mutex<BTreeMap<(&'static str, MemberId), usize>>);

impl TrafficCounters {
    fn add(&self, what: &'static str, peer: MemberId, count: usize) {
        *self.0.lock().entry((what, peer)).or_default() += count;
    }

    pub(super) fn count(&self, what: &'static str, peer: MemberId) -> usize {
        self.0.lock().get(&(what, peer)).copied().unwrap_or(0)
    }
}

impl Traffic for TrafficCounters {
    fn connected(&self, peer: MemberId) {
        self.add("connected", peer, 1);
    }

    fn disconnected(&self, peer: MemberId) {
        self.add("disconnected", peer, 1);
    }

    fn sent(&self, to: MemberId, bytes: usize) {
        self.add("bytes sent", to, bytes);
    }

    fn send_failed(&self, to: MemberId) {
        self.add("send failed", to, 1);
    }

    fn received(&self, from: MemberId, bytes: usize) {
        self.add("bytes received", from, bytes);
    }

    fn receive_failed(&self, from: MemberId) {
        self.add("receive failed", from, 1);
    }

    fn round_trip(&self, to: MemberId, _: Duration) {
        self.add("round trips", to, 1);
    }

    fn snapshot_begins(&self, peer: MemberId, way: TrafficDirection) {
        self.add(
            if way == TrafficDirection::Out { "snapshots begun" } else { "snapshots coming" },
            peer,
            1,
        );
    }

    fn snapshot_ends(&self, peer: MemberId, way: TrafficDirection, took: Option<Duration>) {
        let what = match (way, took) {
            (TrafficDirection::Out, Some(_)) => "snapshots sent",
            (TrafficDirection::In, Some(_)) => "snapshots received",
            (_, None) => "snapshots lost",
        };
        self.add(what, peer, 1);
    }
}
