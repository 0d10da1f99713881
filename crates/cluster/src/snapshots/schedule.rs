//! Parses and validates recurring schedules.
//!
//! Built-in servers accept the usual five-field cron syntax. K3s and Kubernetes use robfig/cron,
//! which accepts less, and K3s silently takes no snapshots if it rejects a schedule. [`check_k3s_schedule`]
//! and [`check_cron_job_schedule`] are therefore checked before any host is changed.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use chrono::{DateTime, TimeDelta, TimeZone};
use chrono_tz::Tz;
use croner::Cron;
use croner::parser::CronParser;
use k3sup_rs_core::duration;

/// The prefixes that select a time zone.
const ZONES: [&str; 2] = ["CRON_TZ=", "TZ="];

/// The descriptors that robfig/cron accepts besides `@every`, in lower case only.
const DESCRIPTORS: [&str; 7] =
    ["@yearly", "@annually", "@monthly", "@weekly", "@daily", "@midnight", "@hourly"];

/// A schedule.
#[derive(Clone, Debug)]
pub struct Schedule {
    text: String,
    recurrence: Recurrence,
    /// The time zone, if it differs from the server's.
    zone: Option<Tz>,
}

#[derive(Clone, Debug)]
enum Recurrence {
    Cron(Box<Cron>),
    Every(TimeDelta),
}

impl Schedule {
    /// Parses five cron fields, a descriptor such as `@daily`, or `@every 6h`, each optionally
    /// prefixed like `CRON_TZ=Europe/Berlin`.
    ///
    /// # Errors
    /// Fails if `text` is not a valid schedule.
    pub fn parse(text: &str) -> Result<Self, String> {
        let invalid = |reason: &dyn fmt::Display| format!("`{text}` is not a schedule: {reason}");
        let (zone, rest) = split_zone(text);
        let zone = match zone.map(str::parse::<Tz>) {
            None => None,
            Some(Ok(zone)) => Some(zone),
            Some(Err(_)) => return Err(invalid(&"there is no such time zone")),
        };
        let times = if let Some(span) = rest.strip_prefix("@every ") {
            let span = parse_duration(span.trim()).map_err(|reason| invalid(&reason))?;
            let span = span.max(Duration::from_secs(1));
            Recurrence::Every(TimeDelta::from_std(span).map_err(|reason| invalid(&reason))?)
        } else {
            let fields = rest.split_whitespace().count();
            if fields != 5 && !rest.starts_with('@') {
                return Err(invalid(&format_args!("cron has five fields, this has {fields}")));
            }
            let rest = without_empty_parts(rest);
            // `5/20` means every 20 minutes starting at minute 5, as in K3s.
            let parser = CronParser::builder().sloppy_ranges(true).build();
            Recurrence::Cron(Box::new(parser.parse(&rest).map_err(|error| invalid(&error))?))
        };
        Ok(Self { text: text.trim().to_owned(), recurrence: times, zone })
    }

    /// Returns the first scheduled time after `now`, if there is one.
    pub fn next<Z: TimeZone>(&self, now: &DateTime<Z>) -> Option<DateTime<Z>> {
        let cron = match &self.recurrence {
            Recurrence::Every(span) => return now.clone().checked_add_signed(*span),
            Recurrence::Cron(cron) => cron,
        };
        match &self.zone {
            None => cron.find_next_occurrence(now, false).ok(),
            Some(zone) => {
                let next = cron.find_next_occurrence(&now.with_timezone(zone), false).ok()?;
                Some(next.with_timezone(&now.timezone()))
            }
        }
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Parses an interval or a timeout with [`duration::parse_lenient`].
///
/// # Errors
/// Fails if the duration is invalid or zero.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let parsed = duration::parse_lenient(text).ok().filter(|span| !span.is_zero());
    parsed.ok_or_else(|| format!("`{text}` is not a duration such as 5m0s"))
}

/// Checks that K3s accepts this snapshot schedule.
///
/// # Errors
/// Fails if K3s would take no snapshots. The message gives the reason and a replacement.
pub fn check_k3s_schedule(text: &str) -> Result<(), String> {
    let (_, rest) = split_zone(text);
    check_robfig_schedule(rest).map_err(|reason| {
        format!("K3s would take no snapshots with the schedule `{text}`: {reason}")
    })?;
    Schedule::parse(text).map(drop)
}

/// Checks that a Kubernetes `CronJob` accepts this schedule.
///
/// # Errors
/// Fails if the API server would reject it. The message gives the reason and a replacement.
pub fn check_cron_job_schedule(text: &str) -> Result<(), String> {
    let rejection = |reason: String| format!("Kubernetes refuses the schedule `{text}`: {reason}");
    let (zone, rest) = split_zone(text);
    if zone.is_some() {
        return Err(rejection(format!(
            "a CronJob schedule cannot have a time zone; write `{rest}`"
        )));
    }
    check_robfig_schedule(rest).map_err(rejection)?;
    Schedule::parse(text).map(drop)
}

/// Splits a schedule into its time zone prefix and the rest.
fn split_zone(text: &str) -> (Option<&str>, &str) {
    let text = text.trim();
    let after_prefix = ZONES.iter().find_map(|zone| text.strip_prefix(zone));
    match after_prefix.map(|rest| rest.split_once(char::is_whitespace).unwrap_or((rest, ""))) {
        Some((zone, rest)) => (Some(zone), rest.trim_start()),
        None => (None, text),
    }
}

/// Removes empty list items: K3s reads `1,,2` as `1,2`.
fn without_empty_parts(text: &str) -> String {
    let tidy = |field: &str| {
        field.split(',').filter(|part| !part.is_empty()).collect::<Vec<_>>().join(",")
    };
    text.split_whitespace().map(tidy).collect::<Vec<_>>().join(" ")
}

/// A cron field: its smallest and largest values, and the names of its values.
struct CronField {
    name: &'static str,
    min: u32,
    max: u32,
    /// An alias for the smallest value.
    min_alias: Option<u32>,
    names: &'static [&'static str],
}

