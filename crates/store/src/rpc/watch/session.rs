//! The state machine of one watch stream, which orders the responses to client requests and key
//! events (etcd `server/etcdserver/api/v3rpc/watch.go`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use pb::watch_create_request::FilterType;
use pb::watch_request::RequestUnion;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep};
use tonic::{Code, Request, Status};

use super::codec::{EncodedWatchResponse, encode};
use crate::rpc::caller::Credentials;
use crate::rpc::errors::ApiError;
use crate::rpc::member::{Member, needs_leader};
use crate::rpc::metrics::Rpc;
use crate::rpc::pb::etcdserverpb as pb;
use crate::store::types::{KeyRange, Revision};
use crate::store::watch::{Delivery, WatchError, WatchId, WatchRequest, WatchStream};

/// The watch ID that means no watcher, or all watchers of a stream.
const NO_WATCHER: WatchId = -1;

/// The approximate size limit of the events in one response, unless a single revision is larger.
const BATCH_BYTES: usize = 64 * 1024;

/// The retry interval for a progress request that cannot be answered yet.
const PROGRESS_RETRY: Duration = Duration::from_millis(100);

/// A client's stream of watch requests.
pub(crate) type WatchRequests = BoxStream<'static, Result<pb::WatchRequest, Status>>;

/// The state of one watch stream.
pub(super) struct WatchSession {
    member: Member,
    requests: WatchRequests,
    credentials: Credentials,
    /// Whether the client has closed its sending side. Its watchers remain active.
    requests_closed: bool,
    watchers: WatchStream,
    /// The queued responses, in order.
    responses: VecDeque<EncodedWatchResponse>,
    /// The watchers that requested progress notifications, and whether each has been idle since the
    /// last tick.
    idle_watchers: BTreeMap<WatchId, bool>,
    tick: Interval,
    /// The watchers that accept fragmented responses.
    fragmented: BTreeSet<WatchId>,
    /// Whether the client requested the progress of the whole stream.
    progress_requested: bool,
    /// Becomes ready when the member ends the stream.
    end: BoxFuture<'static, ApiError>,
    /// The status code with which the stream ended.
    end_code: Option<Code>,
}

