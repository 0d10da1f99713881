//! Routes each instruction about a node to the code for its distribution.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use k3sup_rs_builtin::host as builtin;
use k3sup_rs_cluster::k3s::log::relevant_lines;
use k3sup_rs_cluster::restore::LogEnd;
use k3sup_rs_executor::{Host, NodeAdmin, blocking};
use k3sup_rs_k3s::host as k3s;
use k3sup_rs_kube::{Client, LocalTransport};
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{
    ApiError, Change, ChangeResult, HostError, HostErrorKind, KubernetesApi, MeasureRequest,
    MeasureResult, Read, ReadResult, ServiceAction,
};

use crate::measure::{certificates, credential_files, metrics};
use crate::{maintenance, profile, secrets, snapshots};

/// The time for which a record that a store is writing may look damaged.
const WRITE_TIME: Duration = Duration::from_millis(200);

/// Handles the instructions of both distributions.
#[derive(Debug)]
pub struct Dispatcher;

impl NodeAdmin for Dispatcher {
    fn read(&self, instruction: Read) -> BoxFuture<'_, HostResult<ReadResult>> {
        read(instruction).boxed()
    }

    fn measure<'a>(
        &self,
        host: &'a Host,
        request: MeasureRequest,
    ) -> BoxFuture<'a, HostResult<MeasureResult>> {
        measure(host, request).boxed()
    }

    fn change<'a>(
        &self,
        host: &'a Host,
        change: Change,
    ) -> BoxFuture<'a, HostResult<ChangeResult>> {
        apply(host, change).boxed()
    }

    fn before_service_action(&self, name: &str, action: ServiceAction) {
        k3s::record_service_action(name, action);
    }
}

async fn read(read: Read) -> HostResult<ReadResult> {
    match read {
        Read::CredentialFiles { data_dir } => {
            blocking(move || Ok(ReadResult::CredentialFiles(credential_files(&data_dir)))).await
        }
        Read::Disk { data_dir } => {
            blocking(move || builtin::disk(&data_dir)).await.map(ReadResult::Disk)
        }
        Read::Cluster { data_dir, supervisor } => {
            builtin::view(&data_dir, &supervisor).await.map(ReadResult::Cluster)
        }
        Read::Ready { data_dir, supervisor, timeout_ms } => {
            Ok(ReadResult::Ready(builtin::ready(&data_dir, &supervisor, timeout_ms).await))
        }
        Read::K3sDisk { data_dir } => {
            blocking(move || k3s::disk(&data_dir)).await.map(ReadResult::Disk)
        }
        Read::K3sCluster { node } => k3s::view(&node).await.map(ReadResult::Cluster),
        Read::K3sReady { node, timeout_ms } => {
            Ok(ReadResult::Ready(k3s::wait_until_ready(&node, timeout_ms).await))
        }
        Read::Snapshot { path } => blocking(move || snapshots::read(&path))
            .await
            .map(|view| ReadResult::Snapshot(view.map(Box::new))),
        Read::Snapshots { dir, metadata } => {
            blocking(move || snapshots::list(&dir, &metadata)).await.map(ReadResult::Snapshots)
        }
        Read::LogEnd { data_dir } => log_end(builtin::log_end, data_dir).await,
        Read::K3sLogEnd { data_dir } => log_end(k3s::log_end, data_dir).await,
        Read::K3sStoreHash { data_dir, revision } => {
            let hash = k3s::store_hash(&data_dir, revision).await;
            hash.map(|(revision, hash)| ReadResult::StoreHash(revision, hash))
        }
        Read::StoreHash { data_dir, endpoint, revision } => {
            let hash = builtin::store_hash(&data_dir, &endpoint, revision).await;
            hash.map(|(revision, hash)| ReadResult::StoreHash(revision, hash))
        }
        Read::K3sTokenHash { data_dir } => k3s::token::hash(&data_dir).await.map(ReadResult::Text),
        Read::K3sPeerUrl { store_dir } => {
            blocking(move || Ok(ReadResult::PeerUrl(k3s::peer_url::recorded(&store_dir)))).await
        }
        Read::StoredSecrets(endpoint) => {
            secrets::inspect(&endpoint).await.map(ReadResult::StoredSecrets)
        }
        Read::Kubernetes { api, query } => k3sup_rs_kube::answer(&kubernetes_client(&api), query)
            .await
            .map_err(|error| api_error(&error)),
        Read::StorePage { endpoint, start, revision } => {
            maintenance::page(&endpoint, start, revision).await.map(ReadResult::StorePage)
        }
        _ => Err(misrouted_error()),
    }
}

