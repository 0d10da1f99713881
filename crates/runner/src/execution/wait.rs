//! Implements the waits of a task.

use std::time::{Duration, Instant};

use k3sup_rs_ansible::modules::{Wait, WaitCondition};
use k3sup_rs_protocol::{Read, ReadResult};
use k3sup_rs_ssh::RemoteError;
use serde_json::{Map, Value as Json};

use crate::context::RunContext;
use crate::hooks::AwaitedRead;
use crate::hosts::host::HostRun;
use crate::waiter::{WaitContext, WaitProgress};

/// The interval at which a pause checks for an interruption.
const INTERRUPT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The response timeout for a host that may be offline.
const OFFLINE_TIMEOUT: Duration = Duration::from_secs(20);

/// The outcome of a wait.
pub(crate) struct WaitOutcome {
    /// `Ok`, or the unmet condition.
    pub(crate) result: Result<(), String>,
    /// The duration of the wait, in seconds.
    pub(crate) seconds: u64,
    /// The fields that the last observation adds to the task's result.
    pub(crate) result_fields: Map<String, Json>,
}

/// The events that end a wait before its own timeout.
#[derive(Clone, Copy)]
pub(crate) struct WaitLimits {
    pub(crate) deadline: Option<Instant>,
    /// Whether a wait for a node ends when the node keeps crashing.
    pub(crate) fails_on_crash: bool,
}

/// Performs a chain of waits in order. If a wait has `through_cuts` set, the host may be
/// unreachable during it, as in a reboot.
pub(crate) async fn wait_for(
    context: &RunContext<'_>,
    host: &mut HostRun,
    user: Option<&str>,
    wait: &Wait,
    limits: WaitLimits,
) -> Result<WaitOutcome, RemoteError> {
    let started_at = Instant::now();
    let mut result_fields = Map::new();
    let mut next = Some(wait);
    let mut result = Ok(());
    while let Some(wait) = next.filter(|_| result.is_ok()) {
        result = wait_once(context, host, user, wait, limits, &mut result_fields).await?;
        next = wait.then.as_deref();
    }
    // Observations from before the wait are now stale.
    if wait.through_cuts && result.is_ok() {
        host.recover_after_reboot(context, user).await?;
    } else {
        host.invalidate_volatile();
    }
    Ok(WaitOutcome { result, seconds: started_at.elapsed().as_secs(), result_fields })
}

async fn wait_once(
    context: &RunContext<'_>,
    host: &mut HostRun,
    user: Option<&str>,
    wait: &Wait,
    WaitLimits { deadline, fails_on_crash }: WaitLimits,
    result_fields: &mut Map<String, Json>,
) -> Result<Result<(), String>, RemoteError> {
    let until_deadline = |millis: u64| {
        let remaining = deadline.map(|it| it.saturating_duration_since(Instant::now()));
        Duration::from_millis(millis).min(remaining.unwrap_or(Duration::MAX))
    };
    pause(context, until_deadline(wait.delay_ms)).await;
    let limit = until_deadline(wait.timeout_ms);
    if wait.until == WaitCondition::Elapsed {
        pause(context, limit).await;
        return Ok(Ok(()));
    }
    if let WaitCondition::Entered { echo } = wait.until {
        // If there is no user to prompt, continue.
        let input = context.prompt(&wait.what, echo).unwrap_or_default();
        result_fields.insert("user_input".to_owned(), input.into());
        return Ok(Ok(()));
    }
    let awaited = AwaitedRead { user, read: &wait.read, limit, fails_on_crash };
    if let Some(result) = context.hooks.wait(context, host, awaited).await? {
        result_fields.insert("ready".to_owned(), result.is_ok().into());
        return Ok(result);
    }
    let (started_at, mut progress) = (Instant::now(), WaitProgress::start());
    loop {
        let unmet_condition = match observe(context, host, user, wait).await? {
            Ok(observed) => match wait.until.check(&observed) {
                Ok(()) => {
                    result_fields.extend(wait.until.result_fields(&observed));
                    return Ok(Ok(()));
                }
                Err(reason) => reason,
            },
            Err(reason) => reason,
        };
        let remaining = limit.saturating_sub(started_at.elapsed());
        if wait.interval_ms == 0 || remaining.is_zero() || context.is_interrupted() {
            return Ok(Err(format!(
                "{unmet_condition} (after {} s)",
                started_at.elapsed().as_secs()
            )));
        }
        // The condition of a user's task may be subject to `no_log`.
        if context.conventions.reports_progress {
            progress.report(context, host.name(), &unmet_condition);
        }
        pause(context, Duration::from_millis(wait.interval_ms).min(remaining)).await;
    }
}

/// Performs one observation. If the wait allows the host to be offline, a lost connection counts as
/// an unmet condition.
async fn observe(
    context: &RunContext<'_>,
    host: &mut HostRun,
    user: Option<&str>,
    wait: &Wait,
) -> Result<Result<ReadResult, String>, RemoteError> {
    if !wait.through_cuts {
        let response = host.read_uncached(context, user, wait.read.clone()).await?;
        return Ok(response.map_err(|error| error.message));
    }
    let request = async {
        let session = host.session(context, user).await?;
        session.read(vec![wait.read.clone()]).await
    };
    let limit = match &wait.read {
        Read::Command(spec) => OFFLINE_TIMEOUT.max(Duration::from_millis(spec.timeout_ms)),
        _ => OFFLINE_TIMEOUT,
    };
    match tokio::time::timeout(limit, request).await {
        Ok(Ok(responses)) => match responses.into_iter().next() {
            Some(response) => Ok(response.map_err(|error| error.message)),
            None => Ok(Err("the host returned no result".to_owned())),
        },
        Ok(Err(error)) => {
            host.close_sessions();
            Ok(Err(error.to_string()))
        }
        Err(_) => {
            host.close_sessions();
            Ok(Err("the host does not respond".to_owned()))
        }
    }
}

/// Sleeps for `duration`, returning early if the run is interrupted.
pub async fn pause(context: &impl WaitContext, duration: Duration) {
    let started_at = Instant::now();
    while !context.should_stop() && started_at.elapsed() < duration {
        tokio::time::sleep(
            INTERRUPT_POLL_INTERVAL.min(duration.saturating_sub(started_at.elapsed())),
        )
        .await;
    }
}
