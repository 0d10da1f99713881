//! Detects K3s installations from the host's files.

use std::io::Read as _;
use std::path::Path;

use k3sup_rs_core::limits::YAML_BYTES_MAX;
use k3sup_rs_protocol::k3s::installed::{Files, K3sInstallation, find};

/// Returns all K3s installations on the host. `lab_root` is the root directory of a simulated lab
/// host, or `None` on a real host. Blocks the thread.
pub(crate) fn installed(lab_root: Option<&Path>, hostname: &str) -> Vec<K3sInstallation> {
    let root = lab_root.map_or_default(|root| root.to_string_lossy().into_owned());
    find(&HostFiles, root.trim_end_matches('/'), hostname)
}

/// The host's file system. An unreadable file is treated as missing, because a user who cannot read
/// K3s's files cannot manage the host either.
pub struct HostFiles;

impl Files for HostFiles {
    fn text(&self, path: &str) -> Option<String> {
        let file = std::fs::File::open(path).ok()?;
        // Reading a pipe or a device might never finish.
        if !file.metadata().ok()?.is_file() {
            return None;
        }
        let mut bytes = Vec::new();
        file.take(YAML_BYTES_MAX as u64).read_to_end(&mut bytes).ok()?;
        Some(String::from_utf8_lossy_owned(bytes))
    }

    fn names(&self, directory: &str) -> Vec<String> {
        let Ok(entries) = std::fs::read_dir(directory) else { return Vec::new() };
        let mut names: Vec<String> =
            entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.sort_unstable();
        names
    }
}
