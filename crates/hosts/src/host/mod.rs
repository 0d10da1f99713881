//! The executor, which carries out all k3sup-rs operations on a host. It is the same binary, pushed
//! once and run as `k3sup-rs host` at the remote end of an SSH channel.
//!
//! [`protocol`] defines the instruction set, and each family of instructions has its own file.
//! [`serve()`] handles requests until its input ends. The executor is unaware of inventories,
//! playbooks and plans.

mod busy;
mod cluster;
mod commands;
mod facts;
pub(crate) mod files;
pub(crate) mod frame;
mod http;
mod k3s;
mod lock;
mod machine;
mod maintenance;
mod measure;
mod packages;
mod serve;
mod services;
mod snapshots;
mod users;

pub use k3sup_rs_base::protocol;
pub use measure::certificates;
pub use serve::{Host, serve};
pub(crate) use users::user_name;
