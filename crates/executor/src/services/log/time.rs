//! Reads the time of a line in a log file. Unlike the journal, a file has only what programs print.

use chrono::{DateTime, Datelike as _, NaiveDateTime, TimeZone};

/// The time by which a line without a year may be ahead of the clock, in microseconds.
const AHEAD_US_MAX: i64 = 2 * 86_400 * 1_000_000;

/// Returns the time of `line` in microseconds since the Unix epoch. `now` supplies the time zone
/// and the year for the formats that omit them.
pub(super) fn time_of<Zone: TimeZone>(line: &str, now: &DateTime<Zone>) -> Option<i64> {
    let local = |text: &str, format: &str| {
        let (time, _) = NaiveDateTime::parse_and_remainder(text, format).ok()?;
        Some(now.timezone().from_local_datetime(&time).earliest()?.timestamp_micros())
    };
    let without_year = |text: &str, format: &str| {
        let in_year = |year: i32| local(&format!("{year} {text}"), format);
        let mut times = [now.year(), now.year() - 1].into_iter().filter_map(in_year);
        times.find(|time| *time < now.timestamp_micros() + AHEAD_US_MAX)
    };
    let klog = || without_year(line.strip_prefix(['I', 'W', 'E', 'F'])?, "%Y %m%d %T%.f");
    let nginx = || local(line, "%Y/%m/%d %T");
    let syslog = || without_year(line.get(..15)?, "%Y %b %e %T");
    time_with_zone(line).or_else(klog).or_else(nginx).or_else(syslog)
}

/// Reads the formats of the built-in node, of logrus (K3s, containerd) and of zap (etcd).
fn time_with_zone(line: &str) -> Option<i64> {
    let zap = || Some(line.strip_prefix('{')?.split_once("\"ts\":\"")?.1);
    let text = line.strip_prefix("time=\"").or_else(zap).unwrap_or(line);
    let time = DateTime::parse_from_str(text.split([' ', '"']).next()?, "%FT%T%.f%#z");
    Some(time.ok()?.timestamp_micros())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_formats_give_the_same_time_across_new_year() {
        let now = DateTime::parse_from_rfc3339("2027-01-01T00:00:05+02:00").unwrap();
        for line in [
            "2026-12-31T21:59:55.000000Z  INFO ready",
            "time=\"2026-12-31T23:59:55+02:00\" level=info",
            "{\"level\":\"info\",\"ts\":\"2026-12-31T23:59:55.000+0200\"}",
            "E1231 23:59:55.000000      42 kubelet.go:1] failed",
            "2026/12/31 23:59:55 [error] 1#1: no live upstreams",
            "Dec 31 23:59:55 lb local0.notice haproxy[7]: stopped",
        ] {
            assert_eq!(time_of(line, &now), Some(now.timestamp_micros() - 10_000_000), "{line}");
        }
        assert_eq!(time_of("Error: expired at 2020-01-01T00:00:00Z", &now), None);
    }
}
