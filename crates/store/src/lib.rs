//! A Raft-replicated store that speaks the etcd v3 API: [`rpc`] → [`raft`] → [`store`].

pub mod raft;
pub mod rpc;
pub mod store;

use k3sup_rs_cluster as cluster;
use k3sup_rs_core::{digest, error, limits, pki, secret};
