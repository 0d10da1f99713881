//! The executor, which carries out all k3sup-rs operations on a host. It is the same binary, pushed
//! once and run as `k3sup-rs host` at the remote end of an SSH channel.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! [`protocol`](k3sup_rs_cluster::protocol) defines the instruction set, and each family of instructions has its own file.
//! [`serve()`] handles requests until its input ends. The executor is unaware of inventories,
//! playbooks and plans.

mod busy;
pub mod commands;
mod extension;
mod facts;
pub mod files;
pub mod frame;
mod http;
pub mod installed_k3s;
pub mod lab;
mod lock;
mod machine;
mod measure;
mod node_admin;
mod packages;
pub mod ports;
mod serve;
mod services;
#[expect(unreachable_pub, reason = "the functions below forward to it")]
mod stdio;
mod umask;
mod users;

pub use node_admin::NodeAdmin;
pub use serve::{Host, blocking, serve};
pub use users::user_name;

/// Prints the line `marker`, then serves requests until standard input is closed. `sha256` is as in
/// [`Host::detect`].
pub async fn serve_stdio(
    node: &dyn NodeAdmin,
    marker: Option<&str>,
    sha256: Option<String>,
) -> Result<(), k3sup_rs_core::error::Failure> {
    // Records the umask before it is replaced.
    umask::login();
    stdio::serve_stdio(node, marker, sha256).await
}

/// Runs the program `k3sup-rs-executor`, and returns its exit code.
pub fn standalone_main() -> u8 {
    // Records the umask before it is replaced.
    umask::login();
    stdio::standalone_main()
}
