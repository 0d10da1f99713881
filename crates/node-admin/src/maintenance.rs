//! Compacts and defragments the host's etcd member, with the host's own certificates.

use std::error::Error as _;
use std::time::{Duration, Instant};

use bytes::Bytes;
use k3sup_rs_cluster::checks::counters;
use k3sup_rs_core::limits::CLIENT_PORT;
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{
    HostError, HostErrorKind, MetricsSource, StoreEndpoint, StoreMaintenance, StorePage,
    StoreStatus,
};
use k3sup_rs_store::rpc::client::{Client, connect};
use k3sup_rs_store::rpc::errors::ApiError;
use k3sup_rs_store::rpc::pb::etcdserverpb as pb;
use pb::alarm_request::AlarmAction;
use tonic::{Code, Status};

use crate::measure::metrics;
use crate::profile;

/// The delay between attempts. It is short so that a brief period in which etcd is up is not
/// missed.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The timeout for one attempt at a quick request.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for one attempt at compaction or defragmentation.
const REWRITE_TIMEOUT: Duration = Duration::from_mins(30);

/// The number of keys that are requested for one page.
const PAGE_KEYS: i64 = 500;

/// The size after which a page ends, in bytes. It keeps a page of large values within one frame.
const PAGE_BYTES: usize = 16 * 1024 * 1024;

/// The lifetime of the lease that tests whether writes succeed.
const PROBE_LEASE_S: i64 = 5;

/// Handles [`k3sup_rs_protocol::MeasureRequest::Store`].
pub(crate) async fn status(endpoint: &StoreEndpoint) -> HostResult<StoreStatus> {
    let query = |mut client: Client| async move {
        let response = client.maintenance.status(pb::StatusRequest {}).await?.into_inner();
        let mut voters = Vec::new();
        if !response.is_learner {
            let request = pb::MemberListRequest { linearizable: false };
            let members = client.cluster.member_list(request).await?.into_inner().members;
            let voting = members.into_iter().filter(|member| !member.is_learner);
            voters.extend(voting.map(|member| (member.id, member.name)));
        }
        Ok((response, voters))
    };
    let (response, voters) = retry(endpoint, "read etcd's status", REQUEST_TIMEOUT, query).await?;
    let bytes = |number: i64| u64::try_from(number).unwrap_or(0);
    let has_alarm = |name: &str| response.errors.iter().any(|error| error.contains(name));
    let header = response.header.unwrap_or_default();
    Ok(StoreStatus {
        id: header.member_id,
        is_leader: response.leader == header.member_id,
        is_learner: response.is_learner,
        revision: header.revision,
        size_bytes: bytes(response.db_size),
        in_use_bytes: bytes(response.db_size_in_use),
        quota_bytes: match bytes(response.db_size_quota) {
            0 => quota_from_metrics(endpoint).await,
            quota => Some(quota),
        },
        is_full: has_alarm("NOSPACE"),
        is_corrupt: has_alarm("CORRUPT"),
        voters,
    })
}

/// Handles [`k3sup_rs_protocol::Read::StorePage`].
pub(crate) async fn page(
    endpoint: &StoreEndpoint,
    start: Bytes,
    revision: i64,
) -> HostResult<StorePage> {
    // An end of one zero byte selects all following keys.
    let (key, range_end) = (start, Bytes::from_static(&[0]));
    let request =
        pb::RangeRequest { key, range_end, revision, limit: PAGE_KEYS, ..Default::default() };
    let query = |mut client: Client| {
        let request = request.clone();
        async move { Ok(client.kv.range(request).await?.into_inner()) }
    };
    let response = retry(endpoint, "read the store's keys", REQUEST_TIMEOUT, query).await?;
    let revision =
        if revision == 0 { response.header.unwrap_or_default().revision } else { revision };
    let mut page = StorePage { revision, pairs: Vec::new(), has_more: response.more };
    let mut bytes = 0;
    for pair in response.kvs {
        if bytes > PAGE_BYTES {
            page.has_more = true;
            break;
        }
        bytes += pair.key.len() + pair.value.len();
        page.pairs.push((pair.key, pair.value));
    }
    Ok(page)
}

/// Returns the quota of an etcd before 3.6, whose status lacks it.
async fn quota_from_metrics(endpoint: &StoreEndpoint) -> Option<u64> {
    let port = profile::select(endpoint.is_k3s).store_metrics_port?;
    for address in &endpoint.addresses {
        let source = MetricsSource::Plain { authority: format!("{address}:{port}") };
        if let Ok(Some(text)) = metrics(&source).await {
            return Some(counters::parse(&text).quota_bytes).filter(|quota| *quota > 0);
        }
    }
    None
}

