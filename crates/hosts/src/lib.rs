//! The effects of the control half: [`remote`] reaches a host, [`host`] is what the executor can do
//! there, [`run`] gathers, plans and executes. [`control`]: this machine, as templates may ask it.
//! [`lab`]: loopback hosts to try it all on.

pub mod control;
pub mod host;
pub mod lab;
pub mod remote;
pub mod run;

use k3sup_rs_base::{cluster, digest, error, limits, pki, protocol, secret, vault, version, yaml};
use k3sup_rs_node::node;
use k3sup_rs_plan::{inventory, modules, plan, playbook, template};
use k3sup_rs_store::{raft, rpc, store};
