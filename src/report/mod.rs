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
pub mod style;
pub(crate) mod terminal;
#[cfg(test)]
mod tests;
pub mod text;
