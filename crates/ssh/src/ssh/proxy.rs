//! Runs a `ProxyCommand` for the length of one connection.

use std::convert::Infallible;
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::time::Duration;

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use tokio::io::Interest;
use tokio::net::UnixStream;
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::dial::Stream;
use crate::config::command::user_shell;
use crate::pipe::{CapturedStderr, capture_stderr, wait_until_closed};
use crate::{Progress, ProgressFn, RemoteError};

/// Runs the command line `$1` in the shell `$0`. It ignores Ctrl-C, after which a run still needs
/// its connections to finish the current step.
const LAUNCHER: &str = r#"trap '' INT; exec "$0" -c "exec $1""#;

/// Waits for the end of its input, which comes even if this program is killed. It then ends the
/// process `$1` with its group and descendants: with SIGHUP like OpenSSH, and after 2 s by force.
///
/// Its output keeps the proxy's input open, so that a wrapper script does not exit before its
/// children have been listed. If the proxy shares our process group `$2`, its orphans are the
/// members that inherited the mark `$3`.
const WATCHDOG: &str = r#"
read -r line
tree() {
  echo "$1"
  for child in $(cat /proc/"$1"/task/*/children || pgrep -P "$1"); do tree "$child"; done
}
orphans() {
  cd /proc && for stat in $(grep -l ") . [0-9]* $1 " [0-9]*/stat); do
    grep -q "$2" "${stat%/*}/environ" && echo "${stat%/*}"
  done
}
signal() {
  alive=
  for id in $ids; do kill -s "$1" -- "$id" && alive="$alive $id"; done
  ids=$alive
  [ "$ids" ] || exit 0
}
ids="-$1 $(tree "$1") ${2:+$(orphans "$2" "$3")}"
signal HUP
exec >/dev/null
for pause in 0.01 0.04 0.15 0.3 0.5 1; do sleep $pause; signal 0; done
signal KILL
"#;

/// How long the last output of a failed proxy is awaited.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// How often the output of a proxy is shown while it has not connected.
const RELAY_INTERVAL: Duration = Duration::from_secs(3);

/// A `ProxyCommand` with its tokens expanded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProxyCommand {
    /// The option and its location, for messages.
    pub(crate) label: String,
    pub(crate) line: String,
    /// `ProxyUseFdpass`: the command returns a connected socket instead of relaying data.
    pub(crate) passes_socket: bool,
}

/// A running proxy, which is ended when this is dropped.
pub(super) struct ProxyProcess {
    pub(super) stderr: ProxyStderr,
    /// Not awaited while the connection lasts, so that no other process can get its ID.
    child: Child,
    _watchdog: Child,
}

/// The standard error of a proxy.
#[derive(Clone)]
pub(super) struct ProxyStderr {
    label: String,
    captured: watch::Receiver<CapturedStderr>,
}

impl ProxyCommand {
    /// Starts the command, and returns the stream to the server.
    pub(super) async fn open(
        &self,
        limit: Duration,
    ) -> io::Result<(Box<dyn Stream>, ProxyProcess)> {
        if !self.passes_socket {
            let ((stdin, writer), (reader, stdout)) = (io::pipe()?, io::pipe()?);
            let process = self.spawn(stdin.into(), stdout.into(), writer.try_clone()?.into())?;
            let reader = pipe::Receiver::from_owned_fd(reader.into())?;
            let writer = pipe::Sender::from_owned_fd(writer.into())?;
            return Ok((Box::new(tokio::io::join(reader, writer)), process));
        }
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        let process = self.spawn(theirs.try_clone()?.into(), theirs.into(), Stdio::null())?;
        if let Ok(Ok(socket)) = timeout(limit, receive_socket(ours.into())).await {
            return Ok((Box::new(socket), process));
        }
        let output = process.stderr.last_output().await;
        Err(io::Error::other(format!("it passed no socket (ProxyUseFdpass); {output}")))
    }

