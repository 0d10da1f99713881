//! The single place where commands write to standard output and standard error.
//!
//! After a pipe has been closed (`| head`), output is discarded, so that a command still finishes
//! its changes and returns its own exit code.

use std::io::{IsTerminal, Write};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use indicatif::{MultiProgress, ProgressDrawTarget};
use k3sup_rs_core::error::{ExitCode, Failure};
use serde::Serialize;

use crate::escape::printable;

static IS_PIPE_CLOSED: AtomicBool = AtomicBool::new(false);

/// Prints a line to standard output. Control characters are escaped.
pub fn line(text: &str) -> Result<(), Failure> {
    let text = printable(text, supports_colour(&std::io::stdout()));
    write_all(text.as_bytes()).and_then(|()| write_all(b"\n"))
}

/// Writes unescaped bytes to standard output. Use this for files and raw values, never for messages
/// from a host.
pub fn write_all(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => {
            IS_PIPE_CLOSED.store(true, Ordering::Relaxed);
            Ok(())
        }
        Err(error) => Err(Failure::new(ExitCode::Error, format!("cannot write output: {error}"))),
    }
}

/// Ends a command that would print for ever, without an error, once nobody reads its output.
pub fn stop_if_unread() -> Result<(), Failure> {
    if IS_PIPE_CLOSED.load(Ordering::Relaxed) {
        return Err(Failure::new(ExitCode::Ok, ""));
    }
    Ok(())
}

/// Prints a value as indented JSON.
pub fn json<T: Serialize>(value: &T) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(value).map_err(|error| {
        Failure::new(ExitCode::Error, format!("cannot serialize the output as JSON: {error}"))
    })?;
    line(&text)
}

/// Returns the shared progress display. All other output is written above it.
pub fn progress_display() -> &'static MultiProgress {
    static PROGRESS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);
    &PROGRESS
}

/// Runs `prompt` with the progress display hidden.
pub fn with_progress_hidden<T>(prompt: impl FnOnce() -> T) -> T {
    // If this fails, there is nothing on the terminal to clear.
    let _ = progress_display().clear();
    progress_display().set_draw_target(ProgressDrawTarget::hidden());
    let response = prompt();
    progress_display().set_draw_target(ProgressDrawTarget::stderr());
    response
}

/// Prints an error message to standard error. Control characters are escaped.
pub fn error(text: &str) {
    let text = printable(text, false);
    let painted = if supports_colour(&std::io::stderr()) {
        text.replacen("error:", "\u{1b}[1;31merror:\u{1b}[0m", 1)
            .replace("\nhint:", "\n\u{1b}[36mhint:\u{1b}[0m")
    } else {
        text
    };
    // A failure to write to standard error cannot be reported.
    let _ = progress_display().suspend(|| writeln!(std::io::stderr().lock(), "{painted}"));
}

/// Returns the columns and rows of standard output, if it is a terminal.
pub fn size() -> Option<(usize, usize)> {
    let size = rustix::termios::tcgetwinsize(std::io::stdout()).ok()?;
    (size.ws_col > 0).then_some((size.ws_col.into(), size.ws_row.into()))
}

/// Returns whether to use colour: `stream` is a terminal and `NO_COLOR` is not set
/// (<https://no-color.org>).
pub fn supports_colour(stream: &impl IsTerminal) -> bool {
    stream.is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}
