//! The requests of client connections.

pub use mortarmq_calls::{Request, Source, StreamInput, Subscribe, Unsent};
