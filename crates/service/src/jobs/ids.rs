//! Finds the job that an id names. An id holds the job's location, so this needs no index.

use mortarmq_admin_api::MessageId;
use mortarmq_calls::{Failure, JobAddress};
use mortarmq_shard::{Catalog, MessageLocation};
use mortarmq_types::{Partition, Seq, TopicIncarnation};
use mortarmq_wire::ErrorCode;

use crate::queue::{Queue, lock};

impl Queue {
    /// The address of the job with this id. It checks no grant, and not that the message exists.
    ///
    /// # Errors
    /// `UNKNOWN_JOB` if the topic is deleted, or another cluster issued the id.
    pub async fn find_job(&self, id: MessageId, group: Option<String>) -> Result<JobAddress, Failure> {
        let mut catalog = self.catalog();
        let mut found = self.topic_of(&catalog, id);
        if found.is_none() {
            catalog = self.current_catalog().await?;
            found = self.topic_of(&catalog, id);
        }

        let unknown = || Failure::new(ErrorCode::UnknownJob, UNKNOWN_ID);
        let (name, topic) = found.ok_or_else(unknown)?;
        let location = MessageLocation { topic, partition: Partition::new(id.partition), seq: Seq::new(id.sequence) };

        if catalog.topic(&name).is_some_and(|listing| listing.is_placeholder) {
            // The error of the lookup would name a topic that the caller may not see.
            let no_leader =
                Failure::new(ErrorCode::InSyncReplicasNotEnough, "the job's shard has no leader: retry shortly");
            self.current_listing(&name).await.map_err(|_| no_leader)?;
            catalog = self.catalog();
        }

        let mut clusters = catalog.issuers_of(location);
        if !clusters.any(|cluster| MessageId::new(cluster, topic.get(), id.partition, id.sequence) == id) {
            return Err(unknown());
        }
        Ok(JobAddress {
            topic: name,
            group,
            partition: location.partition,
            seq: location.seq,
            incarnation: Some(topic),
        })
    }

    /// The topic that an id names. The catalog is ordered by name, so a search visits all topics, and its result is cached.
    fn topic_of(&self, catalog: &Catalog, id: MessageId) -> Option<(String, TopicIncarnation)> {
        if let Some(name) = lock(&self.topics_of_ids).get(&id.topic())
            && let Some(listing) = catalog.topic(name).filter(|listing| id.is_in_topic(listing.id.get()))
        {
            return Some((name.clone(), listing.id));
        }

        let (name, listing) = catalog.topics().find(|(_, listing)| id.is_in_topic(listing.id.get()))?;
        let mut cache = lock(&self.topics_of_ids);
        if cache.len() >= CACHED_TOPICS_MAX {
            cache.clear();
        }
        cache.insert(id.topic(), name.clone());
        Some((name.clone(), listing.id))
    }
}

const UNKNOWN_ID: &str = "no job has this id: its topic was deleted, another cluster issued it, or a restore undid it";
const CACHED_TOPICS_MAX: usize = 4096;
