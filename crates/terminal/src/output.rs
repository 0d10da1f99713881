//! The only place that writes to standard output and standard error for the commands.
//!
//! A reader that goes away (`| head`) ends the program quietly.

use std::io::{IsTerminal, Write};
use std::sync::LazyLock;

use indicatif::{MultiProgress, ProgressDrawTarget};
use k3sup_rs_core::error::{ExitCode, Failure};
use serde::Serialize;

use crate::escape::printable;

/// Prints text to standard output, with a line end. Control characters are escaped.
pub fn line(text: &str) -> Result<(), Failure> {
    let text = printable(text, paints(&std::io::stdout()));
    write_all(text.as_bytes()).and_then(|()| write_all(b"\n"))
}

/// Writes bytes to standard output as they are: for files and raw values, never for a host's messages.
pub fn write_all(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(()),
        // Nobody reads any more: not an error, but nothing more to do either.
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => {
            Err(Failure::new(ExitCode::Ok, ""))
        }
        Err(error) => Err(Failure::new(ExitCode::Error, format!("cannot write output: {error}"))),
    }
}

/// Prints a value as indented JSON.
pub fn json<T: Serialize>(value: &T) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(value)
        .map_err(|error| Failure::new(ExitCode::Error, format!("cannot show as JSON: {error}")))?;
    line(&text)
}

/// What moves on the terminal while something goes on. All else is written above it.
pub fn moving() -> &'static MultiProgress {
    static MOVING: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);
    &MOVING
}

/// Runs `ask`, which asks a person something, while nothing moves.
pub fn at_rest<T>(ask: impl FnOnce() -> T) -> T {
    // Nothing is on the terminal where this fails.
    let _ = moving().clear();
    moving().set_draw_target(ProgressDrawTarget::hidden());
    let answer = ask();
    moving().set_draw_target(ProgressDrawTarget::stderr());
    answer
}

/// Prints an error text to standard error. Control characters are escaped.
pub fn error(text: &str) {
    let text = printable(text, false);
    let painted = if paints(&std::io::stderr()) {
        text.replacen("error:", "\u{1b}[1;31merror:\u{1b}[0m", 1)
            .replace("\nhint:", "\n\u{1b}[36mhint:\u{1b}[0m")
    } else {
        text
    };
    // Where standard error is gone there is nobody left to tell.
    let _ = moving().suspend(|| writeln!(std::io::stderr().lock(), "{painted}"));
}

/// Columns and rows of the terminal that standard output is, if it is one.
pub fn size() -> Option<(usize, usize)> {
    let size = rustix::termios::tcgetwinsize(std::io::stdout()).ok()?;
    (size.ws_col > 0).then_some((size.ws_col.into(), size.ws_row.into()))
}

/// Whether colour belongs on this stream: a terminal, and `NO_COLOR` is not set
/// (<https://no-color.org>).
pub fn paints(stream: &impl IsTerminal) -> bool {
    stream.is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}
