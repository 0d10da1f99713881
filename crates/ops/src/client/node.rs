//! Requests about a host's node: its state, its store, its snapshots and its Kubernetes API.
//!
//! Where the distributions use different instructions for one question, the caller passes it in.

use std::net::IpAddr;

use bytes::Bytes;
use k3sup_rs_cluster::addresses::address_of_url;
use k3sup_rs_cluster::fence::{FENCE_PATH, LAST_RESTORE_PATH};
use k3sup_rs_cluster::restore::LogEnd;
use k3sup_rs_core::observed::Observed;
use k3sup_rs_node::node::identity;
use k3sup_rs_protocol::layout::K3sNode;
use k3sup_rs_protocol::snapshots::{ServerSnapshotStatus, SnapshotView};
use k3sup_rs_protocol::view::{CertificateView, ClusterView, DiskView};
use k3sup_rs_protocol::{
    ApiAction, ApiAnswer, ApiBody, ApiError, ApiQuery, ApiRequest, ApiVerb, Change, ChangeResult,
    HostError, HostErrorKind, KubernetesApi, MeasureRequest, MeasureResult, Read, ReadResult,
    StoreEndpoint, StorePage, StoreStatus, StoredSecrets,
};
use k3sup_rs_safeguards::NodeLocation;

use super::system::file_read;
use super::{ClientResult, ErrorCause, HostClient, NewSnapshot};

/// The state of a server from which a restore plans its next step.
pub(crate) struct ServerObservation {
    /// The content of the fence file.
    pub(crate) fence: Option<Bytes>,
    /// The content of the record of the last restore.
    pub(crate) last_restore: Option<Bytes>,
    pub(crate) disk: Option<DiskView>,
    /// Whether `disk` is `None` only because the identity of a built-in node is damaged.
    pub(crate) has_damaged_identity: bool,
    pub(crate) view: Observed<Option<ClusterView>>,
    pub(crate) is_running: bool,
    /// The entries of `server` and `server/db`, relative to the data directory.
    pub(crate) paths: Vec<String>,
}

