//! A cron expression in a time zone.

use croner::parser::{CronParser, FixedTimeRule};
use croner::{Cron, CronError, JobType};
use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};

use crate::CalendarError;
use crate::dialects::{parse_field, range_remedy, zone_remedy};
use crate::horizon::{HORIZON_YEARS, WithHorizon};

#[derive(Debug)]
pub(crate) struct ZonedCron {
    cron: Cron,
    zone: TimeZone,
    /// The matching hours, minutes and seconds, each in ascending order.
    times: [Vec<u32>; 3],
}

impl ZonedCron {
    pub(crate) fn new(expression: &str, zone_name: &str) -> Result<Self, CalendarError> {
        let invalid = |cause| CalendarError::Expression { expression: expression.to_owned(), cause };
        let cron = parse(expression).map_err(|cause| invalid(zone_remedy(expression).unwrap_or(cause)))?;

        let zone = TimeZoneDatabase::bundled().get(zone_name).ok().filter(|zone| !zone.is_unknown());
        let zone = zone.ok_or_else(|| CalendarError::Zone(zone_name.to_owned()))?;

        let times = [
            (0..24).filter(|hour| cron.pattern.hour_match(*hour) == Ok(true)).collect(),
            (0..60).filter(|minute| cron.pattern.minute_match(*minute) == Ok(true)).collect(),
            (0..60).filter(|second| cron.pattern.second_match(*second) == Ok(true)).collect(),
        ];
        Ok(Self { cron, zone, times })
    }

    pub(crate) fn first_after(&self, time_ms: u64) -> Option<u64> {
        let start = whole_second(time_ms)?;
        let found = self.cron.find_next_occurrence(&WithHorizon(start.to_zoned_datetime(self.zone.clone())), false);
        let found = found.ok().map(|time| time.0.timestamp());

        let horizon_s = start.as_second() + i64::from(HORIZON_YEARS) * 365 * DAY_S;
        let end_s = found.map_or(horizon_s, Timestamp::as_second);
        let changes = self.zone.following(start).map(|change| change.timestamp());
        let gap_end = changes.take_while(|at| at.as_second() < end_s).find(|at| self.skips_late_match(*at));

        gap_end.or(found)?.as_millisecond().try_into().ok()
    }

    /// Whether this change of the zone's offset skips the end of a day, and with it a fixed time. The library moves a skipped time to
    /// the end of its gap only if the date there matches too.
    fn skips_late_match(&self, change: Timestamp) -> bool {
        let Ok(before) = Timestamp::from_second(change.as_second() - 1) else { return false };
        let gap_s = self.local_second(before) + 1..self.local_second(change);
        let midnight_s = gap_s.start - gap_s.start.rem_euclid(DAY_S);
        if gap_s.end < midnight_s + DAY_S || self.cron.determine_job_type() != JobType::FixedTime {
            return false;
        }

        let index = self.matches_before(gap_s.start - midnight_s);
        index < self.matches_before(DAY_S) && self.matches(midnight_s + self.time_of_match(index))
    }

    /// The number of occurrences after the one at `first_ms`, and the last of them; `None` if there are none. It looks as far as
    /// `now_ms`, local midnight or the next change of the zone's offset. Up to there, only the time of day decides.
    pub(crate) fn rest_of_day(&self, first_ms: u64, now_ms: u64) -> Option<(u64, u64)> {
        let first = whole_second(first_ms)?;
        let local_s = self.local_second(first);
        let midnight_s = first.as_second() - local_s.rem_euclid(DAY_S);

        let change_s = self.zone.following(first).next().map_or(i64::MAX, |change| change.timestamp().as_second());
        let end_s = (whole_second(now_ms)?.as_second() + 1).min(midnight_s + DAY_S).min(change_s);

        let later = self.matches_before(first.as_second() + 1 - midnight_s)..self.matches_before(end_s - midnight_s);
        let last_s = midnight_s + self.time_of_match(later.clone().next_back()?);
        let last_ms = u64::try_from(last_s).ok()? * 1000;

        // An occurrence at the end of a gap can lie on a day that does not match.
        self.matches(local_s + last_s - first.as_second()).then_some((later.len() as u64, last_ms))
    }

    /// The wall clock's reading at an instant, in seconds since its own start of 1970.
    fn local_second(&self, instant: Timestamp) -> i64 {
        instant.as_second() + i64::from(self.zone.to_offset(instant).seconds())
    }

