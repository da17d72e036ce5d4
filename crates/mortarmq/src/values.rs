//! Parsers for argument values, on top of `mortarmq_text`.

use std::ffi::OsString;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::{Duration, SystemTime};

use clap::{ArgMatches, Command};
use mortarmq_text::file;
use mortarmq_text::units::{self, Parser};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::errors::Failure;
use crate::output::{YEAR_10000_MS, utc};

/// Restricts a parser of durations or sizes to a range.
pub(crate) fn within<T: TryFrom<u64>>(
    parser: Parser,
    range: RangeInclusive<u64>,
) -> impl Fn(&str) -> Result<T, String> + Clone {
    move |text| {
        let number = parser(text)?;
        let fitting = T::try_from(number).ok().filter(|_| range.contains(&number));
        fitting.ok_or_else(|| format!("{number} is not in {}..={}", range.start(), range.end()))
    }
}

/// Parses a timeout or an interval. A number without a unit is seconds.
pub(crate) fn period(text: &str) -> Result<Duration, String> {
    let period = text.trim().parse().map(Duration::from_secs).or_else(|_| units::duration(text))?;
    if period.is_zero() { Err("expected a duration above 0".to_owned()) } else { Ok(period) }
}

/// Refuses a plain number of milliseconds, which is easily taken for seconds, unless the flag names that unit as it was typed in `words`.
pub(crate) fn require_units(command: &Command, flags: &ArgMatches, words: &[OsString]) -> Result<(), Failure> {
    for argument in command.get_arguments().filter(|it| it.get_value_names().is_some_and(|names| names == ["MS"])) {
        let text = flags.get_raw(argument.get_id().as_str()).and_then(|mut values| values.next()?.to_str());
        let Some(Ok(number @ 1..)) = text.map(|text| text.trim().parse::<u64>()) else { continue };

        let mut typed = words.iter().filter_map(|word| word.to_str()?.strip_prefix("--")?.split('=').next());
        let aliases = argument.get_all_aliases().unwrap_or_default();
        let name = typed.find(|name| aliases.contains(name)).or(argument.get_long()).unwrap_or_default();
        if !name.ends_with("-ms") {
            let remedy = format!("add ms, s, m, h or d, as in --{name} {number}ms");
            return Err(Failure::arguments(format!("--{name} {number} has no unit"), remedy));
        }
    }
    Ok(())
}

/// Parses a token. No token contains whitespace, but a file or a Windows line ending may have added some.
pub(crate) fn token(text: &str) -> Result<String, std::convert::Infallible> {
    Ok(text.trim_start_matches('\u{feff}').trim().to_owned())
}

/// Parses a point in time into milliseconds since 1970: RFC 3339, a duration before now, or those milliseconds.
///
/// # Errors
/// A message for the user. A number that is implausible as milliseconds is most likely in another unit.
pub(crate) fn time_ms(text: &str, now: SystemTime) -> Result<u64, String> {
    let since_1970 =
        |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |it| it.as_millis() as u64);
    let (text, now_ms) = (text.trim(), since_1970(now));
    if let Ok(number) = text.parse::<u128>() {
        return match u64::try_from(number).unwrap_or(u64::MAX) {
            ms @ 1..YEAR_2000_MS => Err(format!("as milliseconds, this is {}; if it is seconds, append 000", utc(ms))),
            YEAR_10000_MS.. => {
                Err("as milliseconds, this is after the year 9999; it may be microseconds or nanoseconds".to_owned())
            }
            ms => Ok(ms),
        };
    }
    if let Ok(time) = OffsetDateTime::parse(text, &Rfc3339) {
        let ms = Some(since_1970(time.into())).filter(|ms| *ms <= now_ms + DAY_MS);
        return ms.ok_or_else(|| "this is more than a day in the future".to_owned());
    }
    match units::duration(text.trim_start_matches('-').trim_end_matches("ago")) {
        Ok(ago) => Ok(now_ms.saturating_sub(ago.as_millis() as u64)),
        Err(_) => Err("expected a time with its zone, such as 2026-01-31T12:00:00Z, or an age such as 2h".to_owned()),
    }
}

/// Reads a text file, or stdin if the path is `-`. Returns its name for messages, and its text.
///
/// # Errors
/// If it cannot be read, is not UTF-8, or has more than `limit` bytes.
pub(crate) fn file_or_stdin(path: &Path, limit: usize) -> Result<(String, String), Failure> {
    let (name, text) = match path == Path::new("-") {
        true => ("stdin".to_owned(), file::read(std::io::stdin(), limit)),
        false => (path.display().to_string(), file::read_file(path, limit)),
    };
    let unreadable =
        |error| Failure::arguments(format!("cannot read {name}: {error}"), "pass a UTF-8 file, or - for stdin");
    text.map_err(unreadable).map(|text| (name, text))
}

const YEAR_2000_MS: u64 = 946_684_800_000;
/// Allows for a broker whose clock is ahead.
const DAY_MS: u64 = 86_400_000;

#[cfg(test)]
mod tests {
    use super::{Duration, SystemTime, period, time_ms, units, within};

    #[test]
    fn a_time_is_a_date_an_age_or_plausible_milliseconds() {
        let parse = |text| time_ms(text, SystemTime::UNIX_EPOCH + Duration::from_secs(1_767_225_600));
        for text in ["1767218400000", "2025-12-31T22:00:00Z", "2026-01-01 00:00:00+02:00", "2h", "-2h", "2 hours ago"] {
            assert_eq!(parse(text), Ok(1_767_218_400_000), "{text}");
        }
        assert_eq!(parse("0"), Ok(0));
        for (text, cause) in [
            ("1767218400", "if it is seconds"),
            ("1767218400000000", "after the year 9999"),
            ("1767218400000000000000", "after the year 9999"),
            ("2026-01-03T00:00:00Z", "in the future"),
            ("2025-12-31T22:00:00", "with its zone"),
        ] {
            assert!(parse(text).unwrap_err().contains(cause), "{text}");
        }
    }

    #[test]
    fn ranges_and_periods_apply_after_the_unit() {
        let size = within::<u32>(units::bytes, 8..=1024);
        assert_eq!((size("1KiB"), size("2KiB").is_err()), (Ok(1024), true));
        assert_eq!([period("2"), period("2000ms")], [Ok(Duration::from_secs(2)), Ok(Duration::from_secs(2))]);
        assert!(period("0").is_err());
    }
}
