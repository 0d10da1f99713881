//! The commands that help to write an inventory.

pub mod init;
pub mod schema;
