//! A controlling terminal for a command whose input and output stay pipes.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;

use rustix::fs::{Mode, OFlags};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

/// A pseudo-terminal, which closes on drop.
pub(crate) struct Terminal {
    path: String,
    /// Reading the other side fails while nothing has this one open.
    _device: OwnedFd,
}

impl Terminal {
    /// Opens a terminal that discards what is written to it.
    pub(crate) fn open() -> io::Result<Self> {
        let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?;
        grantpt(&master)?;
        unlockpt(&master)?;
        let path = ptsname(&master, Vec::new())?.to_string_lossy().into_owned();
        let device = rustix::fs::open(
            &path,
            OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC,
            Mode::empty(),
        )?;
        std::thread::spawn(move || io::copy(&mut File::from(master), &mut io::sink()));
        Ok(Self { path, _device: device })
    }

    /// Returns `argv` as the leader of a new session, which gets the first terminal that it opens.
    pub(crate) fn attach(&self, argv: &[String]) -> Vec<String> {
        let prefix = ["setsid", "/bin/sh", "-c", r#"true <"$0"; exec "$@""#, &self.path];
        prefix.map(str::to_owned).into_iter().chain(argv.iter().cloned()).collect()
    }
}
