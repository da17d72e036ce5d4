//! Expressions that were written for another scheduler: remedies for those that are ambiguous or invalid here.

use croner::parser::CronParser;
use jiff::tz::TimeZoneDatabase;

/// The problem and its remedy, if Vixie cron or Quartz would run a valid expression on other days.
#[must_use]
pub fn cron_ambiguity(expression: &str) -> Option<String> {
    let [.., day, _, weekday] = expression.split_whitespace().collect::<Vec<_>>()[..] else { return None };

    let is_number = |item: &str| item.trim_start_matches('+').starts_with(|first: char| first.is_ascii_digit());
    if day == "?" && weekday.split([',', '-']).any(is_number) {
        return Some(format!(
            "the day of week {weekday:?} is ambiguous, as 1 is Sunday in Quartz and Monday elsewhere; use names, such as MON-FRI, \
             or write \"*\" for \"?\" to count from Monday"
        ));
    }

    let is_restricted = |field: &str| !matches!(field.split(',').next(), Some("*" | "?"));
    let matches_either = is_restricted(day) && is_restricted(weekday) && !weekday.starts_with('+');
    (matches_either && (day.starts_with('*') || weekday.starts_with('*'))).then(|| {
        format!(
            "the day of month {day:?} with the day of week {weekday:?} is ambiguous; to require both, as Vixie cron does, write \
             {day:?} and \"+{weekday}\", and for either, {:?} and {:?}",
            day.replace('*', "1-31"),
            weekday.replace('*', "0-7"),
        )
    })
}

/// The remedy for an expression that names a time zone, as a field of its own or as `CRON_TZ=ZONE`.
pub(crate) fn zone_remedy(expression: &str) -> Option<String> {
    let mut fields: Vec<&str> = expression.split_whitespace().collect();
    let (index, zone) = fields.iter().enumerate().find_map(|(index, field)| {
        let name = field.rsplit('=').next()?;
        TimeZoneDatabase::bundled().get(name).is_ok().then_some((index, name))
    })?;

    fields.remove(index);
    Some(format!("give {:?} as the expression, and {zone:?} as time_zone or --time-zone", fields.join(" ")))
}

/// The remedy for an invalid field with a range that wraps around, such as `22-6`. Index 0 is the second.
pub(crate) fn range_remedy(parser: &CronParser, index: usize, field: &str) -> Option<String> {
    let list = field.trim_start_matches('+');
    let mut items = Vec::new();

    for item in list.split(',') {
        if parse_field(parser, index, item).is_ok() {
            items.push(item.to_owned());
            continue;
        }

        let range = item.split('/').next()?;
        let (start, end) = range.split_once('-')?;
        if parse_field(parser, index, range).is_ok() || parse_field(parser, index, &format!("{end}-{start}")).is_err() {
            return None;
        }
        if range != item {
            return Some("a range cannot wrap around; list the values, separated by commas".to_owned());
        }

        let [first, last] = if start.parse::<u8>().is_ok() { NUMERIC_BOUNDS[index] } else { named_bounds(index) };
        for (from, to) in [(start, last), (first, end)] {
            items.push(if from.eq_ignore_ascii_case(to) { from.to_owned() } else { format!("{from}-{to}") });
        }
    }

    let remedy = format!("{}{}", field.strip_suffix(list)?, items.join(","));
    parse_field(parser, index, &remedy).ok().map(|()| format!("a range cannot wrap around; write {remedy:?}"))
}

/// Validates one field by itself. Index 0 is the second.
pub(crate) fn parse_field(parser: &CronParser, index: usize, field: &str) -> Result<(), croner::CronError> {
    let mut alone = ["*"; NUMERIC_BOUNDS.len()];
    alone[index] = field;

    parser.parse(&alone.join(" ")).map(drop)
}

const fn named_bounds(index: usize) -> [&'static str; 2] {
    if index == MONTH_INDEX { ["JAN", "DEC"] } else { ["SUN", "SAT"] }
}

const NUMERIC_BOUNDS: [[&str; 2]; 6] = [["0", "59"], ["0", "59"], ["0", "23"], ["1", "31"], ["1", "12"], ["0", "7"]];
const MONTH_INDEX: usize = 4;
