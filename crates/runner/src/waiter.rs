//! The pacing of a wait: its deadline, its interruption, and the reports of its reason.

use std::time::{Duration, Instant};

use futures::future::LocalBoxFuture;
use k3sup_rs_core::error::{ExitCode, Failure};

use crate::context::RunContext;
use crate::execution::wait::pause;

/// The command on whose behalf a [`Waiter`] waits.
pub trait WaitContext {
    /// Tells the user that `subject` is still awaited because of `reason`.
    fn report_wait(&self, subject: &str, reason: &str);

    /// Returns whether the user has asked the command to stop.
    fn should_stop(&self) -> bool;

    /// Lets `duration` pass on the hosts.
    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'_, ()> {
        Box::pin(tokio::time::sleep(duration))
    }
}

impl WaitContext for RunContext<'_> {
    fn report_wait(&self, subject: &str, reason: &str) {
        self.sinks.lock().report.waiting(subject, &self.masker.mask(reason));
    }

    fn should_stop(&self) -> bool {
        self.is_interrupted()
    }

    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'_, ()> {
        self.connector.sleep(duration)
    }
}

/// One wait for a condition that its caller polls.
pub struct Waiter {
    subject: String,
    timeout: Duration,
    interval: Duration,
    started_at: Instant,
    /// The time that has passed on the hosts beyond the real time.
    skipped: Duration,
    progress: WaitProgress,
}

impl Waiter {
    /// Starts a wait for `subject`, which is usually a host.
    pub fn new(subject: &str, timeout: Duration, interval: Duration) -> Self {
        let (subject, started_at) = (subject.to_owned(), Instant::now());
        let (skipped, progress) = (Duration::ZERO, WaitProgress::start());
        Self { subject, timeout, interval, started_at, skipped, progress }
    }

    /// Returns the time since the start of the wait.
    pub fn elapsed(&self) -> Duration {
        self.started_at.elapsed() + self.skipped
    }

    /// Reports the unmet condition `reason`, and pauses. Returns `false` if the time is up.
    ///
    /// # Errors
    /// Fails if the user interrupts the run.
    pub async fn retry(
        &mut self,
        context: &impl WaitContext,
        reason: &str,
    ) -> Result<bool, Failure> {
        self.retry_within(context, reason, self.interval).await
    }

    /// Like [`Self::retry`], with a pause of at most `limit`.
    pub async fn retry_within(
        &mut self,
        context: &impl WaitContext,
        reason: &str,
        limit: Duration,
    ) -> Result<bool, Failure> {
        let delay = self.interval.min(limit).min(self.timeout.saturating_sub(self.elapsed()));
        if delay.is_zero() {
            return Ok(false);
        }
        self.progress.report(context, &self.subject, reason);
        let paused_at = Instant::now();
        tokio::select! {
            () = context.sleep(delay) => self.skipped += delay.saturating_sub(paused_at.elapsed()),
            () = pause(context, Duration::MAX) => {}
        }
        if context.should_stop() {
            let message = format!("interrupted while waiting for {}", self.subject);
            return Err(Failure::new(ExitCode::Interrupted, message)
                .hint("run the same command again to complete the remaining steps"));
        }
        Ok(true)
    }
}

/// The time before the first report, and the least time between two.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Reports the unmet condition of a wait whenever it changes.
pub struct WaitProgress {
    reported_at: Instant,
    reason: String,
}

impl WaitProgress {
    /// Starts a wait.
    pub fn start() -> Self {
        Self { reported_at: Instant::now(), reason: String::new() }
    }

    /// Notes that `host` is still awaited because of `reason`.
    pub fn report(&mut self, context: &impl WaitContext, host: &str, reason: &str) {
        if self.reported_at.elapsed() >= REPORT_INTERVAL && self.reason != reason {
            *self = Self { reason: reason.to_owned(), ..Self::start() };
            context.report_wait(host, reason);
        }
    }
}
