//! The commands that a configuration runs on the control node.

use std::ffi::OsString;
use std::process::{Command, Stdio};

use super::tokens::{TokenValues, expand};

/// Where an option was set.
#[derive(Clone, Debug)]
pub(super) struct Origin {
    /// The file and line, or the variable.
    pub(super) location: String,
    /// Whether the user wrote the option, so that it may supply a command.
    pub(super) is_trusted: bool,
}

/// A command whose tokens are not expanded yet.
#[derive(Clone, Debug)]
pub(super) struct CommandTemplate {
    /// The option and its location. Messages never quote the command, which may hold a secret.
    pub(super) label: String,
    text: String,
    is_trusted: bool,
}

impl CommandTemplate {
    pub(super) fn new(option: &str, origin: &Origin, text: &str) -> Self {
        let label = format!("{option} ({})", origin.location);
        Self { label, text: text.to_owned(), is_trusted: origin.is_trusted }
    }

    /// Returns the text, if it may be run with `tokens`.
    ///
    /// A name is refused instead of quoted, because no quoting is right both inside and outside the
    /// command's own quotes, or for a second shell that it starts.
    pub(super) fn checked_text(&self, tokens: &TokenValues<'_>) -> Result<&str, String> {
        let label = &self.label;
        if !self.is_trusted {
            return Err(format!(
                "{label} was not run: it is computed from untrusted data, such as a host's \
                 output; write the command in the inventory or in ~/.ssh/config, with %h for the \
                 address"
            ));
        }
        // `%H` is the address or the alias.
        let text = self.text.replace("%H", "%h%k");
        let used = "hjknr".chars().filter(|token| text.contains(&format!("%{token}")));
        match used.filter_map(|token| tokens.value(token)).find(|name| !is_plain_text(name)) {
            Some(name) => Err(format!(
                "{label} was not run: the name {name:?} could be read as an option or as shell \
                 syntax"
            )),
            None => Ok(&self.text),
        }
    }

    /// Returns the command line for [`user_shell`].
    pub(super) fn shell_line(&self, tokens: &TokenValues<'_>) -> Result<String, String> {
        expand(self.checked_text(tokens)?, |token| tokens.value(token))
            .map_err(|reason| format!("{}: {reason}", self.label))
    }

    /// Runs the command, and returns whether it succeeded. It shares our standard error, on which
    /// it may ask the user to log in.
    pub(super) fn succeeds(&self, tokens: &TokenValues<'_>) -> Result<bool, String> {
        let (label, shell) = (&self.label, user_shell());
        let status = Command::new(&shell)
            .args(["-c", &self.shell_line(tokens)?])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .status()
            .map_err(|error| format!("{label}: cannot start {}: {error}", shell.display()))?;
        status.code().map(|code| code == 0).ok_or_else(|| format!("{label} ended with {status}"))
    }
}

/// Returns whether shells and option parsers take `name` literally.
pub(crate) fn is_plain_text(name: &str) -> bool {
    !name.starts_with('-') && name.chars().all(|c| c.is_alphanumeric() || "._-:@%+/".contains(c))
}

/// Returns the shell with which OpenSSH runs commands.
pub(crate) fn user_shell() -> OsString {
    std::env::var_os("SHELL").filter(|shell| !shell.is_empty()).unwrap_or_else(|| "/bin/sh".into())
}

/// Returns the release of the installed `ssh`, such as `OpenSSH_9.2p1`.
pub(super) fn openssh_release() -> Option<String> {
    let output = Command::new("ssh").arg("-V").output().ok()?;
    String::from_utf8_lossy(&output.stderr).split([' ', ',']).next().map(str::to_owned)
}