impl WatchSession {
    /// Creates a stream without watchers.
    pub(super) fn new(member: Member, request: Request<WatchRequests>) -> Self {
        member.metrics.watch_streams.inc();
        let end = member.end_of_stream(needs_leader(request.metadata()));
        // Add up to 10% jitter, so that watchers created together are not notified together.
        let interval = member.settings.progress_notify_interval;
        let interval = interval + interval.mul_f64(rand::random_range(0.0..0.1));
        let mut tick = interval_at(Instant::now() + interval, interval);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            watchers: member.state.watch_stream(),
            credentials: Credentials::from_request(&request),
            requests: request.into_inner(),
            member,
            requests_closed: false,
            responses: VecDeque::new(),
            idle_watchers: BTreeMap::new(),
            tick,
            fragmented: BTreeSet::new(),
            progress_requested: false,
            end: Box::pin(end),
            end_code: None,
        }
    }

    /// Returns the next response, or `None` after the last.
    pub(super) async fn next(&mut self) -> Option<Result<EncodedWatchResponse, Status>> {
        loop {
            if let Some(response) = self.responses.pop_front() {
                self.member.metrics.message_sent(Rpc::Watch);
                return Some(Ok(response));
            }
            if self.end_code.is_some() {
                return None;
            }
            if let Err(status) = self.step().await {
                self.end_code = Some(status.code());
                return Some(Err(status));
            }
        }
    }

    /// Waits for one request, event or timer, and queues the resulting responses.
    async fn step(&mut self) -> Result<(), Status> {
        tokio::select! {
            reason = &mut self.end => return Err(reason.into()),
            request = self.requests.next(), if !self.requests_closed => match request.transpose()? {
                Some(request) => {
                    self.member.metrics.message_received(Rpc::Watch);
                    self.handle_request(request.request_union).await;
                }
                None => self.requests_closed = true,
            },
            () = self.watchers.ready() => {
                if let Some(delivery) = self.watchers.next_batch(BATCH_BYTES) {
                    self.deliver(delivery);
                }
            }
            _ = self.tick.tick(), if !self.idle_watchers.is_empty() => self.notify_idle_watchers(),
            () = sleep(PROGRESS_RETRY), if self.progress_requested => {}
        }
        self.respond_to_progress_request();
        Ok(())
    }

    async fn handle_request(&mut self, request: Option<RequestUnion>) {
        match request {
            Some(RequestUnion::CreateRequest(request)) => {
                match check_watch_permission(&self.member, &self.credentials, &request).await {
                    Ok(()) => self.create(request),
                    Err(refusal) => self.refuse(format_as_go_error(refusal)),
                }
            }
            Some(RequestUnion::CancelRequest(request)) => self.cancel(request.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.progress_requested = true,
            None => {}
        }
    }

    fn create(&mut self, request: pb::WatchCreateRequest) {
        let filtered = |filter: FilterType| request.filters().any(|requested| requested == filter);
        let (no_put, no_delete) = (filtered(FilterType::Noput), filtered(FilterType::Nodelete));
        let subscribed = self.watchers.subscribe(WatchRequest {
            watch_id: request.watch_id,
            range: KeyRange { key: request.key, end: request.range_end },
            start_revision: request.start_revision,
            prev_kv: request.prev_kv,
            no_put,
            no_delete,
        });
        let refusal = match subscribed {
            Ok(subscribed) => {
                let watch_id = subscribed.watch_id;
                self.member.metrics.watchers.inc();
                if request.progress_notify {
                    self.idle_watchers.insert(watch_id, true);
                }
                if request.fragment {
                    self.fragmented.insert(watch_id);
                }
                let head = self.head(watch_id, subscribed.revision);
                self.responses.push_back(pb::WatchResponse { created: true, ..head }.into());
                return;
            }
            Err(WatchError::NegativeRevision) => ApiError::COMPACTED.1.to_owned(),
            Err(other) => other.to_string(),
        };
        self.refuse(refusal);
    }

    /// Queues a response that rejects a create request.
    fn refuse(&mut self, cancel_reason: String) {
        let head = self.head(NO_WATCHER, self.member.state.revision());
        let response = pb::WatchResponse { created: true, canceled: true, cancel_reason, ..head };
        self.responses.push_back(response.into());
    }

    fn cancel(&mut self, watch_id: WatchId) {
        if self.watchers.cancel(watch_id) {
            self.remove_watcher(watch_id);
            let head = self.head(watch_id, self.member.state.revision());
            self.responses.push_back(pb::WatchResponse { canceled: true, ..head }.into());
        }
    }

    fn remove_watcher(&mut self, watch_id: WatchId) {
        self.member.metrics.watchers.dec();
        self.idle_watchers.remove(&watch_id);
        self.fragmented.remove(&watch_id);
    }

    fn deliver(&mut self, delivery: Delivery) {
        match delivery {
            Delivery::Events { watch_id, events, revision, prev_kv } => {
                self.member.metrics.events.inc_by(u64::try_from(events.len()).unwrap_or(0));
                if let Some(is_idle) = self.idle_watchers.get_mut(&watch_id) {
                    *is_idle = false;
                }
                let events = events.iter().map(|event| encode(event, prev_kv)).collect();
                let response = EncodedWatchResponse { head: self.head(watch_id, revision), events };
                if self.fragmented.contains(&watch_id) {
                    let bytes_max = self.member.settings.limits.message_bytes();
                    self.responses.extend(fragments(response, bytes_max));
                } else {
                    self.responses.push_back(response);
                }
            }
            Delivery::Compacted { watch_id, compact_revision } => {
                self.remove_watcher(watch_id);
                let head = self.head(watch_id, self.member.state.revision());
                let response = pb::WatchResponse { canceled: true, compact_revision, ..head };
                self.responses.push_back(response.into());
            }
        }
    }

    /// Sends a progress notification to each watcher that had no event since the last tick.
    fn notify_idle_watchers(&mut self) {
        let due: Vec<WatchId> =
            self.idle_watchers.iter().filter(|(_, is_idle)| **is_idle).map(|(id, _)| *id).collect();
        for watch_id in due {
            if let Some(revision) = self.watchers.synced_revision_of(watch_id) {
                self.responses.push_back(self.head(watch_id, revision).into());
            }
        }
        self.idle_watchers.values_mut().for_each(|is_idle| *is_idle = true);
    }

    /// Reports the progress of the whole stream once all events up to that revision are queued.
    /// etcd drops a request that arrives too early; here it waits until it can be answered.
    fn respond_to_progress_request(&mut self) {
        if !self.progress_requested {
            return;
        }
        if self.watchers.watch_ids().next().is_none() {
            self.progress_requested = false;
        } else if let Some(revision) = self.watchers.synced_revision() {
            self.progress_requested = false;
            self.responses.push_back(self.head(NO_WATCHER, revision).into());
        }
    }

    fn head(&self, watch_id: WatchId, revision: Revision) -> pb::WatchResponse {
        let header = Some(self.member.header(revision));
        pb::WatchResponse { header, watch_id, ..Default::default() }
    }
}

