//! Prompts for existing and new passwords.

use std::io::{BufRead as _, IsTerminal as _};

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::secret::Secret;

/// Prompts for the password of the authenticating user.
pub(super) fn prompt_existing() -> Result<Secret, Failure> {
    require_terminal("--password, --user NAME:PASSWORD, or ETCDCTL_PASSWORD")?;
    let prompt = dialoguer::Password::new().with_prompt("Password").allow_empty_password(true);
    prompt.interact().map(Secret::new).map_err(|error| prompt_failed(&error))
}

/// Prompts for a new password, with confirmation.
pub(super) fn prompt_new(user: &str) -> Result<Secret, Failure> {
    require_terminal("--interactive=false and a line on standard input")?;
    let prompt =
        dialoguer::Password::new().with_prompt(format!("Password of {user}")).with_confirmation(
            format!("Type password of {user} again for confirmation"),
            "given passwords are different",
        );
    prompt.interact().map(Secret::new).map_err(|error| prompt_failed(&error))
}

/// Reads a new password: the first word on the first line of standard input.
pub(super) fn read_from_stdin() -> Result<Secret, Failure> {
    let bad_input = |reason: String| Failure::new(ExitCode::BadInput, reason);
    let mut line = zeroize::Zeroizing::new(String::new());
    std::io::stdin()
        .lock()
        .read_line(&mut line)
        .map_err(|error| bad_input(format!("cannot read standard input: {error}")))?;
    match line.split_whitespace().next() {
        Some(word) => Ok(word.into()),
        None => Err(bad_input("empty password".to_owned()).hint(
            "with --interactive=false, the password is read from the first line of \
                 standard input",
        )),
    }
}

/// Fails unless standard input is a terminal. `alternatives` names the other ways to pass the
/// password, for the hint.
fn require_terminal(alternatives: &str) -> Result<(), Failure> {
    if std::io::stdin().is_terminal() {
        return Ok(());
    }
    let reason = "failed to ask password: standard input is not a terminal";
    Err(Failure::new(ExitCode::BadInput, reason)
        .hint(format!("pass the password with {alternatives}")))
}

fn prompt_failed(error: &dialoguer::Error) -> Failure {
    Failure::new(ExitCode::BadInput, format!("failed to ask password: {error}"))
}
