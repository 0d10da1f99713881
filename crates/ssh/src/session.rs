//! Exchanges frames with a running executor. Responses arrive in the order of the requests, each
//! has a timeout, and a lost session stays lost.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use k3sup_rs_core::limits::{HOST_FRAME_BYTES_MAX, PACKAGES_TIMEOUT_MS, PARTS_IN_FLIGHT_MAX};
use k3sup_rs_executor::frame;
use k3sup_rs_executor::frame::FrameError;
use k3sup_rs_protocol::{
    Change, ChangeResult, CommandSpec, HostError, HostErrorKind, PROTOCOL_VERSION, Read,
    ReadResult, Request, Response,
};
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use super::pipe::{Pipe, wait_until_closed};
use super::upload::{self, ChangeGroup, Parts, Upload};
use super::{ChangedAndRead, Progress, RemoteError, Session, replies};

/// The time allowed for a response in addition to its instructions' own timeouts, to cover transfer
/// and disk I/O.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);

/// The timeout for work on a whole store of any size: snapshots, compaction and defragmentation.
const STORE_TIMEOUT: Duration = Duration::from_mins(30);

/// The timeout for commands that do not specify one.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);

/// The timeout for a download. The executor ends a stalled one itself.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_hours(24);

/// The time that an executor gets to exit.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The bytes reserved in a frame for the envelope around the changes.
const FRAME_MARGIN_BYTES: usize = 64;

/// The size of the largest request that is sent before the response to the previous one is read.
/// It fits in a pipe's buffer, so that the two ends cannot both block on a write.
const PIPELINED_BYTES_MAX: usize = 16 * 1024;

/// A [`Session`] over a [`Pipe`].
pub(crate) struct FrameSession {
    name: String,
    pipe: Pipe,
    round_trips: u64,
    lost: Option<RemoteError>,
    on_upload: Box<dyn Fn(Progress) + Send + Sync>,
}

impl FrameSession {
    /// Opens a session with the executor at the other end of `pipe`. Sends the greeting unless
    /// `greeted` says that it was already sent.
    pub(crate) async fn open(
        name: &str,
        pipe: Pipe,
        greeted: bool,
        limit: Duration,
    ) -> Result<Self, RemoteError> {
        let on_upload = Box::new(drop::<Progress>);
        let mut session =
            Self { name: name.to_owned(), pipe, round_trips: 0, lost: None, on_upload };
        if !greeted {
            session.send(&greeting()).await?;
        }
        let response = session.receive(limit).await?;
        let Response::Welcome { protocol, version } = response else {
            return Err(session.unexpected_response());
        };
        if protocol != PROTOCOL_VERSION {
            return Err(RemoteError::Executor {
                message: format!(
                    "the executor on {name} (version {version}) speaks protocol \
                         {protocol}, but this program speaks {PROTOCOL_VERSION}"
                ),
                hint: Some(
                    "use an executor of the same version as k3sup-rs on the control node"
                        .to_owned(),
                ),
            });
        }
        Ok(session)
    }

    /// Starts a request, which requires the stream to be at a message boundary. The session counts
    /// as lost until the response arrives, because a caller that stops waiting leaves the stream in
    /// the middle of a message.
    fn start_request(&mut self) -> Result<(), RemoteError> {
        if let Some(lost) = &self.lost {
            return Err(lost.clone());
        }
        self.lost = Some(RemoteError::Unreachable {
            message: format!("the session with {} was interrupted", self.name),
            hint: None,
        });
        self.round_trips += 1;
        Ok(())
    }

    /// Sends the parts of a file, several at a time without waiting for responses. Stops sending
    /// after a part fails.
    async fn parts(&mut self, mut parts: Parts) -> Result<Result<(), HostError>, RemoteError> {
        let (mut in_flight, mut result) = (0, Ok(()));
        loop {
            let next = match parts.next().await {
                Ok(next) => next.filter(|_| result.is_ok()),
                Err(error) => {
                    result = result.and(Err(error));
                    None
                }
            };
            while in_flight > 0 && (next.is_none() || in_flight == PARTS_IN_FLIGHT_MAX) {
                // Parts after a failed one fail only as a consequence, so keep the first error.
                result = result.and(self.part_response().await?);
                in_flight -= 1;
            }
            let Some(part) = next.filter(|_| result.is_ok()) else {
                if in_flight == 0 {
                    return Ok(result);
                }
                continue;
            };
            self.send(&part.request).await?;
            self.transmit(&part.bytes).await?;
            (self.on_upload)(parts.progress());
            in_flight += 1;
        }
    }

    async fn part_response(&mut self) -> Result<Result<(), HostError>, RemoteError> {
        match self.receive(RESPONSE_TIMEOUT).await? {
            Response::Changed(mut change_results) if change_results.len() == 1 => {
                Ok(change_results.pop().unwrap_or(Ok(ChangeResult::Ok)).map(|_| ()))
            }
            _ => Err(self.unexpected_response()),
        }
    }

