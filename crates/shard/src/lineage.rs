//! The lineage of a shard's data: the cluster that created it, and each cluster that it was restored into.
//!
//! Delivery ids, sequences and commit indexes are counters, so different clusters give the same numbers to different things. An
//! identifier that a client keeps therefore also depends on the cluster that assigned its number. The lineage finds that cluster.
//!
//! The lineage is empty before apply version 3. Handles from that time have no salt, and stay valid.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use mortarmq_types::{CommitIndex, DeliveryId, Seq, TopicIncarnation};

use crate::effect::MessageLocation;
use crate::job_ids::IdKey;
use crate::placement::NUMBER_MAX;

/// The clusters that have held the data, oldest first. The last one is this cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Lineage(pub(crate) Vec<Generation>);

/// One cluster, and the counters when its id was set. It assigned the numbers from there to those of the next generation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Generation {
    pub(crate) cluster_id: [u8; 16],
    pub(crate) commit_index: CommitIndex,
    pub(crate) last_delivery: DeliveryId,
    pub(crate) last_topic: TopicIncarnation,
    /// The last sequence of each partition; empty in the first generation. An entry outlives its topic, because a dead letter
    /// in another queue keeps the id of its original.
    pub(crate) last_seqs: BTreeMap<TopicIncarnation, Vec<Seq>>,
    /// After a restore of several shards, `last_delivery` is the highest of them all, and this has that of each topic's own shard.
    /// The restore undid the topic's deliveries between the two.
    pub(crate) last_deliveries: BTreeMap<TopicIncarnation, DeliveryId>,
    /// The key of the job ids, if this cluster has chosen it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) id_key: Option<IdKey>,
}

/// A restore of one shard in a running cluster, which gives the sequences of a topic's lost messages to new ones.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Rewind {
    /// A random number that sets the ids of the new messages apart.
    pub(crate) salt: u32,
    /// The last sequence that each partition kept.
    pub(crate) last_seqs: Vec<Seq>,
}

impl Rewind {
    /// The salt in the id of a message, given all rewinds of its topic, oldest first.
    pub(crate) fn salt_of(rewinds: &[Self], message: MessageLocation) -> u32 {
        rewinds.iter().rfind(|rewind| is_after(&rewind.last_seqs, message)).map_or(0, |rewind| rewind.salt)
    }
}

impl Lineage {
    /// This cluster's id. It is set together with apply version 3.
    #[must_use]
    pub fn cluster_id(&self) -> Option<[u8; 16]> {
        self.0.last().map(|generation| generation.cluster_id)
    }

    /// The key of the job ids. It is set together with apply version 6.
    #[must_use]
    pub fn id_key(&self) -> Option<IdKey> {
        self.0.iter().find_map(|generation| generation.id_key)
    }

    /// Whether a cluster has held the data.
    #[must_use]
    pub fn includes(&self, cluster_id: [u8; 16]) -> bool {
        self.0.iter().any(|generation| generation.cluster_id == cluster_id)
    }

    /// Whether a cluster created a topic after the state from which the next cluster was restored.
    #[must_use]
    pub fn has_undone_topic(&self, cluster_id: [u8; 16], topic: TopicIncarnation) -> bool {
        self.0.array_windows().any(|[this, next]| this.cluster_id == cluster_id && next.last_topic < topic)
    }

    /// The id of the cluster that stored a message.
    #[must_use]
    pub fn cluster_of(&self, message: MessageLocation) -> Option<[u8; 16]> {
        let found = self.0.iter().skip(1).take_while(|generation| generation.precedes(message)).last();
        found.or(self.0.first()).map(|generation| generation.cluster_id)
    }

    /// The ids of the cluster that stored a message, and of those that it was restored into.
    pub(crate) fn holders_of(&self, message: MessageLocation) -> impl Iterator<Item = [u8; 16]> {
        let first = self.cluster_of(message);
        self.0.iter().map(|generation| generation.cluster_id).skip_while(move |id| Some(*id) != first)
    }

    /// The 63 bits that a receipt XORs into this delivery id; 0 if the delivery is older than the lineage.
    #[must_use]
    pub fn delivery_salt(&self, id: DeliveryId) -> u64 {
        self.0.iter().rfind(|generation| generation.last_delivery < id).map_or(0, Generation::salt)
    }

    /// The same for the handle of a move task, whose id is a commit index.
    #[must_use]
    pub fn task_salt(&self, id: u64) -> u64 {
        self.0.iter().rfind(|generation| generation.commit_index.get() < id).map_or(0, Generation::salt)
    }

    /// Removes the salt from a receipt's delivery id. `None` if another cluster issued the receipt, or a restore undid its
    /// delivery. `last` is the shard's latest delivery.
    #[must_use]
    pub fn unsalt(&self, topic: TopicIncarnation, salted: DeliveryId, last: DeliveryId) -> Option<DeliveryId> {
        if self.0.is_empty() {
            return Some(salted);
        }

        let mut salts = self.0.iter().rev().map(Generation::salt).chain([0]);
        salts.find_map(|salt| {
            let id = DeliveryId::new(salted.get() ^ salt);
            (id <= last && self.delivery_salt(id) == salt && !self.was_undone(topic, id)).then_some(id)
        })
    }

    /// Whether a snapshot can hold it, as it must if it arrives in a command (P11).
    pub(crate) fn is_valid(&self) -> bool {
        let keys = self.0.iter().filter_map(|generation| generation.id_key).count();

        keys <= 1
            && self.0.iter().all(|generation| {
                let Generation { commit_index, last_delivery, last_topic, last_seqs, last_deliveries, .. } = generation;
                let mut topics = last_seqs.keys().chain(last_deliveries.keys());

                (1..NUMBER_MAX).contains(&commit_index.get())
                    && last_delivery.get().max(last_topic.get()) < NUMBER_MAX
                    && topics.all(|topic| topic.get() > 0 && topic <= last_topic)
            })
    }

    fn was_undone(&self, topic: TopicIncarnation, id: DeliveryId) -> bool {
        let next = self.0.iter().find(|generation| id <= generation.last_delivery);
        next.and_then(|generation| generation.last_deliveries.get(&topic)).is_some_and(|last| *last < id)
    }
}

impl Generation {
    /// Changing this function would invalidate the handles of live leases.
    pub(crate) fn salt(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&self.cluster_id) >> 1
    }

    /// The delivery id after which a restored cluster continues. The wire protocol has no salt, so two restores of one backup must
    /// differ in this.
    pub(crate) fn skip_deliveries(&self) -> DeliveryId {
        self.last_delivery.plus(self.salt() % SKIPPED_IDS_MAX)
    }

    /// Whether this generation began before the message was stored.
    fn precedes(&self, message: MessageLocation) -> bool {
        match self.last_seqs.get(&message.topic) {
            Some(last_seqs) => is_after(last_seqs, message),
            None => self.last_topic < message.topic,
        }
    }
}

/// Whether a message was stored after the partitions of its topic had these last sequences.
pub(crate) fn is_after(last_seqs: &[Seq], message: MessageLocation) -> bool {
    last_seqs.get(message.partition.index()).is_none_or(|last| *last < message.seq)
}

/// Delivery ids stay exact as JavaScript numbers for thousands of successive restores.
pub(crate) const SKIPPED_IDS_MAX: u64 = 1 << 40;
