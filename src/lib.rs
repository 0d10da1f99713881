//! k3sup-rs: provision and run highly available clusters over SSH.
//!
//! One binary, two lives. The map, in reading order; each house is a crate of its own below
//! `crates/`, and all their rooms are found here too:
//!
//! 1. `base`: [`limits`], [`secret`], [`error`], [`yaml`], and [`cluster`] holding what high
//!    availability means, with [`pki`] for certificates and tokens.
//! 2. `plan`, all pure: [`inventory`] and [`playbook`] → [`template`] → [`modules`] → [`plan`].
//! 3. `store`: [`rpc`] → [`raft`] → [`store`].
//! 4. `node`: [`node`], and [`etcd`], the same store alone, under etcd's own command line.
//! 5. `hosts`, the effects: [`remote`] reaches a host, [`host`] is what the executor can do there,
//!    [`run`] gathers, plans and executes. [`lab`]: loopback hosts to try it all on.
//! 6. Here: [`cli`], one file per command, and [`report`], which turns events into text.

pub mod cli;
pub mod report;

pub use k3sup_rs_base::{cluster, error, limits, pki, secret, vault, version, yaml};
pub use k3sup_rs_hosts::{control, host, lab, remote, run};
pub use k3sup_rs_node::{etcd, node};
pub use k3sup_rs_ops as ops;
pub use k3sup_rs_plan::{inventory, modules, plan, playbook, template};
pub use k3sup_rs_store::{raft, rpc, store};

use k3sup_rs_base::protocol;
