//! The commands that help to write an inventory.

pub(super) mod init;
pub(super) mod schema;
pub(super) mod validate;
