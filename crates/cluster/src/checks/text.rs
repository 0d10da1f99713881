//! Formats numbers for display.

use super::limits::MIB;

/// Formats microseconds as milliseconds with one decimal (`0.4 ms`), or two below 100 µs.
pub(super) fn format_ms(us: u64) -> String {
    if us < 100 {
        return format!("0.{:02} ms", us / 10);
    }
    format!("{}.{} ms", us / 1000, us % 1000 / 100)
}

/// Formats bytes as GiB with one decimal, or as MiB below 1 GiB.
pub(super) fn format_size(bytes: u64) -> String {
    const GIB: u64 = 1024 * MIB;
    if bytes < GIB {
        format_mib(bytes)
    } else {
        format!("{}.{} GiB", bytes / GIB, bytes % GIB * 10 / GIB)
    }
}

/// Formats bytes as MiB.
pub(super) fn format_mib(bytes: u64) -> String {
    format!("{} MiB", bytes / MIB)
}

/// Formats seconds in the largest suitable unit: `40 s`, `12 min`, `5 h`, `9 days`.
pub(super) fn format_duration(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Returns `part` as a percentage of `total`, or 100 if `total` is zero.
pub(super) fn percent(part: u64, total: u64) -> u64 {
    let share = u128::from(part) * 100;
    share.checked_div(u128::from(total)).map_or(100, |share| u64::try_from(share).unwrap_or(100))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_read_well() {
        assert_eq!([40, 400, 12_345].map(format_ms), ["0.04 ms", "0.4 ms", "12.3 ms"]);
        assert_eq!([8 * MIB, 1536 * MIB].map(format_size), ["8 MiB", "1.5 GiB"]);
        assert_eq!(
            [9, 119, 120, 7200, 200_000].map(format_duration),
            ["9 s", "119 s", "2 min", "2 h", "2 days"]
        );
        assert_eq!((percent(1, 4), percent(1, 0)), (25, 100));
    }
}
