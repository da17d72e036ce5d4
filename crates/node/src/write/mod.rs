//! The write path: admission, batching, the journal, and applying committed batches.

pub(crate) mod admission;
pub(crate) mod clock;
pub(crate) mod commit;
pub(crate) mod connections;
pub(crate) mod fold;
pub(crate) mod journal_queue;
pub(crate) mod linger;
pub(crate) mod open_batch;
pub(crate) mod returning_producers;
pub(crate) mod staged;
