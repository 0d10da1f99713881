//! Merges logs by time.

use std::time::{Duration, UNIX_EPOCH};

use k3sup_rs_protocol::LogLine;

use super::LogEntry;

/// The last time that RFC 3339 can express.
const TIME_UNIX_US_MAX: i64 = 253_402_300_799_000_000;

/// Merges `logs`, each with the name of its host. The lines of one log keep their order, even if
/// its clock was set back or its programs round times differently.
pub(super) fn merge(logs: Vec<(&str, Vec<LogLine>)>) -> Vec<LogEntry> {
    let mut lines = Vec::new();
    for (host, log) in logs.into_iter().rev() {
        let mut time = i64::MAX;
        for line in log.into_iter().rev() {
            time = time.min(line.time_unix_us);
            lines.push((time, host, line));
        }
    }
    lines.reverse();
    lines.sort_by_key(|(time, ..)| *time);
    lines.into_iter().map(|(_, host, line)| entry(host, line)).collect()
}

fn entry(host: &str, line: LogLine) -> LogEntry {
    let time = Duration::from_micros(line.time_unix_us.clamp(0, TIME_UNIX_US_MAX).unsigned_abs());
    LogEntry {
        time: humantime::format_rfc3339_millis(UNIX_EPOCH + time).to_string(),
        host: host.to_owned(),
        component: line.component,
        message: line.message,
    }
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::{LogQuery, LogSource, LogWriter};

    use super::*;

    #[test]
    fn a_wrong_clock_does_not_reorder_a_log() {
        let query = LogQuery::new(LogSource::File(String::new()), LogWriter::K3s, 9);
        let line = |(time, text)| query.parse(time, text).unwrap();
        let first = [(1, "a"), (i64::MAX, "c"), (3, "d"), (3, "e")].map(line).into();
        let entries = merge(vec![("s1", first), ("s2", [(2, "b"), (4, "f")].map(line).into())]);
        assert_eq!(entries.into_iter().map(|entry| entry.message).collect::<String>(), "abcdef");
    }
}