fn kubernetes_client(api: &KubernetesApi) -> Client {
    Client::new(LocalTransport::open(api))
}

fn api_error(error: &ApiError) -> HostError {
    HostError::other(error.to_string())
}

async fn measure(host: &Host, request: MeasureRequest) -> HostResult<MeasureResult> {
    Ok(match request {
        MeasureRequest::Certificates { data_dir } => {
            MeasureResult::Certificates(blocking(move || Ok(certificates(&data_dir))).await?)
        }
        MeasureRequest::Metrics(source) => MeasureResult::Metrics(metrics(&source).await?),
        MeasureRequest::Store(endpoint) => {
            MeasureResult::Store(maintenance::status(&endpoint).await?)
        }
        MeasureRequest::K3sSnapshots(node) => {
            let status = k3s::snapshots::snapshot_status(host.lab_root(), &node).await?;
            MeasureResult::Snapshots(status.map(Box::new))
        }
        MeasureRequest::NodeLog { service, is_k3s } => {
            let text = host.service_log(&service, profile::select(is_k3s).log_lines).await?;
            MeasureResult::Log(relevant_lines(&text).join("\n"))
        }
        _ => return Err(misrouted_error()),
    })
}

async fn apply(host: &Host, change: Change) -> HostResult<ChangeResult> {
    match change {
        Change::UnpackSnapshot { path, to } => {
            blocking(move || snapshots::unpack(&path, &to)).await?;
        }
        Change::BumpSnapshot { path, to, revision } => {
            blocking(move || snapshots::bump(&path, &to, revision)).await?;
        }
        Change::RemoveMember { data_dir, supervisor, member_id } => {
            builtin::remove_member(&data_dir, &supervisor, &member_id).await?;
        }
        Change::RemoveK3sMember { node, member } => k3s::remove(&node, &member).await?,
        Change::HandOver { data_dir, supervisor } => {
            builtin::hand_over(&data_dir, &supervisor).await?;
        }
        Change::ForgetNode { data_dir, supervisor, name } => {
            builtin::forget_node(&data_dir, &supervisor, &name).await?;
        }
        Change::HandOverK3s { node } => k3s::transfer_leadership(&node).await?,
        Change::RotateK3sToken { data_dir, supervisor, token } => {
            k3s::token::rotate(&data_dir, &supervisor, &token.0).await?;
        }
        Change::MakeK3sAuthorities { data_dir, path } => {
            blocking(move || k3s::authorities::generate_cas(&data_dir, &path)).await?;
        }
        Change::MaintainStore { endpoint, step } => {
            maintenance::maintain(&endpoint, step).await?;
        }
        Change::SaveK3sSnapshot { node, base } => {
            let saved = k3s::snapshots::save(host.lab_root(), &node, &base).await;
            return saved.map(ChangeResult::Snapshot);
        }
        Change::DeleteK3sSnapshot { node, name } => {
            k3s::snapshots::delete(host.lab_root(), &node, &name).await?;
        }
        Change::SetK3sPeerUrl { data_dir, url } => k3s::peer_url::set(&data_dir, url).await?,
        Change::Kubernetes { api, action } => {
            let answer = k3sup_rs_kube::perform(&kubernetes_client(&api), action).await;
            return answer.map(ChangeResult::Kubernetes).map_err(|error| api_error(&error));
        }
        _ => return Err(misrouted_error()),
    }
    Ok(ChangeResult::Ok)
}

/// Reads the end of a store's log with `read`. Damage counts only if a second read finds it too.
async fn log_end(
    read: fn(&str) -> HostResult<Option<LogEnd>>,
    data_dir: String,
) -> HostResult<ReadResult> {
    let end = blocking(move || match read(&data_dir) {
        Err(error) if error.kind == HostErrorKind::Other => {
            std::thread::sleep(WRITE_TIME);
            read(&data_dir)
        }
        result => result,
    });
    end.await.map(ReadResult::LogEnd)
}

fn misrouted_error() -> HostError {
    HostError::other("internal error: the instruction does not concern a node")
}