    /// Starts the command and its watchdog. `writer` is the other end of `stdin`.
    fn spawn(&self, stdin: OwnedFd, stdout: OwnedFd, writer: Stdio) -> io::Result<ProxyProcess> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", LAUNCHER]).arg(user_shell()).arg(&self.line);
        // Only the foreground process group can prompt on a terminal.
        let shared_group = if std::fs::File::open("/dev/tty").is_ok() {
            let mark = format!("{:032x}", rand::random::<u128>());
            command.env("K3SUP_PROXY_ID", &mark);
            vec![rustix::process::getpgrp().as_raw_nonzero().to_string(), mark]
        } else {
            command.process_group(0);
            Vec::new()
        };
        let mut child = command.stdin(stdin).stdout(stdout).stderr(Stdio::piped()).spawn()?;
        let (id, errors) = child.id().zip(child.stderr.take()).ok_or(io::ErrorKind::BrokenPipe)?;
        let watchdog = Command::new("/bin/sh")
            .args(["-c", WATCHDOG, "watchdog", &id.to_string()])
            .args(shared_group)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(writer)
            .stderr(Stdio::null())
            .spawn()
            .inspect_err(|_| drop(child.start_kill()))?;
        let (sender, captured) = watch::channel(CapturedStderr::default());
        tokio::spawn(async move { capture_stderr(errors, &sender).await });
        let stderr = ProxyStderr { label: self.label.clone(), captured };
        Ok(ProxyProcess { stderr, child, _watchdog: watchdog })
    }
}

impl ProxyProcess {
    /// Adds the proxy's output and exit status to the `error` of a failed connection.
    pub(super) async fn explain(mut self, mut error: RemoteError) -> RemoteError {
        if let RemoteError::Unreachable { message, hint } = &mut error {
            let (output, status) =
                tokio::join!(self.stderr.last_output(), timeout(EXIT_TIMEOUT, self.child.wait()));
            *message = match status {
                Ok(Ok(status)) => format!("{message}; {output} ({status})"),
                _ => format!("{message}; {output}"),
            };
            hint.get_or_insert_with(|| {
                "check that the host is up, and that `ssh` reaches it with this ProxyCommand".into()
            });
        }
        error
    }
}

impl ProxyStderr {
    /// Describes the output of a proxy whose connection has ended.
    pub(super) async fn last_output(&self) -> String {
        let _ = timeout(EXIT_TIMEOUT, wait_until_closed(self.captured.clone())).await;
        let text = self.captured.borrow().text();
        match text.as_str() {
            "" => format!("{} printed no error", self.label),
            text => format!("{} printed: {text}", self.label),
        }
    }

    /// Reports new output, such as the URL of a login page, for as long as it is polled.
    pub(super) async fn relay(&self, progress: ProgressFn<'_>) -> Infallible {
        let mut shown = String::new();
        loop {
            sleep(RELAY_INTERVAL).await;
            let text = self.captured.borrow().text();
            let new = text.trim_prefix(&shown).trim_start_matches("; ");
            if !new.is_empty() {
                progress(Progress::Warning(format!("{} printed: {new}", self.label)));
            }
            shown = text;
        }
    }
}

/// Receives a socket over the Unix socket `channel`.
async fn receive_socket(channel: OwnedFd) -> io::Result<UnixStream> {
    let channel = async_socket(channel)?;
    let receive = || -> io::Result<OwnedFd> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        recvmsg(&channel, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::empty())?;
        let socket = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut sockets) => sockets.next(),
            _ => None,
        });
        socket.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    };
    let socket = channel.async_io(Interest::READABLE, receive).await?;
    fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
    async_socket(socket)
}

/// Wraps a stream socket of any address family for reading and writing.
fn async_socket(socket: OwnedFd) -> io::Result<UnixStream> {
    let socket = std::os::unix::net::UnixStream::from(socket);
    socket.set_nonblocking(true)?;
    UnixStream::from_std(socket)
}
