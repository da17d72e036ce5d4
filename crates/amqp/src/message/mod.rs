//! Messages as records, and records as messages.
//!
//! A record keeps the properties as the publisher encoded them, so they are read in place and never converted to a tree.
//! `properties` and `table` read and write that encoding, `publish` builds a record, and `deliver` reads one of any protocol.

mod deaths;
mod deliver;
mod names;
mod properties;
mod publish;
mod table;
mod text;

pub use deliver::{Delivered, Source};
pub use mortarmq_service::contents::Contents;
pub use mortarmq_shard::metadata::PROPERTIES_HEADER;
pub use properties::Properties;
pub(crate) use publish::DIGESTS_MAX;
pub use publish::{Encoded, Publish};
pub use text::{json_text, value_text};

/// The reason why a message cannot be published.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// Its content header cannot be decoded.
    #[error("malformed content header: {0}")]
    Malformed(&'static str),
    /// A property has an invalid value, or the message exceeds a limit.
    #[error("{0}")]
    Invalid(String),
}

#[cfg(test)]
mod tests;
