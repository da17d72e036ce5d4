//! Schedules: the leader's part of [recurring messages](mortarmq_shard::recurring).

pub(crate) mod admin;
mod message;
pub(crate) mod publisher;

use mortarmq_calendar::{Calendar, CalendarError};
use mortarmq_shard::recurring::Timing;

fn calendar(timing: &Timing) -> Result<Calendar, CalendarError> {
    Calendar::new(timing.cron.as_deref(), timing.time_zone.as_deref(), timing.interval_ms)
}