impl HostClient<'_> {
    /// Returns the cluster as the node sees it, or `None` if the node does not respond.
    pub(crate) async fn cluster_view(&mut self, read: Read) -> ClientResult<Option<ClusterView>> {
        expect_reply!(self, self.read(read).await?, ReadResult::Cluster(view) => view.map(|it| *it))
    }

    /// Returns the state of the node's data directory, or `None` if it has no data.
    pub(crate) async fn disk(&mut self, node: &NodeLocation) -> ClientResult<Option<DiskView>> {
        expect_reply!(self, self.read(node.disk_read()).await?, ReadResult::Disk(disk) => disk)
    }

    /// Returns the address that the K3s member in `store_dir` has recorded for itself.
    pub(crate) async fn k3s_peer_address(
        &mut self,
        store_dir: String,
    ) -> ClientResult<Option<IpAddr>> {
        let reply = self.read(Read::K3sPeerUrl { store_dir }).await?;
        let url = expect_reply!(self, reply, ReadResult::PeerUrl(url) => url)?;
        Ok(url.as_deref().and_then(address_of_url))
    }

    /// Returns the end of the server's Raft log, if it has one.
    pub(crate) async fn log_end(&mut self, node: &NodeLocation) -> ClientResult<Option<LogEnd>> {
        expect_reply!(self, self.read(node.log_end_read()).await?, ReadResult::LogEnd(end) => end)
    }

    pub(crate) async fn wait_until_ready(
        &mut self,
        node: &NodeLocation,
        timeout_ms: u64,
    ) -> ClientResult<()> {
        let reply = self.read(node.ready_read(timeout_ms)).await?;
        let readiness = expect_reply!(self, reply, ReadResult::Ready(readiness) => readiness)?;
        readiness.map_err(|reason| self.error(ErrorCause::NodeNotReady { reason }))
    }

    /// Observes a server in one round trip.
    pub(crate) async fn observe_server(
        &mut self,
        node: &NodeLocation,
    ) -> ClientResult<ServerObservation> {
        let data_path = |path: &str| format!("{}/{path}", node.layout.data_dir);
        let reads = vec![
            file_read(data_path(FENCE_PATH)),
            file_read(data_path(LAST_RESTORE_PATH)),
            node.disk_read(),
            node.cluster_read(),
            Read::Service { name: node.layout.service.clone() },
            Read::Directory { path: data_path("server") },
            Read::Directory { path: data_path("server/db") },
        ];
        let count = reads.len();
        let mut replies = self.session().read(reads).await;
        // A node that hangs, or whose certificates are damaged, must not prevent a restore.
        let mut view_error = None;
        if let Ok([_, _, _, view @ Err(_), ..]) = replies.as_deref_mut() {
            view_error = std::mem::replace(view, Ok(ReadResult::Cluster(None))).err();
        }
        let mut has_damaged_identity = false;
        if let (Ok([_, _, disk @ Err(_), ..]), None) = (replies.as_deref_mut(), &node.k3s) {
            let content = self.read_file(data_path("server/db/etcd/identity.json")).await;
            if content.is_ok_and(|content| identity::is_damaged(content.as_deref())) {
                (*disk, has_damaged_identity) = (Ok(ReadResult::Disk(None)), true);
            }
        }
        if let Ok([_, _, Err(disk), ..]) = replies.as_deref_mut() {
            let store = data_path("server/db/etcd");
            disk.hint.get_or_insert(format!(
                "to continue without this server's data, rename {store} on it and run the command again"
            ));
        }
        let mut replies = self.check_replies(count, replies)?;
        let [
            ReadResult::File(fence),
            ReadResult::File(last_restore),
            ReadResult::Disk(disk),
            ReadResult::Cluster(view),
            ReadResult::Service(service),
            ReadResult::Names(in_server),
            ReadResult::Names(in_db),
        ] = replies.as_mut_slice()
        else {
            return Err(self.error(ErrorCause::UnexpectedReply));
        };
        let in_server = in_server.iter().flatten().map(|name| format!("server/{name}"));
        let in_db = in_db.iter().flatten().map(|name| format!("server/db/{name}"));
        Ok(ServerObservation {
            fence: fence.take(),
            last_restore: last_restore.take(),
            disk: disk.take(),
            has_damaged_identity,
            view: Observed::read(
                "its node's view of the cluster",
                view_error.map_or_else(|| Ok(view.take().map(|view| *view)), Err),
            ),
            is_running: service.active || service.starting,
            paths: in_server.chain(in_db).collect(),
        })
    }

    /// Returns the lines of the node's log that can explain a failure.
    pub(crate) async fn node_log(&mut self, request: MeasureRequest) -> ClientResult<String> {
        let reply = self.read(Read::Measure(request)).await?;
        expect_reply!(self, reply, ReadResult::Measured(MeasureResult::Log(log)) => log)
    }

    pub(crate) async fn certificates(
        &mut self,
        data_dir: String,
    ) -> ClientResult<Vec<CertificateView>> {
        let reply = self.read(Read::Measure(MeasureRequest::Certificates { data_dir })).await?;
        expect_reply!(self, reply, ReadResult::Measured(MeasureResult::Certificates(all)) => all)
    }

    pub(crate) async fn store_status(
        &mut self,
        endpoint: StoreEndpoint,
    ) -> ClientResult<StoreStatus> {
        let reply = self.read(Read::Measure(MeasureRequest::Store(endpoint))).await?;
        expect_reply!(self, reply, ReadResult::Measured(MeasureResult::Store(status)) => status)
    }

    /// Returns the form in which the server's datastore holds the Secrets.
    pub(crate) async fn stored_secrets(
        &mut self,
        endpoint: StoreEndpoint,
    ) -> ClientResult<StoredSecrets> {
        let reply = self.read(Read::StoredSecrets(endpoint)).await?;
        expect_reply!(self, reply, ReadResult::StoredSecrets(it) => it)
    }

    /// Returns a revision, and the hash of the member's data at that revision.
    pub(crate) async fn store_hash(&mut self, read: Read) -> ClientResult<(i64, u32)> {
        let reply = self.read(read).await?;
        expect_reply!(self, reply, ReadResult::StoreHash(revision, hash) => (revision, hash))
    }

    /// Returns the keys from `start` on at `revision`; 0 is the newest one.
    pub(crate) async fn store_page(
        &mut self,
        endpoint: StoreEndpoint,
        start: Bytes,
        revision: i64,
    ) -> ClientResult<StorePage> {
        let reply = self.read(Read::StorePage { endpoint, start, revision }).await?;
        expect_reply!(self, reply, ReadResult::StorePage(page) => page)
    }

    /// Lists the snapshots in `dir`, with their records in the directory `metadata`.
    pub(crate) async fn list_snapshots(
        &mut self,
        dir: String,
        metadata: String,
    ) -> ClientResult<Vec<SnapshotView>> {
        let reply = self.read(Read::Snapshots { dir, metadata }).await?;
        expect_reply!(self, reply, ReadResult::Snapshots(views) => views)
    }

    /// Reads a snapshot in full on the host. Returns `None` if it does not exist.
    pub(crate) async fn verify_snapshot(
        &mut self,
        path: String,
    ) -> ClientResult<Option<SnapshotView>> {
        let reply = self.read(Read::Snapshot { path }).await?;
        expect_reply!(self, reply, ReadResult::Snapshot(view) => view.map(|view| *view))
    }

    pub(crate) async fn save_snapshot(
        &mut self,
        request: Vec<Change>,
    ) -> ClientResult<NewSnapshot> {
        let reply = self.change_all(request).await.map_err(|mut error| {
            // The executor's hint for a missing program is meant for the author of a playbook.
            if let ErrorCause::Instruction(HostError {
                kind: HostErrorKind::NotFound, hint, ..
            }) = &mut error.cause
            {
                *hint = Some("if the server is not installed yet, run `k3sup-rs up`".to_owned());
            }
            error
        })?;
        NewSnapshot::from_response(reply).map_err(|cause| self.error(cause))
    }

    /// Returns the newest snapshots of a K3s server, or `None` if it has no etcd member.
    pub(crate) async fn k3s_snapshot_status(
        &mut self,
        node: K3sNode,
    ) -> ClientResult<Option<Box<ServerSnapshotStatus>>> {
        let reply = self.read(Read::Measure(MeasureRequest::K3sSnapshots(node))).await?;
        expect_reply!(self, reply, ReadResult::Measured(MeasureResult::Snapshots(status)) => status)
    }

    /// Sends a request to the Kubernetes API. The inner result is the API server's response.
    pub(crate) async fn send_to_api(
        &mut self,
        api: KubernetesApi,
        request: ApiRequest,
    ) -> ClientResult<Result<ApiBody, ApiError>> {
        if request.verb == ApiVerb::Get {
            let query = ApiQuery::Get(request.path);
            let reply = self.read(Read::Kubernetes { api, query }).await?;
            expect_reply!(self, reply, ReadResult::Kubernetes(ApiAnswer::Response(it)) => it)
        } else {
            let action = ApiAction::Send(request);
            let reply = self.change_all(vec![Change::Kubernetes { api, action }]).await?;
            expect_reply!(self, reply, Some(ChangeResult::Kubernetes(ApiAnswer::Response(it))) => it)
        }
    }
}
