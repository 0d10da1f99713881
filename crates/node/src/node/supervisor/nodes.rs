//! Handles agent registration and heartbeats, and the removal of members and nodes.

use http::StatusCode;
use k3sup_rs_core::pki::token::ca_hash;
use k3sup_rs_core::pki::tree::{NODE_GROUP, NODE_PREFIX};
use k3sup_rs_core::pki::{CertificatePurpose, LeafSpec};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_store::raft::api::ConsensusError;
use serde::Deserialize;

use super::super::context::ServerContext;
use super::super::records::{NodeRecord, unix_now};
use super::super::secrets;
use super::super::wire::{
    NodeInfo, PROTOCOL, RegisterRequest, RegisterResponse, SupervisorList, TEXT_BYTES_MAX,
};
use super::caller::Caller;
use super::routes::SupervisorError;

/// The maximum number of labels, and separately of taints, per node.
const LABELS_MAX: usize = 256;

/// K3s's message for a node name that belongs to another host.
const PASSWORD_REJECTED: &str = "Node password rejected, duplicate hostname or contents of \
    '<data-dir>/node-password' may not match server node-passwd entry, try another --node-name, or \
    delete the node first";

/// A request to remove a member.
#[derive(Debug, Deserialize)]
pub(super) struct MemberRemove {
    member_id: String,
}

/// A request to delete a node's record.
#[derive(Debug, Deserialize)]
pub(super) struct NodeDelete {
    name: String,
}

/// Validates the protocol version and the size of a node's information.
pub(super) fn validate_node_info(protocol: u32, info: &NodeInfo) -> Result<(), SupervisorError> {
    let bad_request = |message: String| SupervisorError::new(StatusCode::BAD_REQUEST, message);
    if protocol != PROTOCOL {
        let node_version = &info.version;
        return Err(bad_request(format!(
            "this server uses protocol {PROTOCOL}, but {node_version} uses {protocol}: run the \
                 same version on both"
        )));
    }
    let has_long_field =
        [&info.name, &info.version, &info.internal_ip, &info.os_image, &info.kernel]
            .iter()
            .any(|text| text.len() > TEXT_BYTES_MAX);
    let has_too_many_entries = info.labels.len() > LABELS_MAX || info.taints.len() > LABELS_MAX;
    let has_valid_name = !info.name.is_empty() && !info.name.contains('/');
    if has_long_field || has_too_many_entries || !has_valid_name {
        return Err(bad_request("the node's name, labels or taints are not valid".to_owned()));
    }
    Ok(())
}

/// Builds a node's record from its current information. A node that registered before keeps its
/// creation time.
pub(super) async fn record(
    info: NodeInfo,
    password: Secret,
    existing: Option<&NodeRecord>,
) -> Result<NodeRecord, SupervisorError> {
    let password = match existing.filter(|node| !node.password.is_empty()).cloned() {
        Some(node) if matches(node.password.clone(), password.clone()).await => node.password,
        _ => hash(password).await?,
    };
    Ok(NodeRecord {
        member_id: String::new(),
        supervisor_url: String::new(),
        password,
        version: info.version,
        internal_ip: info.internal_ip,
        created_unix_s: existing.map_or_else(unix_now, |node| node.created_unix_s),
        os_image: info.os_image,
        kernel: info.kernel,
        labels: info.labels,
        taints: info.taints,
    })
}

/// Returns whether `password` is the one that this name was registered with.
pub(super) async fn verify_node_password(node: &NodeRecord, password: &Secret) -> bool {
    matches(node.password.clone(), password.clone()).await
}

async fn matches(hashed: String, password: Secret) -> bool {
    tokio::task::spawn_blocking(move || secrets::matches(&hashed, &password)).await.unwrap_or(false)
}

async fn hash(password: Secret) -> Result<String, SupervisorError> {
    let hashed = tokio::task::spawn_blocking(move || secrets::hash(&password)).await;
    hashed.ok().and_then(Result::ok).ok_or_else(|| {
        SupervisorError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "the node password cannot be hashed",
        )
    })
}

