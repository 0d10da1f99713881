//! A Raft-replicated store that speaks the etcd v3 API: [`rpc`] → [`raft`] → [`store`].

mod compat;
pub mod raft;
pub mod rpc;
pub mod store;
