//! Builds query responses from the state, one file per query. The JSON types of the admin API are in the `admin-api` crate.

pub(crate) mod balance;
pub(crate) mod dead_letters;
pub(crate) mod defaults;
pub(crate) mod exchanges;
pub(crate) mod links;
pub(crate) mod metadata;
pub(crate) mod plans;
pub(crate) mod queue;
pub(crate) mod stats;
pub(crate) mod topics;
pub(crate) mod trace;

pub use metadata::{MetadataView, TopicMetadata};
pub use mortarmq_calls::{
    DeadLetterView, DeadLettersView, PeekView, PeekedMessage, QueueView, TopicSelection, TopicsView,
};
pub(crate) mod shards;
