//! Durations and sizes. An error is a message for the user that says what was expected.

use std::time::Duration;

/// Parses a duration with a unit, such as `500ms`, `30s`, `2h` or `1h 30m`.
///
/// # Errors
/// If the text has another form, or the duration does not fit 64 bits of milliseconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    let capital_m = text.split(|letter: char| !letter.is_alphabetic()).any(|unit| unit == "M");
    if capital_m {
        return Err("the unit M is ambiguous; write m for minutes, or give days as in 30d".to_owned());
    }
    // The parser panics close to the end of its range.
    if text.split(|letter: char| !letter.is_ascii_digit()).any(|number| number.len() > 15) {
        return Err("the duration is too long".to_owned());
    }
    let duration = humantime::parse_duration(&text.to_lowercase())
        .map_err(|_| "expected a duration with a unit, such as 500ms, 30s, 2h or 7d".to_owned())?;
    u64::try_from(duration.as_millis()).map(|_| duration).map_err(|_| "the duration is too long".to_owned())
}

/// Parses a duration into milliseconds. A number without a unit is milliseconds.
///
/// # Errors
/// As [`duration`], or if it is not a whole number of milliseconds.
pub fn milliseconds(text: &str) -> Result<u64, String> {
    count(text, Duration::from_millis(1), "milliseconds")
}

/// Parses a duration into seconds. A number without a unit is seconds.
///
/// # Errors
/// As [`duration`], or if it is not a whole number of seconds.
pub fn seconds(text: &str) -> Result<u64, String> {
    count(text, Duration::from_secs(1), "seconds")
}

/// Parses a duration into nanoseconds. A number without a unit is nanoseconds.
///
/// # Errors
/// As [`duration`].
pub fn nanoseconds(text: &str) -> Result<u64, String> {
    count(text, Duration::from_nanos(1), "nanoseconds")
}

fn count(text: &str, unit: Duration, name: &str) -> Result<u64, String> {
    if let Ok(number) = text.trim().parse() {
        return Ok(number);
    }
    let nanos = duration(text).map_err(|expected| format!("{expected}; a plain integer means {name}"))?.as_nanos();
    if !nanos.is_multiple_of(unit.as_nanos()) {
        return Err(format!("expected a whole number of {name}"));
    }
    u64::try_from(nanos / unit.as_nanos()).map_err(|_| "the duration is too long".to_owned())
}

/// Parses a size such as `4096`, `64MiB` (a power of 1024) or `10MB` (a power of 1000).
///
/// # Errors
/// If the text has another form, or the size does not fit 64 bits.
pub fn bytes(text: &str) -> Result<u64, String> {
    let text = text.trim();
    // Without a unit, `1.500` may mean 1500, and the parser would round it to 2.
    let is_fraction = text.contains('.') && !text.to_lowercase().contains(['k', 'm', 'g', 't', 'p']);
    let size = parse_size::parse_size(text).ok().filter(|_| !is_fraction);
    size.ok_or_else(|| "expected a size in bytes, or with a unit such as 64KiB, 10MB or 1GiB".to_owned())
}

/// A parser of this module.
pub type Parser = fn(&str) -> Result<u64, String>;

/// The parser for a setting or configuration key, by the unit in its name; `None` if it has no unit.
#[must_use]
pub fn parser_of(key: &str) -> Option<Parser> {
    if key.ends_with("_ms") {
        return Some(milliseconds);
    }
    key.contains("_bytes").then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::{Duration, bytes, duration, milliseconds, parser_of, seconds};

    #[test]
    fn a_duration_has_a_unit_or_takes_that_of_its_flag() {
        for (text, ms) in [("250", 250), (" 30s ", 30_000), ("30 S", 30_000), ("1h30m", 5_400_000), ("1.5s", 1500)] {
            assert_eq!(milliseconds(text), Ok(ms), "{text}");
        }
        assert_eq!((seconds("90"), seconds("2m")), (Ok(90), Ok(120)));
        for text in ["", "s", "2x", "-1s", "1.5", "1,5s", "5M", "500us", "18446744073709551615s 1000000000ns"] {
            assert!(milliseconds(text).is_err(), "{text}");
        }
        assert!(seconds("1500ms").is_err());
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        for text in ["2", "99999999999999999999s", "18446744073709551615h"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_size_has_a_binary_or_a_decimal_unit() {
        for (text, size) in [("4096", 4096), ("1 GiB", 1 << 30), ("1.5kib", 1536), ("10MB", 10_000_000)] {
            assert_eq!(bytes(text), Ok(size), "{text}");
        }
        for text in ["", "MiB", "-1", "1.500", "1,5GiB", "30s", "99999999999TiB"] {
            assert!(bytes(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_key_names_its_unit() {
        assert_eq!(parser_of("lease_ms").unwrap()("1m"), Ok(60_000));
        assert_eq!(parser_of("scrub_bytes_per_s").unwrap()("1m"), Ok(1_000_000));
        assert!(parser_of("max_attempts").is_none());
    }
}
