//! Gives jobs their ids, and finds the job that an id names.

use mortarmq_admin_api::MessageId;
use mortarmq_calls::{Call, Failure, JobAddress};
use mortarmq_shard::job_ids::IdClaim;
use mortarmq_shard::{Catalog, MessageLocation};
use mortarmq_types::{Partition, Seq, TopicIncarnation};
use mortarmq_wire::{ErrorCode, Outcome};

use crate::access::login::Caller;
use crate::queue::{Queue, lock};

impl Queue {
    /// The ids of a topic's messages that a publish or a receive has just returned.
    pub fn job_ids(&self, topic: TopicIncarnation) -> impl Fn(Partition, Seq) -> MessageId + use<> {
        let catalog = self.catalog();
        move |partition, seq| MessageId(catalog.job_id(MessageLocation { topic, partition, seq }))
    }

    /// Precedes [`Self::job_ids`] for messages that a shard has just reported. Until an upgrade is finished, that shard may have
    /// sealed the topic without this node's knowledge.
    pub(crate) async fn confirm_ids(&self, topic: TopicIncarnation) -> Result<(), Failure> {
        let catalog = self.catalog();
        if catalog.has_final_ids(topic) || catalog.lineage.cluster_id().is_none() {
            return Ok(());
        }
        Box::pin(self.sync_ids(topic)).await.map_err(|failure| Failure { outcome: Outcome::Unknown, ..failure })
    }

    async fn sync_ids(&self, topic: TopicIncarnation) -> Result<(), Failure> {
        if self.backend.is_sharded() {
            self.call(Call::SyncTopic(topic), Outcome::Refused).await.result?;

            // Only a sealed topic needs shard 0, for the key.
            if self.catalog().listing_of(topic).is_some_and(|listing| listing.sealed_after.is_none()) {
                return Ok(());
            }
        }
        self.current_catalog().await.map(drop)
    }

    /// The address of the job with this id. It checks no grant, and not that the message exists.
    ///
    /// # Errors
    /// `UNKNOWN_JOB` if the topic is deleted, or another cluster issued the id.
    pub async fn find_job(&self, id: MessageId, group: Option<String>) -> Result<JobAddress, Failure> {
        let mut found = self.read_id(&self.catalog(), id);
        if found.is_none() {
            found = self.read_id(&*self.current_catalog().await?, id);
        }

        let unknown = || Failure::new(ErrorCode::UnknownJob, UNKNOWN_ID);
        let (claim, name, topic) = found.ok_or_else(unknown)?;
        let IdClaim { partition, seq, .. } = claim;

        let catalog = self.catalog();
        if catalog.lineage.id_key().is_some() || catalog.listing_of(topic).is_some_and(|it| it.is_placeholder) {
            // The error of the sync would name a topic that the caller may not see.
            let no_leader =
                || Failure::new(ErrorCode::InSyncReplicasNotEnough, "the job's shard has no leader: retry shortly");
            self.confirm_ids(topic).await.map_err(|_| no_leader())?;
        }

        if seq == Seq::ZERO || !self.catalog().confirms(claim, MessageLocation { topic, partition, seq }) {
            return Err(unknown());
        }
        Ok(JobAddress { topic: name, group, partition, seq, incarnation: Some(topic) })
    }

    /// The position that an id names, whether or not a group has the job.
    ///
    /// # Errors
    /// As [`Self::find_job`], or if the caller has no grant on the topic.
    pub async fn locate_job(&self, caller: &Caller, id: MessageId) -> Result<JobAddress, Failure> {
        let job = self.find_job(id, None).await?;
        caller.require_visible(&job.topic)?;
        self.check_lock(caller, &job.topic).await?;
        Ok(job)
    }

    /// An id's claim, and the topic in it. An id has only a part of the incarnation, so a search visits all topics, and is cached.
    fn read_id(&self, catalog: &Catalog, id: MessageId) -> Option<(IdClaim, String, TopicIncarnation)> {
        let claim = catalog.lineage.read_id(id.0)?;
        let is_claimed = |topic| IdClaim::topic_bits(topic) == claim.topic;

        if let Some(name) = lock(&self.topics_of_ids).get(&claim.topic)
            && let Some(listing) = catalog.topic(name).filter(|listing| is_claimed(listing.id))
        {
            return Some((claim, name.clone(), listing.id));
        }

        let (name, listing) = catalog.topics().find(|(_, listing)| is_claimed(listing.id))?;
        let mut cache = lock(&self.topics_of_ids);
        if cache.len() >= CACHED_TOPICS_MAX {
            cache.clear();
        }
        cache.insert(claim.topic, name.clone());
        Some((claim, name.clone(), listing.id))
    }
}

const UNKNOWN_ID: &str = "no job has this id: its topic was deleted, another cluster issued it, or a restore undid it";
const CACHED_TOPICS_MAX: usize = 4096;
