//! Rotates the keys that the API servers share.
//!
//! The stages are those of a [CA rollover](super::rotation). The first server to perform a stage
//! changes the keys in the store, and each server restarts its components when its turn comes. A
//! key is used or dropped only once all servers have loaded the change before.

use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use k3sup_rs_core::error::chain;
use k3sup_rs_store::store::types::{KeyRange, RangeQuery};
use serde::{Deserialize, Serialize};

use super::rotation::{CaRolloverStage, ask_other_servers, internal_error, rollover_status};
use super::routes::SupervisorError;
use crate::node::context::ServerContext;
use crate::node::kubernetes::{
    ClusterKeys, KeyChange, Kubernetes, cross_certificates, current_password,
};
use crate::node::records::ClusterSettingsRecord;

/// The state of the cluster's Kubernetes keys. It contains no secret.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KubernetesKeysStatus {
    /// The names of the keys that decrypt Secrets. The first one encrypts them.
    pub encryption_keys: Vec<String>,
    /// The number of stored Secrets that are not encrypted.
    pub unencrypted_secrets: usize,
    /// Whether a server has the user's own `encryption-provider-config`, and so ignores these keys.
    pub has_custom_encryption: bool,
    /// The `kid` of each service account key that is about to be dropped.
    pub previous_service_account_keys: Vec<String>,
    /// The trusted CAs of clients and of front proxies, as PEM.
    pub client_cas: String,
    /// The servers that have not loaded the current keys.
    pub outdated_servers: Vec<String>,
    /// The reason that no key can be rotated now.
    pub problem: Option<String>,
}

/// The state of the keys on one server.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ServerKeyStatus {
    name: String,
    loaded_id: String,
    /// The reason that the server could not decrypt new keys.
    token_problem: Option<String>,
    has_custom_encryption: bool,
    has_custom_service_account_key: bool,
}

/// A request to look a Service up in the cluster's DNS.
#[derive(Debug, Deserialize)]
pub(super) struct ServiceLookup {
    /// `NAME.NAMESPACE`.
    pub(super) service: String,
}

pub(super) fn components(context: &ServerContext) -> Result<&Kubernetes, SupervisorError> {
    context.kubernetes.as_deref().ok_or_else(|| refusal("this server does not run Kubernetes"))
}

pub(super) fn own_status(context: &ServerContext) -> Result<ServerKeyStatus, SupervisorError> {
    let kubernetes = components(context)?;
    let settings = context.records.settings().unwrap_or_default();
    Ok(ServerKeyStatus {
        name: context.node_name.clone(),
        loaded_id: kubernetes.loaded_keys_id(),
        token_problem: current_password(context.keys.data(), &settings).err(),
        has_custom_encryption: kubernetes.has_custom_argument("encryption-provider-config"),
        has_custom_service_account_key: [
            "service-account-key-file",
            "service-account-signing-key-file",
        ]
        .iter()
        .any(|name| kubernetes.has_custom_argument(name)),
    })
}

/// Returns the status of every server. Fails if one of them could not load new keys.
async fn server_statuses(context: &ServerContext) -> Result<Vec<ServerKeyStatus>, SupervisorError> {
    let others = ask_other_servers::<ServerKeyStatus>(context, "/v1-k3sup/loaded-keys").await?;
    let mut servers = vec![own_status(context)?];
    servers.extend(others.into_iter().map(|(_, status)| status));
    for server in &servers {
        if let Some(problem) = &server.token_problem {
            return Err(refusal(format!("{}: {problem}", server.name)));
        }
    }
    Ok(servers)
}

pub(super) async fn status(
    context: &ServerContext,
) -> Result<KubernetesKeysStatus, SupervisorError> {
    let (keys, _) = read_keys(context).await?;
    let (servers, problem) = match server_statuses(context).await {
        Ok(servers) => (servers, None),
        Err(error) => (vec![own_status(context)?], Some(error.message)),
    };
    let is_unencrypted = |key: &[u8], value: &[u8]| {
        key.starts_with(b"/registry/secrets/") && !value.starts_with(b"k8s:enc:")
    };
    let outdated = servers.iter().filter(|server| server.loaded_id != keys.id);
    Ok(KubernetesKeysStatus {
        encryption_keys: keys.encryption_key_names(),
        unencrypted_secrets: find_in_store(context, is_unencrypted)?.len(),
        has_custom_encryption: servers.iter().any(|server| server.has_custom_encryption),
        previous_service_account_keys: keys
            .previous_service_account_key_ids()
            .map_err(internal_error)?,
        client_cas: format!("{}{}", context.keys.trusted_cas().client, keys.front_proxy_cas()),
        outdated_servers: outdated.map(|server| server.name.clone()).collect(),
        problem,
    })
}

