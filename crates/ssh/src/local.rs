//! Implements `connection: local`, which runs the executor as a child process.

use std::process::Stdio;

use tokio::io::BufReader;
use tokio::process::{Child, Command};
use tokio::sync::watch;

use super::RemoteError;
use super::escalation::{LaunchMode, LaunchToken};
use super::executor::Executor;
use super::pipe::{CapturedStderr, Pipe, capture_stderr};

/// Starts the executor on the control node.
pub(super) fn spawn(
    executor: &Executor,
    mode: &LaunchMode,
    token: &LaunchToken,
) -> Result<Pipe, RemoteError> {
    let mut path = executor.path().to_owned();
    // Resolve the link now, because under sudo `/proc/self` would refer to a different process.
    if !mode.is_direct()
        && let Ok(resolved_path) = std::fs::read_link(&path)
    {
        path = resolved_path;
    }
    run(&mode.argv(&path.to_string_lossy(), token)).map_err(|error| match error {
        RemoteError::Executor { message, .. } if !mode.is_direct() => RemoteError::Become {
            message,
            hint: Some("install the program, or set become_method".to_owned()),
        },
        error => error,
    })
}

/// Starts a program with piped streams. The process is killed when the pipe is dropped.
pub(super) fn run(argv: &[String]) -> Result<Pipe, RemoteError> {
    let spawn_error = |error: std::io::Error| RemoteError::Executor {
        message: format!("cannot start {}: {error}", argv.first().map_or("", String::as_str)),
        hint: None,
    };
    let Some((program, arguments)) = argv.split_first() else {
        return Err(spawn_error(std::io::ErrorKind::NotFound.into()));
    };
    let mut child = Command::new(program)
        .args(arguments)
        // The executor must work on the real machine, even if we were started inside a lab host.
        .env_remove(k3sup_rs_executor::lab::ROOT_VARIABLE)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(spawn_error)?;
    let streams = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let (Some(input), Some(output), Some(errors)) = streams else {
        return Err(spawn_error(std::io::ErrorKind::BrokenPipe.into()));
    };
    let (stderr_sender, receiver) = watch::channel(CapturedStderr::default());
    let task = tokio::spawn(async move {
        capture_stderr(errors, &stderr_sender).await;
        wait(child, &stderr_sender).await;
    });
    Ok(Pipe {
        input: Box::new(input),
        output: Box::new(BufReader::new(output)),
        stderr: receiver,
        preamble: String::new(),
        _keep_alive: Box::new(tokio_util::task::AbortOnDropHandle::new(task)),
    })
}

async fn wait(mut child: Child, stderr_sender: &watch::Sender<CapturedStderr>) {
    use std::os::unix::process::ExitStatusExt as _;
    let status = child.wait().await.ok();
    let code = status.and_then(|status| status.code().or(status.signal().map(|n| 128 + n)));
    let code = code.and_then(|code| u32::try_from(code).ok()).unwrap_or(255);
    stderr_sender.send_modify(|stderr_sender| stderr_sender.status = Some(code));
}
