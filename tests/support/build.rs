//! The program under test as it is pushed to hosts, and copies that claim another version.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use k3sup_rs_ssh::Executor;

/// Returns the program, which is read and hashed once for all tests.
pub fn executor() -> Arc<Executor> {
    static EXECUTOR: LazyLock<Arc<Executor>> = LazyLock::new(|| Executor::from_path(super::BINARY));
    Arc::clone(&EXECUTOR)
}

/// Copies the program at `own` to `to`, replacing its embedded version with `version`.
pub fn of_version(own: &Path, version: &str, to: &Path) {
    let mark = concat!("k3sup-rs build ", env!("CARGO_PKG_VERSION"), ";");
    let other = format!("k3sup-rs build {version};");
    assert_eq!(mark.len(), other.len(), "both versions must have the same length");
    let mut bytes = std::fs::read(own).expect("a binary");
    let pattern = regex::bytes::Regex::new(&regex::escape(mark)).expect("a pattern");
    let places: Vec<_> = pattern.find_iter(&bytes).map(|found| found.range()).collect();
    assert!(!places.is_empty(), "the binary must contain its version");
    for place in places {
        bytes[place].copy_from_slice(other.as_bytes());
    }
    std::fs::write(to, bytes).expect("written");
    std::fs::set_permissions(to, std::fs::Permissions::from_mode(0o755)).expect("a mode");
}
