//! The Maintenance service.

use std::fs::File;
use std::io;

use bytes::{Bytes, BytesMut};
use futures::stream::{self, BoxStream, StreamExt};
use pb::alarm_request::AlarmAction;
use prometheus::{Histogram, HistogramTimer};
use sha2::{Digest, Sha256};
use tokio::io::AsyncReadExt;
use tonic::{Code, Request, Response, Status};

use super::convert::{alarm_kind, alarm_member, alarm_type};
use super::downgrade::cluster_version;
use super::errors::ApiError;
use super::member::{Member, ServedBy};
use super::metrics::Rpc;
use super::pb::etcdserverpb as pb;
use super::{ETCD_API_VERSION, SNAPSHOT_VERSION};
use crate::store::mvcc::KeyHash;
use crate::store::types::{AlarmKind, Command, MemberId, Reply};

/// The number of snapshot bytes per message.
const SNAPSHOT_CHUNK_BYTES: usize = 128 * 1024;

/// etcd's tools recognize a snapshot with a trailing checksum by its size: a multiple of this value
/// plus the checksum (etcd `etcdutl/snapshot/v3_snapshot.go`, `hasChecksum`).
const SNAPSHOT_ALIGN_BYTES: u64 = 512;

/// The Maintenance service of a member.
#[derive(Clone)]
pub(crate) struct MaintenanceService(pub(crate) Member);

impl MaintenanceService {
    async fn status(
        &self,
        request: Request<pb::StatusRequest>,
    ) -> Result<pb::StatusResponse, ApiError> {
        self.0.admit(request.metadata(), ServedBy::All)?;
        self.0.permit_authenticated(self.0.caller(&request).await?.as_ref())?;
        let status = self.0.status.borrow().clone();
        let size = self.0.size();
        let no_leader = status.leader.is_none().then(|| ApiError::NO_LEADER.1.to_owned());
        let alarms = self.0.state.alarms();
        // Match Go's formatting of the message, including the trailing space.
        let alarms = alarms.iter().map(|(member, kind)| {
            format!("memberID:{member} alarm:{} ", alarm_type(*kind).as_str_name())
        });
        Ok(pb::StatusResponse {
            header: Some(self.0.current_header()),
            version: ETCD_API_VERSION.to_owned(),
            db_size: saturating_i64(size.total),
            leader: status.leader.unwrap_or(0),
            raft_index: status.committed_index,
            raft_term: status.term,
            raft_applied_index: status.applied_index,
            errors: no_leader.into_iter().chain(alarms).collect(),
            db_size_in_use: saturating_i64(size.in_use),
            is_learner: status.is_learner(),
            storage_version: cluster_version(),
            db_size_quota: saturating_i64(self.0.settings.quota_bytes),
            downgrade_info: Some(self.0.downgrade_info()),
        })
    }

    async fn alarm(
        &self,
        request: Request<pb::AlarmRequest>,
    ) -> Result<pb::AlarmResponse, ApiError> {
        self.0.admit(request.metadata(), ServedBy::Voters)?;
        let caller = self.0.caller(&request).await?;
        let request = request.into_inner();
        match request.action() {
            AlarmAction::Get => self.0.permit_authenticated(caller.as_ref())?,
            _ => self.0.permit_root(caller.as_ref())?,
        }
        let kind = alarm_kind(request.alarm());
        let alarms = match (request.action(), kind) {
            (AlarmAction::Get, kind) => {
                self.0.barrier().await?;
                let active = self.0.state.alarms().into_iter();
                active.filter(|(_, active)| kind.is_none_or(|kind| kind == *active)).collect()
            }
            (AlarmAction::Activate | AlarmAction::Deactivate, None) => Vec::new(),
            (action, Some(kind)) => self.set_alarm(action, request.member_id, kind).await?,
        };
        Ok(pb::AlarmResponse {
            header: Some(self.0.current_header()),
            alarms: alarms.into_iter().map(alarm_member).collect(),
        })
    }

    /// Raises or clears an alarm and returns it. Returns an empty list when clearing an inactive
    /// alarm.
    async fn set_alarm(
        &self,
        action: AlarmAction,
        member: MemberId,
        kind: AlarmKind,
    ) -> Result<Vec<(MemberId, AlarmKind)>, ApiError> {
        let active = action == AlarmAction::Activate;
        let was_active = self.0.state.alarms().contains(&(member, kind));
        let Reply::Alarms(_) = self.0.propose(Command::Alarm { active, member, kind }).await?
        else {
            return Err(ApiError::MISMATCH);
        };
        Ok(if active || was_active { vec![(member, kind)] } else { Vec::new() })
    }

