//! The long-running services on a host: [`node`], the server and agent, and [`etcd`], the same
//! store run stand-alone with etcd's command line.

mod compat;
pub mod etcd;
pub mod node;
