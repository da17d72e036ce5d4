//! A limit for the search of the next occurrence.
//!
//! The library searches until the year 5000. For an expression that matches only the hour which daylight saving time skips, it would
//! try each second of that hour in each year.

use std::cmp::Ordering;

use croner::{CivilDateTime, CronDateTime, CronError, Resolution, Weekday};
use jiff::ZonedDateTime;

/// A time from which a search fails after [`HORIZON_YEARS`].
#[derive(Clone, Debug)]
pub(crate) struct WithHorizon(pub(crate) ZonedDateTime);

impl CronDateTime for WithHorizon {
    fn resolve_civil(&self, civil: CivilDateTime) -> Result<Resolution<Self>, CronError> {
        if civil.year() > i32::from(self.0.year()) + HORIZON_YEARS {
            return Err(CronError::TimeSearchLimitExceeded);
        }

        Ok(match self.0.resolve_civil(civil)? {
            Resolution::Single(time) => Resolution::Single(Self(time)),
            Resolution::Ambiguous(earlier, later) => Resolution::Ambiguous(Self(earlier), Self(later)),
            Resolution::Gap => Resolution::Gap,
        })
    }

    fn to_civil(&self) -> CivilDateTime {
        self.0.to_civil()
    }

    fn civil_weekday(&self) -> Weekday {
        self.0.civil_weekday()
    }

    fn checked_add_seconds(&self, seconds: i64) -> Option<Self> {
        self.0.checked_add_seconds(seconds).map(Self)
    }

    fn cmp_instant(&self, other: &Self) -> Ordering {
        self.0.cmp_instant(&other.0)
    }
}

/// The rarest date, February 29 on a given weekday, recurs within this many years.
pub(crate) const HORIZON_YEARS: i32 = 40;
