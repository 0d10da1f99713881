//! Finds the programs and privileges that the full tier needs. A missing one fails the test.

use std::path::{Path, PathBuf};

/// The advice for a missing tool.
pub const INSTALL_HINT: &str = "install it with `cargo xtask tools`";

/// Returns the path of a program in `PATH` or in the system's `sbin` directories.
#[track_caller]
pub fn program(name: &str) -> PathBuf {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let system = ["/usr/sbin", "/usr/local/sbin", "/sbin"].map(PathBuf::from);
    let mut candidates = std::env::split_paths(&path).chain(system).map(|dir| dir.join(name));
    let Some(found) = candidates.find(|file| file.is_file()) else {
        panic!("{name} is not installed: {INSTALL_HINT}");
    };
    found
}

/// Asserts that a file of an installed tool exists.
#[track_caller]
pub fn file(path: impl AsRef<Path>) {
    let path = path.as_ref();
    assert!(path.is_file(), "{} is missing: {INSTALL_HINT}", path.display());
}

/// Returns a path below `target/`, where `cargo xtask tools` installs tools.
pub fn in_target(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("target").join(path)
}

/// Returns the tool that the environment `variable` names, or else the one at `default` below `target/`.
#[track_caller]
pub fn tool(variable: &str, default: &str) -> PathBuf {
    let path = std::env::var_os(variable).map_or_else(|| in_target(default), PathBuf::from);
    assert!(path.exists(), "{} is missing: {INSTALL_HINT}, or set {variable}", path.display());
    path
}

/// Returns the program of the last release.
#[track_caller]
pub fn release() -> PathBuf {
    tool("K3SUP_TEST_EARLIER", "last-release/k3sup-rs")
}

/// Returns the value of an environment variable that a `manual_` test needs. It must name `what`.
#[track_caller]
pub fn variable(name: &str, what: &str) -> String {
    let Ok(value) = std::env::var(name) else { panic!("set {name} to the path of {what}") };
    value
}

/// Asserts that the test runs as root.
#[track_caller]
pub fn root() {
    assert!(rustix::process::geteuid().is_root(), "this test must run as root");
}

/// Asserts that the test may change this machine, for example by adding users.
#[track_caller]
pub fn disposable_machine() {
    let is_set = |name| std::env::var(name).is_ok_and(|value| !value.is_empty() && value != "0");
    assert!(
        is_set("CI") || is_set("K3SUP_TEST_ROOT"),
        "this test changes the machine: run it as root on a disposable one, with K3SUP_TEST_ROOT=1"
    );
    root();
}

/// Returns `PATH` with ansible-core in front, whose libraries Python modules import.
pub fn path_with_ansible() -> std::ffi::OsString {
    let ansible = in_target("ansible/bin");
    file(ansible.join("ansible-playbook"));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let all = std::iter::once(ansible).chain(std::env::split_paths(&path));
    std::env::join_paths(all).unwrap()
}
