//! Support for OpenSSH client configuration files (`ssh_config(5)`).
//!
//! `read` reads the files, `resolve` evaluates them for one host, and `destination` derives
//! the address, the jump hosts and the trusted host keys. The rules are OpenSSH's, and a test
//! compares the results with `ssh -G`. The files are parsed here because existing crates ignore
//! what they do not understand: treating a `Match` block as part of the preceding `Host`, or
//! `accept-new` as `yes`, misdirects connections.
//!
//! This module does not open connections, but it may run commands and resolve names.

mod canonical;
pub(crate) mod command;
mod destination;
mod option;
mod read;
mod resolve;
mod settings;
#[cfg(test)]
mod tests;
mod tokenizer;
pub(crate) mod tokens;

use std::path::Path;

pub use option::{Options, Proxy};
use read::{ConfigLine, ReadContext};
pub use settings::Settings;
pub use tokens::{LocalUser, expand_home};

/// The system-wide configuration file.
const SYSTEM_FILE: &str = "/etc/ssh/ssh_config";

/// The parsed configuration files.
#[derive(Clone, Debug)]
pub struct SshConfig {
    local_user: LocalUser,
    /// The files in order of precedence: the first value obtained wins.
    files: Vec<Vec<ConfigLine>>,
    /// Whether the commands in the files may be run.
    is_trusted: bool,
}

impl SshConfig {
    /// Reads `~/.ssh/config` and the system-wide file, or only `file` if given. As with `ssh -F`,
    /// `none` reads no file. The two default files may be missing, but `file` must exist. Only
    /// `~/.ssh/config` is `private`, which means that it must not be writable by others.
    ///
    /// # Errors
    /// Returns an error, with the file, line and reason, if a file is unreadable, is writable by
    /// others or has an invalid line.
    pub fn read(local_user: LocalUser, file: Option<&str>) -> Result<Self, String> {
        let directory = local_user.home.join(".ssh");
        let user_context =
            |private| ReadContext { directory: &directory, home: &local_user.home, private };
        let files = match file {
            Some("none") => Vec::new(),
            Some(file) => {
                vec![read::file(&expand_home(file, &local_user.home), user_context(false), false)?]
            }
            None => {
                let system = ReadContext {
                    directory: Path::new("/etc/ssh"),
                    home: &local_user.home,
                    private: false,
                };
                vec![
                    read::file(&directory.join("config"), user_context(true), true)?,
                    read::file(Path::new(SYSTEM_FILE), system, true)?,
                ]
            }
        };
        Ok(Self { local_user, files, is_trusted: true })
    }

    /// Refuses the commands in the files, for a file that untrusted data has named.
    pub fn untrusted(self) -> Self {
        Self { is_trusted: false, ..self }
    }
}
