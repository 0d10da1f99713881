//! Rotates certificates, the token and the CAs while the server runs.
//!
//! A CA rollover has three stages, which each server performs in turn on request: trust the new CAs
//! in addition to the old ones (`trust`), sign with the new CAs and present their certificates
//! (`sign`), and stop trusting the old ones (`drop`). No server performs a stage until all others
//! have completed the previous one, so all servers trust each other at all times. The stages are
//! idempotent, so an interrupted rollover can be restarted.

use std::time::Duration;

use http::StatusCode;
use k3sup_rs_core::error::chain;
use k3sup_rs_core::pki::token::SERVER_USER;
use k3sup_rs_core::pki::tree::Authorities;
use k3sup_rs_core::pki::{Token, tls};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::super::context::ServerContext;
use super::super::http::{Connector, basic};
use super::super::keys::{CaRolloverStatus, KeysError};
use super::super::kubernetes::{ClusterKeys, current_password};
use super::super::records::RecordError;
use super::super::secrets;
use super::super::wire::{WireAuthorities, WireSecret};
use super::kubernetes_keys;
use super::routes::SupervisorError;

/// The timeout of a request to another server, which may be busy starting Kubernetes.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// A request to rotate the token.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TokenRotate {
    /// The new token: either its secret, or the full form for this cluster.
    pub(crate) new_token: WireSecret,
}

/// A stage of a CA roll-over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum CaRolloverStage {
    /// Trust the new CAs in addition to the old ones.
    Trust,
    /// Sign with the new CAs.
    Sign,
    /// Stop trusting the old CAs.
    Drop,
}

/// A request to perform a rollover stage.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct CaStep {
    /// The stage.
    pub(crate) stage: CaRolloverStage,
}

/// Reissues all certificates of this server.
pub(super) async fn rotate_certificates(context: &ServerContext) -> Result<(), SupervisorError> {
    let keys = std::sync::Arc::clone(&context.keys);
    blocking(move || keys.rotate()).await
}

/// Sets a new cluster token and writes it to this server's token file. Repeating the call with the
/// same token only updates the file.
pub(super) async fn token(
    context: &ServerContext,
    request: TokenRotate,
) -> Result<(), SupervisorError> {
    let invalid_token = |error: k3sup_rs_core::pki::TokenError| {
        SupervisorError::new(StatusCode::BAD_REQUEST, format!("the new token is invalid: {error}"))
    };
    let token = Token::parse(request.new_token.0.expose()).map_err(invalid_token)?;
    if token.ca_hash.is_some() {
        token.check_ca(context.keys.authorities().server.certificate()).map_err(invalid_token)?;
    }
    context.consensus.read_barrier().await.map_err(|error| unavailable(&error.into()))?;
    let Some(current_settings) = context.records.settings() else {
        let message = "the cluster has not written its settings yet";
        return Err(SupervisorError::new(StatusCode::SERVICE_UNAVAILABLE, message));
    };
    let (current_hash, password) = (current_settings.server_secret.clone(), token.password.clone());
    let hashed = tokio::task::spawn_blocking(move || {
        if secrets::matches(&current_hash, &password) {
            Ok(None)
        } else {
            secrets::hash(&password).map(Some)
        }
    });
    let hashed =
        hashed.await.map_err(|error| internal_error(error.to_string()))?.map_err(invalid_token)?;
    if let Some(server_secret) = hashed {
        let mut settings = current_settings.clone();
        settings.server_secret = server_secret;
        let reseal =
            |sealed: String| ClusterKeys::reseal(&sealed, context.keys.data(), &token.password);
        settings.kubernetes_keys =
            settings.kubernetes_keys.map(reseal).transpose().map_err(internal_error)?;
        context
            .records
            .replace_settings(&settings, &current_settings)
            .await
            .map_err(|error| unavailable(&error))?;
        tracing::warn!("the cluster's token was replaced");
    }
    let keys = std::sync::Arc::clone(&context.keys);
    blocking(move || keys.store_token(&token.password)).await
}

/// Returns this server's rollover status.
pub(super) fn rollover_status(
    context: &ServerContext,
) -> Result<CaRolloverStatus, SupervisorError> {
    context.keys.rollover_status().map_err(|error| internal_error(chain(&error)))
}

/// Returns the new CAs, which other servers may not have yet.
pub(super) fn next_authorities(
    context: &ServerContext,
) -> Result<WireAuthorities, SupervisorError> {
    let tree = context.keys.tree();
    let next = tree.next().map_err(|error| internal_error(chain(&error)))?;
    let signed = tree.previous().map_err(|error| internal_error(chain(&error)))?.is_some();
    match next {
        Some(next) => Ok((&next).into()),
        None if signed => Ok((&*context.keys.authorities()).into()),
        None => Err(SupervisorError::new(StatusCode::NOT_FOUND, "no CA roll-over is under way")),
    }
}

