//! Modules that run commands or control the play.

pub(crate) mod assert;
pub(crate) mod async_status;
pub(crate) mod command;
pub(crate) mod messages;
pub(crate) mod meta;
pub(crate) mod python;
pub(crate) mod runner_modules;

#[cfg(test)]
mod tests;
