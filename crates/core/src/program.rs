//! Runs the user's programs on the control node.

use std::io::{self, Read};
use std::process::{Command, Output, Stdio};

/// The most that a program may print.
const OUTPUT_BYTES_MAX: u64 = 128 << 20;

/// Like [`Command::output`], but ends a program that prints too much. Standard error is captured only if
/// `command` pipes it.
pub fn limited_output(command: &mut Command) -> io::Result<Output> {
    output_within(command, OUTPUT_BYTES_MAX)
}

fn output_within(command: &mut Command, bytes_max: u64) -> io::Result<Output> {
    let mut child = command.stdout(Stdio::piped()).spawn()?;
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    let (stdout, stderr) = std::thread::scope(|scope| {
        let stderr = scope.spawn(|| read(stderr, bytes_max));
        let stdout = read(stdout, bytes_max);
        if stdout.is_err() {
            // It may have ended by itself.
            drop(child.kill());
        }
        (stdout, stderr.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    });
    Ok(Output { status: child.wait()?, stdout: stdout?, stderr: stderr? })
}

/// Closes `pipe` at the limit, which ends the process that writes to it.
fn read(pipe: Option<impl Read>, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let Some(pipe) = pipe else { return Ok(bytes) };
    if pipe.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        let message = format!("its output exceeds the limit of {} MiB", bytes_max >> 20);
        return Err(io::Error::other(message));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_output_ends_at_the_limit() {
        let run = |script| {
            output_within(Command::new("sh").args(["-c", script]).stderr(Stdio::piped()), 1 << 20)
        };
        for script in ["yes | cat", "yes >&2"] {
            assert_eq!(
                run(script).unwrap_err().to_string(),
                "its output exceeds the limit of 1 MiB"
            );
        }
        let output = run("echo a; echo b >&2; exit 3").unwrap();
        assert_eq!((&*output.stdout, &*output.stderr), (&b"a\n"[..], &b"b\n"[..]));
        assert_eq!(output.status.code(), Some(3));
    }
}
