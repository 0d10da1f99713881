//! The `cron_gap` filter, which computes the longest interval of a cron schedule.

use chrono::{DateTime, TimeDelta, Utc};
use k3sup_rs_cluster::snapshots::schedule::Schedule;
use minijinja::value::Value;
use minijinja::{Environment, Error};

use super::{add_filter, invalid, text_of};

/// The maximum number of occurrences examined: slightly more than a week of minutes.
const OCCURRENCES_MAX: usize = 11_000;

/// The maximum span examined, in days. It is long enough to include leap years.
const SPAN_DAYS_MAX: i64 = 9 * 366;

pub(super) fn register(env: &mut Environment<'static>) {
    add_filter(env, "cron_gap", |schedule, _| {
        longest_gap_minutes(&text_of(schedule)?).map(Value::from)
    });
}

/// Returns the longest interval between two occurrences of a schedule, in minutes.
fn longest_gap_minutes(schedule: &str) -> Result<i64, Error> {
    let schedule_error =
        |reason: &str| invalid(format!("`{schedule}` is not a schedule: {reason}"));
    let times = Schedule::parse(schedule).map_err(invalid)?;
    let next = |after: &DateTime<Utc>| times.next(after);
    let first = next(&DateTime::UNIX_EPOCH).ok_or_else(|| schedule_error("it never fires"))?;
    let end = first + TimeDelta::days(SPAN_DAYS_MAX);
    let times = std::iter::successors(Some(first), next)
        .take(OCCURRENCES_MAX)
        .take_while(|time| *time < end);
    let times: Vec<DateTime<Utc>> = times.collect();
    let gaps = times.array_windows().map(|[time, next]| (*next - *time).num_minutes());
    gaps.max().ok_or_else(|| schedule_error("it fires only once"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_interval_is_returned() {
        for (schedule, minutes) in [
            ("* * * * *", 1),
            ("0 */12 * * *", 720),
            ("0 3,5 * * *", 22 * 60),
            ("*/5 8-17 * * 1-5", (2 * 24 + 14) * 60 + 5),
            ("* * * * 1-5", 2 * 1440 + 1),
            ("@weekly", 7 * 1440),
            ("0 0 1 * *", 31 * 1440),
            ("@every 6h", 360),
            ("CRON_TZ=Asia/Tokyo @midnight", 1440),
        ] {
            assert_eq!(longest_gap_minutes(schedule).unwrap(), minutes, "{schedule}");
        }
        assert!(longest_gap_minutes("every day").is_err());
    }
}
