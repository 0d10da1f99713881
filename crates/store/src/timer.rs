//! Timers for periodic work. Waking a thread costs an idle member more than the work does, so all
//! of them count from one origin, and those that are due together share a wakeup.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep, interval_at, sleep_until};

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

fn next_multiple(period: Duration) -> Instant {
    let (origin, now) = (*ORIGIN, Instant::now());
    let phase = now.duration_since(origin).as_nanos().checked_rem(period.as_nanos());
    now + period - Duration::from_nanos(phase.and_then(|it| it.try_into().ok()).unwrap_or(0))
}

/// Sleeps for at most `period`, until its next multiple.
pub(crate) fn aligned_sleep(period: Duration) -> Sleep {
    sleep_until(next_multiple(period))
}

/// Returns an interval that ticks at the coming multiples of `period`.
pub(crate) fn aligned_interval(period: Duration) -> Interval {
    let mut interval = interval_at(next_multiple(period), period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
    interval
}
