//! A client for K3s's embedded etcd that uses the certificates of K3s's API server.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures::FutureExt;
use k3sup_rs_executor::ports;
use k3sup_rs_store::rpc::client::{Client, TlsFiles, connect};
use k3sup_rs_store::rpc::pb::etcdserverpb::{
    Member as StoreMember, MemberListRequest, MemberRemoveRequest, MemberUpdateRequest,
    MoveLeaderRequest, RangeRequest, StatusRequest, StatusResponse,
};
use serde_json::{Value as Json, json};

use super::view::{Member, MemberStatus};

/// The timeout for a request to one member.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The key prefix of K3s's bootstrap data.
const BOOTSTRAP: &str = "/bootstrap/";

/// The exclusive end of the bootstrap key range.
const BOOTSTRAP_END: &str = "/bootstrap0";

/// etcd's error for a member ID that is unknown or was removed (`rpctypes.ErrGRPCMemberNotFound`).
const MEMBER_NOT_FOUND: &str = "etcdserver: member not found";

/// The client URL of the local member.
const LOCAL_ENDPOINT: &str = "https://127.0.0.1:2379";

/// Returns the files of the client certificate that K3s's API server uses for etcd.
pub fn tls_files(data_dir: &str) -> TlsFiles {
    let dir = Path::new(data_dir).join("server/tls/etcd");
    let file = |name: &str| dir.join(name);
    TlsFiles { ca: file("server-ca.crt"), cert: file("client.crt"), key: file("client.key") }
}

/// Returns whether the server has an etcd member, and the certificate to connect to it.
pub(super) fn has_member(data_dir: &str) -> bool {
    Path::new(data_dir).join("server/db/etcd/member").exists() && tls_files(data_dir).cert.exists()
}

/// Returns the socket on which a server without etcd serves the etcd API from SQLite or an external
/// database (`pkg/cluster/cluster.go`, `startStorage`).
pub fn kine_socket(data_dir: &str) -> Option<String> {
    (!has_member(data_dir)).then(|| format!("{data_dir}/server/kine.sock"))
}

fn client(data_dir: &str, endpoint: &str) -> Result<Client, String> {
    connect(&[endpoint.to_owned()], Some(&tls_files(data_dir))).map_err(|error| error.to_string())
}

/// Returns the health of each member, keyed by `id`. Without certificates (the local member is not
/// running yet), only checks that the port is reachable.
pub(super) async fn health(data_dir: &str, members: &[Member]) -> BTreeMap<String, MemberStatus> {
    let checks =
        members.iter().map(|member| member_health(data_dir.to_owned(), member.clone()).boxed());
    let pending: Vec<_> = checks.collect();
    futures::future::join_all(pending).await.into_iter().collect()
}

async fn member_health(data_dir: String, member: Member) -> (String, MemberStatus) {
    let endpoint = member.client_urls.first().map_or("", String::as_str);
    let health = match client(&data_dir, endpoint) {
        Ok(client) => match status(client).await {
            Ok(status) => MemberStatus::from_status(&status),
            Err(_) => MemberStatus::default(),
        },
        Err(_) => MemberStatus::reachable(is_reachable(endpoint).await),
    };
    (member.id, health)
}

async fn status(client: Client) -> Result<StatusResponse, String> {
    let mut maintenance = client.maintenance;
    match tokio::time::timeout(TIMEOUT, maintenance.status(StatusRequest {})).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(status.message().to_owned()),
        Err(_) => Err("the request timed out".to_owned()),
    }
}

/// Returns whether the local member responds and knows a leader.
pub(super) async fn has_leader(data_dir: &str) -> bool {
    let Ok(client) = client(data_dir, LOCAL_ENDPOINT) else { return false };
    status(client).await.is_ok_and(|status| status.leader != 0)
}

async fn is_reachable(endpoint: &str) -> bool {
    let address = endpoint.split("://").nth(1).unwrap_or_default().trim_end_matches('/');
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    let Ok(port) = port.parse() else { return false };
    ports::is_reachable(host.trim_matches(['[', ']']), port, 2_000).await
}

/// Lists the members from the store itself, in the format of K3s's `/db/info`.
pub(super) async fn members(data_dir: &str) -> Result<Json, String> {
    let mut cluster = client(data_dir, LOCAL_ENDPOINT)?.cluster;
    let list = cluster.member_list(MemberListRequest { linearizable: false });
    let timed_out = |_| "the request to etcd timed out".to_owned();
    let response = tokio::time::timeout(TIMEOUT, list).await.map_err(timed_out)?;
    let members = response.map_err(|status| status.message().to_owned())?.into_inner().members;
    let member = |member: &StoreMember| {
        json!({
            "ID": member.id,
            "name": member.name,
            "peerURLs": member.peer_ur_ls,
            "clientURLs": member.client_ur_ls,
            "isLearner": member.is_learner,
        })
    };
    Ok(json!({ "members": members.iter().map(member).collect::<Vec<_>>() }))
}

