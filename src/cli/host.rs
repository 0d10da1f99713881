//! The hidden `k3sup-rs host` command: the executor that the control node starts on a host.

use std::io::Read as _;

use bytes::Bytes;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_executor::{Host, NodeAdmin};
use tokio::io::AsyncWriteExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::StreamReader;

/// Arguments of the executor, for internal use only.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// SHA-256 of this binary in hex, as just verified by the caller
    #[arg(long, value_name = "HEX")]
    sha256: Option<String>,
    /// Line to print before the first message, to separate it from the output of login scripts
    #[arg(long, value_name = "TEXT")]
    marker: Option<String>,
}

/// The maximum number of bytes per read from standard input.
const CHUNK_BYTES: usize = 256 * 1024;

/// The number of chunks to read ahead.
const CHUNKS_AHEAD: usize = 4;

/// Returns standard input with read-ahead on a dedicated thread, so that a large transfer does not
/// stall between chunks.
fn input() -> impl tokio::io::AsyncRead + Unpin {
    let (sender, receiver) = tokio::sync::mpsc::channel(CHUNKS_AHEAD);
    std::thread::spawn(move || {
        let mut input = std::io::stdin().lock();
        loop {
            let mut chunk = vec![0; CHUNK_BYTES];
            let read = match input.read(&mut chunk) {
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                read => read,
            };
            let is_finished = matches!(read, Ok(0) | Err(_));
            let read = read.map(|length| {
                chunk.truncate(length);
                Bytes::from(chunk)
            });
            // A dropped receiver means that the executor has finished.
            if sender.blocking_send(read).is_err() || is_finished {
                return;
            }
        }
    });
    StreamReader::new(ReceiverStream::new(receiver))
}

/// Serves requests from standard input until it is closed.
pub async fn run(args: Args) -> Result<(), Failure> {
    serve(args, &k3sup_rs_node_admin::Dispatcher).await
}

/// Like [`run`], without the instructions about a cluster node. They need the store, an etcd client
/// and an S3 client, which the linker can then leave out of `k3sup-rs-executor`.
pub(super) fn run_without_node(args: Args) -> Result<(), Failure> {
    // Requests are served in order and block on other threads, so one thread is enough.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime
        .map_err(|error| super::runtime_failure(&error))?
        .block_on(serve(args, &k3sup_rs_executor::NoNode))
}

async fn serve(args: Args, node: &dyn NodeAdmin) -> Result<(), Failure> {
    // Give programs run by tasks the conventional umask, regardless of the login's umask. The
    // executor creates its own files with explicit modes.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    // With a terminal, a dropped connection raises SIGHUP. Ignore it so that work in progress
    // completes, as it does without a terminal.
    let _hangup = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup());
    let mut output = tokio::io::stdout();
    let serving = async {
        if let Some(marker) = &args.marker {
            output.write_all(format!("{marker}\n").as_bytes()).await?;
            output.flush().await?;
        }
        k3sup_rs_executor::serve(&Host::detect(args.sha256), node, input(), output).await
    };
    serving.await.map_err(|error| {
        Failure::new(ExitCode::Error, format!("lost the connection to the control node: {error}"))
    })
}