/// Registers an agent and signs a certificate for its key.
pub(super) async fn register(
    context: &ServerContext,
    caller: &Caller,
    request: RegisterRequest,
) -> Result<RegisterResponse, SupervisorError> {
    validate_node_info(request.protocol, &request.about)?;
    let name = request.about.name.clone();
    // A server that lags behind may not have seen the node's registration or removal.
    context.consensus.read_barrier().await.map_err(unavailable)?;
    super::removed_nodes::check(context, &name)?;
    let existing = context.records.node(&name);
    let allowed = match caller {
        Caller::AgentToken | Caller::ServerToken => true,
        // The certificate of a deleted node must not outlast a rotation of the token.
        Caller::Node(caller_name) => *caller_name == name && existing.is_some(),
        _ => false,
    };
    if !allowed {
        return Err(SupervisorError::new(
            StatusCode::FORBIDDEN,
            "these credentials do not permit this request",
        ));
    }
    let leaf = LeafSpec {
        common_name: format!("{NODE_PREFIX}{name}"),
        organization: Some(NODE_GROUP.to_owned()),
        sans: Vec::new(),
        purpose: CertificatePurpose::Client,
    };
    let signed = context.keys.authorities().client.issue_for_public_key(&leaf, &request.public_key);
    let certificate = signed.map_err(|error| {
        SupervisorError::new(
            StatusCode::BAD_REQUEST,
            format!("the public key is not usable: {error}"),
        )
    })?;

    if let Some(node) = &existing {
        let duplicate = node.is_server() || !verify_node_password(node, &request.password.0).await;
        if duplicate {
            tracing::warn!(node = name, "unable to verify password for node");
            return Err(SupervisorError::new(StatusCode::FORBIDDEN, PASSWORD_REJECTED));
        }
    }
    let node = record(request.about, request.password.0, existing.as_ref()).await?;
    if existing.as_ref() != Some(&node) {
        context.records.put_node(&name, &node, existing.as_ref()).await.map_err(unavailable)?;
    }
    context.record_heartbeat(&name);
    // Write the first heartbeat immediately, so that a registered agent is ready. Merge the
    // recorded heartbeats first, in case this server has just restarted.
    context.load_heartbeats();
    context.write_heartbeats().await.map_err(unavailable)?;
    let ca = context.keys.trusted_cas().server.clone();
    Ok(RegisterResponse { certificate, ca, servers: servers(context) })
}

/// Records an agent's heartbeat and returns the current servers.
pub(super) fn heartbeat(
    context: &ServerContext,
    caller: &Caller,
) -> Result<SupervisorList, SupervisorError> {
    let Caller::Node(name) = caller else {
        return Err(SupervisorError::new(
            StatusCode::FORBIDDEN,
            "these credentials do not permit this request",
        ));
    };
    match context.records.node(name) {
        Some(node) if !node.is_server() => {
            context.record_heartbeat(name);
            Ok(servers(context))
        }
        // The node was deleted and must register again with a token.
        _ => Err(SupervisorError::new(StatusCode::GONE, "this node is not registered")),
    }
}

fn servers(context: &ServerContext) -> SupervisorList {
    let (trusted, signing) = (context.keys.trusted_cas(), context.keys.authorities());
    let marker = super::kubernetes_keys::restore_marker(context);
    let trust = ca_hash(&format!("{}{}{marker}", trusted.server, signing.client.certificate()));
    let members = context.state.members();
    let mut supervisors: Vec<_> =
        members.iter().filter_map(|it| context.supervisor_of(it)).collect();
    supervisors.sort();
    SupervisorList { supervisors, trust }
}

/// Removes a member and its node's record. A missing member is not an error.
pub(super) async fn remove_member(
    context: &ServerContext,
    request: MemberRemove,
) -> Result<(), SupervisorError> {
    let id = u64::from_str_radix(&request.member_id, 16).map_err(|_| {
        SupervisorError::new(StatusCode::BAD_REQUEST, "member_id must be a number in hex")
    })?;
    let name = context.state.member(id).map_or_default(|member| member.name);
    let node = context.node_of_member(id, &name);
    match context.consensus.member_remove(id).await {
        Ok(()) => tracing::info!(member = request.member_id, name, "member removed"),
        Err(ConsensusError::MemberNotFound) => {}
        Err(error) => return Err(unavailable(error)),
    }
    let hex = format!("{id:x}");
    if context.records.node(&node).is_some_and(|record| record.member_id == hex) {
        return delete(context, &node).await;
    }
    Ok(())
}

/// Transfers leadership to another voter if this member is the leader.
pub(super) async fn transfer_leadership(context: &ServerContext) -> Result<(), SupervisorError> {
    match context.consensus.transfer_leader(None).await {
        Ok(()) | Err(ConsensusError::NotLeader) => Ok(()),
        Err(error) => Err(unavailable(error)),
    }
}

/// Deletes a node's record, which releases its name. A server's member must be removed first,
/// because a member without a node would be invisible.
pub(super) async fn delete_node(
    context: &ServerContext,
    request: NodeDelete,
) -> Result<(), SupervisorError> {
    if let Some(node) = context.records.node(&request.name)
        && let Ok(id) = u64::from_str_radix(&node.member_id, 16)
        && context.state.member(id).is_some()
    {
        let message = format!(
            "{} is member {} of the cluster: remove the member first",
            request.name, node.member_id
        );
        return Err(SupervisorError::new(StatusCode::CONFLICT, message));
    }
    delete(context, &request.name).await
}

async fn delete(context: &ServerContext, name: &str) -> Result<(), SupervisorError> {
    // Merge the deleted server's heartbeats before removing them, so that agents known only to it
    // stay ready.
    context.load_heartbeats();
    context.forget(name);
    context.write_heartbeats().await.map_err(unavailable)?;
    context.records.delete_node(name).await.map_err(unavailable)?;
    context.records.delete_heartbeats(name).await.map_err(unavailable)
}

/// Converts a failed proposal into a retryable error.
pub(super) fn unavailable(error: impl std::fmt::Display) -> SupervisorError {
    SupervisorError::new(StatusCode::SERVICE_UNAVAILABLE, format!("etcdserver: {error}"))
}
