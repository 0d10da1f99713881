//! Events → text, tables and JSON. Knows nothing of how they came to be.

pub mod answers;
pub mod checks;
pub mod cluster;
mod heartbeat;
mod live;
pub mod loads;
pub mod page;
pub mod short;
pub mod sink;
#[cfg(test)]
mod tests;
pub mod text;

pub(crate) use k3sup_rs_terminal::escape as terminal;
pub use k3sup_rs_terminal::style;
