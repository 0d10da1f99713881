//! Updates the objects that depend on a cluster's keys, when those are rotated.

use std::time::Instant;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use futures::StreamExt as _;
use k3sup_rs_core::pki::inspect::CertificateInfo;
use k3sup_rs_core::pki::token::split;
use k3sup_rs_protocol::{ApiError, ApiVerb};
use serde_json::Value as Json;

use crate::client::{FAILOVER_TIME, POLL_INTERVAL, retry};
use crate::discovery::ObjectName;
use crate::objects::{Metadata, Object, Unread};
use crate::{Client, escape};

/// The number of Secrets that are written concurrently.
const WRITES_AT_ONCE: usize = 8;

fn secret_path(namespace: &str, name: &str) -> String {
    format!("/api/v1/namespaces/{}/secrets/{}", escape(namespace), escape(name))
}

/// Writes every Secret back unchanged. The API server then stores those again that are not
/// encrypted with its current key.
pub async fn rewrite_secrets(client: &Client) -> Result<(), ApiError> {
    let secrets: Vec<Object<Unread, Unread>> = retry(|| client.list("/api/v1/secrets")).await?;
    let writes = secrets.into_iter().map(|secret| rewrite_secret(client, secret.metadata));
    let mut results = futures::stream::iter(writes).buffer_unordered(WRITES_AT_ONCE);
    while let Some(result) = results.next().await {
        result?;
    }
    Ok(())
}

async fn rewrite_secret(client: &Client, secret: Metadata) -> Result<(), ApiError> {
    let path = secret_path(&secret.namespace, &secret.name);
    let rewrite =
        || async { client.write(ApiVerb::Update, &path, &client.get(&path).await?).await };
    match retry(rewrite).await {
        Err(error) if !error.is("NotFound") => {
            Err(ApiError::other(format!("Secret {}: {error}", secret.qualified_name())))
        }
        _ => Ok(()),
    }
}

/// Returns the Secrets of service accounts whose token was signed by one of the keys `key_ids`.
pub async fn token_secrets(
    client: &Client,
    key_ids: &[String],
) -> Result<Vec<ObjectName>, ApiError> {
    let path = format!(
        "/api/v1/secrets?fieldSelector={}",
        escape("type=kubernetes.io/service-account-token")
    );
    let mut secrets: Vec<Json> = retry(|| client.list(&path)).await?;
    secrets.retain(|secret| token_key_id(secret).is_some_and(|id| key_ids.contains(&id)));
    let name = |secret| ObjectName {
        api_version: "v1".to_owned(),
        kind: "Secret".to_owned(),
        ..ObjectName::of(secret)
    };
    Ok(secrets.iter().map(name).collect())
}

fn token_key_id(secret: &Json) -> Option<String> {
    let token = STANDARD.decode(secret.pointer("/data/token")?.as_str()?).ok()?;
    let header = URL_SAFE_NO_PAD.decode(token.split(|byte| *byte == b'.').next()?).ok()?;
    Some(serde_json::from_slice::<Json>(&header).ok()?.get("kid")?.as_str()?.to_owned())
}

/// Removes the token from a service account's Secret, and waits for the controller manager to issue
/// another one.
pub async fn renew_token(client: &Client, secret: &ObjectName) -> Result<(), ApiError> {
    let path = secret_path(&secret.namespace, &secret.name);
    let remove_token = |secret: &mut Json| {
        if let Some(data) = secret.get_mut("data").and_then(Json::as_object_mut) {
            data.remove("token");
        }
    };
    client.update(&path, remove_token).await?;
    let deadline = Instant::now() + FAILOVER_TIME;
    while retry(|| client.find::<Json>(&path)).await?.is_some_and(|it| token_key_id(&it).is_none())
    {
        if Instant::now() >= deadline {
            return Err(ApiError::other("the controller manager has not issued a token"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Removes the built-in node's CAs that are not in `trusted` from the `ConfigMap` by which extension
/// API servers and controllers authenticate their clients. Kubernetes removes only expired ones.
pub async fn withdraw_client_cas(client: &Client, trusted: &str) -> Result<(), ApiError> {
    let path = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";
    let withdraw = |config: &mut Json| {
        for field in ["/data/client-ca-file", "/data/requestheader-client-ca-file"] {
            if let Some(Json::String(bundle)) = config.pointer_mut(field) {
                *bundle = without_retired_cas(bundle, trusted);
            }
        }
    };
    client.update(path, withdraw).await
}

fn without_retired_cas(bundle: &str, trusted: &str) -> String {
    let compact = |pem: &str| pem.split_whitespace().collect::<String>();
    let is_ours = |pem: &str| {
        CertificateInfo::from_pem(pem).is_ok_and(|it| it.common_name.starts_with("k3sup-"))
    };
    let trusted = compact(trusted);
    split(bundle)
        .into_iter()
        .filter(|pem| !is_ours(pem) || trusted.contains(&compact(pem)))
        .collect()
}

#[cfg(test)]
mod tests {
    use k3sup_rs_core::pki::Authority;

    use super::*;

    #[test]
    fn only_our_retired_cas_are_withdrawn() {
        let [old, foreign, new] = ["k3sup-client-ca", "company", "k3sup-client-ca"]
            .map(|name| Authority::create(name).unwrap().certificate().to_owned());
        assert_eq!(without_retired_cas(&format!("{old}{foreign}{new}"), &new), foreign + &new);
    }
}
