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

use super::super::context::Context;
use super::super::keys::{KeysError, Standing};
use super::super::records::RecordError;
use super::super::secrets;
use super::super::wire::{Sent, SentAuthorities};
use super::routes::Refusal;

/// A request to rotate the token.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TokenRotate {
    /// The new token: either its secret, or the full form for this cluster.
    pub(crate) new_token: Sent,
}

/// A stage of a CA roll-over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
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
    pub(crate) stage: Stage,
}

/// Reissues all certificates of this server.
pub(super) async fn certificates(context: &Context) -> Result<(), Refusal> {
    let keys = std::sync::Arc::clone(&context.keys);
    blocking(move || keys.rotate()).await
}

/// Sets a new cluster token and writes it to this server's token file. Repeating the call with the
/// same token only updates the file.
pub(super) async fn token(context: &Context, request: TokenRotate) -> Result<(), Refusal> {
    let bad = |error: k3sup_rs_core::pki::TokenError| {
        Refusal::new(StatusCode::BAD_REQUEST, format!("the new token is invalid: {error}"))
    };
    let token = Token::parse(request.new_token.0.expose()).map_err(bad)?;
    if token.ca_hash.is_some() {
        token.check_ca(context.keys.authorities().server.certificate()).map_err(bad)?;
    }
    context.consensus.read_barrier().await.map_err(|error| unwritten(&error.into()))?;
    let Some(seen) = context.records.settings() else {
        let message = "the cluster has not written its settings yet";
        return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, message));
    };
    let (known, password) = (seen.server_secret.clone(), token.password.clone());
    let hashed = tokio::task::spawn_blocking(move || {
        if secrets::matches(&known, &password) {
            Ok(None)
        } else {
            secrets::hash(&password).map(Some)
        }
    });
    let hashed = hashed.await.map_err(|error| broken(error.to_string()))?.map_err(bad)?;
    if let Some(server_secret) = hashed {
        let mut settings = seen.clone();
        settings.server_secret = server_secret;
        context
            .records
            .replace_settings(&settings, &seen)
            .await
            .map_err(|error| unwritten(&error))?;
        tracing::warn!("the cluster's token was replaced");
    }
    let keys = std::sync::Arc::clone(&context.keys);
    blocking(move || keys.keep_token(&token.password)).await
}

/// Returns this server's rollover status.
pub(super) fn standing(context: &Context) -> Result<Standing, Refusal> {
    context.keys.standing().map_err(|error| broken(chain(&error)))
}

/// Returns the new CAs, which other servers may not have yet.
pub(super) fn upcoming(context: &Context) -> Result<SentAuthorities, Refusal> {
    let tree = context.keys.tree();
    let next = tree.next().map_err(|error| broken(chain(&error)))?;
    let signed = tree.previous().map_err(|error| broken(chain(&error)))?.is_some();
    match next {
        Some(next) => Ok((&next).into()),
        None if signed => Ok((&*context.keys.authorities()).into()),
        None => Err(Refusal::new(StatusCode::NOT_FOUND, "no CA roll-over is under way")),
    }
}

/// Performs a rollover stage.
pub(super) async fn step(context: &Context, stage: Stage) -> Result<Standing, Refusal> {
    let others = others(context).await?;
    let mine = standing(context)?;
    let keys = std::sync::Arc::clone(&context.keys);
    match todo(stage, &mine, &others)? {
        Todo::Nothing => {}
        Todo::Believe { from } => {
            let given = match from {
                Some(server) => Some(fetch(context, &server).await?),
                None => None,
            };
            blocking(move || keys.believe_next(given.as_ref())).await?;
        }
        Todo::Sign => blocking(move || keys.sign_with_next()).await?,
        Todo::Forget => blocking(move || keys.forget_previous()).await?,
    }
    standing(context)
}

/// The action that a stage requires of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Todo {
    Nothing,
    /// Trust new CAs: those of the server `from`, or else newly generated ones.
    Believe {
        from: Option<String>,
    },
    Sign,
    Forget,
}

/// Chooses the action from the rollover status of this and all other servers. Performs no I/O.
fn todo(stage: Stage, mine: &Standing, others: &[(String, Standing)]) -> Result<Todo, Refusal> {
    let refuse = |message: String| Err(Refusal::new(StatusCode::CONFLICT, message));
    // The rollover is complete here, but others have not dropped the old CAs yet.
    let done = others.iter().any(|(_, other)| {
        other.previous.is_some() && other.signing == mine.signing && mine.next.is_none()
    });
    match stage {
        Stage::Trust | Stage::Sign if mine.previous.is_some() || done => Ok(Todo::Nothing),
        Stage::Trust if mine.next.is_some() => Ok(Todo::Believe { from: None }),
        Stage::Trust => {
            let ahead =
                |(_, other): &&(String, Standing)| other.next.is_some() || other.previous.is_some();
            Ok(Todo::Believe { from: others.iter().find(ahead).map(|(server, _)| server.clone()) })
        }
        Stage::Sign => {
            let Some(next) = &mine.next else {
                return refuse(
                    "there are no new CAs yet: the stage `trust` comes first".to_owned(),
                );
            };
            match others.iter().find(|(_, other)| !other.believes(next)) {
                Some((server, _)) => refuse(format!("{server} does not trust the new CAs yet")),
                None => Ok(Todo::Sign),
            }
        }
        Stage::Drop if mine.next.is_some() => {
            refuse("this server does not sign with the new CAs yet".to_owned())
        }
        Stage::Drop if mine.previous.is_none() => Ok(Todo::Nothing),
        Stage::Drop => match others.iter().find(|(_, other)| other.signing != mine.signing) {
            Some((server, _)) => refuse(format!("{server} does not sign with the new CAs yet")),
            None => Ok(Todo::Forget),
        },
    }
}

