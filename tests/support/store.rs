//! A blocking client of the etcd API.

use std::collections::BTreeMap;
use std::time::Duration;

use k3sup_rs_store::rpc::client::{Client, TlsFiles, connect};
use k3sup_rs_store::rpc::pb::etcdserverpb::alarm_request::AlarmAction;
use k3sup_rs_store::rpc::pb::etcdserverpb::{
    AlarmRequest, AlarmType, DeleteRangeRequest, HashKvRequest, Member, MemberAddRequest,
    MemberListRequest, MemberRemoveRequest, MoveLeaderRequest, PutRequest, RangeRequest,
    SnapshotRequest, StatusRequest, StatusResponse,
};
use tonic::Status;

use super::{Lab, wait_for};

/// The timeout of a call. It is well above the member's own timeout of 7 s, so that tests see the
/// member's response.
const CALL_LIMIT: Duration = Duration::from_secs(120);

/// Keys with their values and `mod_revision`s.
pub type Pairs = BTreeMap<String, (String, i64)>;

/// The number of [transient](is_transient) errors that are tolerated where no call should fail.
pub const MAX_TRANSIENT_ERRORS: usize = 3;

/// Returns whether an error message indicates only an election or an overloaded machine.
pub fn is_transient(message: &str) -> bool {
    // The last one is a TLS handshake that exceeded the client's timeout for one endpoint.
    const TRANSIENT: [&str; 4] = [
        "etcdserver: request timed out",
        "etcdserver: leader changed",
        "etcdserver: no leader",
        "deadline has elapsed",
    ];
    TRANSIENT.iter().any(|words| message.contains(words))
}

/// Retries `call` until it succeeds. Panics on an error that is not [transient](is_transient).
#[track_caller]
pub fn retry_transient<T>(what: &str, call: impl Fn() -> Result<T, Status>) -> T {
    wait_for(what, || {
        let answer = call();
        let refused = answer.as_ref().err().filter(|refused| !is_transient(refused.message()));
        assert!(refused.is_none(), "{what}: {refused:?}");
        answer.ok()
    })
}

/// A blocking client of a set of endpoints.
pub struct Store {
    runtime: tokio::runtime::Runtime,
    client: Client,
}

impl Store {
    /// Connects to the servers with these numbers, using the lab's client bundle.
    pub fn of(lab: &Lab, servers: &[usize]) -> Self {
        Self::at(lab, &lab.endpoints(servers))
    }

    /// Connects to these endpoints, using the lab's client bundle.
    pub fn at(lab: &Lab, endpoints: &[String]) -> Self {
        Self::with(endpoints, &lab.tls())
    }

    /// Connects to these endpoints with the given credentials.
    pub fn with(endpoints: &[String], tls: &TlsFiles) -> Self {
        Self::connected(endpoints, Some(tls))
    }

    /// Connects to these endpoints without TLS.
    pub fn plain(endpoints: &[String]) -> Self {
        Self::connected(endpoints, None)
    }