const MONTHS: &[&str] =
    &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const DAYS: &[&str] = &["sun", "mon", "tue", "wed", "thu", "fri", "sat"];
const FIELDS: [CronField; 5] = [
    CronField { name: "minute", min: 0, max: 59, min_alias: None, names: &[] },
    CronField { name: "hour", min: 0, max: 23, min_alias: None, names: &[] },
    CronField { name: "day of the month", min: 1, max: 31, min_alias: None, names: &[] },
    CronField { name: "month", min: 1, max: 12, min_alias: None, names: MONTHS },
    CronField { name: "day of the week", min: 0, max: 6, min_alias: Some(7), names: DAYS },
];

/// Checks that robfig/cron's standard parser accepts a schedule.
fn check_robfig_schedule(text: &str) -> Result<(), String> {
    if let Some(span) = text.strip_prefix("@every ") {
        if duration::is_valid_in_go(span) {
            return Ok(());
        }
        let seconds = parse_duration(span)?.as_secs();
        return Err(format!(
            "an interval has the units h, m and s, and no spaces; write `@every {seconds}s`"
        ));
    }
    if text.starts_with('@') {
        return if DESCRIPTORS.contains(&text) {
            Ok(())
        } else {
            Err(format!("the supported descriptors are {}", DESCRIPTORS.join(", ")))
        };
    }
    let written: Vec<&str> = text.split_whitespace().collect();
    if written.len() != FIELDS.len() {
        return Err(format!("cron has five fields, this has {}", written.len()));
    }
    let mut reason = None;
    let mut corrected = Vec::new();
    for (field, written) in FIELDS.iter().zip(written) {
        let (field_reason, replacement) = field.check(written)?;
        corrected.push(if field_reason.is_some() { replacement } else { written.to_owned() });
        reason = reason.or(field_reason);
    }
    reason.map_or(Ok(()), |reason| Err(format!("{reason}; write `{}`", corrected.join(" "))))
}

/// An inclusive range of values with a step.
#[derive(Clone, Copy)]
struct CronRange {
    first: u32,
    last: u32,
    step: u32,
}

impl CronField {
    /// Returns the reason that robfig/cron rejects the field, if any, and an equivalent field that
    /// it accepts.
    fn check(&self, written: &str) -> Result<(Option<String>, String), String> {
        let mut reason = None;
        let mut values = BTreeSet::new();
        for part in written.split(',').filter(|part| !part.is_empty()) {
            let range = self.range(part).ok_or_else(|| {
                format!(
                    "`{part}` is not a supported {}: only numbers, names, ranges and \
                         steps are allowed",
                    self.name
                )
            })?;
            if range.first.max(range.last) > self.max {
                reason = reason.or_else(|| Some("Sunday must be 0, not 7".to_owned()));
            } else if range.first > range.last {
                reason =
                    reason.or_else(|| Some(format!("the range `{part}` ends before it starts")));
            }
            values.extend(self.expand(range));
        }
        Ok((reason, format_ranges(&values)))
    }

    /// Parses `*`, a value or a range, each with an optional step.
    fn range(&self, part: &str) -> Option<CronRange> {
        let (range, step) = match part.split_once('/') {
            Some((range, step)) => (range, Some(parse_number(step).filter(|step| *step > 0)?)),
            None => (part, None),
        };
        let (first, last) = match range.split_once('-') {
            _ if range == "*" || range == "?" => (self.min, self.max),
            Some((first, last)) => (self.value(first)?, self.value(last)?),
            None => {
                let value = self.value(range)?;
                (value, if step.is_some() { self.max.max(value) } else { value })
            }
        };
        Some(CronRange { first, last, step: step.unwrap_or(1) })
    }

    fn value(&self, text: &str) -> Option<u32> {
        let named = self.names.iter().position(|name| name.eq_ignore_ascii_case(text));
        if let Some(index) = named {
            return u32::try_from(index).ok().map(|index| index + self.min);
        }
        let is_known =
            |value: &u32| (self.min..=self.max).contains(value) || self.min_alias == Some(*value);
        parse_number(text).filter(is_known)
    }

