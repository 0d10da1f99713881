//! The long-running services on a host: [`node`], the server and agent, and [`etcd`], the same
//! store run stand-alone with etcd's command line.

pub mod etcd;
pub mod node;

use k3sup_rs_base::{cluster, error, limits, pki, protocol, secret, version, yaml};
use k3sup_rs_store::{raft, rpc, store};
