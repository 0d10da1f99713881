//! The umask of the login, which the executor replaces for its own process.

use std::sync::OnceLock;

use rustix::fs::Mode;

/// The umask of the executor, and of the programs that built-in playbooks run.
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

/// Gives the process the umask of the login until it is dropped. Changes never run concurrently.
pub(crate) struct LoginUmask(Mode);

impl LoginUmask {
    pub(crate) fn set() -> Self {
        let bits = u16::try_from(login()).unwrap_or_default();
        #[allow(clippy::useless_conversion, reason = "a mode has 16 bits on macOS")]
        Self(rustix::process::umask(Mode::from_bits_truncate(bits.into())))
    }
}

impl Drop for LoginUmask {
    fn drop(&mut self) {
        rustix::process::umask(self.0);
    }
}
