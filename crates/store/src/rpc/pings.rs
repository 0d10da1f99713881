//! Enforces the client ping policy of gRPC's Go server (grpc-go,
//! `internal/transport/http2_server.go`, `handlePing`), which etcd configures with
//! `--grpc-keepalive-min-time`. This module sees only frame headers and does no I/O.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use super::frames::{FLAG_END_STREAM_OR_ACK, FrameHeader, kind};

/// The number of strikes (pings that arrive too soon after the previous one) that are tolerated.
const STRIKES_MAX: u32 = 2;
/// The minimum interval between pings when no call is active.
const IDLE_INTERVAL: Duration = Duration::from_hours(2);
const ENHANCE_YOUR_CALM: u32 = 11;

/// Tracks a client's pings and decides when they are too frequent.
#[derive(Debug)]
pub(super) struct PingPolicy {
    /// The minimum interval between pings while a call is active.
    interval: Duration,
    /// The stream IDs of active calls.
    calls: HashSet<u32>,
    /// The last stream that the client opened.
    last_stream_id: u32,
    last_ping: Option<Instant>,
    strikes: u32,
    /// Whether data or headers were sent to the client since its last ping.
    sent_since_ping: bool,
}

impl PingPolicy {
    pub(super) fn new(interval: Duration) -> Self {
        Self {
            interval,
            calls: HashSet::new(),
            last_stream_id: 0,
            last_ping: None,
            strikes: 0,
            sent_since_ping: false,
        }
    }

    /// Records a frame from the client and returns whether to disconnect it. `now` is called only
    /// for pings.
    pub(super) fn received(&mut self, head: FrameHeader, now: impl FnOnce() -> Instant) -> bool {
        match head.kind {
            kind::HEADERS if head.stream > self.last_stream_id => {
                self.last_stream_id = head.stream;
                self.calls.insert(head.stream);
            }
            kind::RST_STREAM => {
                self.calls.remove(&head.stream);
            }
            kind::PING if head.flags & FLAG_END_STREAM_OR_ACK == 0 => {
                return self.record_ping(now());
            }
            _ => {}
        }
        false
    }

    fn record_ping(&mut self, now: Instant) -> bool {
        let last = self.last_ping.replace(now);
        if std::mem::take(&mut self.sent_since_ping) {
            self.strikes = 0;
            return false;
        }
        let interval = if self.calls.is_empty() { IDLE_INTERVAL } else { self.interval };
        if last.is_some_and(|last| now.saturating_duration_since(last) < interval) {
            self.strikes += 1;
        }
        self.strikes > STRIKES_MAX
    }

    /// Records a frame sent to the client.
    pub(super) fn sent(&mut self, head: FrameHeader) {
        let is_call_frame = matches!(head.kind, kind::DATA | kind::HEADERS);
        self.sent_since_ping |= is_call_frame;
        if head.kind == kind::RST_STREAM
            || (is_call_frame && head.flags & FLAG_END_STREAM_OR_ACK != 0)
        {
            self.calls.remove(&head.stream);
        }
    }

    /// Builds the GOAWAY frame that disconnects the client.
    pub(super) fn goaway_frame(&self) -> Vec<u8> {
        const DEBUG_DATA: &[u8] = b"too_many_pings";
        let (newest, code) = (self.last_stream_id.to_be_bytes(), ENHANCE_YOUR_CALM.to_be_bytes());
        let payload = [&newest[..], &code, DEBUG_DATA].concat();
        let length = u8::try_from(payload.len()).unwrap_or_default();
        [&[0, 0, length, kind::GOAWAY, 0, 0, 0, 0, 0][..], &payload].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PING: FrameHeader = FrameHeader { kind: kind::PING, flags: 0, stream: 0 };

    fn headers(stream: u32, flags: u8) -> FrameHeader {
        FrameHeader { kind: kind::HEADERS, flags, stream }
    }

    /// Pings at the given seconds and returns the time of the last tolerated ping.
    fn pings(policy: &mut PingPolicy, seconds: impl IntoIterator<Item = u64>) -> Option<u64> {
        let start = Instant::now();
        let mut last = None;
        for second in seconds {
            if policy.received(PING, || start + Duration::from_secs(second)) {
                return last;
            }
            last = Some(second);
        }
        last
    }

    fn policy() -> PingPolicy {
        PingPolicy::new(Duration::from_secs(5))
    }

    #[test]
    fn three_pings_are_tolerated_without_a_call() {
        assert_eq!(pings(&mut policy(), [0, 100, 200, 300, 400]), Some(200));
        assert_eq!(pings(&mut policy(), [0, 7200, 14_400, 21_600, 28_800]), Some(28_800));
    }

    #[test]
    fn with_a_call_the_interval_counts() {
        let mut patient = policy();
        patient.received(headers(1, 0), Instant::now);
        assert_eq!(pings(&mut patient, (0..100).step_by(5)), Some(95));
        let mut hasty = policy();
        hasty.received(headers(1, 0), Instant::now);
        assert_eq!(pings(&mut hasty, (0..100).step_by(4)), Some(8));
    }

    #[test]
    fn call_ends_with_its_response_or_a_reset() {
        for sent in [true, false] {
            let mut judge = policy();
            judge.received(headers(1, 0), Instant::now);
            let reset = FrameHeader { kind: kind::RST_STREAM, flags: 0, stream: 1 };
            if sent {
                judge.sent(headers(1, FLAG_END_STREAM_OR_ACK));
                // A sent frame resets the strikes on the next ping.
                assert_eq!(pings(&mut judge, [0]), Some(0));
            } else {
                judge.received(reset, Instant::now);
            }
            assert_eq!(pings(&mut judge, (0..100).step_by(5)), Some(if sent { 5 } else { 10 }));
        }
    }

    #[test]
    fn sending_data_resets_the_ping_strikes() {
        let mut judge = policy();
        judge.received(headers(1, 0), Instant::now);
        for _ in 0..100 {
            judge.sent(FrameHeader { kind: kind::DATA, flags: 0, stream: 1 });
            assert!(!judge.received(PING, Instant::now));
        }
        assert!(
            !judge.received(FrameHeader { flags: FLAG_END_STREAM_OR_ACK, ..PING }, Instant::now)
        );
    }
}
