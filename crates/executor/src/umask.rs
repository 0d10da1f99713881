//! The umask of the login, which the executor replaces for its own process.

use std::sync::OnceLock;

/// The umask that is assumed if the kernel does not report one. It grants no access to others.
const FALLBACK: u32 = 0o077;

/// Returns the umask that the process had at the first call.
pub(crate) fn login() -> u32 {
    static LOGIN: OnceLock<u32> = OnceLock::new();
    *LOGIN.get_or_init(|| current().unwrap_or(FALLBACK))
}

/// Reads the umask from `/proc`, because umask(2) cannot read it without changing it for all threads.
fn current() -> Option<u32> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let digits = status.lines().find_map(|line| line.strip_prefix("Umask:"))?;
    u32::from_str_radix(digits.trim(), 8).ok()
}
