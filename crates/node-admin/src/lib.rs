//! The executor's instructions about a cluster node: its state, its etcd member and its snapshots.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! This code runs on a host. [`serve`] is the complete executor: the general instructions of
//! `k3sup-rs-executor`, and those of K3s and of the built-in node.

mod dispatch;
mod maintenance;
mod measure;
mod profile;
mod secrets;
mod snapshots;

pub use dispatch::Dispatcher;
use k3sup_rs_executor::Host;
pub use measure::certificates;
use tokio::io::{AsyncRead, AsyncWrite};

/// Answers the control node's requests in order until `input` ends.
///
/// # Errors
/// Fails if the stream breaks or carries a malformed message.
pub async fn serve<R, W>(host: &Host, input: R, output: W) -> std::io::Result<()>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    k3sup_rs_executor::serve(host, &Dispatcher, input, output).await
}
