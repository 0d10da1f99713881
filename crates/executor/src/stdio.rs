//! The executor as a process that serves requests on its standard input and output.

use std::io::{Read as _, Write as _};

use bytes::Bytes;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_protocol::{COMMAND, PROTOCOL_FINGERPRINT};
use tokio::io::AsyncWriteExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::StreamReader;

use crate::node_admin::NoNode;
use crate::{Host, NodeAdmin};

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
        // Most reads are short, so copying them costs less than zeroing a buffer for each.
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let read = match input.read(&mut chunk) {
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                read => read,
            };
            let is_finished = matches!(read, Ok(0) | Err(_));
            let read = read.map(|length| Bytes::copy_from_slice(chunk.split_at(length).0));
            // A dropped receiver means that the executor has finished.
            if sender.blocking_send(read).is_err() || is_finished {
                return;
            }
        }
    });
    StreamReader::new(ReceiverStream::new(receiver))
}

/// Prints the line `marker`, then serves requests until standard input is closed. `sha256` is as in
/// [`Host::detect`].
pub async fn serve_stdio(
    node: &dyn NodeAdmin,
    marker: Option<&str>,
    sha256: Option<String>,
) -> Result<(), Failure> {
    crate::umask::replace();
    // With a terminal, a dropped connection raises SIGHUP. Ignore it so that work in progress
    // completes, as it does without a terminal.
    let _hangup = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup());
    let mut output = tokio::io::stdout();
    let serving = async {
        if let Some(marker) = marker {
            output.write_all(format!("{marker}\n").as_bytes()).await?;
            output.flush().await?;
        }
        crate::serve(&Host::detect(sha256), node, input(), output).await
    };
    serving.await.map_err(|error| {
        Failure::new(ExitCode::Error, format!("lost the connection to the control node: {error}"))
    })
}

/// Runs the program `k3sup-rs-executor`, and returns its exit code.
///
/// It is uploaded to hosts, so its size matters. It has no instructions about a cluster node, which
/// need the store and its clients, and no library parses its arguments, which only k3sup-rs writes.
pub fn standalone_main() -> u8 {
    // Keeps the fingerprint, by which the control node recognises this program, in the binary.
    std::hint::black_box(&PROTOCOL_FINGERPRINT);
    let arguments: Vec<String> =
        std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    match run_standalone(&arguments) {
        Ok(()) => ExitCode::Ok as u8,
        Err(failure) => {
            // Standard error is closed if the connection was lost.
            let _ = writeln!(std::io::stderr(), "{failure}");
            failure.code as u8
        }
    }
}

fn run_standalone(arguments: &[String]) -> Result<(), Failure> {
    let usage = || {
        Failure::new(
            ExitCode::BadInput,
            "usage: k3sup-rs-executor host [--marker TEXT] [--sha256 HEX]",
        )
        .hint("k3sup-rs copies this program to hosts and runs it there; see `k3sup-rs --help`")
    };
    let [subcommand, marker_flag] = COMMAND;
    let (_, options) =
        arguments.split_first().filter(|(first, _)| *first == subcommand).ok_or_else(usage)?;
    let (mut marker, mut sha256) = (None, None);
    for option in options.chunks(2) {
        match option {
            [flag, text] if flag == marker_flag => marker = Some(text.as_str()),
            [flag, hex] if flag == "--sha256" => sha256 = Some(hex.clone()),
            _ => return Err(usage()),
        }
    }
    // Requests are served in order and block on other threads, so one thread is enough.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| {
        Failure::new(ExitCode::Error, format!("cannot start the async runtime: {error}"))
    })?;
    runtime.block_on(serve_stdio(&NoNode, marker, sha256))
}