    async fn defragment(
        &self,
        request: Request<pb::DefragmentRequest>,
    ) -> Result<pb::DefragmentResponse, Status> {
        self.0.admit(request.metadata(), ServedBy::Voters)?;
        self.0.permit_root(self.0.caller(&request).await?.as_ref())?;
        let _in_progress = self.0.metrics.requests.start_defragment();
        self.0.disk.defragment().await.map_err(|error| disk_error("defragment", &error))?;
        // etcd sends no header here or for a leader transfer.
        Ok(pb::DefragmentResponse { header: None })
    }

    /// Computes the hash of the keys up to `revision`, or up to the latest revision if it is 0.
    /// Runs on a blocking thread, because it scans the whole history.
    async fn compute_hash<T>(
        &self,
        request: Request<T>,
        revision: i64,
        seconds: &Histogram,
    ) -> Result<KeyHash, ApiError> {
        self.0.admit(request.metadata(), ServedBy::Voters)?;
        self.0.permit_root(self.0.caller(&request).await?.as_ref())?;
        let state = self.0.state.clone();
        let timer = seconds.start_timer();
        let hash = tokio::task::spawn_blocking(move || state.hash_kv(revision)).await;
        drop(timer);
        // The task can be cancelled only by runtime shutdown.
        Ok(hash.map_err(|_| ApiError::STOPPED)??)
    }

    async fn hash(&self, request: Request<pb::HashRequest>) -> Result<pb::HashResponse, ApiError> {
        let KeyHash { hash, revision, .. } =
            self.compute_hash(request, 0, &self.0.metrics.requests.hash_seconds).await?;
        Ok(pb::HashResponse { header: Some(self.0.header(revision)), hash })
    }

    async fn hash_kv(
        &self,
        request: Request<pb::HashKvRequest>,
    ) -> Result<pb::HashKvResponse, ApiError> {
        let revision = request.get_ref().revision;
        let seconds = &self.0.metrics.requests.hash_revision_seconds;
        let hash = self.compute_hash(request, revision, seconds).await?;
        Ok(pb::HashKvResponse {
            header: Some(self.0.current_header()),
            hash: hash.hash,
            compact_revision: hash.compact_revision,
            hash_revision: hash.revision,
        })
    }

    async fn snapshot(
        &self,
        request: Request<pb::SnapshotRequest>,
    ) -> Result<SnapshotStreamer, Status> {
        self.0.admit(request.metadata(), ServedBy::All)?;
        self.0.permit_root(self.0.caller(&request).await?.as_ref())?;
        let timer = self.0.metrics.requests.snapshot_seconds.start_timer();
        let file = self.0.disk.snapshot().await;
        let file = file.map_err(|error| disk_error("take a snapshot", &error))?;
        let streamer = SnapshotStreamer::new(self.0.clone(), file, timer);
        streamer.map_err(|error| disk_error("read the snapshot", &error))
    }

    async fn move_leader(
        &self,
        request: Request<pb::MoveLeaderRequest>,
    ) -> Result<pb::MoveLeaderResponse, ApiError> {
        self.0.admit(request.metadata(), ServedBy::Voters)?;
        self.0.permit_root(self.0.caller(&request).await?.as_ref())?;
        let target = request.into_inner().target_id;
        {
            let status = self.0.status.borrow();
            if !status.is_leader() {
                return Err(ApiError::NOT_LEADER);
            }
            if !status.voters.contains(&target) {
                return Err(ApiError::BAD_TRANSFEREE);
            }
        }
        self.0.consensus.transfer_leader(Some(target)).await?;
        Ok(pb::MoveLeaderResponse { header: None })
    }
}

/// Logs a local disk error and converts it to a status.
fn disk_error(action: &str, error: &io::Error) -> Status {
    tracing::error!(%error, "cannot {action}");
    Status::internal(format!("etcdserver: cannot {action}: {error}"))
}

