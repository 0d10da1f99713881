//! A running process with its three standard streams, either local or at the remote end of a
//! channel.

use std::any::Any;

use tokio::io::{AsyncBufRead, AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::sync::watch;

/// The maximum amount of standard error to keep. The most recent output is kept.
const STDERR_BYTES_MAX: usize = 16 * 1024;

/// A process and its streams.
pub(crate) struct Pipe {
    /// The process's standard input.
    pub(crate) input: Box<dyn AsyncWrite + Send + Unpin>,
    /// The process's standard output.
    pub(crate) output: Box<dyn AsyncBufRead + Send + Unpin>,
    /// The process's standard error and exit status.
    pub(crate) stderr: watch::Receiver<CapturedStderr>,
    /// The output that preceded our first line: that of login scripts and, on a terminal, standard
    /// error too.
    pub(crate) preamble: String,
    /// Resources that must stay alive while the process is in use.
    pub(crate) _keep_alive: Box<dyn Any + Send>,
}

/// A process's standard error, and its exit status once it has exited.
#[derive(Clone, Debug, Default)]
pub(crate) struct CapturedStderr {
    bytes: Vec<u8>,
    /// The exit status as a shell reports it: 128 + n for signal n.
    pub(crate) status: Option<u32>,
}

impl CapturedStderr {
    /// Appends to the captured output.
    pub(crate) fn add(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        let excess = self.bytes.len().saturating_sub(STDERR_BYTES_MAX);
        self.bytes.drain(..excess);
    }

    /// Returns the captured output unchanged.
    pub(crate) fn raw_text(&self) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(&self.bytes)
    }

    /// Returns the output for display: trimmed, on one line and without control characters, so that
    /// a host cannot control the user's terminal.
    pub(crate) fn text(&self) -> String {
        sanitize(&String::from_utf8_lossy(&self.bytes))
    }
}

/// Sanitizes text from a host for display: trimmed, on one line and without control characters.
pub(crate) fn sanitize(text: &str) -> String {
    let lines: Vec<String> = text
        .lines()
        .map(|line| line.chars().filter(|c| !c.is_control()).collect::<String>())
        .map(|line| line.trim().to_owned())
        .filter(|line| !line.is_empty())
        .collect();
    lines.join("; ")
}

/// Waits until the process or its channel is gone. A channel write that is waiting for buffer space
/// is not woken when the connection ends, so large writes must also wait on this.
pub(crate) async fn wait_until_closed(mut captured: watch::Receiver<CapturedStderr>) {
    while captured.changed().await.is_ok() {}
}

/// Captures standard error until the stream ends.
pub(crate) async fn capture_stderr(
    mut stream: impl AsyncRead + Unpin,
    captured: &watch::Sender<CapturedStderr>,
) {
    let mut chunk = vec![0; 4096];
    while let Ok(length @ 1..) = stream.read(&mut chunk).await {
        captured.send_modify(|captured| captured.add(chunk.get(..length).unwrap_or_default()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_output_is_stripped_of_control_characters() {
        let mut captured = CapturedStderr::default();
        captured.add(b"\x1b[2Jone\r\n\n  two\x07 \n");
        assert_eq!(captured.text(), "[2Jone; two");
        captured.add(&vec![b'x'; 2 * STDERR_BYTES_MAX]);
        assert_eq!(captured.text().len(), STDERR_BYTES_MAX);
    }
}
