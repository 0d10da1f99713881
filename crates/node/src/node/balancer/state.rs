//! Persists the server list in K3s's format, so that an agent finds the servers even if the one
//! that it registered with is gone (K3s `pkg/agent/loadbalancer`).

use std::io;
use std::path::Path;

use k3sup_rs_core::fs::write_atomic;
use serde::{Deserialize, Serialize};

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedServerList {
    /// The registration address from which the list was learned. A different address invalidates
    /// the list.
    #[serde(rename = "ServerURL")]
    pub server_url: String,
    /// The servers.
    #[serde(rename = "ServerAddresses")]
    pub server_addresses: Vec<String>,
}

/// Loads the saved servers if they were learned from `server_url`. An unreadable or invalid file
/// counts as empty, and the list is learned again.
pub fn load(path: &Path, server_url: &str) -> Vec<String> {
    let text = std::fs::read(path).unwrap_or_default();
    let saved: SavedServerList = serde_json::from_slice(&text).unwrap_or_default();
    if saved.server_url == server_url { saved.server_addresses } else { Vec::new() }
}

/// Replaces the file atomically, with mode 0600.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn save(path: &Path, saved: &SavedServerList) -> io::Result<()> {
    write_atomic(path, &serde_json::to_vec_pretty(saved)?)
}
