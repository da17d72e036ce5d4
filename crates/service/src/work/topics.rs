//! Finds the topics that a worker names, and their shards.

use std::sync::Arc;

use mortarmq_calls::Failure;
use mortarmq_shard::{Catalog, Placement};
use mortarmq_types::{ShardId, TopicIncarnation};

use super::within_patience;
use crate::access::Action;
use crate::access::login::Caller;
use crate::queue::{Queue, out_of_reach, unknown_topic};

/// A catalog that is recent enough for the topics of one request.
pub(crate) struct OfferedTopics {
    pub(crate) catalog: Arc<Catalog>,
    placement: Option<Arc<Placement>>,
    /// The result of bringing the catalog up to date.
    sync: Result<(), Failure>,
}

impl Queue {
    /// Brings the catalog up to date only if it lacks one of the names.
    pub(crate) async fn offered_topics<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> OfferedTopics {
        let mut catalog = self.catalog();
        let mut sync = Ok(());
        if names.into_iter().any(|name| catalog.topic(name).is_none()) {
            sync = within_patience(self.current_catalog()).await.map(|current| catalog = current);
        }
        OfferedTopics { catalog, placement: self.backend.placement(), sync }
    }
}

impl OfferedTopics {
    /// The shard and the incarnation of a topic that the caller may consume.
    pub(crate) fn find(&self, caller: &Caller, name: &str) -> Result<(ShardId, TopicIncarnation), Failure> {
        caller.require(Action::Consume, name)?;
        let missing = || self.sync.clone().err().unwrap_or_else(|| unknown_topic(name));
        let listing = self.catalog.topic(name).ok_or_else(missing)?;
        if listing.is_placeholder {
            return Err(out_of_reach(name));
        }

        caller.check_lock(&self.catalog, name)?;
        Ok((self.shard_of(listing.id), listing.id))
    }

    pub(crate) fn shard_of(&self, topic: TopicIncarnation) -> ShardId {
        self.placement.as_ref().and_then(|table| table.shard_of(topic)).unwrap_or_default()
    }
}