/// Fetches the rollover status of all other servers. All of them must respond.
async fn others(context: &Context) -> Result<Vec<(String, Standing)>, Refusal> {
    let mut found = Vec::new();
    for (name, node) in context.records.nodes() {
        let Some(authority) = node.supervisor_url.strip_prefix("https://") else { continue };
        if name == context.node_name {
            continue;
        }
        let silent = |why: String| {
            let message = format!(
                "{name} ({authority}) does not answer: {why}; all servers must be reachable"
            );
            Refusal::new(StatusCode::SERVICE_UNAVAILABLE, message)
        };
        let asked = context.peers.ask(authority, "GET", "/v1-k3sup/ca", None, b"").await;
        let answer = asked.map_err(|error| silent(error.to_string()))?;
        let standing = answer.json().map_err(|error| silent(error.to_string()))?;
        found.push((authority.to_owned(), standing));
    }
    Ok(found)
}

async fn fetch(context: &Context, server: &str) -> Result<Authorities, Refusal> {
    let asked = context.peers.ask(server, "GET", "/v1-k3sup/ca-next", None, b"").await;
    let sent = asked.and_then(|answer| answer.json::<SentAuthorities>());
    let sent = sent.map_err(|error| {
        let message = format!("cannot fetch the new CAs from {server}: {error}");
        Refusal::new(StatusCode::SERVICE_UNAVAILABLE, message)
    })?;
    sent.try_into().map_err(|error: k3sup_rs_core::pki::PkiError| broken(chain(&error)))
}

async fn blocking(
    work: impl FnOnce() -> Result<(), KeysError> + Send + 'static,
) -> Result<(), Refusal> {
    match tokio::task::spawn_blocking(work).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(broken(chain(&error))),
        Err(error) => Err(broken(error.to_string())),
    }
}

fn broken(message: String) -> Refusal {
    Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, message)
}

fn unwritten(error: &RecordError) -> Refusal {
    Refusal::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn standing(signing: &str, next: Option<&str>, previous: Option<&str>) -> Standing {
        let text = |text: Option<&str>| text.map(str::to_owned);
        Standing { signing: signing.to_owned(), next: text(next), previous: text(previous) }
    }

    /// Three servers perform the stages while the coordinator is interrupted after any number of
    /// steps and restarts.
    #[test]
    fn however_often_it_is_begun_anew_each_believes_every_other() {
        for died_after in 0..9 {
            let mut servers = [(); 3].map(|()| standing("old", None, None));
            let mut steps = 0;
            let mut made = 0;
            for attempt in 0..2 {
                'attempt: for stage in [Stage::Trust, Stage::Sign, Stage::Drop] {
                    for index in 0..3 {
                        if attempt == 0 && steps == died_after {
                            break 'attempt;
                        }
                        steps += 1;
                        let others: Vec<_> = (0..3)
                            .filter(|other| *other != index)
                            .map(|other| (other.to_string(), servers[other].clone()))
                            .collect();
                        let todo = todo(stage, &servers[index], &others).unwrap();
                        let server = &mut servers[index];
                        match todo {
                            Todo::Nothing => {}
                            Todo::Believe { from: None } if server.next.is_some() => {}
                            Todo::Believe { from: None } => {
                                made += 1;
                                server.next = Some(format!("new{made}"));
                            }
                            Todo::Believe { from: Some(from) } => {
                                let other = &others.iter().find(|(n, _)| *n == from).unwrap().1;
                                let signing = Some(other.signing.clone());
                                server.next = other.next.clone().or(signing);
                            }
                            Todo::Sign => {
                                let next = server.next.take().unwrap();
                                let old = std::mem::replace(&mut server.signing, next);
                                server.previous = Some(old);
                            }
                            Todo::Forget => server.previous = None,
                        }
                        for one in &servers {
                            for other in &servers {
                                assert!(one.believes(&other.signing), "{servers:?}");
                            }
                        }
                    }
                }
            }
            let expected = standing("new1", None, None);
            // If the first rollover completed, the second attempt is a new rollover.
            let done = died_after >= 9;
            assert!(done || servers.iter().all(|server| *server == expected), "{servers:?}");
        }
    }

    #[test]
    fn a_stage_before_its_time_is_refused() {
        let old = standing("old", None, None);
        let ready = standing("old", Some("new"), None);
        let signed = standing("new", None, Some("old"));
        let other = |standing: &Standing| vec![("server2".to_owned(), standing.clone())];
        for (stage, mine, others) in [
            (Stage::Sign, &old, other(&old)),
            (Stage::Sign, &ready, other(&old)),
            (Stage::Drop, &ready, other(&signed)),
            (Stage::Drop, &signed, other(&ready)),
        ] {
            assert!(todo(stage, mine, &others).is_err(), "{stage:?} {mine:?} {others:?}");
        }
        assert_eq!(todo(Stage::Sign, &ready, &other(&signed)), Ok(Todo::Sign));
        assert_eq!(todo(Stage::Drop, &old, &other(&old)), Ok(Todo::Nothing));
    }
}
