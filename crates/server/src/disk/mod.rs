//! The threads that do disk I/O for the node.

pub(crate) mod flush_pace;
pub(crate) mod journal_writer;
pub(crate) mod read_pool;
pub(crate) mod recovery;
pub(crate) mod scrub;
pub(crate) mod segment_writer;
pub(crate) mod space_watch;
