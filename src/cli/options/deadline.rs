//! The option that says when a rolling maintenance must be finished.

use std::time::SystemTime;

use chrono::{DateTime, Days, Local, NaiveTime, TimeDelta, TimeZone};
use k3sup_rs_core::duration;
use k3sup_rs_ops::RunOptions;

use super::SharedOptions;

/// The options of the commands that can stop between two nodes.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct DeadlineArgs {
    /// Start no node that is unlikely to be finished by this time, such as `05:30` or `90m`; exits with 10 if nodes are left
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse(text, &Local::now()))]
    deadline: Option<SystemTime>,
}

impl SharedOptions for DeadlineArgs {
    fn apply(&self, options: &mut RunOptions) {
        options.deadline = self.deadline;
    }
}

/// A time of day means its nearest occurrence, so a job that starts late does not get the whole next day.
fn parse<Zone: TimeZone>(text: &str, now: &DateTime<Zone>) -> Result<SystemTime, &'static str> {
    let text = text.trim();
    let time_of_day = || {
        let time =
            ["%H:%M", "%H:%M:%S"].iter().find_map(|it| NaiveTime::parse_from_str(text, it).ok())?;
        let yesterday = now.date_naive().checked_sub_days(Days::new(1))?;
        let occurrences = yesterday.iter_days().take(3).filter_map(|day| {
            let at = |time| now.timezone().from_local_datetime(&time).earliest();
            // The start of summer time skips an hour.
            at(day.and_time(time)).or_else(|| at(day.and_time(time) - TimeDelta::hours(1)))
        });
        occurrences.min_by_key(|it| (it.clone() - now).abs()).map(SystemTime::from)
    };
    let instant = || DateTime::parse_from_rfc3339(text).ok().map(SystemTime::from);
    let later = || SystemTime::from(now.clone()).checked_add(duration::parse_lenient(text).ok()?);
    let expected =
        "expected a time of day such as 05:30, a duration such as 90m, or 2027-01-10T05:30:00Z";
    time_of_day().or_else(instant).or_else(later).ok_or(expected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_that_has_just_passed_is_not_taken_for_tomorrows() {
        let at = |text| DateTime::parse_from_rfc3339(text).unwrap();
        for (now, text, deadline) in [
            ("2027-01-09T23:00:00+01:00", "05:30", "2027-01-10T05:30:00+01:00"),
            ("2027-01-10T06:00:00+01:00", "5:30", "2027-01-10T05:30:00+01:00"),
            ("2027-01-10T00:10:00+01:00", "23:55", "2027-01-09T23:55:00+01:00"),
            ("2027-01-10T06:00:00+01:00", "1h30m", "2027-01-10T07:30:00+01:00"),
            ("2027-01-10T06:00:00+01:00", "2027-01-11T05:00:00Z", "2027-01-11T06:00:00+01:00"),
        ] {
            assert_eq!(parse(text, &at(now)), Ok(at(deadline).into()), "{text}");
        }
        assert!(parse("530", &at("2027-01-10T06:00:00Z")).is_err());
    }
}
