//! Runs the host's network tools.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs `program` with `input`, and returns its output.
pub(crate) async fn run(program: &str, arguments: &[&str], input: &str) -> io::Result<String> {
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = (command.kill_on_drop(true).spawn())
        .map_err(|error| io::Error::other(format!("cannot run {program}: {error}")))?;
    let stdin = child.stdin.take();
    // If the program exits early, its own message says why.
    let write = async { stdin?.write_all(input.as_bytes()).await.ok() };
    let finish = async { futures::join!(write, child.wait_with_output()).1 };
    let output = tokio::time::timeout(TIMEOUT, finish).await??;
    if output.status.success() {
        return Ok(String::from_utf8_lossy_owned(output.stdout));
    }
    let message = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("{program} failed: {}", message.lines().next().unwrap_or(""))))
}
