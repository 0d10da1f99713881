//! Reads the output of a starting process, looking for our first line among the output of login
//! scripts, and for a password prompt, which has no trailing newline.

use std::io;
use std::pin::pin;

use tokio::io::AsyncBufReadExt as _;

use super::pipe::{CapturedStderr, Pipe};

/// The maximum number of bytes that login scripts may print before the executor's first line.
const NOISE_BYTES_MAX: usize = 64 * 1024;

/// The first significant event in the output.
pub(super) enum StartupEvent {
    /// A line that begins with `k3sup-rs NONCE`.
    Line(String),
    /// The password prompt.
    Prompt,
    /// The end of the output.
    Eof,
}

impl StartupEvent {
    pub(super) fn line(self) -> Option<String> {
        match self {
            Self::Line(line) => Some(line),
            Self::Prompt | Self::Eof => None,
        }
    }
}

/// The way to recognize a password prompt.
pub(super) enum PasswordPrompt {
    /// This text has appeared this many times.
    Text(String, usize),
    /// The output stops at a colon, as PAM's prompt does in every language.
    AnyQuestion,
}

impl PasswordPrompt {
    fn has_appeared(&self, stderr: &CapturedStderr, stdout: &str) -> bool {
        match self {
            Self::Text(text, times) => {
                stderr.raw_text().matches(text).count() + stdout.matches(text).count() >= *times
            }
            Self::AnyQuestion => [&*stderr.raw_text(), stdout]
                .iter()
                .any(|output| output.trim_end_matches(' ').ends_with([':', '：'])),
        }
    }
}

/// Reads until a line with the nonce or `prompt` appears. The prompt arrives on standard output if
/// there is a terminal, and otherwise on standard error. All other lines count as diagnostic output.
pub(super) async fn read_marker_line(
    pipe: &mut Pipe,
    nonce: &str,
    prompt: Option<PasswordPrompt>,
) -> io::Result<StartupEvent> {
    let marker = format!("k3sup-rs {nonce} ");
    let stderr = pipe.stderr.clone();
    let was_prompted = |preamble: &str| {
        prompt.as_ref().is_some_and(|prompt| prompt.has_appeared(&stderr.borrow(), preamble))
    };
    let mut stderr_changes = pipe.stderr.clone();
    let mut remaining_bytes = NOISE_BYTES_MAX;
    loop {
        if was_prompted(&pipe.preamble) {
            return Ok(StartupEvent::Prompt);
        }
        let chunk = {
            let mut fill = pin!(pipe.output.fill_buf());
            loop {
                tokio::select! {
                    biased;
                    chunk = &mut fill => break chunk?,
                    Ok(()) = stderr_changes.changed() => if was_prompted(&pipe.preamble) { return Ok(StartupEvent::Prompt) },
                }
            }
        };
        // Consume only up to the newline, because frames may follow.
        let length =
            chunk.iter().position(|b| *b == b'\n').map_or(chunk.len(), |offset| offset + 1);
        let text = String::from_utf8_lossy(chunk.get(..length).unwrap_or_default()).into_owned();
        if length == 0 || length > remaining_bytes {
            return Ok(StartupEvent::Eof);
        }
        remaining_bytes -= length;
        pipe.output.consume(length);
        pipe.preamble.push_str(&text);
        if !pipe.preamble.ends_with('\n') {
            continue;
        }
        // The marker may follow unterminated output on the same line, including the prompt.
        let line = pipe.preamble.lines().last().unwrap_or_default();
        let line = match &prompt {
            Some(PasswordPrompt::Text(text, _)) => line.replace(text, ""),
            _ => line.to_owned(),
        };
        if let Some(offset) = line.find(&marker) {
            return Ok(StartupEvent::Line(
                line.get(offset..).unwrap_or_default().trim_end().to_owned(),
            ));
        }
    }
}
