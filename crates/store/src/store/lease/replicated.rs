//! The replicated lease state. It has no timers: the leader decides when a lease expires and
//! proposes its revocation.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use k3sup_rs_core::limits::LEASE_TTL_SECONDS_MAX;

use super::super::types::{LeaseId, StoreError};

/// One lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    /// Granted time to live in seconds.
    pub ttl: i64,
    /// The remaining seconds at the last checkpoint, or 0 if there is none.
    pub remaining: i64,
    keys: HashSet<Bytes>,
}

impl Lease {
    /// Creates a lease with no attached keys.
    pub fn new(ttl: i64, remaining: i64) -> Self {
        Self { ttl, remaining, keys: HashSet::new() }
    }

    /// Returns the attached keys, sorted.
    pub fn keys(&self) -> Vec<Bytes> {
        let mut keys: Vec<_> = self.keys.iter().cloned().collect();
        keys.sort_unstable();
        keys
    }

    /// Returns the TTL that a new leader assigns: the checkpointed TTL if there is one, or else the
    /// full TTL.
    pub fn seconds_left(&self) -> i64 {
        if self.remaining > 0 { self.remaining } else { self.ttl }
    }
}

/// All leases.
#[derive(Debug, Default)]
pub struct Leases(BTreeMap<LeaseId, Lease>);

impl Leases {
    /// Creates a lease. The proposer enforces the minimum TTL.
    pub(crate) fn grant(&mut self, id: LeaseId, ttl: i64) -> Result<(), StoreError> {
        if id == 0 {
            return Err(StoreError::LeaseNotFound);
        }
        if ttl > LEASE_TTL_SECONDS_MAX {
            return Err(StoreError::LeaseTtlTooLarge);
        }
        if self.0.contains_key(&id) {
            return Err(StoreError::LeaseExists);
        }
        self.0.insert(id, Lease::new(ttl, 0));
        Ok(())
    }

    /// Restores a lease from a stored record.
    pub(crate) fn restore(&mut self, id: LeaseId, lease: Lease) {
        self.0.insert(id, lease);
    }

    /// Removes a lease. The caller must delete its keys.
    pub(crate) fn remove(&mut self, id: LeaseId) -> Option<Lease> {
        self.0.remove(&id)
    }

    /// Looks up a lease.
    pub(crate) fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.0.get(&id)
    }

    /// Records the remaining TTL of a lease. Returns whether the lease exists.
    pub(crate) fn checkpoint(&mut self, id: LeaseId, remaining: i64) -> bool {
        match self.0.get_mut(&id) {
            Some(lease) => {
                lease.remaining = remaining;
                true
            }
            None => false,
        }
    }

    /// Iterates over all leases in ID order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.0.iter().map(|(id, lease)| (*id, lease))
    }

    /// Attaches a key to a lease. ID 0 means no lease.
    pub(crate) fn attach(&mut self, id: LeaseId, key: Bytes) {
        if let Some(lease) = self.0.get_mut(&id) {
            lease.keys.insert(key);
        }
    }

    /// Detaches a key from a lease. ID 0 means no lease.
    pub(crate) fn detach(&mut self, id: LeaseId, key: &[u8]) {
        if let Some(lease) = self.0.get_mut(&id) {
            lease.keys.remove(key);
        }
    }
}
