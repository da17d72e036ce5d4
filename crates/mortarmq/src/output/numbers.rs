//! Human-readable formatting of numbers and times.

use std::time::{Duration, UNIX_EPOCH};

/// Formats milliseconds since 1970 as RFC 3339 in UTC: `2026-01-31T12:00:00.123Z`. A time past the year 9999 has no
/// such form and stays a number.
pub(crate) fn utc(time_ms: u64) -> String {
    if time_ms >= YEAR_10000_MS {
        return time_ms.to_string();
    }
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(time_ms)).to_string()
}

/// Formats a duration in milliseconds with its two largest units: `8m 12s`.
pub(crate) fn span(ms: u64) -> String {
    let rounded = if ms < 1000 { Duration::from_millis(ms) } else { Duration::from_secs(ms / 1000) };
    humantime::format_duration(rounded).to_string().split(' ').take(2).collect::<Vec<_>>().join(" ")
}

/// The first moment of the year 10000, in milliseconds since 1970.
pub(crate) const YEAR_10000_MS: u64 = 253_402_300_800_000;

#[cfg(test)]
mod tests {
    use super::utc;

    #[test]
    fn times_are_utc_dates_with_leap_years() {
        assert_eq!(utc(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(utc(951_782_399_999), "2000-02-28T23:59:59.999Z");
        assert_eq!(utc(951_782_400_000), "2000-02-29T00:00:00.000Z");
        assert_eq!(utc(1_709_251_200_000), "2024-03-01T00:00:00.000Z");
        assert_eq!(utc(1_767_225_599_007), "2025-12-31T23:59:59.007Z");
        assert_eq!(utc(253_402_300_799_999), "9999-12-31T23:59:59.999Z");
        assert_eq!(utc(u64::MAX), "18446744073709551615");
    }
}
