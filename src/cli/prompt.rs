//! Interactive prompts: confirmations of destructive actions, and passwords.

use std::io::IsTerminal;
use std::path::Path;
use std::sync::Arc;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_runner::reach::LoginOptions;

use super::output::with_progress_hidden;

/// The maximum password length. Longer input is assumed to be a mistake.
const PASSWORD_BYTES_MAX: usize = 4096;

/// Asks a yes-or-no question, unless `yes` is set. Without a terminal, the answer is no.
pub(crate) fn confirm(question: &str, yes: bool) -> Result<(), Failure> {
    if yes {
        return Ok(());
    }
    if !std::io::stdin().is_terminal() {
        return Err(Failure::new(ExitCode::Declined, format!("not confirmed: {question}"))
            .hint("pass --yes to confirm without a terminal"));
    }
    let answer = dialoguer::Confirm::new().with_prompt(question).default(false).interact();
    match answer {
        Ok(true) => Ok(()),
        Ok(false) => Err(Failure::new(ExitCode::Declined, "not confirmed; nothing was changed")),
        Err(error) => {
            Err(Failure::new(ExitCode::Error, format!("cannot prompt for confirmation: {error}")))
        }
    }
}

/// Options that prompt for passwords before a run, once for all hosts.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct Passwords {
    /// Prompt for the SSH password
    #[arg(long, short = 'k')]
    pub(crate) ask_pass: bool,
    /// Prompt for the privilege escalation password; leave it empty to reuse the SSH password
    #[arg(long, short = 'K')]
    pub(crate) ask_become_pass: bool,
}

impl Passwords {
    /// Prompts for the requested passwords. Without a terminal, reads one line of standard input
    /// for each, the SSH password first.
    pub(crate) fn ask(self) -> Result<LoginOptions, Failure> {
        let password = self.ask_pass.then(|| read_secret("SSH password")).transpose()?;
        let mut become_password =
            self.ask_become_pass.then(|| read_secret("become password")).transpose()?;
        if become_password.as_ref().is_some_and(|input| input.expose().is_empty()) {
            become_password.clone_from(&password);
        }
        Ok(LoginOptions {
            password,
            become_password,
            passphrases: Some(Arc::new(passphrase)),
            ..LoginOptions::default()
        })
    }
}

fn read_secret(label: &str) -> Result<Secret, Failure> {
    if std::io::stdin().is_terminal() {
        let input = dialoguer::Password::new().with_prompt(label).allow_empty_password(true);
        return input.interact().map(Secret::new).map_err(|error| {
            Failure::new(ExitCode::Error, format!("cannot prompt for the {label}: {error}"))
        });
    }
    line(&mut std::io::stdin().lock()).map(Secret::new).ok_or_else(|| {
        Failure::new(ExitCode::BadInput, format!("no {label} on standard input")).hint(
            "run the command in a terminal, or supply one line of standard input per password",
        )
    })
}

/// Prompts for a non-empty secret, with confirmation if `confirm_entry` is set. Without a terminal,
/// reads a line of standard input.
pub(crate) fn new_secret(label: &str, confirm_entry: bool) -> Result<Secret, Failure> {
    let password = if confirm_entry && std::io::stdin().is_terminal() {
        let confirmation_prompt = format!("{label}, again");
        let input = dialoguer::Password::new()
            .with_prompt(label)
            .with_confirmation(confirmation_prompt, "the entries do not match; try again");
        input.interact().map(Secret::new).map_err(|error| {
            Failure::new(ExitCode::Error, format!("cannot prompt for the {label}: {error}"))
        })?
    } else {
        read_secret(label)?
    };
    if password.is_empty() {
        return Err(Failure::new(ExitCode::BadInput, format!("the {label} is empty")));
    }
    Ok(password)
}

/// Reads one line byte by byte, leaving the remaining input for other readers.
fn line(input: &mut impl std::io::Read) -> Option<String> {
    let mut line = Vec::new();
    let mut byte = [0];
    while line.len() < PASSWORD_BYTES_MAX && input.read_exact(&mut byte).is_ok() {
        if byte == *b"\n" {
            return String::from_utf8(line).ok();
        }
        line.extend(byte);
    }
    String::from_utf8(line).ok().filter(|line| !line.is_empty())
}

/// Prompts for the passphrase of a private key. Returns `None` without a terminal.
fn passphrase(key: &Path) -> Option<Secret> {
    if !std::io::stdin().is_terminal() {
        return None;
    }
    let question = format!("passphrase for {}", key.display());
    let input = dialoguer::Password::new().with_prompt(question).allow_empty_password(true);
    let input = with_progress_hidden(|| input.interact().ok());
    input.filter(|input| !input.is_empty()).map(Secret::new)
}
