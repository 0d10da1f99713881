//! The executor, which carries out all k3sup-rs operations on a host. It is the same binary, pushed
//! once and run as `k3sup-rs host` at the remote end of an SSH channel.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! [`protocol`](k3sup_rs_protocol) defines the instruction set, and each family of instructions has its own file.
//! [`serve()`] handles requests until its input ends. The executor is unaware of inventories,
//! playbooks and plans.

mod busy;
pub mod commands;
mod facts;
pub mod files;
pub mod frame;
pub mod http;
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
mod stdio;
mod terminal;
mod umask;
mod users;

pub use node_admin::NodeAdmin;
pub use serve::{Host, blocking, serve};
pub use stdio::{serve_stdio, standalone_main};
pub use users::user_name;
