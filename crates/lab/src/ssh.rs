//! A lab host's SSH server, built on russh. It uses the host's own key and accepts only the lab's
//! client key.
//!
//! It only runs commands (`exec`), as the current user. Terminals and forwarding are not supported.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use k3sup_rs_executor::lab::ROOT_VARIABLE;
use russh::keys::{PrivateKey, PublicKey};
use russh::server::{Auth, ChannelOpenHandle, Config, Handler, Msg, Session, VerifiedPublicKey};
use russh::{Channel, ChannelId, ChannelReadHalf, ChannelWriteHalf};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::process::{Child, Command};

/// Accepts connections until the process ends.
pub(super) async fn serve(
    listener: TcpListener,
    host_key: PrivateKey,
    client_key: PublicKey,
    root: PathBuf,
) {
    let mut config = Config::default();
    config.keys = vec![host_key];
    config.auth_rejection_time_initial = Some(Duration::ZERO);
    config.nodelay = true;
    config.inactivity_timeout = None;
    let config = Arc::new(config);
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // Possibly out of file descriptors, so retry shortly.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        // Disabling Nagle's algorithm only lowers the latency of the frame protocol, so a failure
        // is harmless.
        let _ = stream.set_nodelay(true);
        let connection =
            LabConnection { client_key: client_key.clone(), root: root.clone(), channel: None };
        let config = Arc::clone(&config);
        tokio::spawn(async move {
            match russh::server::run_stream(config, stream, connection).await {
                Ok(session) => {
                    if let Err(error) = session.await {
                        tracing::debug!(%error, "connection ended");
                    }
                }
                Err(error) => tracing::debug!(%error, "handshake failed"),
            }
        });
    }
}

/// One client's connection.
struct LabConnection {
    client_key: PublicKey,
    root: PathBuf,
    channel: Option<Channel<Msg>>,
}

impl Handler for LabConnection {
    type Error = russh::Error;

    async fn auth_publickey(
        &mut self,
        _user: &str,
        key: VerifiedPublicKey<'_>,
    ) -> Result<Auth, Self::Error> {
        let is_authorized = key.public_key.key_data() == self.client_key.key_data();
        Ok(if is_authorized { Auth::Accept } else { Auth::reject() })
    }

    async fn channel_open_session(
        &mut self,
        channel: Channel<Msg>,
        reply: ChannelOpenHandle,
        _session: &mut Session,
    ) -> Result<(), Self::Error> {
        self.channel = Some(channel);
        reply.accept().await;
        Ok(())
    }

    async fn exec_request(
        &mut self,
        id: ChannelId,
        command: &[u8],
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        let channel = self.channel.take().filter(|channel| channel.id() == id);
        let child =
            String::from_utf8(command.to_vec()).ok().map(|text| spawn_shell(&self.root, &text));
        match (channel, child) {
            (Some(channel), Some(Ok(child))) => {
                session.channel_success(id)?;
                tokio::spawn(relay(channel, child));
            }
            _ => session.channel_failure(id)?,
        }
        Ok(())
    }
}

/// Starts a command as sshd does: through the shell, in the home directory, with a minimal
/// environment.
fn spawn_shell(root: &Path, command: &str) -> std::io::Result<Child> {
    let home = root.join("root");
    Command::new("/bin/sh")
        .args(["-c", command])
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap_or_default())
        .env("USER", std::env::var_os("USER").unwrap_or_default())
        .env("HOME", &home)
        .env("TMPDIR", root.join("tmp"))
        .env(ROOT_VARIABLE, root)
        .current_dir(home)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
}

/// Relays bytes between the channel and the command until both are done.
async fn relay(channel: Channel<Msg>, mut child: Child) {
    let (mut from_client, to_client) = channel.split();
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let (Some(stdin), Some(stdout), Some(stderr)) = (stdin, stdout, stderr) else { return };
    let input = tokio::spawn(async move { forward_stdin(&mut from_client, stdin).await });
    let (mut out, mut err) = (to_client.make_writer(), to_client.make_writer_ext(Some(1)));
    tokio::join!(forward_output(stdout, &mut out), forward_output(stderr, &mut err));
    let status = child.wait().await.ok().and_then(|status| status.code()).unwrap_or(255);
    input.abort();
    finish(&to_client, u32::try_from(status).unwrap_or(255)).await;
}

/// Forwards the client's data to the command's stdin. When the client disconnects, stdin is closed,
/// which makes the executor exit.
async fn forward_stdin(from_client: &mut ChannelReadHalf, mut stdin: tokio::process::ChildStdin) {
    let mut reader = from_client.make_reader();
    // The command may close its input early, which is not an error.
    let _ = tokio::io::copy(&mut reader, &mut stdin).await;
    let _ = stdin.shutdown().await;
}

async fn forward_output(
    mut from: impl AsyncRead + Unpin,
    to: &mut (impl tokio::io::AsyncWrite + Unpin),
) {
    let mut buffer = vec![0_u8; 64 * 1024];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        let Some(bytes) = buffer.get(..length) else { return };
        if to.write_all(bytes).await.is_err() || to.flush().await.is_err() {
            return;
        }
    }
}

/// Sends the exit status and closes the channel. Errors are ignored, because the client may have
/// disconnected.
async fn finish(to_client: &ChannelWriteHalf<Msg>, status: u32) {
    let _ = to_client.exit_status(status).await;
    let _ = to_client.eof().await;
    let _ = to_client.close().await;
}
