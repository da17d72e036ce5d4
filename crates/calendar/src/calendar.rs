//! `Calendar`: validates a timing, finds its next occurrence, and counts those that have passed.

use crate::cron::ZonedCron;
use crate::horizon::HORIZON_YEARS;

/// The times at which a schedule occurs.
#[derive(Debug)]
pub struct Calendar(Rule);

#[derive(Debug)]
enum Rule {
    Cron(Box<ZonedCron>),
    Interval { ms: u64 },
}

/// Consecutive occurrences that have passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Occurrences {
    /// Their number.
    pub count: u64,
    /// The latest of them.
    pub last_ms: u64,
    /// The occurrence after them; `u64::MAX` if there is none.
    pub next_ms: u64,
}

/// The reason that a timing is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CalendarError {
    /// Neither an expression nor an interval is given, or both are.
    #[error("a schedule needs exactly one of cron and interval_ms")]
    Kind,
    /// An interval has a zone.
    #[error("time_zone applies only to cron; an interval counts elapsed time")]
    ZoneWithInterval,
    /// The interval is out of range.
    #[error("interval_ms must be from {INTERVAL_MIN_MS} (1 second) to {INTERVAL_MAX_MS} (10 years), found {0}")]
    Interval(u64),
    /// The expression or the zone's name is too long.
    #[error("cron and time_zone may each have at most {TEXT_BYTES_MAX} bytes")]
    TooLong,
    /// The expression cannot be parsed.
    #[error("invalid cron expression {expression:?}: {cause}")]
    Expression {
        expression: String,
        /// The rule that it breaks.
        cause: String,
    },
    /// The zone does not exist.
    #[error("unknown time zone {0:?}: use an IANA name, such as Europe/Berlin or UTC")]
    Zone(String),
    /// No time matches the expression.
    #[error("the cron expression never occurs: no time in the next {HORIZON_YEARS} years matches all of its fields")]
    Never,
}

impl Calendar {
    /// Parses a timing. [`Self::first_after`] shows whether it ever occurs.
    ///
    /// # Errors
    /// The first rule that it breaks.
    pub fn new(cron: Option<&str>, time_zone: Option<&str>, interval_ms: Option<u64>) -> Result<Self, CalendarError> {
        if cron.into_iter().chain(time_zone).any(|text| text.len() > TEXT_BYTES_MAX) {
            return Err(CalendarError::TooLong);
        }

        match (cron, interval_ms) {
            (Some(cron), None) => Ok(Self(Rule::Cron(ZonedCron::new(cron, time_zone.unwrap_or(DEFAULT_ZONE))?.into()))),
            (None, Some(_)) if time_zone.is_some() => Err(CalendarError::ZoneWithInterval),
            (None, Some(ms @ INTERVAL_MIN_MS..=INTERVAL_MAX_MS)) => Ok(Self(Rule::Interval { ms })),
            (None, Some(ms)) => Err(CalendarError::Interval(ms)),
            (None, None) | (Some(_), Some(_)) => Err(CalendarError::Kind),
        }
    }

    /// The first occurrence after a time. An interval counts from that time.
    ///
    /// # Errors
    /// [`CalendarError::Never`].
    pub fn first_after(&self, time_ms: u64) -> Result<u64, CalendarError> {
        let next_ms = match &self.0 {
            Rule::Cron(cron) => cron.first_after(time_ms),
            Rule::Interval { ms } => time_ms.checked_add(*ms),
        };
        next_ms.ok_or(CalendarError::Never)
    }

    /// Extends `passed` by its next occurrence, which must be due, and by later ones up to `now_ms`. A call takes constant time.
    /// It covers any span of an interval but at most a day of an expression, so repeat it while the next occurrence is due.
    pub fn advance(&self, passed: &mut Occurrences, now_ms: u64) {
        let first_ms = passed.next_ms;
        let (later, last_ms) = match &self.0 {
            Rule::Cron(cron) => cron.rest_of_day(first_ms, now_ms).unwrap_or((0, first_ms)),
            Rule::Interval { ms } => {
                let later = now_ms.saturating_sub(first_ms) / ms;
                (later, first_ms + later * ms)
            }
        };

        passed.count += 1 + later;
        passed.last_ms = last_ms;
        passed.next_ms = self.first_after(last_ms).unwrap_or(u64::MAX);
    }
}

impl Occurrences {
    /// None so far, with the first at `next_ms`.
    #[must_use]
    pub const fn starting_at(next_ms: u64) -> Self {
        Self { count: 0, last_ms: 0, next_ms }
    }
}

/// The zone of an expression that names none.
pub const DEFAULT_ZONE: &str = "UTC";
/// The resolution of an expression. Each occurrence costs a commit.
const INTERVAL_MIN_MS: u64 = 1000;
/// A larger number is most likely a timestamp.
const INTERVAL_MAX_MS: u64 = 3653 * 86_400_000;
/// Enough to list every value of every field.
const TEXT_BYTES_MAX: usize = 1024;
