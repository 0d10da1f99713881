//! Identifies and rotates the K3s token on a server.
//!
//! K3s stores the token's password and uses it to encrypt the bootstrap data that a server needs to
//! join. The store holds that data under a key derived from the token. Rotation sends a PUT to the
//! server, as `k3s token rotate` does, but over our own connection: that command takes both tokens
//! as arguments, where every user on the host can read them.

use std::path::Path;
use std::time::Duration;

use k3sup_rs_cluster::k3s::token::short_hash;
use k3sup_rs_core::error::chain;
use k3sup_rs_core::pki::token::SERVER_USER;
use k3sup_rs_core::pki::{Token, tls};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_node::node::http::{Connector, basic};
use k3sup_rs_protocol::HostError;
use k3sup_rs_protocol::error::HostResult;
use zeroize::Zeroizing;

use super::store;

/// The path of the server's token rotation endpoint (`pkg/server/handlers/router.go`).
const PATH: &str = "/v1-k3s/token";

/// The timeout for the rotation request, which writes to the store.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The time that `k3s token rotate` waits for the change to reach all store members
/// (`pkg/cli/token/token.go`).
const PROPAGATION_DELAY: Duration = Duration::from_secs(1);

/// Handles [`k3sup_rs_protocol::Read::K3sTokenHash`]. Reads the hash from the store or, if this
/// server has no etcd, derives it from the token on disk.
pub async fn hash(data_dir: &str) -> HostResult<String> {
    if !store::has_member(data_dir) {
        return Ok(short_hash(&stored_password(data_dir)?));
    }
    let to_host_error =
        |reason| HostError::other(format!("cannot read the token hash from the store: {reason}"));
    let keys = store::bootstrap_keys(data_dir).await.map_err(to_host_error)?;
    match keys.as_slice() {
        [key] => Ok(key.clone()),
        [] => Err(HostError::other("the store has no K3s bootstrap data")),
        token_keys => {
            let token_keys = token_keys.join(", ");
            Err(HostError::other(format!(
                "the store has bootstrap data for multiple tokens: {token_keys}"
            ))
            .hint(
                "remove the obsolete token's /bootstrap/… key with etcdctl, then run \
                         the command again",
            ))
        }
    }
}

/// Applies [`k3sup_rs_protocol::Change::RotateK3sToken`].
pub async fn rotate(data_dir: &str, supervisor: &str, new_token: &Secret) -> HostResult<()> {
    send_rotation_request(data_dir, supervisor, new_token).await?;
    tokio::time::sleep(PROPAGATION_DELAY).await;
    if hash(data_dir).await? == short_hash(new_token) {
        return Ok(());
    }
    Err(HostError::other("K3s accepted the new token, but the store was not updated")
        .hint("restart K3s on this server, then run the command again"))
}

async fn send_rotation_request(
    data_dir: &str,
    supervisor: &str,
    new_token: &Secret,
) -> HostResult<()> {
    let to_host_error =
        |reason: String| HostError::other(format!("K3s did not accept the new token: {reason}"));
    let ca = Path::new(data_dir).join("server/tls/server-ca.crt");
    let ca = std::fs::read_to_string(&ca)
        .map_err(|error| HostError::io("read", ca.display(), &error))?;
    let config = tls::client(&ca, None, &[]).map_err(|error| to_host_error(chain(&error)))?;
    let body = Zeroizing::new(serde_json::json!({ "newToken": new_token.expose() }).to_string());
    let authorization = basic(SERVER_USER, &stored_password(data_dir)?);
    let connector = Connector::tls(config, TIMEOUT);
    let result =
        connector.ask(supervisor, "PUT", PATH, Some(&authorization), body.as_bytes()).await;
    let response =
        result.map_err(|error| to_host_error(format!("{supervisor}: {}", chain(&error))))?;
    match response.status {
        200 => Ok(()),
        // K3s authenticates with the token that it was started with, but a rotation writes the
        // token file first.
        401 | 403 => {
            Err(to_host_error("the server rejects the token stored on its own disk".to_owned())
                .hint(
                    "an earlier attempt was interrupted: restart K3s on this server, then run the \
                 command again",
                ))
        }
        404 => Err(to_host_error("the running K3s does not support token rotation".to_owned())
            .hint(
                "the running K3s may be older than the installed binary; `k3sup-rs restart` \
                 starts the newer one",
            )),
        status => {
            Err(to_host_error(format!("status {status}: {}", error_message(&response.text())))
                .hint("restart K3s on this server, then run the command again"))
        }
    }
}

/// Extracts the message from a K3s error response, which is a Kubernetes `Status` or plain text.
fn error_message(text: &str) -> String {
    let status: Option<serde_json::Value> = serde_json::from_str(text).ok();
    let message = status.and_then(|status| Some(status.get("message")?.as_str()?.to_owned()));
    message.unwrap_or_else(|| text.lines().next().unwrap_or_default().to_owned())
}

/// Reads the token password that K3s stores on disk.
fn stored_password(data_dir: &str) -> HostResult<Secret> {
    let path = Path::new(data_dir).join("server/token");
    let text = std::fs::read_to_string(&path).map(Zeroizing::new);
    let text = text.map_err(|error| HostError::io("read", path.display(), &error))?;
    let token = Token::parse(&text)
        .map_err(|error| HostError::other(format!("{}: {error}", path.display())))?;
    Ok(token.password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_message_is_extracted_from_the_response() {
        assert_eq!(
            error_message(r#"{"kind":"Status","message":"no leader","code":500}"#),
            "no leader"
        );
        assert_eq!(error_message("not found\nmore"), "not found");
    }

    #[tokio::test]
    async fn hash_comes_from_disk_without_a_store() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path().to_str().unwrap();
        assert!(hash(data_dir).await.unwrap_err().message.contains("server/token"));
        std::fs::create_dir(dir.path().join("server")).unwrap();
        let text = format!("K10{}::server:secret\n", "ab".repeat(32));
        std::fs::write(dir.path().join("server/token"), text).unwrap();
        assert_eq!(hash(data_dir).await.unwrap(), "2bb80d537b1d");
    }
}
