//! Runs commands without a shell, caps their output and kills the whole process group on timeout.

use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use k3sup_rs_core::limits::OUTPUT_BYTES_MAX;
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{CommandSpec, HostError, HostErrorKind, Output, expand_variables};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempPath;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::terminal::Terminal;
use crate::users;

/// The timeout for commands that do not specify one.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(600);

/// The number of attempts to start a program that is still open for writing.
const BUSY_TRIES: usize = 100;

/// The delay between attempts to start a program that is still open for writing.
const BUSY_PAUSE: Duration = Duration::from_millis(50);

/// The time to keep reading output after the command exits, in case one of its children holds the
/// pipe open.
const DRAIN_TIME: Duration = Duration::from_millis(500);

/// The directories that hold administration tools. A non-login shell's `PATH` often lacks the last
/// two.
const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Runs `spec` and returns its output and status. A non-zero status is not an error.
pub async fn run(spec: &CommandSpec) -> HostResult<Output> {
    let started_at = SystemTime::now();
    let substituted = substitute_host_values(spec)?;
    let spec = substituted.as_ref().map_or(spec, |(spec, _)| spec);
    // sshd, too, runs the command without a terminal if the host has none to give.
    let terminal =
        (spec.terminal && is_on_path("setsid")).then(Terminal::open).and_then(Result::ok);
    let mut child = spawn(spec, terminal.as_ref()).await?;
    let limit = match spec.timeout_ms {
        0 => TIMEOUT_DEFAULT,
        millis => Duration::from_millis(millis),
    };
    let group = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
    let stdin = child.stdin.take();
    let input = spec.stdin.clone();
    let stdin_task = tokio::spawn(async move {
        // A command may ignore its input. Only its exit status indicates failure.
        if let (Some(mut stdin), Some(input)) = (stdin, input) {
            let _ = stdin.write_all(&input).await;
        }
    });
    let (out, err) = (SharedPipeOutput::default(), SharedPipeOutput::default());
    let mut out_task = tokio::spawn(collect(child.stdout.take(), Arc::clone(&out)));
    let mut err_task = tokio::spawn(collect(child.stderr.take(), Arc::clone(&err)));
    let wait_result = timeout(limit, child.wait()).await;
    let timed_out = wait_result.is_err();
    if timed_out && let Some(group) = group {
        let _ = kill_process_group(group, Signal::KILL);
    }
    let status = match wait_result {
        Ok(status) => status,
        Err(_) => child.wait().await,
    };
    stdin_task.abort();
    let status = status.map_err(|error| HostError::io("run", program(spec), &error))?;
    let (stdout, stdout_truncated) = drain(&mut out_task, &out).await;
    let (stderr, stderr_truncated) = drain(&mut err_task, &err).await;
    Ok(Output {
        status: exit_code(status),
        stdout,
        stderr,
        truncated: stdout_truncated || stderr_truncated,
        timed_out,
        began_unix_us: micros(started_at.duration_since(UNIX_EPOCH).unwrap_or_default()),
        took_us: micros(started_at.elapsed().unwrap_or_default()),
    })
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Returns `spec` with host values substituted, along with the temporary script, which is deleted
/// on drop. If `spec.expand` is set, environment variables and `~` are expanded in the arguments.
/// If there is a script, its path replaces each `%s` argument. Returns `None` if there is nothing
/// to substitute.
fn substitute_host_values(
    spec: &CommandSpec,
) -> HostResult<Option<(CommandSpec, Option<TempPath>)>> {
    if !spec.expand && spec.script.is_none() {
        return Ok(None);
    }
    let mut substituted = spec.clone();
    if spec.expand {
        let env_var = |name: &str| {
            let spec_var = spec.env.iter().find(|(env_var, _)| env_var == name);
            spec_var.map(|(_, value)| value.clone()).or_else(|| std::env::var(name).ok())
        };
        for word in &mut substituted.argv {
            *word = expand_tilde(expand_variables(word, env_var), env_var);
        }
    }
    let file = spec.script.as_ref().map(|script| write_script(script)).transpose()?;
    if let Some(file) = &file {
        let path = file.to_string_lossy();
        for word in substituted.argv.iter_mut().filter(|word| *word == "%s") {
            *word = path.clone().into_owned();
        }
    }
    Ok(Some((substituted, file)))
}

/// Expands a leading `~` in `word` to a home directory.
fn expand_tilde(word: String, lookup_env: impl Fn(&str) -> Option<String>) -> String {
    let Some(rest) = word.strip_prefix('~') else { return word };
    let (name, rest) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let home = match name {
        "" => lookup_env("HOME"),
        name => users::home(name),
    };
    home.map_or(word.clone(), |home| format!("{}{rest}", home.trim_end_matches('/')))
}

/// Writes a script to a temporary file that only its owner can read.
fn write_script(script: &[u8]) -> HostResult<TempPath> {
    let write = || -> io::Result<TempPath> {
        let mut file = tempfile::Builder::new()
            .prefix("k3sup-")
            .permissions(std::fs::Permissions::from_mode(0o700))
            .tempfile()?;
        file.write_all(script)?;
        Ok(file.into_temp_path())
    };
    write().map_err(|error| HostError::io("write", "a script", &error))
}

/// Applies [`k3sup_rs_protocol::Change::Run`]. If `spec.strict` is set, a non-zero exit
/// status or a timeout is an error.
pub(crate) async fn apply_run(spec: &CommandSpec) -> HostResult<Output> {
    if !spec.strict {
        return run(spec).await;
    }
    let output = run(spec).await?;
    if output.status == 0 && !output.timed_out {
        return Ok(output);
    }
    // Pass on the tool's error output unchanged.
    let tool_output =
        [&output.stderr, &output.stdout].map(|text| String::from_utf8_lossy(text).into_owned());
    let tool_output = tool_output.iter().map(|text| text.trim()).find(|text| !text.is_empty());
    let message = match tool_output {
        Some(tool_output) if !output.timed_out => tool_output.to_owned(),
        _ if output.timed_out => format!("{} timed out", program(spec)),
        _ => format!("{} exited with status {}", program(spec), output.status),
    };
    Err(HostError::other(message))
}

/// Returns the `output` of `spec` if its exit status is 0. A timeout or any other status is an error
/// that starts with `cannot <action>`.
pub(crate) fn check(spec: &CommandSpec, action: &str, output: Output) -> HostResult<Output> {
    if output.timed_out {
        let message =
            format!("cannot {action}: {} timed out after {} ms", program(spec), spec.timeout_ms);
        return Err(HostError::new(HostErrorKind::Timeout, message));
    }
    if output.status != 0 {
        let tool_output = String::from_utf8_lossy(&output.stderr);
        let tool_output = tool_output.trim();
        let reason = if tool_output.is_empty() {
            format!("{} exited with status {}", program(spec), output.status)
        } else {
            tool_output.to_owned()
        };
        return Err(HostError::other(format!("cannot {action}: {reason}")));
    }
    Ok(output)
}

fn program(spec: &CommandSpec) -> &str {
    spec.argv.first().map_or("", String::as_str)
}

/// Returns the search path for programs.
fn search_path() -> String {
    match std::env::var("PATH") {
        Ok(path) if !path.is_empty() => format!("{path}:{SEARCH_PATH}"),
        _ => SEARCH_PATH.to_owned(),
    }
}

/// Returns whether the program `name` is on the search path.
pub(crate) fn is_on_path(name: &str) -> bool {
    std::env::split_paths(&search_path()).any(|dir| dir.join(name).is_file())
}

async fn spawn(spec: &CommandSpec, terminal: Option<&Terminal>) -> HostResult<Child> {
    let argv = terminal.map_or_else(|| spec.argv.clone(), |it| it.attach(&spec.argv));
    let Some((program, arguments)) = argv.split_first() else {
        return Err(HostError::other("the command is empty"));
    };
    let path = search_path();
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env("PATH", path)
        .envs(spec.env.iter().map(|(name, value)| (name, value)))
        .stdin(if spec.stdin.is_some() { Stdio::piped() } else { Stdio::null() })
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    // A new session is a new group too, but the leader of a group cannot start one.
    if terminal.is_none() {
        command.process_group(0);
    }
    if let Some(directory) = &spec.cwd {
        command.current_dir(directory);
    }
    spawn_with_retry(&mut command).await.map_err(|error| {
        let spawn_error = HostError::io("run", program, &error);
        match (&spec.cwd, spawn_error.kind) {
            (Some(directory), HostErrorKind::NotFound)
                if !std::path::Path::new(directory).is_dir() =>
            {
                let message = format!(
                    "Unable to change directory before execution: {directory} does not exist"
                );
                HostError::new(HostErrorKind::NotFound, message)
            }
            (_, HostErrorKind::NotFound) => {
                spawn_error.hint(format!("install {program}, or give its full path"))
            }
            _ => spawn_error,
        }
    })
}

/// Spawns the command, retrying on `ETXTBSY`. A program that was just written may briefly remain
/// open for writing in a child of this process that has forked but not yet called `exec`.
async fn spawn_with_retry(command: &mut Command) -> io::Result<Child> {
    for _ in 0..BUSY_TRIES {
        match command.spawn() {
            Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => {
                tokio::time::sleep(BUSY_PAUSE).await;
            }
            result => return result,
        }
    }
    command.spawn()
}

/// The output read from a pipe so far. It is shared so that it can be taken while the pipe is still
/// open.
#[derive(Default)]
struct PipeOutput {
    bytes: Vec<u8>,
    truncated: bool,
}

type SharedPipeOutput = Arc<Mutex<PipeOutput>>;

/// Keeps the first [`OUTPUT_BYTES_MAX`] bytes of a pipe. The rest is read and discarded, so that
/// the command does not block on a full pipe.
async fn collect(pipe: Option<impl AsyncRead + Unpin>, output: SharedPipeOutput) {
    let Some(mut pipe) = pipe else { return };
    let mut chunk = vec![0; 16 * 1024];
    while let Ok(length @ 1..) = pipe.read(&mut chunk).await {
        let mut collected = output.lock();
        let remaining = OUTPUT_BYTES_MAX - collected.bytes.len();
        collected.bytes.extend_from_slice(chunk.get(..length.min(remaining)).unwrap_or_default());
        collected.truncated |= length > remaining;
    }
}

/// Waits briefly for the pipe to close, then returns the collected output. A background child may
/// hold the pipe open indefinitely, and its later output does not belong to the command.
async fn drain(task: &mut JoinHandle<()>, output: &SharedPipeOutput) -> (Bytes, bool) {
    if timeout(DRAIN_TIME, &mut *task).await.is_err() {
        task.abort();
    }
    let mut collected = output.lock();
    (Bytes::from(std::mem::take(&mut collected.bytes)), collected.truncated)
}

/// Returns the exit code as a shell reports it: the status, or 128 plus the signal number.
fn exit_code(status: ExitStatus) -> i32 {
    status.code().or_else(|| status.signal().map(|signal| 128 + signal)).unwrap_or(-1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(argv: &[&str]) -> CommandSpec {
        let argv = argv.iter().map(ToString::to_string).collect();
        CommandSpec { argv, timeout_ms: 20_000, ..CommandSpec::default() }
    }

    #[tokio::test]
    async fn arguments_are_not_interpreted_by_a_shell() {
        let hostile = "$(id) `id` '; \"\n *";
        let output = run(&spec(&["printf", "%s", hostile])).await.unwrap();
        assert_eq!((output.status, &output.stdout[..]), (0, hostile.as_bytes()));
    }

    #[tokio::test]
    async fn a_program_that_is_still_being_written_is_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tool");
        std::fs::write(&path, "#!/bin/sh\nexit 7\n").unwrap();
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        std::fs::set_permissions(&path, mode).unwrap();
        let writer = std::fs::OpenOptions::new().append(true).open(&path).unwrap();
        let writes = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(300));
            drop(writer);
        });
        let output = run(&spec(&[path.to_str().unwrap()])).await.unwrap();
        assert_eq!(output.status, 7);
        writes.join().unwrap();
    }

    #[tokio::test]
    async fn stdin_env_cwd_and_status_are_passed_through() {
        let mut spec = spec(&["sh", "-c", "cat; pwd; printf %s \"$WHO\" >&2; exit 3"]);
        spec.stdin = Some(Bytes::from_static(b"in\n"));
        spec.env = vec![("WHO".to_owned(), "me".to_owned())];
        spec.cwd = Some("/".to_owned());
        let output = run(&spec).await.unwrap();
        assert_eq!(&output.stdout[..], b"in\n/\n");
        assert_eq!(&output.stderr[..], b"me");
        assert_eq!(output.status, 3);
    }

    #[tokio::test]
    async fn variables_and_tilde_are_expanded_on_request() {
        let mut spec = spec(&["printf", "%s|", "$WHO", "${WHO}s", "$no_such_name", "~root"]);
        spec.env = vec![("WHO".to_owned(), "me".to_owned())];
        assert_eq!(&run(&spec).await.unwrap().stdout[..], b"$WHO|${WHO}s|$no_such_name|~root|");
        spec.expand = true;
        assert_eq!(&run(&spec).await.unwrap().stdout[..], b"me|mes|$no_such_name|/root|");
    }

    #[tokio::test]
    async fn script_is_removed_after_running() {
        let mut spec = spec(&["sh", "-c", "\"$0\" a b", "%s"]);
        spec.script = Some(Bytes::from_static(b"#!/bin/sh\necho \"$0 $2\"\n"));
        let output = run(&spec).await.unwrap();
        let tool_output = String::from_utf8_lossy(&output.stdout).into_owned();
        let (path, argument) = tool_output.trim().split_once(' ').unwrap();
        assert_eq!(argument, "b");
        assert!(!std::path::Path::new(path).exists(), "{path}");
    }

    #[tokio::test]
    async fn strict_command_fails_with_its_stderr() {
        let mut spec = spec(&["sh", "-c", "echo no room >&2; exit 3"]);
        assert_eq!(apply_run(&spec).await.unwrap().status, 3);
        spec.strict = true;
        assert_eq!(apply_run(&spec).await.unwrap_err().message, "no room");
    }

    #[tokio::test]
    async fn timeout_kills_the_process_group() {
        let mut spec = spec(&["sh", "-c", "sleep 1000 & echo $!; wait"]);
        spec.timeout_ms = 5000;
        let output = run(&spec).await.unwrap();
        assert!(output.timed_out);
        assert_eq!(output.status, 128 + 9);
        let grandchild = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        assert!(!grandchild.is_empty(), "the grandchild did not start before the timeout");
        // A killed process soon disappears, or remains as a zombie until it is reaped.
        let stat = format!("/proc/{grandchild}/stat");
        let lives = || std::fs::read_to_string(&stat).is_ok_and(|state| !state.contains(") Z "));
        while lives() {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    }

    #[tokio::test]
    async fn long_output_is_truncated_and_flagged() {
        let length = (OUTPUT_BYTES_MAX + 1).to_string();
        let output = run(&spec(&["head", "-c", &length, "/dev/zero"])).await.unwrap();
        assert_eq!((output.stdout.len(), output.truncated), (OUTPUT_BYTES_MAX, true));
    }

    #[tokio::test]
    async fn background_child_does_not_delay_the_result() {
        let output = run(&spec(&["sh", "-c", "sleep 600 & echo $!"])).await.unwrap();
        assert_eq!(output.status, 0);
        let pid: i32 = String::from_utf8_lossy(&output.stdout).trim().parse().unwrap();
        rustix::process::kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
    }

    #[tokio::test]
    async fn a_missing_program_or_directory_is_named() {
        let error = run(&spec(&["no-such-program"])).await.unwrap_err();
        assert_eq!(error.kind, HostErrorKind::NotFound);
        assert!(error.message.contains("no-such-program"), "{error}");
        let mut elsewhere = spec(&["true"]);
        elsewhere.cwd = Some("/no/such/place".to_owned());
        let error = run(&elsewhere).await.unwrap_err();
        assert!(error.message.contains("/no/such/place"), "{error}");
        assert!(run(&CommandSpec::default()).await.is_err());
    }

    #[tokio::test]
    async fn a_command_with_a_terminal_keeps_its_pipes() {
        let argv =
            ["sh", "-c", "seq 99999 >/dev/tty && echo out && echo err >&2"].map(str::to_owned);
        let spec = CommandSpec { argv: argv.into(), terminal: true, ..CommandSpec::default() };
        let Output { stdout, stderr, .. } = run(&spec).await.unwrap();
        assert_eq!([&stdout[..], &stderr[..]], [b"out\n", b"err\n"]);
    }
}