/// Performs a stage of the rotation of the key that encrypts Secrets.
pub(super) async fn rotate_encryption_key(
    context: &ServerContext,
    stage: CaRolloverStage,
) -> Result<(), SupervisorError> {
    let change = match stage {
        CaRolloverStage::Trust => KeyChange::AddEncryptionKey,
        CaRolloverStage::Sign => KeyChange::SwitchEncryptionKey,
        CaRolloverStage::Drop => KeyChange::DropEncryptionKey,
    };
    apply(context, change).await?;
    reload(context).await
}

/// Makes the current or next CA rollover replace the service account key too.
pub(super) async fn add_service_account_key(
    context: &ServerContext,
) -> Result<(), SupervisorError> {
    let (keys, _) = read_keys(context).await?;
    let has_switched = !keys.previous_service_account_key_ids().map_err(internal_error)?.is_empty();
    if has_switched && rollover_status(context)?.previous.is_some() {
        return Ok(());
    }
    apply(context, KeyChange::AddServiceAccountKey).await
}

/// Takes the keys in the store to a stage of the CA rollover.
pub(super) async fn follow_rollover(
    context: &ServerContext,
    stage: CaRolloverStage,
) -> Result<(), SupervisorError> {
    if context.kubernetes.is_none() {
        return Ok(());
    }
    match stage {
        CaRolloverStage::Trust => {
            let (tree, current) = (context.keys.tree(), context.keys.authorities());
            let Some(next) = tree.next().map_err(|error| internal_error(chain(&error)))? else {
                return Ok(());
            };
            let known =
                cross_certificates::read(&tree).map_err(|error| internal_error(chain(&error)))?;
            let (old, new) = (&current.server, &next.server);
            apply(context, KeyChange::AddAuthorities { old, new, cross_certificates: &known }).await
        }
        CaRolloverStage::Sign => apply(context, KeyChange::SwitchAuthorities).await,
        CaRolloverStage::Drop => apply(context, KeyChange::DropAuthorities).await,
    }
}

/// Restarts this server's components, unless they have the keys that are in the store.
pub(super) async fn reload(context: &ServerContext) -> Result<(), SupervisorError> {
    if let Some(kubernetes) = &context.kubernetes
        && read_keys(context).await?.0.id != kubernetes.loaded_keys_id()
    {
        context.keys.advance_generation();
    }
    Ok(())
}

/// Returns a text that changes when a restore may have brought back other keys, after which agents
/// need new kubelet certificates and their pods new tokens. It is empty until the first rotation,
/// so that servers of older releases report the same.
pub(super) fn restore_marker(context: &ServerContext) -> String {
    let sealed = context.records.settings().and_then(|settings| settings.kubernetes_keys);
    let rotated = sealed.filter(|sealed| ClusterKeys::are_rotated(sealed));
    rotated.map_or_default(|_| context.identity.cluster_id.to_string())
}

/// Makes `change` in the store, unless another server has made it.
async fn apply(context: &ServerContext, change: KeyChange<'_>) -> Result<(), SupervisorError> {
    let (mut keys, settings) = read_keys(context).await?;
    if let Some(changed) = keys.changed(change).map_err(internal_error)? {
        check_servers(change, &keys.id, &server_statuses(context).await?)?;
        let kept = changed.encryption_key_names();
        for name in keys.encryption_key_names().iter().filter(|name| !kept.contains(name)) {
            require_unused(context, name)?;
        }
        changed.store(context, &settings).await.map_err(unavailable)?;
        keys = changed;
    }
    // The kubelet restarts sooner than the control plane, and must not get an old CA's certificate.
    components(context)?.set_keys(Arc::new(keys));
    Ok(())
}