    /// Sends all `requests`, and then returns a response that fits each.
    async fn round_trip(&mut self, requests: &[Request]) -> Result<Vec<Response>, RemoteError> {
        self.start_request()?;
        let responses = async {
            for request in requests {
                self.send(request).await?;
            }
            let mut responses = Vec::new();
            for request in requests {
                let response = self.receive(response_timeout(request)).await?;
                if !replies::kinds_match(request, &response) || !is_complete(request, &response) {
                    return Err(self.unexpected_response());
                }
                responses.push(response);
            }
            Ok(responses)
        };
        let responses = responses.await;
        self.lost = responses.as_ref().err().cloned();
        responses
    }

    async fn send(&mut self, request: &Request) -> Result<(), RemoteError> {
        let frame = frame::encode(request).map_err(|error| self.send_error(&error))?;
        self.transmit(&frame).await
    }

    /// Writes raw bytes to the executor.
    async fn transmit(&mut self, bytes: &[u8]) -> Result<(), RemoteError> {
        let closed = wait_until_closed(self.pipe.stderr.clone());
        let written = timeout(RESPONSE_TIMEOUT, async {
            self.pipe.input.write_all(bytes).await?;
            self.pipe.input.flush().await
        });
        let reason = tokio::select! {
            biased;
            written = written => match written {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "the host stopped accepting data".to_owned(),
            },
            () = closed => "the connection closed while data was being sent".to_owned(),
        };
        Err(self.lost(&reason).await)
    }

    async fn receive(&mut self, limit: Duration) -> Result<Response, RemoteError> {
        match timeout(limit, frame::read(&mut self.pipe.output)).await {
            Ok(Ok(Some(response))) => Ok(response),
            Ok(Ok(None)) => Err(self.lost("the executor exited").await),
            Ok(Err(error)) => Err(self.lost(&error.to_string()).await),
            Err(_) => {
                let reason = format!("no response within {} s", limit.as_secs());
                Err(self.lost(&reason).await)
            }
        }
    }

    /// Builds the connection-lost error, including the remote end's last output, which may still be
    /// in transit.
    async fn lost(&mut self, reason: &str) -> RemoteError {
        let exited = self.pipe.stderr.wait_for(|stderr| stderr.status.is_some());
        // It is fine if no exit status arrives.
        let _ = timeout(Duration::from_millis(200), exited).await;
        let stderr = self.pipe.stderr.borrow().text();
        let message = match stderr.as_str() {
            "" => format!("lost the connection to {}: {reason}", self.name),
            stderr => format!("lost the connection to {}: {reason}: {stderr}", self.name),
        };
        let hint = "the operation in progress may or may not have completed; run again, which checks \
             the host's state first";
        RemoteError::Unreachable { message, hint: Some(hint.to_owned()) }
    }

    fn send_error(&self, error: &FrameError) -> RemoteError {
        let message = format!("cannot send to {}: {error}", self.name);
        RemoteError::Executor { message, hint: None }
    }

    fn unexpected_response(&self) -> RemoteError {
        RemoteError::Executor {
            message: format!("the executor on {} sent an unexpected response", self.name),
            hint: None,
        }
    }

    async fn read_all(
        &mut self,
        reads: Vec<Read>,
    ) -> Result<Vec<Result<ReadResult, HostError>>, RemoteError> {
        if reads.is_empty() {
            return Ok(Vec::new());
        }
        match self.round_trip(&[Request::Read(reads)]).await?.pop() {
            Some(Response::Read(results)) => Ok(results),
            _ => Err(self.unexpected_response()),
        }
    }

    async fn change_and_read_all(
        &mut self,
        changes: Vec<Change>,
        reads: Vec<Read>,
    ) -> Result<ChangedAndRead, RemoteError> {
        if reads.is_empty()
            || size(&reads) > PIPELINED_BYTES_MAX
            || size(&changes) > HOST_FRAME_BYTES_MAX - FRAME_MARGIN_BYTES
            || changes.iter().any(upload::is_sent_in_parts)
        {
            return Ok((self.change_all(changes).await?, self.read_all(reads).await?));
        }
        let responses = self.round_trip(&[Request::Change(changes), Request::Read(reads)]).await?;
        match <[Response; 2]>::try_from(responses) {
            Ok([Response::Changed(changed), Response::Read(read)]) => Ok((changed, read)),
            _ => Err(self.unexpected_response()),
        }
    }

