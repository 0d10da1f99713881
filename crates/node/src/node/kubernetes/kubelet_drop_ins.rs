//! Reads the files that the kubelet merges into its configuration.

use std::path::Path;

use k3sup_rs_core::yaml;

/// The directory of the drop-ins in the data directory, as on K3s.
pub(super) const DIRECTORY: &str = "agent/etc/kubelet.conf.d";

/// Returns the value that the drop-ins in `directory` give to a top-level `field`. The last file
/// wins. An invalid one is skipped, because the kubelet reports it.
pub(super) fn setting(directory: &Path, field: &str) -> Option<String> {
    let paths = std::fs::read_dir(directory).ok()?.flatten().map(|entry| entry.path());
    let values =
        paths.filter(|path| path.extension().is_some_and(|end| end == "conf")).filter_map(|path| {
            let document = yaml::parse_bytes(DIRECTORY, &std::fs::read(&path).ok()?).ok()?;
            let value = document.root().get(field)?;
            Some((path, value.as_str().map_or_else(|| value.to_json().to_string(), Into::into)))
        });
    values.max().map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_drop_in_with_a_field_decides() {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("10.conf", "healthzPort: 9"),
            ("50.conf", "healthzPort: 2"),
            ("60.conf", "maxPods: 3"),
            ("70.conf.bak", "healthzPort: 4"),
        ] {
            std::fs::write(directory.path().join(name), text).unwrap();
        }
        assert_eq!(setting(directory.path(), "healthzPort").unwrap(), "2");
        assert_eq!(setting(directory.path(), "healthzBindAddress"), None);
    }
}
