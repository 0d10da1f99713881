//! Modules that manage users, services and other settings of the operating system.

pub(crate) mod alternatives;
pub(crate) mod authorized_key;
pub(crate) mod cron;
pub(crate) mod getent;
pub(crate) mod group;
pub(crate) mod hostname;
pub(crate) mod installed_facts;
pub(crate) mod modprobe;
pub(crate) mod mount;
pub(crate) mod reboot;
pub(crate) mod selinux;
pub(crate) mod service;
pub(crate) mod setup;
pub(crate) mod sysctl;
pub(crate) mod user;

#[cfg(test)]
mod tests;
