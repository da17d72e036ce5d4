//! Per-key ordering, hot keys, and isolation of poison messages.

pub(crate) mod blockers;
mod due;
pub(crate) mod hot_keys;
pub(crate) mod isolation;
mod key_batches;
pub(crate) mod key_order;
pub(crate) mod ready;
