//! Durations in the syntax of Go's `time.ParseDuration`, which K3s, Kubernetes and etcd use.

use std::time::Duration;

const SECOND: i128 = 1_000_000_000;

/// A text that is not a duration, or a negative one.
#[derive(Debug, thiserror::Error)]
#[error("`{0}` is not a duration")]
pub struct InvalidDuration(String);

/// Returns whether Go accepts `text`. Its durations may be negative, and span at most 292 years.
pub fn is_valid_in_go(text: &str) -> bool {
    nanoseconds(text).is_some_and(|total| i64::try_from(total).is_ok())
}

/// Parses a duration that is not negative, such as `1h30m`, `1.5s` or `0`. One that is too long for
/// Go becomes Go's longest.
pub fn parse(text: &str) -> Result<Duration, InvalidDuration> {
    let total = nanoseconds(text).and_then(|total| u64::try_from(total.min(i64::MAX.into())).ok());
    total.map(Duration::from_nanos).ok_or_else(|| InvalidDuration(text.to_owned()))
}

/// Like [`parse`], but also accepts spaces and further units, as in `1d 12h` or `5min`. Use it only
/// for text that no Go program reads.
pub fn parse_lenient(text: &str) -> Result<Duration, InvalidDuration> {
    parse(text).or_else(|error| humantime::parse_duration(text).map_err(|_| error))
}

fn nanoseconds(text: &str) -> Option<i128> {
    let mut rest = text.trim_prefix(['-', '+']);
    if rest == "0" {
        return Some(0);
    }
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut total = 0_i128;
    loop {
        let (number, after) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let (unit, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        total = total.checked_add(quantity(number, unit)?)?;
        if after.is_empty() {
            return Some(if text.starts_with('-') { -total } else { total });
        }
        rest = after;
    }
}

/// Returns the whole nanoseconds in a decimal `number` of `unit`.
fn quantity(number: &str, unit: &str) -> Option<i128> {
    let unit = match unit {
        "ns" => 1,
        // The micro sign and the Greek letter mu.
        "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
        "ms" => 1_000_000,
        "s" => SECOND,
        "m" => 60 * SECOND,
        "h" => 3600 * SECOND,
        _ => return None,
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let whole: i128 =
        if whole.is_empty() && !fraction.is_empty() { 0 } else { whole.parse().ok()? };
    let prepend =
        |sum: i128, digit: char| Some((sum + unit * i128::from(digit.to_digit(10)?)) / 10);
    whole.checked_mul(unit)?.checked_add(fraction.chars().rev().try_fold(0, prepend)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_syntax_is_that_of_go() {
        for (text, micros) in [
            ("0", 0),
            ("-0", 0),
            ("+7s", 7_000_000),
            ("2m1h", 3_720_000_000),
            ("1m.25s", 60_250_000),
            ("3.ms", 3_000),
            ("1.1h", 3_960_000_000),
            ("1us1\u{b5}s1\u{3bc}s1000.9ns", 4),
            ("0.250000000000000000000000000000000000000000001s", 250_000),
        ] {
            assert_eq!(parse(text).unwrap(), Duration::from_micros(micros), "{text}");
            assert!(is_valid_in_go(text), "{text}");
        }
        for text in ["", "+", "00", "7", "h", ".h", "1.2.3s", "1m7", "1d", "1m 7s", "1m-7s", "7S"] {
            assert!(parse(text).is_err() && !is_valid_in_go(text), "{text}");
        }
    }

    #[test]
    fn the_range_is_limited() {
        assert!(is_valid_in_go("-7s") && parse_lenient("-7s").is_err());
        assert!(is_valid_in_go("2562047h") && !is_valid_in_go("2562048h"));
        assert_eq!(parse("9999999h").unwrap().as_secs() / 3600, 2_562_047);
        assert!(parse(&format!("{}h", "9".repeat(35))).is_err());
    }

    #[test]
    fn lenient_parsing_adds_units_and_spaces() {
        for (text, seconds) in [("1d 1h", 90_000), ("1d1h1m", 90_060), ("5min", 300), (".5m", 30)] {
            assert_eq!(parse_lenient(text).unwrap(), Duration::from_secs(seconds), "{text}");
        }
    }
}
