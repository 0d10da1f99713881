//! The side-effecting parts of the orchestrator. [`remote`] connects to hosts, [`host`] is the
//! executor that runs on them, and [`run`] gathers facts, plans and executes. [`control`] gives
//! templates access to the control node, and [`lab`] provides loopback hosts for trying things out.

pub mod control;
pub mod host;
pub mod lab;
pub mod remote;
pub mod run;

use k3sup_rs_base::{cluster, digest, error, limits, pki, protocol, secret, vault, version, yaml};
use k3sup_rs_node::node;
use k3sup_rs_plan::{inventory, modules, plan, playbook, template};
use k3sup_rs_store::{raft, rpc, store};
