//! Modules for downloads, HTTP requests and firewalls.

pub(crate) mod body;
pub(crate) mod firewalld;
pub(crate) mod get_url;
pub(crate) mod git;
pub(crate) mod http;
pub(crate) mod iptables;
pub(crate) mod known_hosts;
pub(crate) mod ufw;
pub(crate) mod uri;
pub(crate) mod wait_for;

#[cfg(test)]
mod tests;
