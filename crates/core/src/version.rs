//! The version of this program, and of other binaries. The only I/O is reading a binary.

use std::io;
use std::path::Path;

/// A marker with the version, embedded in every k3sup-rs binary so that other builds can be
/// identified without running them.
static MARK: &str = concat!("k3sup-rs build ", env!("CARGO_PKG_VERSION"), ";");

/// The pattern that finds the marker in another binary.
const PATTERN: &str = r"k3sup-rs build (\d+\.\d+\.\d+(?:-[0-9A-Za-z.]{1,40})?);";

/// The pattern of the version string that is linked into a K3s binary of any architecture.
const K3S: &str = r"v\d+\.\d+\.\d+(?:-[0-9A-Za-z.]{1,40})?\+k3s(?:\d{1,2}|-[0-9a-f]{6,40})";

/// Returns the version of this program, for example `0.1.0`.
pub fn own() -> &'static str {
    // Prevent constant folding: the complete marker must appear in the binary.
    let mark = std::hint::black_box(MARK);
    mark.strip_prefix("k3sup-rs build ").and_then(|rest| rest.strip_suffix(';')).unwrap_or(mark)
}

/// Returns the version of the k3sup-rs binary in `bytes`, or `None` if it is another program.
pub fn of_binary(bytes: &[u8]) -> Option<String> {
    let pattern = regex::bytes::Regex::new(PATTERN).ok()?;
    let found = pattern.captures(bytes)?.get(1)?;
    String::from_utf8(found.as_bytes().to_vec()).ok()
}

/// Returns the version of the k3sup-rs binary at `path`.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn of_file(path: &Path) -> io::Result<Option<String>> {
    std::fs::read(path).map(|bytes| of_binary(&bytes))
}

/// Returns the version of the K3s binary in `bytes`, for example `v1.36.3+k3s1`, or `None` if it
/// has none. The binary may be for another architecture.
pub fn of_k3s(bytes: &[u8]) -> Option<String> {
    let found = regex::bytes::Regex::new(K3S).ok()?.find(bytes)?;
    String::from_utf8(found.as_bytes().to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn k3s_version_is_read_from_the_binary() {
        let bytes = b"ELF v1.36.3-k3s1 k8s.io v1.36.3\0v1.36.3+k3s2\0v1.36.4+k3s1";
        assert_eq!(of_k3s(bytes).as_deref(), Some("v1.36.3+k3s2"));
        assert_eq!(of_k3s(b"v1.37.0-rc1+k3s1 ").as_deref(), Some("v1.37.0-rc1+k3s1"));
        assert_eq!(of_k3s(b"v1.21.2+k3s-aef8a6aa,").as_deref(), Some("v1.21.2+k3s-aef8a6aa"));
        assert_eq!(of_k3s(b"a script of somebody's"), None);
    }

    #[test]
    fn build_is_identified_by_its_marker() {
        assert_eq!(own(), env!("CARGO_PKG_VERSION"));
        // Assembled at run time, because this binary must contain only its own marker.
        let minor = std::hint::black_box(9);
        let bytes = format!("\0k3sup-rs build \0k3sup-rs build 0.{minor}.1-rc.1;\0");
        assert_eq!(of_binary(bytes.as_bytes()).as_deref(), Some("0.9.1-rc.1"));
        assert_eq!(of_binary(b"an ELF of somebody else"), None);
        let this = std::env::current_exe().unwrap();
        assert_eq!(of_file(&this).unwrap().as_deref(), Some(own()));
    }
}
