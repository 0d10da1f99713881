//! Rotates certificates, the token and the CAs while the server runs.
//!
//! A CA rollover has three stages, which each server performs in turn on request: trust the new CAs
//! in addition to the old ones (`trust`), sign with the new CAs and present their certificates
//! (`sign`), and stop trusting the old ones (`drop`). No server performs a stage until all others
//! have completed the previous one, so all servers trust each other at all times. The stages are
//! idempotent, so an interrupted rollover can be restarted.

use http::StatusCode;
use k3sup_rs_core::error::chain;
use k3sup_rs_core::pki::Token;
use k3sup_rs_core::pki::tree::Authorities;
use serde::{Deserialize, Serialize};

use super::super::context::ServerContext;
use super::super::keys::{CaRolloverStatus, KeysError};
use super::super::records::RecordError;
use super::super::secrets;
use super::super::wire::{WireAuthorities, WireSecret};
use super::routes::SupervisorError;
#[doc(hidden)]
pub use crate::compat::node_supervisor_rotation::*;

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
pub(super) async fn certificates(context: &ServerContext) -> Result<(), SupervisorError> {
    let keys = std::sync::Arc::clone(&context.keys);
    blocking(move || keys.rotate()).await
}

/// Sets a new cluster token and writes it to this server's token file. Repeating the call with the
/// same token only updates the file.
pub(super) async fn token(
    context: &ServerContext,
    request: TokenRotate,
) -> Result<(), SupervisorError> {
    let bad = |error: k3sup_rs_core::pki::TokenError| {
        SupervisorError::new(StatusCode::BAD_REQUEST, format!("the new token is invalid: {error}"))
    };
    let token = Token::parse(request.new_token.0.expose()).map_err(bad)?;
    if token.ca_hash.is_some() {
        token.check_ca(context.keys.authorities().server.certificate()).map_err(bad)?;
    }
    context.consensus.read_barrier().await.map_err(|error| unavailable(&error.into()))?;
    let Some(seen) = context.records.settings() else {
        let message = "the cluster has not written its settings yet";
        return Err(SupervisorError::new(StatusCode::SERVICE_UNAVAILABLE, message));
    };
    let (known, password) = (seen.server_secret.clone(), token.password.clone());
    let hashed = tokio::task::spawn_blocking(move || {
        if secrets::matches(&known, &password) {
            Ok(None)
        } else {
            secrets::hash(&password).map(Some)
        }
    });
    let hashed = hashed.await.map_err(|error| internal_error(error.to_string()))?.map_err(bad)?;
    if let Some(server_secret) = hashed {
        let mut settings = seen.clone();
        settings.server_secret = server_secret;
        context
            .records
            .replace_settings(&settings, &seen)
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
pub(super) fn upcoming(context: &ServerContext) -> Result<WireAuthorities, SupervisorError> {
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
pub(super) async fn step(
    context: &ServerContext,
    stage: CaRolloverStage,
) -> Result<CaRolloverStatus, SupervisorError> {
    let others = fetch_peer_statuses(context).await?;
    let mine = rollover_status(context)?;
    let keys = std::sync::Arc::clone(&context.keys);
    match choose_action(stage, &mine, &others)? {
        RolloverAction::Nothing => {}
        RolloverAction::Trust { from } => {
            let given = match from {
                Some(server) => Some(fetch(context, &server).await?),
                None => None,
            };
            blocking(move || keys.trust_next(given.as_ref())).await?;
        }
        RolloverAction::Sign => blocking(move || keys.sign_with_next()).await?,
        RolloverAction::Forget => blocking(move || keys.forget_previous()).await?,
    }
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
    mine: &CaRolloverStatus,
    fetch_peer_statuses: &[(String, CaRolloverStatus)],
) -> Result<RolloverAction, SupervisorError> {
    let refuse = |message: String| Err(SupervisorError::new(StatusCode::CONFLICT, message));
    // The rollover is complete here, but others have not dropped the old CAs yet.
    let done = fetch_peer_statuses.iter().any(|(_, other)| {
        other.previous.is_some() && other.signing == mine.signing && mine.next.is_none()
    });
    match stage {
        CaRolloverStage::Trust | CaRolloverStage::Sign if mine.previous.is_some() || done => {
            Ok(RolloverAction::Nothing)
        }
        CaRolloverStage::Trust if mine.next.is_some() => Ok(RolloverAction::Trust { from: None }),
        CaRolloverStage::Trust => {
            let ahead = |(_, other): &&(String, CaRolloverStatus)| {
                other.next.is_some() || other.previous.is_some()
            };
            Ok(RolloverAction::Trust {
                from: fetch_peer_statuses.iter().find(ahead).map(|(server, _)| server.clone()),
            })
        }
        CaRolloverStage::Sign => {
            let Some(next) = &mine.next else {
                return refuse(
                    "there are no new CAs yet: the stage `trust` comes first".to_owned(),
                );
            };
            match fetch_peer_statuses.iter().find(|(_, other)| !other.trusts(next)) {
                Some((server, _)) => refuse(format!("{server} does not trust the new CAs yet")),
                None => Ok(RolloverAction::Sign),
            }
        }
        CaRolloverStage::Drop if mine.next.is_some() => {
            refuse("this server does not sign with the new CAs yet".to_owned())
        }
        CaRolloverStage::Drop if mine.previous.is_none() => Ok(RolloverAction::Nothing),
        CaRolloverStage::Drop => {
            match fetch_peer_statuses.iter().find(|(_, other)| other.signing != mine.signing) {
                Some((server, _)) => refuse(format!("{server} does not sign with the new CAs yet")),
                None => Ok(RolloverAction::Forget),
            }
        }
    }
}

/// Fetches the rollover status of all other servers. All of them must respond.
async fn fetch_peer_statuses(
    context: &ServerContext,
) -> Result<Vec<(String, CaRolloverStatus)>, SupervisorError> {
    let mut found = Vec::new();
    for (name, node) in context.records.nodes() {
        let Some(authority) = node.supervisor_url.strip_prefix("https://") else { continue };
        if name == context.node_name {
            continue;
        }
        let unreachable = |why: String| {
            let message = format!(
                "{name} ({authority}) does not answer: {why}; all servers must be reachable"
            );
            SupervisorError::new(StatusCode::SERVICE_UNAVAILABLE, message)
        };
        let request = context.peers.ask(authority, "GET", "/v1-k3sup/ca", None, b"").await;
        let answer = request.map_err(|error| unreachable(error.to_string()))?;
        let status = answer.json().map_err(|error| unreachable(error.to_string()))?;
        found.push((authority.to_owned(), status));
    }
    Ok(found)
}

async fn fetch(context: &ServerContext, server: &str) -> Result<Authorities, SupervisorError> {
    let request = context.peers.ask(server, "GET", "/v1-k3sup/ca-next", None, b"").await;
    let sent = request.and_then(|answer| answer.json::<WireAuthorities>());
    let sent = sent.map_err(|error| {
        let message = format!("cannot fetch the new CAs from {server}: {error}");
        SupervisorError::new(StatusCode::SERVICE_UNAVAILABLE, message)
    })?;
    sent.try_into().map_err(|error: k3sup_rs_core::pki::PkiError| internal_error(chain(&error)))
}

async fn blocking(
    work: impl FnOnce() -> Result<(), KeysError> + Send + 'static,
) -> Result<(), SupervisorError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(internal_error(chain(&error))),
        Err(error) => Err(internal_error(error.to_string())),
    }
}

fn internal_error(message: String) -> SupervisorError {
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
        for (stage, mine, fetch_peer_statuses) in [
            (CaRolloverStage::Sign, &old, other(&old)),
            (CaRolloverStage::Sign, &ready, other(&old)),
            (CaRolloverStage::Drop, &ready, other(&signed)),
            (CaRolloverStage::Drop, &signed, other(&ready)),
        ] {
            assert!(
                choose_action(stage, mine, &fetch_peer_statuses).is_err(),
                "{stage:?} {mine:?} {fetch_peer_statuses:?}"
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
