//! This program's version, and that of another build of it. Pure but for reading the other's file.

use std::io;
use std::path::Path;

/// Every binary of this program has this text in it, with its version: what other builds of it are
/// recognised by without running them.
static MARK: &str = concat!("k3sup-rs build ", env!("CARGO_PKG_VERSION"), ";");

/// How the mark is found in another binary.
const PATTERN: &str = r"k3sup-rs build (\d+\.\d+\.\d+(?:-[0-9A-Za-z.]{1,40})?);";

/// What a K3s has in it, wherever it runs: the version that it was linked with.
const K3S: &str = r"v\d+\.\d+\.\d+(?:-[0-9A-Za-z.]{1,40})?\+k3s(?:\d{1,2}|-[0-9a-f]{6,40})";

/// The version of this program, for example `0.1.0`.
pub fn own() -> &'static str {
    // Not folded away: the text must stand in the binary as a whole.
    let mark = std::hint::black_box(MARK);
    mark.strip_prefix("k3sup-rs build ").and_then(|rest| rest.strip_suffix(';')).unwrap_or(mark)
}

/// The version of the build in `bytes`; `None` when it is none of this program.
pub fn of_binary(bytes: &[u8]) -> Option<String> {
    let pattern = regex::bytes::Regex::new(PATTERN).ok()?;
    let found = pattern.captures(bytes)?.get(1)?;
    String::from_utf8(found.as_bytes().to_vec()).ok()
}

/// The version of the build in the file at `path`.
///
/// # Errors
/// It cannot be read.
pub fn of_file(path: &Path) -> io::Result<Option<String>> {
    std::fs::read(path).map(|bytes| of_binary(&bytes))
}

/// The version of the K3s in `bytes`, for example `v1.36.3+k3s1`; `None` when it says none. It need not be one for
/// this machine.
pub fn of_k3s(bytes: &[u8]) -> Option<String> {
    let found = regex::bytes::Regex::new(K3S).ok()?.find(bytes)?;
    String::from_utf8(found.as_bytes().to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_k3s_says_its_version_without_being_run() {
        let bytes = b"ELF v1.36.3-k3s1 k8s.io v1.36.3\0v1.36.3+k3s2\0v1.36.4+k3s1";
        assert_eq!(of_k3s(bytes).as_deref(), Some("v1.36.3+k3s2"));
        assert_eq!(of_k3s(b"v1.37.0-rc1+k3s1 ").as_deref(), Some("v1.37.0-rc1+k3s1"));
        assert_eq!(of_k3s(b"v1.21.2+k3s-aef8a6aa,").as_deref(), Some("v1.21.2+k3s-aef8a6aa"));
        assert_eq!(of_k3s(b"a script of somebody's"), None);
    }

    #[test]
    fn a_build_is_known_by_its_mark() {
        assert_eq!(own(), env!("CARGO_PKG_VERSION"));
        // Put together when it runs: this binary must have no mark but its own in it.
        let minor = std::hint::black_box(9);
        let bytes = format!("\0k3sup-rs build \0k3sup-rs build 0.{minor}.1-rc.1;\0");
        assert_eq!(of_binary(bytes.as_bytes()).as_deref(), Some("0.9.1-rc.1"));
        assert_eq!(of_binary(b"an ELF of somebody else"), None);
        let this = std::env::current_exe().unwrap();
        assert_eq!(of_file(&this).unwrap().as_deref(), Some(own()));
    }
}
