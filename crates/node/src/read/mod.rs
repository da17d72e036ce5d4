//! The read path: caches of records and index entries, and reads from segments.

pub(crate) mod index_ranges;
pub(crate) mod read_ahead;
pub(crate) mod recent;
pub(crate) mod unreadable;
