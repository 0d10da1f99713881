//! Renders events as text, tables and JSON, independently of how they were produced.

pub(crate) mod adopt;
pub(crate) mod certificates;
pub(crate) mod checks;
pub(crate) mod cluster;
pub(crate) mod defrag;
pub(crate) mod exec_results;
mod heartbeat;
pub(crate) mod inventory;
pub(crate) mod kubernetes_messages;
mod live;
pub(crate) mod loads;
pub(crate) mod overview;
pub(crate) mod page;
pub(crate) mod secrets_encrypt;
pub(crate) mod short;
pub(crate) mod sink;
#[cfg(test)]
mod tests;
pub(crate) mod text;
pub(crate) mod verify;

pub(crate) use k3sup_rs_terminal::{escape as terminal, style};