/// Performs a rollover stage.
pub(super) async fn perform_stage(
    context: &ServerContext,
    stage: CaRolloverStage,
) -> Result<CaRolloverStatus, SupervisorError> {
    let peer_statuses = ask_other_servers(context, "/v1-k3sup/ca").await?;
    let local_status = rollover_status(context)?;
    let keys = std::sync::Arc::clone(&context.keys);
    let action = choose_action(stage, &local_status, &peer_statuses)?;
    // The store comes first, because its change can be refused. Only `trust` needs the new CAs.
    if stage != CaRolloverStage::Trust {
        kubernetes_keys::follow_rollover(context, stage).await?;
    }
    match action {
        RolloverAction::Nothing => {}
        RolloverAction::Trust { from } => {
            let next_cas = match from {
                Some(server) => Some(fetch_next_authorities(context, &server).await?),
                None => None,
            };
            blocking(move || keys.trust_next(next_cas.as_ref())).await?;
            kubernetes_keys::follow_rollover(context, stage).await?;
        }
        RolloverAction::Sign => blocking(move || keys.sign_with_next()).await?,
        RolloverAction::Forget => blocking(move || keys.forget_previous()).await?,
    }
    kubernetes_keys::reload(context).await?;
    rollover_status(context)
}

/// The action that a stage requires of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
enum RolloverAction {
    Nothing,
    /// Trust new CAs: those of the server `from`, or else newly generated ones.
    Trust {
        from: Option<String>,
    },
    Sign,
    Forget,
}

/// Chooses the action from the rollover status of this and all other servers. Performs no I/O.
fn choose_action(
    stage: CaRolloverStage,
    local_status: &CaRolloverStatus,
    peer_statuses: &[(String, CaRolloverStatus)],
) -> Result<RolloverAction, SupervisorError> {
    let refuse = |message: String| Err(SupervisorError::new(StatusCode::CONFLICT, message));
    // The rollover is complete here, but others have not dropped the old CAs yet.
    let is_complete = peer_statuses.iter().any(|(_, other)| {
        other.previous.is_some()
            && other.signing == local_status.signing
            && local_status.next.is_none()
    });
    match stage {
        CaRolloverStage::Trust | CaRolloverStage::Sign
            if local_status.previous.is_some() || is_complete =>
        {
            Ok(RolloverAction::Nothing)
        }
        CaRolloverStage::Trust if local_status.next.is_some() => {
            Ok(RolloverAction::Trust { from: None })
        }
        CaRolloverStage::Trust => {
            let has_started = |(_, other): &&(String, CaRolloverStatus)| {
                other.next.is_some() || other.previous.is_some()
            };
            Ok(RolloverAction::Trust {
                from: peer_statuses.iter().find(has_started).map(|(server, _)| server.clone()),
            })
        }
        CaRolloverStage::Sign => {
            let Some(next) = &local_status.next else {
                return refuse(
                    "there are no new CAs yet: the stage `trust` comes first".to_owned(),
                );
            };
            match peer_statuses.iter().find(|(_, other)| !other.trusts(next)) {
                Some((server, _)) => refuse(format!("{server} does not trust the new CAs yet")),
                None => Ok(RolloverAction::Sign),
            }
        }
        CaRolloverStage::Drop if local_status.next.is_some() => {
            refuse("this server does not sign with the new CAs yet".to_owned())
        }
        CaRolloverStage::Drop if local_status.previous.is_none() => Ok(RolloverAction::Nothing),
        CaRolloverStage::Drop => {
            match peer_statuses.iter().find(|(_, other)| other.signing != local_status.signing) {
                Some((server, _)) => refuse(format!("{server} does not sign with the new CAs yet")),
                None => Ok(RolloverAction::Forget),
            }
        }
    }
}

/// Returns the address of each other server, and its response at `path`. All of them must respond.
pub(super) async fn ask_other_servers<T: DeserializeOwned>(
    context: &ServerContext,
    path: &str,
) -> Result<Vec<(String, T)>, SupervisorError> {
    let tls = context.keys.client_tls().map_err(|error| internal_error(chain(&error)))?;
    let connector = Connector::tls(tls, PEER_TIMEOUT);
    let mut responses = Vec::new();
    for (name, node) in context.records.nodes() {
        let Some(authority) = node.supervisor_url.strip_prefix("https://") else { continue };
        if name == context.node_name {
            continue;
        }
        let response = match connector.ask(authority, "GET", path, None, b"").await {
            Ok(response) if response.status == 404 => {
                Err("runs an older release of k3sup-rs; upgrade it first".to_owned())
            }
            Ok(response) => response.json().map_err(|_| format!("responds: {}", response.text())),
            Err(error) => Err(format!(
                "does not answer: {error}; all servers must be reachable for a rotation"
            )),
        };
        let response = response.map_err(|reason| {
            let message = format!("server {name} ({authority}) {reason}");
            SupervisorError::new(StatusCode::SERVICE_UNAVAILABLE, message)
        })?;
        responses.push((authority.to_owned(), response));
    }
    Ok(responses)
}

