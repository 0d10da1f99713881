//! Formats and parses dates and durations as Python does.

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

/// Parses `text`, a UTC time in `format` (strptime(3)), into seconds since the Unix epoch.
pub(crate) fn seconds(text: &str, format: &str) -> Result<u64, String> {
    let time = NaiveDateTime::parse_from_str(text, format);
    let seconds = time.ok().and_then(|time| u64::try_from(time.and_utc().timestamp()).ok());
    seconds.ok_or_else(|| format!("`{text}` does not match the time format `{format}`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_formats_match_python() {
        assert_eq!(format_timestamp(1_700_000_000_000_012), "2023-11-14 22:13:20.000012");
        assert_eq!(format_duration(3_661_250_000), "1:01:01.250000");
        assert_eq!(seconds("202311142213.20", "%Y%m%d%H%M.%S"), Ok(1_700_000_000));
        assert!(seconds("now", "%Y").is_err());
    }
}
