//! Reads the Secrets from the host's datastore, to tell which are encrypted. No value leaves the host.

use bytes::Bytes;
use k3sup_rs_core::error::chain;
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{HostError, StoreEndpoint, StoredSecrets};
use k3sup_rs_store::rpc::client::Client;
use k3sup_rs_store::rpc::pb::etcdserverpb::kv_client::KvClient;
use k3sup_rs_store::rpc::pb::etcdserverpb::{RangeRequest, RangeResponse};
use tonic::transport::Endpoint;

use crate::maintenance::{REQUEST_TIMEOUT, retry};
use crate::profile;

/// The exclusive end of the Secrets' keys.
const RANGE_END: &str = "/registry/secrets0";

/// The number of Secrets in one response. Each may have a megabyte.
const PAGE_KEYS: i64 = 50;

/// Handles [`k3sup_rs_protocol::Read::StoredSecrets`].
pub(crate) async fn inspect(endpoint: &StoreEndpoint) -> HostResult<StoredSecrets> {
    let socket = (profile::select(endpoint.is_k3s).store_socket)(&endpoint.data_dir);
    let mut secrets =
        StoredSecrets { is_in_own_store: socket.is_none(), ..StoredSecrets::default() };
    let mut request = RangeRequest {
        key: StoredSecrets::PREFIX.into(),
        range_end: RANGE_END.into(),
        limit: PAGE_KEYS,
        ..RangeRequest::default()
    };
    loop {
        let page = match &socket {
            Some(path) => read_from_socket(path, request.clone()).await?,
            None => read_from_member(endpoint, &request).await?,
        };
        for pair in &page.kvs {
            secrets.add(&pair.key, &pair.value);
        }
        let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(secrets) };
        request.key = Bytes::from([&last.key[..], &[0]].concat());
        // Older releases of kine continue a list only at a given revision.
        if request.revision == 0 {
            request.revision = page.header.unwrap_or_default().revision;
        }
    }
}

async fn read_from_member(
    endpoint: &StoreEndpoint,
    request: &RangeRequest,
) -> HostResult<RangeResponse> {
    let query = |mut client: Client| {
        let request = request.clone();
        async move { Ok(client.kv.range(request).await?.into_inner()) }
    };
    retry(endpoint, "read the stored Secrets", REQUEST_TIMEOUT, query).await
}

async fn read_from_socket(path: &str, request: RangeRequest) -> HostResult<RangeResponse> {
    let failed = |reason: String| HostError::other(format!("cannot read from {path}: {reason}"));
    let endpoint = Endpoint::from_shared(format!("unix://{path}"));
    let endpoint = endpoint.map_err(|error| failed(chain(&error)))?.timeout(REQUEST_TIMEOUT);
    let mut client = KvClient::new(endpoint.connect_lazy()).max_decoding_message_size(usize::MAX);
    let response = client.range(request).await;
    Ok(response.map_err(|status| failed(status.message().to_owned()))?.into_inner())
}
