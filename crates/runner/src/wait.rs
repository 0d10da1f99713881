//! Implements the waits of a task, and fetches a service's log when a wait fails.

use std::time::{Duration, Instant};

use k3sup_rs_ansible::modules::{Until, Wait};
use k3sup_rs_cluster::layout::{Layout, Role};
use k3sup_rs_cluster::protocol::{Observed, Read};
use k3sup_rs_distribution::Provisioner;
use k3sup_rs_ssh::RemoteError;
use serde_json::{Map, Value as Json};

use super::context::Context;
use super::host::HostRun;
use crate::distribution::provisioner;

/// The interval at which a pause checks for an interruption.
const PAUSE_LOOK: Duration = Duration::from_millis(100);

/// The response timeout for a host that may be offline.
const AWAY_TIME: Duration = Duration::from_secs(20);

/// The number of log lines shown for a failed service.
const LOG_LINES: u32 = 20;

/// The outcome of a wait.
pub(super) struct Waited {
    /// `Ok`, or the unmet condition.
    pub(super) ended: Result<(), String>,
    /// The duration of the wait, in seconds.
    pub(super) seconds: u64,
    /// The fields that the last observation adds to the task's result.
    pub(super) said: Map<String, Json>,
}

/// Performs a chain of waits in order.
pub(super) async fn wait_for(
    context: &Context<'_>,
    host: &mut HostRun,
    user: Option<&str>,
    wait: &Wait,
) -> Result<Waited, RemoteError> {
    let begun = Instant::now();
    let mut said = Map::new();
    let mut next = Some(wait);
    let mut ended = Ok(());
    while let Some(wait) = next.filter(|_| ended.is_ok()) {
        ended = one(context, host, user, wait, &mut said).await?;
        next = wait.then.as_deref();
    }
    // Observations from before the wait are now stale.
    if wait.through_cuts && ended.is_ok() {
        host.came_back(context, user).await?;
    } else {
        host.forget_moving();
    }
    Ok(Waited { ended, seconds: begun.elapsed().as_secs(), said })
}

async fn one(
    context: &Context<'_>,
    host: &mut HostRun,
    user: Option<&str>,
    wait: &Wait,
    said: &mut Map<String, Json>,
) -> Result<Result<(), String>, RemoteError> {
    pause(context, Duration::from_millis(wait.delay_ms)).await;
    let limit = Duration::from_millis(wait.timeout_ms);
    if wait.until == Until::Elapsed {
        pause(context, limit).await;
        return Ok(Ok(()));
    }
    if let Until::Entered { echo } = wait.until {
        // If there is no user to prompt, continue.
        let typed = context.ask(&wait.what, echo).unwrap_or_default();
        said.insert("user_input".to_owned(), typed.into());
        return Ok(Ok(()));
    }
    let begun = Instant::now();
    loop {
        let missing = match look(context, host, user, wait).await? {
            Ok(observed) => match wait.until.check(&observed) {
                Ok(()) => {
                    said.extend(wait.until.said(&observed));
                    return Ok(Ok(()));
                }
                Err(why) => why,
            },
            Err(why) => why,
        };
        let left = limit.saturating_sub(begun.elapsed());
        if wait.interval_ms == 0 || left.is_zero() || context.is_interrupted() {
            return Ok(Err(format!("{missing} (after {} s)", begun.elapsed().as_secs())));
        }
        pause(context, Duration::from_millis(wait.interval_ms).min(left)).await;
    }
}

/// Performs one observation. If the wait allows the host to be offline, a lost connection counts as
/// an unmet condition.
async fn look(
    context: &Context<'_>,
    host: &mut HostRun,
    user: Option<&str>,
    wait: &Wait,
) -> Result<Result<Observed, String>, RemoteError> {
    if !wait.through_cuts {
        let answer = host.look(context, user, wait.read.clone()).await?;
        return Ok(answer.map_err(|error| error.message));
    }
    let asked = async {
        let session = host.session(context, user).await?;
        session.read(vec![wait.read.clone()]).await
    };
    match tokio::time::timeout(AWAY_TIME, asked).await {
        Ok(Ok(answers)) => match answers.into_iter().next() {
            Some(answer) => Ok(answer.map_err(|error| error.message)),
            None => Ok(Err("the host returned no result".to_owned())),
        },
        Ok(Err(error)) => {
            host.leave_sessions();
            Ok(Err(error.to_string()))
        }
        Err(_) => {
            host.leave_sessions();
            Ok(Err("the host does not respond".to_owned()))
        }
    }
}

/// Sleeps for `time`, returning early if the run is interrupted.
pub(super) async fn pause(context: &Context<'_>, time: Duration) {
    let begun = Instant::now();
    while !context.is_interrupted() && begun.elapsed() < time {
        tokio::time::sleep(PAUSE_LOOK.min(time.saturating_sub(begun.elapsed()))).await;
    }
}

/// Returns the service name of the host's node.
pub(super) fn node_service(host: &HostRun) -> String {
    let role = host.fleet.role.unwrap_or(Role::Server);
    match host.facts() {
        Some(facts) => Layout::on_host(host.distribution, role, facts).service,
        None => Layout::new(host.distribution, role, None).service,
    }
}

/// Returns the last lines of a service's log.
pub(super) async fn service_log(
    context: &Context<'_>,
    host: &mut HostRun,
    user: Option<&str>,
    name: &str,
) -> Option<String> {
    let node = (name == node_service(host)).then(|| provisioner(host.distribution));
    let lines = node.map_or(LOG_LINES, Provisioner::log_lines);
    let read = Read::ServiceLog { name: name.to_owned(), lines };
    let text = match host.look(context, user, read).await {
        Ok(Ok(Observed::Text(text))) if !text.trim().is_empty() => text,
        _ => return None,
    };
    node.and_then(|node| node.explain_log(name, &text))
        .or_else(|| Some(format!("the last lines of the log of {name}:\n{}", text.trim_end())))
}
