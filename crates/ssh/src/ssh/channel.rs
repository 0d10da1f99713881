//! An authenticated SSH connection, and commands that run on its channels.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use russh::client::{Handle, Msg};
use russh::{Channel, ChannelMsg, ChannelReadHalf, Pty};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::StreamReader;

use super::client::Client;
use super::proxy::{ProxyProcess, ProxyStderr};
use crate::RemoteError;
use crate::pipe::{CapturedStderr, Pipe};
use crate::shell::Distance;

/// The number of channel messages buffered for the reader.
const QUEUE_LENGTH: usize = 64;

/// The number of times that a refused channel is requested again, and the pause before each.
const OPEN_RETRIES_MAX: usize = 10;
const OPEN_PAUSE: Duration = Duration::from_millis(200);

/// The terminal modes that disable all translation and echo (RFC 4254, section 8).
const RAW_TERMINAL_MODES: [(Pty, u32); 14] = [
    (Pty::ISTRIP, 0),
    (Pty::INLCR, 0),
    (Pty::IGNCR, 0),
    (Pty::ICRNL, 0),
    (Pty::IXON, 0),
    (Pty::IXANY, 0),
    (Pty::IXOFF, 0),
    (Pty::ISIG, 0),
    (Pty::ICANON, 0),
    (Pty::IEXTEN, 0),
    (Pty::ECHO, 0),
    (Pty::OPOST, 0),
    (Pty::ONLCR, 0),
    (Pty::CS8, 1),
];

/// The SSH data type code for standard error (RFC 4254, section 5.2).
const STANDARD_ERROR: u32 = 1;

/// A connection on which commands can be run. It closes when it and all of its pipes are dropped.
#[derive(Clone)]
pub(crate) struct Connection {
    pub(super) handle: Arc<Handle<Client>>,
    /// The address of the remote end.
    pub(super) peer: String,
    /// The network distance to the host.
    pub(crate) distance: Distance,
    /// The connection to the jump host, if any, which must stay open.
    pub(super) _via: Option<Box<Connection>>,
    /// The proxy that carries this connection, or that to its jump host.
    pub(super) proxy: Option<Arc<ProxyProcess>>,
    /// The channel for the next command, if it was requested in advance.
    pub(super) next_channel: Arc<Mutex<Option<PendingChannel>>>,
}

type PendingChannel = JoinHandle<Result<Channel<Msg>, russh::Error>>;

impl Connection {
    /// Requests the channel for the next command, which then saves a round trip.
    pub(crate) fn prepare_next_channel(&self) {
        let handle = Arc::clone(&self.handle);
        let opening = tokio::spawn(async move { handle.channel_open_session().await });
        *self.next_channel.lock() = Some(opening);
    }

    /// Times the request for the next command's channel, because the time to connect is long if
    /// either machine is busy at that moment.
    pub(crate) async fn measure_distance(&self) -> Distance {
        let started_at = Instant::now();
        let channel = self.handle.channel_open_session().await;
        let distance = Distance::from_round_trip(started_at.elapsed());
        *self.next_channel.lock() = Some(tokio::spawn(async { channel }));
        distance.min(self.distance)
    }

    /// Completes a round trip to the server. The next write reports a lost connection.
    pub(crate) async fn ping(&self) {
        let _ = self.handle.send_ping().await;
    }

    async fn open_channel(&self) -> Result<Channel<Msg>, russh::Error> {
        let prepared = self.next_channel.lock().take();
        if let Some(prepared) = prepared
            && let Ok(Ok(channel)) = prepared.await
        {
            return Ok(channel);
        }
        // With `MaxSessions 1`, the server refuses until it has closed the previous command's channel.
        for _ in 0..OPEN_RETRIES_MAX {
            match self.handle.channel_open_session().await {
                Err(russh::Error::ChannelOpenFailure(_)) => tokio::time::sleep(OPEN_PAUSE).await,
                result => return result,
            }
        }
        self.handle.channel_open_session().await
    }

    /// Runs a command line in the login shell on a new channel, on a terminal if `terminal` is set.
    /// Does not wait for the command to start. The `true` in each request asks the server to report
    /// success or failure (`want reply` in RFC 4254).
    pub(crate) async fn run(&self, command: &str, terminal: bool) -> Result<Pipe, RemoteError> {
        let channel_error = |error: russh::Error| RemoteError::Unreachable {
            message: format!("{}: cannot open a channel: {error}", self.peer),
            hint: None,
        };
        let channel = self.open_channel().await.map_err(channel_error)?;
        if terminal {
            let (columns, rows) = (80, 24);
            let requested =
                channel.request_pty(true, "dumb", columns, rows, 0, 0, &RAW_TERMINAL_MODES).await;
            requested.map_err(channel_error)?;
        }
        let (from_host, to_host) = channel.split();
        to_host.exec(true, command).await.map_err(channel_error)?;
        let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
        let (stderr, stderr_receiver) = watch::channel(CapturedStderr::default());
        let proxy = self.proxy.as_ref().map(|proxy| proxy.stderr.clone());
        tokio::spawn(dispatch_messages(from_host, sender, stderr, proxy));
        Ok(Pipe {
            input: Box::new(Box::pin(to_host.make_writer())),
            output: Box::new(StreamReader::new(ReceiverStream::new(receiver))),
            stderr: stderr_receiver,
            preamble: String::new(),
            _keep_alive: Box::new((self.clone(), to_host)),
        })
    }
}

/// Dispatches a channel's messages until it closes. Messages must be consumed continuously, because
/// a full queue stalls the whole connection.
async fn dispatch_messages(
    mut from_host: ChannelReadHalf,
    output: mpsc::Sender<io::Result<Bytes>>,
    stderr: watch::Sender<CapturedStderr>,
    proxy: Option<ProxyStderr>,
) {
    let mut output = Some(output);
    while let Some(message) = from_host.wait().await {
        match message {
            ChannelMsg::Data { data } => {
                if let Some(sender) = &output
                    && sender.send(Ok(data)).await.is_err()
                {
                    // The reader was dropped.
                    output = None;
                }
            }
            ChannelMsg::ExtendedData { data, ext: STANDARD_ERROR } => {
                stderr.send_modify(|stderr| stderr.add(&data));
            }
            ChannelMsg::Eof => output = None,
            ChannelMsg::ExitStatus { exit_status } => {
                stderr.send_modify(|stderr| stderr.status = Some(exit_status));
            }
            ChannelMsg::ExitSignal { signal_name, .. } => {
                stderr.send_modify(|stderr| {
                    stderr.add(format!("\nterminated by signal {signal_name:?}").as_bytes());
                    stderr.status = Some(128);
                });
            }
            ChannelMsg::Failure => {
                stderr.send_modify(|stderr| stderr.add(b"\nthe server refuses to run commands"));
                output = None;
            }
            _ => {}
        }
    }
    let is_lost = stderr.borrow().status.is_none();
    if let Some(proxy) = proxy.filter(|_| is_lost) {
        let text = format!("\n{}", proxy.last_output().await);
        stderr.send_modify(|stderr| stderr.add(text.as_bytes()));
    }
}
