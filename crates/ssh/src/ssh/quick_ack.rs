//! Acknowledges a server's TCP segments at once.
//!
//! OpenSSH uses Nagle's algorithm until a command runs, and sends several small messages after the
//! login. Each waits for the acknowledgement of the one before, which Linux delays by 40 ms.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;

use super::dial::Stream;

/// Returns `stream` without delayed acknowledgements.
pub(super) fn with_quick_acks(stream: TcpStream) -> impl Stream {
    let (reader, writer) = stream.into_split();
    tokio::io::join(QuickAckReader(reader), writer)
}

struct QuickAckReader(OwnedReadHalf);

impl AsyncRead for QuickAckReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.0).poll_read(context, buffer);
        // The kernel resets the option, so it is set before each wait. A failure only costs time.
        #[cfg(target_os = "linux")]
        if polled.is_pending() {
            let _ = self.0.as_ref().set_quickack(true);
        }
        polled
    }
}