    async fn change_all(
        &mut self,
        changes: Vec<Change>,
    ) -> Result<Vec<Result<ChangeResult, HostError>>, RemoteError> {
        let mut results = Vec::with_capacity(changes.len());
        for group in upload::group_changes(changes) {
            let all_applied = match group {
                ChangeGroup::Batch(changes) => self.send_batches(changes, &mut results).await?,
                ChangeGroup::Upload(upload) => {
                    let result = self.upload(upload).await?;
                    let succeeded = result.is_ok();
                    results.push(result);
                    succeeded
                }
            };
            if !all_applied {
                break;
            }
        }
        Ok(results)
    }

    /// Uploads, in parts, a file that is too large for one message, and then moves it into place
    /// atomically.
    async fn upload(
        &mut self,
        upload: Upload,
    ) -> Result<Result<ChangeResult, HostError>, RemoteError> {
        let parts = match upload.parts().await {
            Ok(parts) => parts,
            Err(error) => return Ok(Err(error)),
        };
        self.start_request()?;
        let sent = self.parts(parts).await;
        self.lost = sent.as_ref().err().cloned();
        if let Err(error) = sent? {
            return Ok(Err(error));
        }
        let mut results = Vec::new();
        self.send_batches(upload.finish(), &mut results).await?;
        Ok(results.into_iter().collect::<Result<Vec<_>, _>>().map(|_| ChangeResult::Ok))
    }

    /// Sends changes that each fit in a message. Returns whether all were applied.
    async fn send_batches(
        &mut self,
        changes: Vec<Change>,
        results: &mut Vec<Result<ChangeResult, HostError>>,
    ) -> Result<bool, RemoteError> {
        for batch in batches(changes) {
            if let Err(error) = check_fits_in_frame(&batch) {
                results.push(Err(error));
                return Ok(false);
            }
            let Some(Response::Changed(change_results)) =
                self.round_trip(&[Request::Change(batch)]).await?.pop()
            else {
                return Err(self.unexpected_response());
            };
            let all_applied = change_results.iter().all(Result::is_ok);
            results.extend(change_results);
            if !all_applied {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl Session for FrameSession {
    fn read(
        &mut self,
        reads: Vec<Read>,
    ) -> BoxFuture<'_, Result<Vec<Result<ReadResult, HostError>>, RemoteError>> {
        self.read_all(reads).boxed()
    }

    fn change(
        &mut self,
        changes: Vec<Change>,
    ) -> BoxFuture<'_, Result<Vec<Result<ChangeResult, HostError>>, RemoteError>> {
        self.change_all(changes).boxed()
    }

    fn change_then_read(
        &mut self,
        changes: Vec<Change>,
        reads: Vec<Read>,
    ) -> BoxFuture<'_, Result<ChangedAndRead, RemoteError>> {
        self.change_and_read_all(changes, reads).boxed()
    }

    fn close(&mut self) -> BoxFuture<'_, ()> {
        let exited = async {
            // The executor exits at the end of its input, or has already exited. A local process
            // sees that end only when its pipe is dropped.
            let _ = self.pipe.input.shutdown().await;
            self.pipe.input = Box::new(tokio::io::sink());
            let _ = self.pipe.stderr.wait_for(|stderr| stderr.status.is_some()).await;
        };
        timeout(CLOSE_TIMEOUT, exited).map(drop).boxed()
    }

    fn report_uploads(&mut self, progress: Box<dyn Fn(Progress) + Send + Sync>) {
        self.on_upload = progress;
    }

    fn round_trips(&self) -> u64 {
        self.round_trips
    }
}

/// Returns the first message sent to an executor.
pub(crate) fn greeting() -> Request {
    Request::Hello { protocol: PROTOCOL_VERSION }
}

/// Groups changes, in order, into batches that fit in a frame. There is almost always just one
/// batch.
fn batches(changes: Vec<Change>) -> Vec<Vec<Change>> {
    let mut batches: Vec<Vec<Change>> = Vec::new();
    let mut remaining = 0;
    for change in changes {
        let size = size(&change);
        match batches.last_mut() {
            Some(batch) if size <= remaining => {
                batch.push(change);
                remaining -= size;
            }
            _ => {
                batches.push(vec![change]);
                remaining = (HOST_FRAME_BYTES_MAX - FRAME_MARGIN_BYTES).saturating_sub(size);
            }
        }
    }
    batches
}

fn size(value: &impl serde::Serialize) -> usize {
    postcard::serialized_size(value).unwrap_or(usize::MAX)
}

/// Returns whether `response` has a result for each read, or for each change up to a failure.
fn is_complete(request: &Request, response: &Response) -> bool {
    match (request, response) {
        (Request::Read(reads), Response::Read(results)) => results.len() == reads.len(),
        (Request::Change(changes), Response::Changed(results)) => {
            results.len() == changes.len()
                || (results.len() < changes.len() && results.iter().any(Result::is_err))
        }
        _ => false,
    }
}

