//! Client deadlines (`grpc-timeout`, or `Grpc-Timeout` for JSON). When a deadline passes, the call
//! is cancelled and the client gets an error.
//!
//! This applies only to unary responses. Once a stream has started, the client must end it.

use std::time::Duration;

use http::HeaderMap;
use tonic::Status;

/// Parses the client's timeout. Returns `None` if it is absent or not in the gRPC format: up to
/// eight digits and a unit (`H`, `M`, `S`, `m`, `u`, `n`).
pub(super) fn from_headers(headers: &HeaderMap) -> Option<Duration> {
    let value = headers.get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = value.split_at_checked(value.len().checked_sub(1)?)?;
    if digits.len() > 8 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let number: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(number * 3600),
        "M" => Duration::from_secs(number * 60),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}

/// Returns the error for an exceeded deadline, with Go's message.
pub(super) fn exceeded_status() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Option<Duration> {
        let mut headers = HeaderMap::new();
        headers.insert("grpc-timeout", text.parse().unwrap());
        from_headers(&headers)
    }

    #[test]
    fn times_are_a_number_and_a_unit() {
        assert_eq!(from_headers(&HeaderMap::new()), None);
        assert_eq!(read("2H"), Some(Duration::from_secs(7200)));
        assert_eq!(read("3M"), Some(Duration::from_secs(180)));
        assert_eq!(read("99999999S"), Some(Duration::from_secs(99_999_999)));
        assert_eq!(read("4998m"), Some(Duration::from_millis(4998)));
        assert_eq!(read("10u"), Some(Duration::from_micros(10)));
        assert_eq!(read("0n"), Some(Duration::ZERO));
        for bad in ["", "S", "1", "1s", "-1S", "+1S", "123456789S"] {
            assert_eq!(read(bad), None, "{bad}");
        }
    }
}
