//! The pure half of k3sup-rs: [`inventory`] and [`playbook`] → [`template`] → [`modules`] → [`plan`].
//!
//! Nothing here reaches a host, reads a clock or draws a random number.

pub mod inventory;
pub mod modules;
pub mod pattern;
pub mod plan;
pub mod playbook;
pub mod template;

