//! The node, as a server or an agent: configuration, joining, supervisor API, registration and load
//! balancer.
//!
//! In reading order:
//!
//! - [`config`]: the requested configuration.
//! - [`identity`]: the member identity on disk.
//! - [`boot`]: the choice of how to start.
//! - [`trust`], [`join`]: joining a cluster.
//! - [`context`], [`records`]: the state of a running server.
//! - [`supervisor`]: the server's API and its authorization.
//! - [`view`]: the cluster status.
//! - [`kubernetes`]: the Kubernetes components, if the node runs any.
//! - [`server`]: assembles and runs a server.
//! - [`client`]: queries the local node from another process.
//! - [`agent`], [`balancer`]: the agent and its load balancer.

pub mod agent;
mod agent_token;
pub mod balancer;
pub mod boot;
pub mod bundle;
pub mod client;
pub mod config;
pub mod context;
pub mod database;
pub mod disk;
#[cfg(test)]
pub(crate) mod fake;
pub mod fence;
pub mod host;
pub mod http;
pub mod identity;
pub mod join;
pub(crate) mod keys;
pub mod kubernetes;
mod personal_access;
pub mod records;
mod renewal;
pub mod reset;
pub mod secrets;
pub mod server;
mod server_addresses;
pub mod snapshots;
pub mod supervisor;
pub mod tasks;
pub mod trust;
pub mod view;
pub mod wire;

#[cfg(test)]
mod tests;
