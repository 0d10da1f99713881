//! Consensus, implemented with openraft behind a small interface.
//!
//! The upper layers use only [`api`] and start a [`RaftNode`]. Data flows as follows: `forward`
//! (routes a request to the leader) → openraft → `log` on `journal` (persistence), `net`
//! (replication) → `machine` (applies to `store::state`) with `snapshot` and `checkpoint`. `read`
//! makes reads linearizable, `members` changes the membership, `leader` and `leases` hold
//! leader-only tasks, `contact` tracks leader liveness, and `status` reports the member's status.
//!
//! This module is independent of the etcd API and of K3s.

pub mod api;
mod applied;
mod checkpoint;
mod config;
mod contact;
mod entry;
mod forward;
mod journal;
mod leader;
mod leases;
mod log;
mod machine;
mod members;
mod net;
mod node;
mod pacing;
mod read;
mod relocation;
pub mod reset;
mod rounds;
mod shared;
pub mod snapfile;
mod snapshot;
mod status;
#[cfg(test)]
mod tests;
mod types;

pub use checkpoint::{CHECKPOINT, CheckpointHandle};
pub use config::{Observer, Observers, RaftOptions, StartError, Timing};
pub use net::identity::{Identify, LocatePeer, PeerClaim, PeerTls};
pub use net::link::fetch_cluster_info;
pub use net::traffic::{Traffic, TrafficDirection};
pub use net::wire::ClusterInfo;
pub use node::RaftNode;