/// Returns the hash of all keys at `revision`, or at the latest revision if `revision` is 0.
pub(super) async fn hash(data_dir: &str, revision: i64) -> Result<(i64, u32), String> {
    match client(data_dir, LOCAL_ENDPOINT)?.hash_at(revision).await {
        Some(response) => response.map_err(|status| status.message().to_owned()),
        None => Err("the request to etcd timed out".to_owned()),
    }
}

/// Returns the keys of K3s's bootstrap data in the store, without the [`BOOTSTRAP`] prefix.
pub(super) async fn bootstrap_keys(data_dir: &str) -> Result<Vec<String>, String> {
    let mut kv = client(data_dir, LOCAL_ENDPOINT)?.kv;
    let request = RangeRequest {
        key: BOOTSTRAP.into(),
        range_end: BOOTSTRAP_END.into(),
        keys_only: true,
        ..RangeRequest::default()
    };
    let timed_out = |_| "the request to etcd timed out".to_owned();
    let response = tokio::time::timeout(TIMEOUT, kv.range(request)).await.map_err(timed_out)?;
    let pairs = response.map_err(|status| status.message().to_owned())?.into_inner().kvs;
    let name = |key: &[u8]| String::from_utf8_lossy(key).trim_start_matches(BOOTSTRAP).to_owned();
    Ok(pairs.iter().map(|pair| name(&pair.key)).collect())
}

/// Returns the ID of the member named `name`.
pub(super) async fn member_id(data_dir: &str, name: &str) -> Result<Option<u64>, String> {
    let mut cluster = client(data_dir, LOCAL_ENDPOINT)?.cluster;
    let request = MemberListRequest { linearizable: true };
    let response = tokio::time::timeout(TIMEOUT, cluster.member_list(request))
        .await
        .map_err(|_| "the request to etcd timed out".to_owned())?
        .map_err(|status| status.message().to_owned())?
        .into_inner();
    Ok(response.members.iter().find(|member| member.name == name).map(|member| member.id))
}

/// Removes the member with this ID through the member at `endpoint`. A missing member is not an
/// error.
pub(super) async fn remove(data_dir: &str, endpoint: &str, id: u64) -> Result<(), String> {
    let mut cluster = client(data_dir, endpoint)?.cluster;
    match tokio::time::timeout(TIMEOUT, cluster.member_remove(MemberRemoveRequest { id })).await {
        Ok(Err(status)) if status.message() != MEMBER_NOT_FOUND => Err(status.message().to_owned()),
        Ok(_) => Ok(()),
        Err(_) => Err("the request to etcd timed out".to_owned()),
    }
}

/// Sets the peer URL of the local member, if it is the only one.
pub(super) async fn update_only_member(data_dir: &str, url: String) -> Result<(), String> {
    let mut cluster = client(data_dir, LOCAL_ENDPOINT)?.cluster;
    let update = async {
        let list = cluster.member_list(MemberListRequest { linearizable: false }).await;
        let members = list.map_err(|status| status.message().to_owned())?.into_inner().members;
        let [only] = members.as_slice() else { return Err("etcd has other members".to_owned()) };
        let request = MemberUpdateRequest { id: only.id, peer_ur_ls: vec![url] };
        cluster.member_update(request).await.map(drop).map_err(|status| status.message().to_owned())
    };
    let timed_out = |_| "the request to etcd timed out".to_owned();
    tokio::time::timeout(TIMEOUT, update).await.map_err(timed_out)?
}

/// Transfers leadership to another voter if the local member is the leader.
pub(super) async fn transfer_leadership(data_dir: &str) -> Result<(), String> {
    let client = client(data_dir, LOCAL_ENDPOINT)?;
    let (mut cluster, mut maintenance) = (client.cluster.clone(), client.maintenance.clone());
    let local_status = status(client).await?;
    let id = local_status.header.map_or_default(|header| header.member_id);
    if local_status.leader != id {
        return Ok(());
    }
    let timed_out = |_| "the request to etcd timed out".to_owned();
    let list = cluster.member_list(MemberListRequest { linearizable: false });
    let list = tokio::time::timeout(TIMEOUT, list).await.map_err(timed_out)?;
    let members = list.map_err(|status| status.message().to_owned())?.into_inner().members;
    let mut last_error = "there is no other voting member".to_owned();
    // If a member is down, the store rejects the transfer or it never completes, so try the next
    // member.
    for transfer_target in members.iter().filter(|member| member.id != id && !member.is_learner) {
        let transfer = maintenance.move_leader(MoveLeaderRequest { target_id: transfer_target.id });
        match tokio::time::timeout(TIMEOUT, transfer).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(status)) => status.message().clone_into(&mut last_error),
            Err(_) => "the request to etcd timed out".clone_into(&mut last_error),
        }
    }
    Err(last_error)
}