fn saturating_i64(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// The state of a snapshot stream, which sends the file, zero padding, and then the SHA-256 of
/// both.
struct SnapshotStreamer {
    member: Member,
    file: tokio::fs::File,
    /// The number of file bytes left to send.
    remaining_bytes: u64,
    /// The number of padding bytes that follow the file.
    padding: u64,
    hash: Sha256,
    finished: bool,
    /// Records the duration of the stream when dropped.
    _timer: HistogramTimer,
}

impl SnapshotStreamer {
    fn new(member: Member, file: File, timer: HistogramTimer) -> io::Result<Self> {
        let remaining_bytes = file.metadata()?.len();
        let padding = remaining_bytes.next_multiple_of(SNAPSHOT_ALIGN_BYTES) - remaining_bytes;
        let file = tokio::fs::File::from_std(file);
        let hash = Sha256::new();
        Ok(Self { member, file, remaining_bytes, padding, hash, finished: false, _timer: timer })
    }

    /// Returns the next chunk of the body, or `None` at its end.
    async fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        if self.remaining_bytes > 0 {
            let mut buffer = BytesMut::with_capacity(SNAPSHOT_CHUNK_BYTES);
            let read = (&mut self.file).take(self.remaining_bytes).read_buf(&mut buffer).await?;
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.remaining_bytes =
                self.remaining_bytes.saturating_sub(u64::try_from(read).unwrap_or(u64::MAX));
            return Ok(Some(buffer.freeze()));
        }
        let padding = usize::try_from(std::mem::take(&mut self.padding)).unwrap_or(0);
        Ok((padding > 0).then(|| Bytes::from(vec![0; padding])))
    }

    async fn next(&mut self) -> Option<Result<pb::SnapshotResponse, Status>> {
        if self.finished {
            return None;
        }
        let blob = match self.next_chunk().await {
            Ok(Some(chunk)) => {
                self.hash.update(&chunk);
                chunk
            }
            Ok(None) => {
                self.finished = true;
                self.member.metrics.handled(Rpc::Snapshot, Code::Ok);
                Bytes::copy_from_slice(&self.hash.finalize_reset())
            }
            Err(error) => {
                self.finished = true;
                self.member.metrics.handled(Rpc::Snapshot, Code::Internal);
                return Some(Err(disk_error("read the snapshot", &error)));
            }
        };
        self.member.metrics.message_sent(Rpc::Snapshot);
        Some(Ok(pb::SnapshotResponse {
            header: None,
            remaining_bytes: self.remaining_bytes + self.padding,
            blob,
            version: SNAPSHOT_VERSION.to_owned(),
        }))
    }
}

#[tonic::async_trait]
impl pb::maintenance_server::Maintenance for MaintenanceService {
    async fn alarm(
        &self,
        request: Request<pb::AlarmRequest>,
    ) -> Result<Response<pb::AlarmResponse>, Status> {
        self.0.respond(Rpc::Alarm, self.alarm(request).await)
    }

    async fn status(
        &self,
        request: Request<pb::StatusRequest>,
    ) -> Result<Response<pb::StatusResponse>, Status> {
        self.0.respond(Rpc::Status, self.status(request).await)
    }

    async fn defragment(
        &self,
        request: Request<pb::DefragmentRequest>,
    ) -> Result<Response<pb::DefragmentResponse>, Status> {
        self.0.respond(Rpc::Defragment, self.defragment(request).await)
    }

    async fn hash(
        &self,
        request: Request<pb::HashRequest>,
    ) -> Result<Response<pb::HashResponse>, Status> {
        self.0.respond(Rpc::Hash, self.hash(request).await)
    }

    async fn hash_kv(
        &self,
        request: Request<pb::HashKvRequest>,
    ) -> Result<Response<pb::HashKvResponse>, Status> {
        self.0.respond(Rpc::HashKv, self.hash_kv(request).await)
    }

    type SnapshotStream = BoxStream<'static, Result<pb::SnapshotResponse, Status>>;

    async fn snapshot(
        &self,
        request: Request<pb::SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        let streamer = self.snapshot(request).await.inspect_err(|status| {
            self.0.metrics.handled(Rpc::Snapshot, status.code());
        })?;
        let messages = stream::unfold(streamer, |mut streamer| async move {
            streamer.next().await.map(|message| (message, streamer))
        });
        Ok(Response::new(messages.boxed()))
    }

    async fn downgrade(
        &self,
        request: Request<pb::DowngradeRequest>,
    ) -> Result<Response<pb::DowngradeResponse>, Status> {
        self.0.respond(Rpc::Downgrade, self.0.downgrade(request).await)
    }

    async fn move_leader(
        &self,
        request: Request<pb::MoveLeaderRequest>,
    ) -> Result<Response<pb::MoveLeaderResponse>, Status> {
        self.0.respond(Rpc::MoveLeader, self.move_leader(request).await)
    }
}