    /// Expands a range, which may wrap around, into the field's values.
    fn expand(&self, CronRange { first, last, step }: CronRange) -> Vec<u32> {
        let count = self.max - self.min + 1;
        let end = if first > last { last + count } else { last };
        let steps = usize::try_from(step).unwrap_or(1);
        let wrap = |value: u32| (value - self.min) % count + self.min;
        (first..=end).step_by(steps).map(wrap).collect()
    }
}

/// Parses a number that consists only of digits.
fn parse_number(text: &str) -> Option<u32> {
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| digits)
}

/// Formats values as a list of ranges. Never emits `*`, which has a different meaning when combined
/// with a day of the month.
fn format_ranges(values: &BTreeSet<u32>) -> String {
    let mut spans: Vec<(u32, u32)> = Vec::new();
    for &value in values {
        match spans.last_mut() {
            Some((_, last)) if *last + 1 == value => *last = value,
            _ => spans.push((value, value)),
        }
    }
    let format_span = |(first, last): &(u32, u32)| {
        if first == last { first.to_string() } else { format!("{first}-{last}") }
    };
    spans.iter().map(format_span).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use chrono::Utc;

    use super::*;

    fn next(schedule: &str, now: &str) -> String {
        let now: DateTime<Utc> = now.parse().unwrap();
        let next = Schedule::parse(schedule).unwrap().next(&now).unwrap();
        next.format("%m-%dT%H:%M").to_string()
    }

    #[test]
    fn times_are_written_as_go_writes_them() {
        for (text, seconds) in [("5m0s", 300), ("90s", 90), ("1h30m", 5400), ("1h", 3600)] {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
        for bad in ["", "0s", "x", "-5s", "5"] {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn schedules_have_five_fields_or_are_a_word() {
        for good in
            ["0 */12 * * *", "*/5 * * * *", "@daily", "30 3 * * 1-5", "0 3 * * 7", "0 3 L * *"]
        {
            assert!(Schedule::parse(good).is_ok(), "{good}");
        }
        for bad in ["", "* * * *", "* * * * * *", "61 * * * *", "x", "@every", "@every x", "@often"]
        {
            assert!(Schedule::parse(bad).is_err(), "{bad}");
        }
        let zone = Schedule::parse("CRON_TZ=Europe/Atlantis 0 3 * * *").unwrap_err();
        assert!(zone.ends_with("there is no such time zone"), "{zone}");
    }

    #[test]
    fn next_time_handles_intervals_descriptors_and_zones() {
        for (schedule, expected) in [
            ("@every 6h", "07-01T18:30"),
            ("@midnight", "07-02T00:00"),
            ("0 3 * * *", "07-02T03:00"),
            ("0 3,,15, * * *", "07-01T15:00"),
            ("0 3 * * SUN-SUN", "07-05T03:00"),
            ("CRON_TZ=Europe/Berlin 0 3 * * *", "07-02T01:00"),
            ("TZ=America/New_York @midnight", "07-02T04:00"),
        ] {
            assert_eq!(next(schedule, "2026-07-01T12:30:00Z"), expected, "{schedule}");
        }
    }

    #[test]
    fn schedules_that_k3s_ignores_are_refused_with_a_replacement() {
        for good in [
            "0 */12 * * *",
            "30 3 * JAN-mar 1-5",
            "0 3 ? * sat,sun",
            "5/20 * * * *",
            "@every 6h",
            "@midnight",
            "CRON_TZ=Europe/Berlin 0 3 * * *",
        ] {
            assert_eq!(check_k3s_schedule(good), Ok(()), "{good}");
        }
        for (bad, corrected) in [
            ("@every 1d", "@every 86400s"),
            ("@every 1h 30m", "@every 5400s"),
            ("0 3 * * 7", "0 3 * * 0"),
            ("0 3 * * 1-7", "0 3 * * 0-6"),
            ("0 3 * * MON-SUN", "0 3 * * 0-6"),
            ("0 3 * * FRI-MON", "0 3 * * 0-1,5-6"),
            ("0 22-3 * * *", "0 0-3,22-23 * * *"),
            ("0 22-3/2 * * *", "0 0,2,22 * * *"),
        ] {
            let reason = check_k3s_schedule(bad).unwrap_err();
            assert!(reason.ends_with(&format!("; write `{corrected}`")), "{bad}: {reason}");
            assert_eq!(check_k3s_schedule(corrected), Ok(()), "{corrected}");
            assert!(check_cron_job_schedule(bad).is_err(), "{bad}");
        }
        let bad = [
            "0 3 L * *",
            "0 3 15W * *",
            "0 3 * * FRI#2",
            "0 3 * * 5L",
            "@Daily",
            "1 2 3",
            "61 * * * *",
        ];
        for bad in bad {
            assert!(check_k3s_schedule(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_job_of_kubernetes_has_no_time_zone_in_its_schedule() {
        assert_eq!(check_cron_job_schedule("17 * * * *"), Ok(()));
        assert_eq!(
            check_cron_job_schedule("CRON_TZ=Europe/Berlin 0 3 * * *").unwrap_err(),
            "Kubernetes refuses the schedule `CRON_TZ=Europe/Berlin 0 3 * * *`: a CronJob \
                 schedule cannot have a time zone; write `0 3 * * *`"
        );
    }
}
