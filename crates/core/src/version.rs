//! The version of this program, and of other binaries. The only I/O is reading a binary.

use std::io;
use std::path::Path;

/// A marker with the version, embedded in every k3sup-rs binary so that other builds can be
/// identified without running them.
static VERSION_MARKER: &str = concat!("k3sup-rs build ", env!("CARGO_PKG_VERSION"), ";");

/// The pattern that finds the marker in another binary.
const VERSION_MARKER_PATTERN: &str = r"k3sup-rs build (\d+\.\d+\.\d+(?:-[0-9A-Za-z.]{1,40})?);";

/// The pattern of the version string that is linked into a K3s binary of any architecture.
const K3S_VERSION_PATTERN: &str =
    r"v\d+\.\d+\.\d+(?:-[0-9A-Za-z.]{1,40})?\+k3s(?:\d{1,2}|-[0-9a-f]{6,40})";

/// Returns the version of this program, for example `0.1.0`.
pub fn current_version() -> &'static str {
    // Prevent constant folding: the complete marker must appear in the binary.
    let marker = std::hint::black_box(VERSION_MARKER);
    marker.strip_circumfix("k3sup-rs build ", ';').unwrap_or(marker)
}

/// Returns the version of the k3sup-rs binary in `bytes`, or `None` if it is another program.
pub fn binary_version(bytes: &[u8]) -> Option<String> {
    let pattern = regex::bytes::Regex::new(VERSION_MARKER_PATTERN).ok()?;
    let version_match = pattern.captures(bytes)?.get(1)?;
    String::from_utf8(version_match.as_bytes().to_vec()).ok()
}

/// Returns the version of the k3sup-rs binary at `path`.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn file_version(path: &Path) -> io::Result<Option<String>> {
    std::fs::read(path).map(|bytes| binary_version(&bytes))
}

/// Returns the version of the K3s binary in `bytes`, for example `v1.36.3+k3s1`, or `None` if it
/// has none. The binary may be for another architecture.
pub fn k3s_binary_version(bytes: &[u8]) -> Option<String> {
    let version_match = regex::bytes::Regex::new(K3S_VERSION_PATTERN).ok()?.find(bytes)?;
    String::from_utf8(version_match.as_bytes().to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn k3s_version_is_read_from_the_binary() {
        let bytes = b"ELF v1.36.3-k3s1 k8s.io v1.36.3\0v1.36.3+k3s2\0v1.36.4+k3s1";
        assert_eq!(k3s_binary_version(bytes).as_deref(), Some("v1.36.3+k3s2"));
        assert_eq!(k3s_binary_version(b"v1.37.0-rc1+k3s1 ").as_deref(), Some("v1.37.0-rc1+k3s1"));
        assert_eq!(
            k3s_binary_version(b"v1.21.2+k3s-aef8a6aa,").as_deref(),
            Some("v1.21.2+k3s-aef8a6aa")
        );
        assert_eq!(k3s_binary_version(b"a script of somebody's"), None);
    }

    #[test]
    fn build_is_identified_by_its_marker() {
        assert_eq!(current_version(), env!("CARGO_PKG_VERSION"));
        // Assembled at run time, because this binary must contain only its own marker.
        let minor = std::hint::black_box(9);
        let bytes = format!("\0k3sup-rs build \0k3sup-rs build 0.{minor}.1-rc.1;\0");
        assert_eq!(binary_version(bytes.as_bytes()).as_deref(), Some("0.9.1-rc.1"));
        assert_eq!(binary_version(b"an ELF of somebody else"), None);
        let this = std::env::current_exe().unwrap();
        assert_eq!(file_version(&this).unwrap().as_deref(), Some(current_version()));
    }
}
