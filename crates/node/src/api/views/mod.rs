//! Builds query responses from the state, one file per query. The JSON types of the admin API are in the `admin-api` crate.

pub(crate) mod balance;
pub mod dead_letters;
pub(crate) mod defaults;
pub(crate) mod groups;
pub(crate) mod links;
pub mod metadata;
pub mod peek;
pub mod queue;
pub(crate) mod stats;
pub mod summary;
pub mod topics;
pub(crate) mod trace;

pub use dead_letters::{DeadLetterView, DeadLettersView};
pub use metadata::{MetadataView, TopicMetadata};
pub use peek::{PeekView, PeekedMessage};
pub use queue::QueueView;
pub use summary::TopicSelection;
pub use topics::TopicsView;
