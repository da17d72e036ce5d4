//! Per-key ordering, hot keys, and isolation of poison messages.

pub(crate) mod blockers;
mod due;
pub(crate) mod hot_keys;
pub(crate) mod isolation;
pub(crate) mod key_order;
pub(crate) mod key_queues;
mod look_ahead;
pub(crate) mod ready;
