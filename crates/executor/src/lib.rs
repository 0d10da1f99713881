//! The executor: what k3sup-rs can do on a host. The same binary, pushed once, run as
//! `k3sup-rs host` on the far end of an SSH channel.
//!
//! [`protocol`] is the instruction set, and there is one file per family of instructions.
//! [`serve()`] answers until its input ends. Knows nothing of inventories, playbooks and plans.

mod busy;
pub mod commands;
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
mod users;

pub use node_admin::NodeAdmin;
pub use serve::{Host, blocking, serve};
pub use users::user_name;
