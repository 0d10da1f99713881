//! The umask of the login, which the executor replaces for its own process.

use std::sync::OnceLock;

use rustix::fs::Mode;

/// The umask of the programs that tasks run. The executor creates its own files with explicit modes.
const CONVENTIONAL: u32 = 0o022;

static LOGIN: OnceLock<u32> = OnceLock::new();

/// Sets the conventional umask, and records the previous one.
pub(crate) fn replace() {
    LOGIN.get_or_init(|| {
        let previous = rustix::process::umask(Mode::WGRP | Mode::WOTH);
        #[allow(clippy::useless_conversion, reason = "a mode has 16 bits on macOS")]
        previous.bits().into()
    });
}

/// Returns the umask with which the executor was started.
pub(crate) fn login() -> u32 {
    LOGIN.get().copied().unwrap_or(CONVENTIONAL)
}
