//! The occurrences of a schedule: a cron expression in a time zone, or an interval.
//!
//! The crate reads no clock and no file. The zone rules are part of the binary, so they are the same on every machine. They differ
//! between releases, which is why the state machine must not use this crate. All times are milliseconds since 1970.

mod calendar;
mod cron;
mod dialects;
mod horizon;

pub use calendar::{Calendar, CalendarError, DEFAULT_ZONE, Occurrences};
pub use dialects::cron_ambiguity;
