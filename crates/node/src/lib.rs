//! What runs on a host for good: [`node`], server and agent, and [`etcd`], the same store alone
//! under etcd's own command line.

pub mod etcd;
pub mod node;