/// Formats an error as etcd does here: like a Go gRPC error, including its code.
fn format_as_go_error(ApiError(code, text): ApiError) -> String {
    format!("rpc error: code = {code:?} desc = {text}")
}

/// Checks that the client may read the range it wants to watch.
async fn check_watch_permission(
    member: &Member,
    credentials: &Credentials,
    request: &pb::WatchCreateRequest,
) -> Result<(), ApiError> {
    let caller = member.caller_with(credentials).await?;
    let mut range = KeyRange { key: request.key.clone(), end: request.range_end.clone() };
    if range.key.is_empty() {
        // An empty key means the smallest key.
        range.key = Bytes::from_static(&[0]);
    }
    member.permit(|auth, _| auth.permit_read(caller.as_ref(), &range))
}

impl Drop for WatchSession {
    fn drop(&mut self) {
        let metrics = &self.member.metrics;
        let open_watchers = i64::try_from(self.watchers.watch_ids().count()).unwrap_or(0);
        metrics.watchers.sub(open_watchers);
        metrics.watch_streams.dec();
        // If the server did not end the stream, the client dropped it.
        metrics.handled(Rpc::Watch, self.end_code.unwrap_or(Code::Cancelled));
    }
}

/// Splits a response into fragments that are smaller than `bytes_max` or contain a single event.
/// All but the last have the `fragment` flag set.
fn fragments(response: EncodedWatchResponse, bytes_max: usize) -> Vec<EncodedWatchResponse> {
    if response.events.len() < 2 || response.encoded_len() < bytes_max {
        return vec![response];
    }
    let EncodedWatchResponse { head, events } = response;
    let part = || EncodedWatchResponse {
        head: pb::WatchResponse { fragment: true, ..head.clone() },
        events: vec![],
    };
    let mut parts = vec![];
    let mut current = part();
    let mut size = current.encoded_len();
    for event in events {
        if !current.events.is_empty() && size + event.len() >= bytes_max {
            parts.push(std::mem::replace(&mut current, part()));
            size = current.encoded_len();
        }
        size += event.len();
        current.events.push(event);
    }
    current.head.fragment = false;
    parts.push(current);
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sizes(lengths: &[usize], bytes_max: usize) -> Vec<(usize, bool)> {
        let events = lengths.iter().map(|length| Bytes::from(vec![0; *length])).collect();
        let head = pb::WatchResponse { watch_id: 7, ..Default::default() };
        let parts = fragments(EncodedWatchResponse { head, events }, bytes_max);
        assert!(parts.iter().all(|part| part.head.watch_id == 7));
        parts.iter().map(|part| (part.events.len(), part.head.fragment)).collect()
    }

    #[test]
    fn a_response_is_split_between_events() {
        assert_eq!(sizes(&[10, 10], 100), [(2, false)]);
        assert_eq!(sizes(&[40, 40, 40], 100), [(2, true), (1, false)]);
        assert_eq!(sizes(&[200, 10, 200], 100), [(1, true), (1, true), (1, false)]);
        assert_eq!(sizes(&[500], 100), [(1, false)]);
    }
}
