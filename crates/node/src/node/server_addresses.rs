//! Reads the servers' addresses that `up` supplies when they have changed.
//!
//! They are tried in addition to the recorded ones. Whoever answers must prove its identity as
//! usual, so a missing, outdated or wrong file does no harm.

use std::path::Path;
use std::sync::Arc;

use k3sup_rs_cluster::safety::node_of;
use k3sup_rs_core::address::authority;
use k3sup_rs_core::limits::PEER_PORT;
use k3sup_rs_store::raft::LocatePeer;

/// Returns the node name, address and supervisor port of each server.
fn read(data_dir: &Path) -> Vec<(String, String, u16)> {
    let text = std::fs::read_to_string(data_dir.join("server-addresses")).unwrap_or_default();
    let server = |line: &str| {
        let mut words = line.split_whitespace();
        Some((words.next()?.to_owned(), words.next()?.to_owned(), words.next()?.parse().ok()?))
    };
    text.lines().filter_map(server).collect()
}

/// Returns the `host:port` of each supervisor.
pub(super) fn supervisors(data_dir: &Path) -> Vec<String> {
    read(data_dir).iter().map(|(_, address, port)| authority(address, *port)).collect()
}

/// Returns a function that looks a member up in the current file. A member whose node has another
/// name than its host may be at any of the addresses.
pub(super) fn peer_locator(data_dir: &Path) -> LocatePeer {
    let data_dir = data_dir.to_owned();
    Arc::new(move |member| {
        let (named, others): (Vec<_>, Vec<_>) =
            read(&data_dir).into_iter().partition(|(name, ..)| name == node_of(member));
        let servers = if named.is_empty() { others } else { named };
        servers.iter().map(|(_, address, _)| authority(address, PEER_PORT)).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_read_at_each_lookup() {
        let dir = tempfile::tempdir().unwrap();
        let locate = peer_locator(dir.path());
        assert!(locate("s2-0000000a").is_empty());
        let text = concat!("not a server\n", include_str!("fixtures/server-addresses"));
        std::fs::write(dir.path().join("server-addresses"), text).unwrap();
        assert_eq!(locate("s2-0000000a"), ["[fd00::2]:2380"]);
        assert_eq!(locate("renamed-0000000a"), ["10.0.0.1:2380", "[fd00::2]:2380"]);
        assert_eq!(supervisors(dir.path()), ["10.0.0.1:6443", "[fd00::2]:7443"]);
    }
}