/// Applies [`k3sup_rs_protocol::Change::MaintainStore`].
pub(crate) async fn maintain(endpoint: &StoreEndpoint, step: StoreMaintenance) -> HostResult<()> {
    match step {
        StoreMaintenance::Compact { revision } => {
            retry(endpoint, "compact", REWRITE_TIMEOUT, |client| compact(client, revision)).await
        }
        StoreMaintenance::Defragment => {
            retry(endpoint, "defragment", REWRITE_TIMEOUT, defragment).await?;
            retry(endpoint, "read from etcd after defragmenting", REQUEST_TIMEOUT, read_with_quorum)
                .await
        }
        StoreMaintenance::ClearAlarms => {
            retry(
                endpoint,
                "clear the alarm for exhausted etcd space (NOSPACE)",
                REQUEST_TIMEOUT,
                clear_alarms,
            )
            .await?;
            retry(endpoint, "write to etcd after clearing the alarm", REQUEST_TIMEOUT, probe_write)
                .await
        }
    }
}

async fn compact(mut client: Client, revision: i64) -> Result<(), Status> {
    match client.kv.compact(pb::CompactionRequest { revision, physical: true }).await {
        // etcd returns this error only after the member has finished the earlier compaction
        // (`updateCompactRev` in `mvcc/kvstore.go`).
        Err(status) if status.message().contains(ApiError::COMPACTED.text()) => Ok(()),
        other => other.map(drop),
    }
}

async fn defragment(mut client: Client) -> Result<(), Status> {
    client.maintenance.defragment(pb::DefragmentRequest {}).await.map(drop)
}

/// Performs a linearizable read, which succeeds only on a member that has a quorum and has caught
/// up.
async fn read_with_quorum(mut client: Client) -> Result<(), Status> {
    let request = pb::RangeRequest { key: "health".into(), ..pb::RangeRequest::default() };
    client.kv.range(request).await.map(drop)
}

async fn clear_alarms(mut client: Client) -> Result<(), Status> {
    let request = |action: AlarmAction, member_id| pb::AlarmRequest {
        action: action.into(),
        member_id,
        alarm: pb::AlarmType::Nospace.into(),
    };
    let active = client.maintenance.alarm(request(AlarmAction::Get, 0)).await?.into_inner();
    for alarm in active.alarms {
        client.maintenance.alarm(request(AlarmAction::Deactivate, alarm.member_id)).await?;
    }
    Ok(())
}

/// Tests that writes succeed by granting a lease, which is subject to the quota but changes no key.
async fn probe_write(mut client: Client) -> Result<(), Status> {
    let request = pb::LeaseGrantRequest { ttl: PROBE_LEASE_S, id: 0 };
    let id = client.lease.lease_grant(request).await?.into_inner().id;
    // The lease expires by itself if this fails.
    let _ = client.lease.lease_revoke(pb::LeaseRevokeRequest { id }).await;
    Ok(())
}

/// Repeats `attempt` while the member is unavailable, for as long as `endpoint` allows.
pub(crate) async fn retry<T, F>(
    endpoint: &StoreEndpoint,
    action: &str,
    limit: Duration,
    attempt: impl Fn(Client) -> F,
) -> HostResult<T>
where
    F: Future<Output = Result<T, Status>>,
{
    let to_host_error = |reason: &str| HostError::other(format!("cannot {action}: {reason}"));
    let files = (profile::select(endpoint.is_k3s).store_tls_files)(&endpoint.data_dir);
    let url = |address: &String| format!("https://{address}:{CLIENT_PORT}");
    let urls: Vec<String> = endpoint.addresses.iter().map(url).collect();
    let started_at = Instant::now();
    loop {
        let client =
            connect(&urls, Some(&files)).map_err(|error| to_host_error(&error.to_string()))?;
        let response = tokio::time::timeout(limit, attempt(client)).await;
        let status = match response {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(status)) => status,
            Err(_) => Status::deadline_exceeded("the request to etcd timed out"),
        };
        if !is_transient(&status)
            || started_at.elapsed().as_millis() >= u128::from(endpoint.retry_ms)
        {
            return Err(HostError { kind: error_kind(&status), ..to_host_error(status.message()) });
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Returns whether the connection failed or etcd was unavailable, as opposed to etcd rejecting the
/// request.
fn is_transient(status: &Status) -> bool {
    // Only transport errors have a source. A member that is shutting down may cancel a request with
    // the code `Unknown`.
    status.source().is_some()
        || matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled)
        || status.message().contains("context ")
}

/// Classifies an error of etcd, whose API tells errors with one code apart by their fixed texts.
fn error_kind(status: &Status) -> HostErrorKind {
    if status.message().contains(ApiError::NO_SPACE.text()) {
        HostErrorKind::DiskFull
    } else {
        HostErrorKind::Other
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_store_differs_from_an_overloaded_one() {
        let kind = |text| error_kind(&Status::resource_exhausted(text));
        assert_eq!(kind("etcdserver: mvcc: database space exceeded"), HostErrorKind::DiskFull);
        assert_eq!(kind("etcdserver: too many requests"), HostErrorKind::Other);
    }
}
