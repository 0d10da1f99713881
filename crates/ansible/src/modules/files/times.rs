//! Formats and parses dates and durations as Python does.

use chrono::format::{Parsed, StrftimeItems, parse};
use chrono::{DateTime, NaiveDateTime};

/// Formats `unix_us` as in Ansible's results: `2026-01-31 12:00:00.123456`.
pub(crate) fn format_timestamp(unix_us: u64) -> String {
    let time = i64::try_from(unix_us).ok().and_then(DateTime::from_timestamp_micros);
    time.unwrap_or_default().format("%Y-%m-%d %H:%M:%S%.6f").to_string()
}

/// Formats `us` as a duration: `0:00:01.250000`.
pub(crate) fn format_duration(us: u64) -> String {
    let seconds = us / 1_000_000;
    let (hours, minutes) = (seconds / 3600, seconds / 60 % 60);
    format!("{hours}:{minutes:02}:{:02}.{:06}", seconds % 60, us % 1_000_000)
}

/// Parses `text` in `format` (strptime(3)). The parts of the day that `format` lacks are zero.
pub(crate) fn parse_time(text: &str, format: &str) -> Result<NaiveDateTime, String> {
    let mut parsed = Parsed::new();
    let time = parse(&mut parsed, text, StrftimeItems::new(format)).and_then(|()| {
        if parsed.timestamp().is_none() {
            // Each fails if the text has given another value, which is then kept.
            let _ = (parsed.set_hour(0), parsed.set_minute(0));
        }
        parsed.to_naive_datetime_with_offset(0)
    });
    time.map_err(|_| format!("`{text}` does not match the time format `{format}`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_formats_match_python() {
        assert_eq!(format_timestamp(1_700_000_000_000_012), "2023-11-14 22:13:20.000012");
        assert_eq!(format_duration(3_661_250_000), "1:01:01.250000");
        let seconds =
            |text, format| parse_time(text, format).map(|time| time.and_utc().timestamp());
        assert_eq!(seconds("1970-01-02", "%Y-%m-%d"), Ok(86_400));
        assert_eq!(seconds("202311142213.20", "%Y%m%d%H%M.%S"), Ok(1_700_000_000));
        assert!(seconds("now", "%Y").is_err());
    }
}