async fn fetch_next_authorities(
    context: &ServerContext,
    server: &str,
) -> Result<Authorities, SupervisorError> {
    let failed = |reason: String| {
        let message = format!("cannot fetch the new CAs from {server}: {reason}");
        SupervisorError::new(StatusCode::SERVICE_UNAVAILABLE, message)
    };
    let settings = context.records.settings().unwrap_or_default();
    let token =
        basic(SERVER_USER, &current_password(context.keys.data(), &settings).map_err(failed)?);
    // A client certificate would take precedence over the token.
    let tls = tls::client(&context.keys.trusted_cas().server, None, &[]);
    let connector = Connector::tls(tls.map_err(|error| failed(chain(&error)))?, PEER_TIMEOUT);
    let response = connector.ask(server, "GET", "/v1-k3sup/ca-next", Some(&token), b"").await;
    let authorities = response.and_then(|response| response.json::<WireAuthorities>());
    let authorities = authorities.map_err(|error| failed(error.to_string()))?;
    authorities
        .try_into()
        .map_err(|error: k3sup_rs_core::pki::PkiError| internal_error(chain(&error)))
}

async fn blocking(
    task: impl FnOnce() -> Result<(), KeysError> + Send + 'static,
) -> Result<(), SupervisorError> {
    match tokio::task::spawn_blocking(task).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(internal_error(chain(&error))),
        Err(error) => Err(internal_error(error.to_string())),
    }
}

pub(super) fn internal_error(message: String) -> SupervisorError {
    SupervisorError::new(StatusCode::INTERNAL_SERVER_ERROR, message)
}

fn unavailable(error: &RecordError) -> SupervisorError {
    SupervisorError::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rollover_status(
        signing: &str,
        next: Option<&str>,
        previous: Option<&str>,
    ) -> CaRolloverStatus {
        let text = |text: Option<&str>| text.map(str::to_owned);
        CaRolloverStatus { signing: signing.to_owned(), next: text(next), previous: text(previous) }
    }

    /// Three servers perform the stages while the coordinator is interrupted after any number of
    /// steps and restarts.
    #[test]
    fn servers_trust_each_other_across_interruptions() {
        for died_after in 0..9 {
            let mut servers = [(); 3].map(|()| rollover_status("old", None, None));
            let mut steps = 0;
            let mut made = 0;
            for attempt in 0..2 {
                'attempt: for stage in
                    [CaRolloverStage::Trust, CaRolloverStage::Sign, CaRolloverStage::Drop]
                {
                    for index in 0..3 {
                        if attempt == 0 && steps == died_after {
                            break 'attempt;
                        }
                        steps += 1;
                        let fetch_peer_statuses: Vec<_> = (0..3)
                            .filter(|other| *other != index)
                            .map(|other| (other.to_string(), servers[other].clone()))
                            .collect();
                        let action =
                            choose_action(stage, &servers[index], &fetch_peer_statuses).unwrap();
                        let server = &mut servers[index];
                        match action {
                            RolloverAction::Nothing => {}
                            RolloverAction::Trust { from: None } if server.next.is_some() => {}
                            RolloverAction::Trust { from: None } => {
                                made += 1;
                                server.next = Some(format!("new{made}"));
                            }
                            RolloverAction::Trust { from: Some(from) } => {
                                let other = &fetch_peer_statuses
                                    .iter()
                                    .find(|(n, _)| *n == from)
                                    .unwrap()
                                    .1;
                                let signing = Some(other.signing.clone());
                                server.next = other.next.clone().or(signing);
                            }
                            RolloverAction::Sign => {
                                let next = server.next.take().unwrap();
                                let old = std::mem::replace(&mut server.signing, next);
                                server.previous = Some(old);
                            }
                            RolloverAction::Forget => server.previous = None,
                        }
                        for one in &servers {
                            for other in &servers {
                                assert!(one.trusts(&other.signing), "{servers:?}");
                            }
                        }
                    }
                }
            }
            let expected = rollover_status("new1", None, None);
            // If the first rollover completed, the second attempt is a new rollover.
            let done = died_after >= 9;
            assert!(done || servers.iter().all(|server| *server == expected), "{servers:?}");
        }
    }

    #[test]
    fn premature_stage_is_refused() {
        let old = rollover_status("old", None, None);
        let ready = rollover_status("old", Some("new"), None);
        let signed = rollover_status("new", None, Some("old"));
        let other = |standing: &CaRolloverStatus| vec![("server2".to_owned(), standing.clone())];
        for (stage, local_status, fetch_peer_statuses) in [
            (CaRolloverStage::Sign, &old, other(&old)),
            (CaRolloverStage::Sign, &ready, other(&old)),
            (CaRolloverStage::Drop, &ready, other(&signed)),
            (CaRolloverStage::Drop, &signed, other(&ready)),
        ] {
            assert!(
                choose_action(stage, local_status, &fetch_peer_statuses).is_err(),
                "{stage:?} {local_status:?} {fetch_peer_statuses:?}"
            );
        }
        assert_eq!(
            choose_action(CaRolloverStage::Sign, &ready, &other(&signed)),
            Ok(RolloverAction::Sign)
        );
        assert_eq!(
            choose_action(CaRolloverStage::Drop, &old, &other(&old)),
            Ok(RolloverAction::Nothing)
        );
    }
}
