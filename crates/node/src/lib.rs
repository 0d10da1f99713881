//! What runs on a host for good: [`node`], server and agent, and [`etcd`], the same store alone
//! under etcd's own command line.

pub mod etcd;
pub mod node;

use k3sup_rs_cluster as cluster;
use k3sup_rs_core::{error, limits, pki, secret, version, yaml};
use k3sup_rs_cluster::protocol;
use k3sup_rs_store::{raft, rpc, store};