    fn connected(endpoints: &[String], tls: Option<&TlsFiles>) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime");
        let client = runtime.block_on(async { connect(endpoints, tls) }).expect("a client");
        Self { runtime, client }
    }

    fn call<T>(&self, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        self.runtime.block_on(async {
            tokio::time::timeout(CALL_LIMIT, call)
                .await
                .unwrap_or_else(|_| Err(Status::deadline_exceeded("the test client timed out")))
        })
    }

    /// Writes a key and returns the new revision.
    pub fn put(&self, key: &str, value: &str) -> Result<i64, Status> {
        let request = PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..PutRequest::default()
        };
        let mut kv = self.client.kv.clone();
        let response = self.call(async move { kv.put(request).await })?.into_inner();
        Ok(response.header.map_or(0, |header| header.revision))
    }

    /// Deletes a key and returns the number of deleted keys.
    pub fn delete(&self, key: &str) -> Result<i64, Status> {
        let request =
            DeleteRangeRequest { key: key.to_owned().into(), ..DeleteRangeRequest::default() };
        let mut kv = self.client.kv.clone();
        Ok(self.call(async move { kv.delete_range(request).await })?.into_inner().deleted)
    }

    /// Reads a key. A `serializable` read is served from the member's local state.
    pub fn get(&self, key: &str, serializable: bool) -> Result<Option<String>, Status> {
        let request =
            RangeRequest { key: key.to_owned().into(), serializable, ..RangeRequest::default() };
        let mut kv = self.client.kv.clone();
        let response = self.call(async move { kv.range(request).await })?.into_inner();
        let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
        Ok(response.kvs.first().map(|kv| text(&kv.value)))
    }

    /// Returns the current revision, using a linearizable read.
    pub fn revision(&self) -> Result<i64, Status> {
        let request = RangeRequest { key: "revision".into(), ..RangeRequest::default() };
        let mut kv = self.client.kv.clone();
        let response = self.call(async move { kv.range(request).await })?.into_inner();
        Ok(response.header.map_or(0, |header| header.revision))
    }

    /// Returns the current revision and all keys, using a linearizable read.
    pub fn all(&self) -> Result<(i64, Pairs), Status> {
        let request = RangeRequest {
            key: b"\0".as_slice().into(),
            range_end: b"\0".as_slice().into(),
            ..RangeRequest::default()
        };
        let mut kv = self.client.kv.clone();
        let response = self.call(async move { kv.range(request).await })?.into_inner();
        let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
        let pairs =
            response.kvs.iter().map(|kv| (text(&kv.key), (text(&kv.value), kv.mod_revision)));
        Ok((response.header.map_or(0, |header| header.revision), pairs.collect()))
    }

    /// Returns the hash of the member's store at `revision`, once the member has caught up.
    pub fn hash(&self, revision: i64) -> Result<u32, Status> {
        self.revision()?;
        let mut maintenance = self.client.maintenance.clone();
        let request = HashKvRequest { revision };
        Ok(self.call(async move { maintenance.hash_kv(request).await })?.into_inner().hash)
    }

    /// Raises the NOSPACE alarm of a member.
    pub fn raise_nospace(&self, member_id: u64) -> Result<(), Status> {
        let mut maintenance = self.client.maintenance.clone();
        let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Nospace.into());
        let request = AlarmRequest { action, member_id, alarm };
        self.call(async move { maintenance.alarm(request).await }).map(drop)
    }

    /// Clears all NOSPACE alarms.
    pub fn disarm(&self) -> Result<(), Status> {
        let mut maintenance = self.client.maintenance.clone();
        self.call(async move {
            let request = |action: AlarmAction, member_id| AlarmRequest {
                action: action.into(),
                member_id,
                alarm: AlarmType::Nospace.into(),
            };
            let alarms = maintenance.alarm(request(AlarmAction::Get, 0)).await?.into_inner().alarms;
            for alarm in alarms {
                maintenance.alarm(request(AlarmAction::Deactivate, alarm.member_id)).await?;
            }
            Ok(())
        })
    }

    /// Returns a snapshot, as `etcdctl snapshot save` would store it.
    pub fn snapshot(&self) -> Result<Vec<u8>, Status> {
        let mut maintenance = self.client.maintenance.clone();
        self.call(async move {
            let request = SnapshotRequest::default();
            let mut parts = maintenance.snapshot(request).await?.into_inner();
            let mut bytes = Vec::new();
            while let Some(part) = parts.message().await? {
                bytes.extend_from_slice(&part.blob);
            }
            Ok(bytes)
        })
    }

    /// Adds a voter with this peer URL, and returns its ID.
    pub fn member_add(&self, peer_url: &str) -> Result<u64, Status> {
        let mut cluster = self.client.cluster.clone();
        let request = MemberAddRequest { peer_ur_ls: vec![peer_url.to_owned()], is_learner: false };
        let response = self.call(async move { cluster.member_add(request).await })?.into_inner();
        Ok(response.member.map_or(0, |member| member.id))
    }

    /// Removes a member.
    pub fn member_remove(&self, id: u64) -> Result<(), Status> {
        let mut cluster = self.client.cluster.clone();
        let request = MemberRemoveRequest { id };
        self.call(async move { cluster.member_remove(request).await }).map(drop)
    }

    /// Returns the status of the member that responds.
    pub fn status(&self) -> Result<StatusResponse, Status> {
        let mut maintenance = self.client.maintenance.clone();
        Ok(self.call(async move { maintenance.status(StatusRequest {}).await })?.into_inner())
    }

    /// Asks the leader, which must be the only endpoint, to hand over to another member.
    pub fn move_leader(&self, target_id: u64) -> Result<(), Status> {
        let mut maintenance = self.client.maintenance.clone();
        let request = MoveLeaderRequest { target_id };
        self.call(async move { maintenance.move_leader(request).await }).map(drop)
    }

    /// Returns the cluster ID and the members, from the local state of the member that responds.
    pub fn members(&self) -> Result<(u64, Vec<Member>), Status> {
        let mut cluster = self.client.cluster.clone();
        let request = MemberListRequest { linearizable: false };
        let response = self.call(async move { cluster.member_list(request).await })?.into_inner();
        Ok((response.header.map_or(0, |header| header.cluster_id), response.members))
    }
}
