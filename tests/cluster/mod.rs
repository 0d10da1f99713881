//! Operations on clusters of the built-in node.

pub(crate) mod addresses;
mod admission;
mod control_node;
mod data_formats;
mod defrag;
mod failed_reads;
mod join;
mod kubernetes;
mod load_balancers;
mod members;
pub(crate) mod outages;
mod refusals;
mod released;
mod restore;
mod rotation;
mod s3_settings;
mod safeguards;
mod snapshots;
mod snapshots_s3;
mod stolen_server;
mod team;
mod up;
mod upgrade;
mod verify;