/// Checks that all `servers` can follow `change` to the keys with the ID `stored_id`.
fn check_servers(
    change: KeyChange<'_>,
    stored_id: &str,
    servers: &[ServerKeyStatus],
) -> Result<(), SupervisorError> {
    for server in servers {
        let reason = match change {
            KeyChange::AddEncryptionKey if server.has_custom_encryption => {
                "sets encryption-provider-config in kube-apiserver-arg; rotate the keys in that file"
            }
            KeyChange::AddServiceAccountKey if server.has_custom_service_account_key => {
                "sets its own service account keys in kube-apiserver-arg; rotate the keys in those files"
            }
            _ if !change.only_adds() && server.loaded_id != stored_id => {
                "has not loaded the keys of the previous stage; run the command again"
            }
            _ => continue,
        };
        return Err(refusal(format!("{} {reason}", server.name)));
    }
    Ok(())
}

/// Checks that no stored object is encrypted with the key `name`.
fn require_unused(context: &ServerContext, name: &str) -> Result<(), SupervisorError> {
    let prefix = format!("k8s:enc:secretbox:v1:{name}:");
    let found = find_in_store(context, |_, value| value.starts_with(prefix.as_bytes()))?;
    let Some(first) = found.first() else { return Ok(()) };
    Err(refusal(format!(
        "{name} is kept, because it still encrypts {} ({} in all); run the command again",
        String::from_utf8_lossy(first),
        found.len()
    )))
}

/// Returns the store's keys for which `matches` accepts the key and its value.
fn find_in_store(
    context: &ServerContext,
    matches: impl Fn(&[u8], &[u8]) -> bool,
) -> Result<Vec<Bytes>, SupervisorError> {
    let range = KeyRange { key: Bytes::from_static(b"\0"), end: Bytes::from_static(b"\0") };
    let all = context.state.range(&RangeQuery { range, ..RangeQuery::default() });
    let all = all.map_err(|error| internal_error(error.to_string()))?.kvs.into_iter();
    Ok(all.filter(|pair| matches(&pair.key, &pair.value)).map(|pair| pair.key).collect())
}

/// Returns the latest keys, and the record that holds them.
async fn read_keys(
    context: &ServerContext,
) -> Result<(ClusterKeys, ClusterSettingsRecord), SupervisorError> {
    context.consensus.read_barrier().await.map_err(|error| unavailable(error.to_string()))?;
    let settings = context.records.settings().unwrap_or_default();
    let sealed = settings.kubernetes_keys.as_deref();
    let sealed = sealed.ok_or_else(|| refusal("Kubernetes has not started yet"))?;
    Ok((ClusterKeys::recover(sealed, context.keys.data()).map_err(internal_error)?, settings))
}

fn refusal(message: impl Into<String>) -> SupervisorError {
    SupervisorError::new(StatusCode::CONFLICT, message)
}

fn unavailable(message: String) -> SupervisorError {
    SupervisorError::new(StatusCode::SERVICE_UNAVAILABLE, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_used_or_dropped_only_after_all_servers_have_loaded_the_last_change() {
        let server =
            |id: &str| ServerKeyStatus { loaded_id: id.to_owned(), ..ServerKeyStatus::default() };
        let (behind, current) = ([server("b"), server("a")], [server("b"), server("b")]);
        for change in [
            KeyChange::SwitchAuthorities,
            KeyChange::DropAuthorities,
            KeyChange::SwitchEncryptionKey,
            KeyChange::DropEncryptionKey,
        ] {
            assert!(check_servers(change, "b", &behind).is_err(), "{change:?}");
            assert_eq!(check_servers(change, "b", &current), Ok(()));
        }
        assert_eq!(check_servers(KeyChange::AddEncryptionKey, "b", &behind), Ok(()));
    }

    #[test]
    fn a_key_that_the_user_has_replaced_is_not_rotated() {
        let encryption =
            [ServerKeyStatus { has_custom_encryption: true, ..ServerKeyStatus::default() }];
        let tokens = [ServerKeyStatus {
            has_custom_service_account_key: true,
            ..ServerKeyStatus::default()
        }];
        let allowed = |change| {
            [&encryption, &tokens].map(|servers| check_servers(change, "", servers).is_ok())
        };
        assert_eq!(allowed(KeyChange::AddEncryptionKey), [false, true]);
        assert_eq!(allowed(KeyChange::AddServiceAccountKey), [true, false]);
    }
}