    /// Whether a reading of the wall clock matches every field, even if the zone skips it.
    fn matches(&self, local_s: i64) -> bool {
        Timestamp::from_second(local_s)
            .is_ok_and(|time| self.cron.is_time_matching(&time.to_zoned_datetime(TimeZone::UTC)) == Ok(true))
    }

    /// The number of a day's matches before this second of it.
    fn matches_before(&self, second: i64) -> usize {
        let mut candidates = 0..self.times.iter().map(Vec::len).product::<usize>();
        while !candidates.is_empty() {
            let middle = candidates.start.midpoint(candidates.end);
            if self.time_of_match(middle) < second {
                candidates.start = middle + 1;
            } else {
                candidates.end = middle;
            }
        }
        candidates.start
    }

    /// The second of the day at which the match with this index lies.
    fn time_of_match(&self, index: usize) -> i64 {
        let [hours, minutes, seconds] = &self.times;
        let hour = hours[index / seconds.len() / minutes.len()];
        let minute = minutes[index / seconds.len() % minutes.len()];

        i64::from(hour * 3600 + minute * 60 + seconds[index % seconds.len()])
    }
}

fn parse(expression: &str) -> Result<Cron, String> {
    if let Some(found) = expression.chars().find(|it| !it.is_ascii_graphic() && !it.is_whitespace()) {
        return Err(format!("unexpected character {found:?}"));
    }

    // With `NoWildcard`, a list of hours counts as fixed times when the clocks change, as in Vixie cron.
    let parser = CronParser::builder().sloppy_ranges(true).fixed_time_rule(FixedTimeRule::NoWildcard).build();
    let fields: Vec<&str> = expression.split_whitespace().collect();
    if expression.trim_start().starts_with('@') {
        let expected = "expected @hourly, @daily, @weekly, @monthly or @yearly; for another period, use an interval";
        return parser.parse(expression).map_err(|_| expected.to_owned());
    }
    if !matches!(fields.len(), 5 | 6) {
        let expected = "5 fields (minute, hour, day of month, month, day of week), or 6 with the second first";
        return Err(format!("expected {expected}; found {}", fields.len()));
    }

    check_steps(&fields)?;
    parser.parse(&fields.join(" ")).map_err(|error| blame_field(&parser, &fields).unwrap_or_else(|| cause(error)))
}

/// Rejects a step such as `*/90` in the minute, which would match every 60 minutes.
fn check_steps(fields: &[&str]) -> Result<(), String> {
    for (index, field) in (FIELDS.len() - fields.len()..).zip(fields) {
        let mut steps = field.split(',').filter_map(|part| part.split_once('/')?.1.parse::<u64>().ok());
        if steps.any(|step| step > FIELD_SIZES[index]) {
            return Err(format!("the {} is {field:?}: the step exceeds the field; use an interval", FIELDS[index]));
        }
    }
    Ok(())
}

/// Describes the first field that is invalid by itself. The library's errors do not name it.
fn blame_field(parser: &CronParser, fields: &[&str]) -> Option<String> {
    for (index, field) in (FIELDS.len() - fields.len()..).zip(fields) {
        if let Err(error) = parse_field(parser, index, field) {
            let cause = range_remedy(parser, index, field).unwrap_or_else(|| cause(error));
            return Some(format!("the {} is {field:?}: {cause}", FIELDS[index]));
        }
    }
    None
}

fn cause(error: CronError) -> String {
    match error {
        CronError::InvalidPattern(text) | CronError::IllegalCharacters(text) | CronError::ComponentError(text) => {
            text.trim_end_matches('.').to_owned()
        }
        other => other.to_string(),
    }
}

fn whole_second(time_ms: u64) -> Option<Timestamp> {
    Timestamp::from_second((time_ms / 1000).try_into().ok()?).ok()
}

const FIELDS: [&str; 6] = [
    "second (0-59)",
    "minute (0-59)",
    "hour (0-23)",
    "day of month (1-31)",
    "month (1-12 or JAN-DEC)",
    "day of week (0-7 or SUN-SAT)",
];
const FIELD_SIZES: [u64; 6] = [60, 60, 24, 31, 12, 7];
const DAY_S: i64 = 86_400;