/// Checks that a batch fits in a frame. It can be too large only if it consists of one oversized
/// change.
fn check_fits_in_frame(batch: &[Change]) -> Result<(), HostError> {
    match batch {
        [only] if size(only) > HOST_FRAME_BYTES_MAX - FRAME_MARGIN_BYTES => {
            let path = match only {
                Change::PutFile { path, .. } => path.as_str(),
                _ => "a change",
            };
            let limit = HOST_FRAME_BYTES_MAX >> 20;
            let message = format!("cannot send {path}: it is larger than {limit} MiB");
            Err(HostError::new(HostErrorKind::TooLarge, message))
        }
        _ => Ok(()),
    }
}

fn response_timeout(request: &Request) -> Duration {
    let own_timeouts = match request {
        Request::Read(reads) => reads.iter().map(read_timeout).sum(),
        Request::Change(changes) => changes.iter().map(change_timeout).sum(),
        Request::Hello { .. } | Request::Part { .. } => Duration::ZERO,
    };
    RESPONSE_TIMEOUT + own_timeouts
}

fn command_timeout(spec: &CommandSpec) -> Duration {
    match spec.timeout_ms {
        0 => COMMAND_TIMEOUT,
        millis => Duration::from_millis(millis),
    }
}

fn read_timeout(read: &Read) -> Duration {
    match read {
        Read::Command(spec) => command_timeout(spec),
        Read::Http(request) => Duration::from_millis(request.timeout_ms),
        Read::TcpProbe { timeout_ms, .. }
        | Read::TcpText { timeout_ms, .. }
        | Read::Ready { timeout_ms, .. }
        | Read::K3sReady { timeout_ms, .. }
        | Read::Idle { timeout_ms } => Duration::from_millis(*timeout_ms),
        Read::Snapshot { .. }
        | Read::Kubernetes { .. }
        | Read::StorePage { .. }
        | Read::StoredSecrets(_)
        | Read::K3sPeerUrl { .. }
        | Read::Log(_) => STORE_TIMEOUT,
        _ => Duration::ZERO,
    }
}

fn change_timeout(change: &Change) -> Duration {
    match change {
        Change::Run(spec) => command_timeout(spec),
        Change::Http(request) if request.save.is_some() => DOWNLOAD_TIMEOUT,
        Change::Http(request) => Duration::from_millis(request.timeout_ms),
        Change::Service { timeout_ms, .. } => Duration::from_millis(*timeout_ms),
        Change::UnpackSnapshot { .. }
        | Change::BumpSnapshot { .. }
        | Change::SaveK3sSnapshot { .. }
        | Change::DeleteK3sSnapshot { .. }
        | Change::SetK3sPeerUrl { .. }
        | Change::MaintainStore { .. } => STORE_TIMEOUT,
        Change::Kubernetes { action, .. } => Duration::from_millis(action.wait_ms()),
        Change::Require(conditions) => {
            conditions.reads.iter().map(|(read, _)| read_timeout(read)).sum()
        }
        // The package lists may have to be updated between two attempts.
        Change::Packages { .. } => Duration::from_millis(3 * PACKAGES_TIMEOUT_MS),
        _ => Duration::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use k3sup_rs_protocol::FileContent;
    use k3sup_rs_protocol::layout::{Distribution, Layout, Role};

    use super::*;

    #[test]
    fn slow_store_work_is_not_taken_for_a_lost_connection() {
        let node = Layout::new(Distribution::K3s, Role::Server, None).k3s_node(Role::Server, "s1");
        let save = Change::SaveK3sSnapshot { node, base: "daily".to_owned() };
        assert_eq!(change_timeout(&save), STORE_TIMEOUT);
    }

    fn put(length: usize) -> Change {
        Change::PutFile {
            path: "/x".to_owned(),
            content: FileContent::Bytes(Bytes::from(vec![0; length])),
            mode: 0o600,
            owner: None,
            group: None,
            backup: false,
            validate: Vec::new(),
        }
    }

    #[test]
    fn changes_are_batched_up_to_the_frame_limit() {
        let third = HOST_FRAME_BYTES_MAX / 3;
        let sizes = |changes: Vec<Change>| -> Vec<usize> {
            batches(changes).iter().map(Vec::len).collect()
        };
        assert_eq!(sizes((0..100).map(|_| put(10)).collect()), [100]);
        assert_eq!(sizes((0..5).map(|_| put(third)).collect()), [2, 2, 1]);
        assert!(batches(Vec::new()).is_empty());
        for batch in batches((0..5).map(|_| put(third)).collect()) {
            assert!(frame::encode(&Request::Change(batch)).is_ok());
        }
        assert!(check_fits_in_frame(&[put(HOST_FRAME_BYTES_MAX)]).is_err());
    }
}
