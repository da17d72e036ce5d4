//! The instructions of the placement table, and the state that results from them in a shard.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_types::{MoveId, NodeId, TopicIncarnation};
use serde::{Deserialize, Serialize};

use super::{NUMBER_MAX, key_of};
use crate::defaults::DefaultsPatch;
use crate::family::{Entity, Family};
use crate::job_ids::IdKey;
use crate::lineage::Lineage;
use crate::state::State;

/// A change that the table makes to one shard.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Instruction {
    /// Gives a new shard the lineage of shard 0, so that identifiers mean the same in both.
    Lineage(Lineage),
    /// Gives a new shard the values of [`DefaultKey::OF_THE_SHARD`](crate::DefaultKey::OF_THE_SHARD). Unlike a change, the first
    /// defaults are not bound to the ranges of these keys.
    Limits([u64; 6]),
    /// Changes the defaults.
    Defaults(DefaultsPatch),
    /// Adds, keeps or replaces the replica on a node. Incarnation 0 announces a replica that has yet to register.
    Replica(NodeId, u32),
    /// Removes a replica, once all others have caught up.
    Leave(NodeId),
    /// Allows the creation of one topic.
    Permit(Permit),
    /// Records a tie between two topics, if the shard has both.
    Tie(TopicIncarnation, TopicIncarnation),
    /// Forgets a topic's recorded ties.
    Untie(TopicIncarnation),
    /// Opens a move in its source.
    Send(MoveId, Entity),
    /// Opens a move in its target.
    Receive(MoveId),
    /// Ends a move in the shard that is to serve the family.
    Adopt(MoveId),
    /// Ends a move in the shard that is not to serve the family.
    Close(MoveId),
    /// Seals the ids of all later messages.
    IdKey(IdKey),
}

/// The right to create one topic. Shard 0 assigns all incarnations, so that they are unique in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Permit {
    /// The topic's exact name.
    pub name: String,
    /// The topic's incarnation.
    pub id: TopicIncarnation,
    /// The incarnation that is reserved for the topic's dead-letter topic.
    pub dead_letters: TopicIncarnation,
}

/// The result of the instructions that a shard has applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct AppliedPlacement {
    /// The number of placement instructions that this shard has applied.
    pub applied: u64,
    /// The wanted replicas, each with its incarnation.
    pub replicas: BTreeMap<NodeId, u32>,
    /// The nodes whose replicas are to leave, until a majority knows that they have.
    pub leaving: BTreeSet<NodeId>,
    /// The families that the shard has exported, until their moves end. This follows from [`State::moves`].
    pub exported: BTreeMap<MoveId, Family>,
    /// The number of the last instruction that ended a move. A table that has not issued this instruction may have outdated rows for
    /// this shard.
    pub last_move_end: u64,
    /// The permits that are neither used nor revoked, by [`key_of`] their names.
    pub(crate) permits: BTreeMap<String, Permit>,
}

impl Instruction {
    /// Whether the instruction's numbers are in range.
    pub(crate) fn is_valid(&self) -> bool {
        match self {
            Self::Lineage(lineage) => lineage.is_valid(),
            Self::Limits(_)
            | Self::Defaults(_)
            | Self::Replica(..)
            | Self::Leave(_)
            | Self::Tie(..)
            | Self::Untie(_)
            | Self::Send(..)
            | Self::Receive(_)
            | Self::Adopt(_)
            | Self::Close(_)
            | Self::IdKey(_) => true,
            Self::Permit(permit) => permit.id < permit.dead_letters && permit.dead_letters.get() < NUMBER_MAX,
        }
    }
}

impl AppliedPlacement {
    /// The unused permit for a name, ignoring case.
    #[must_use]
    pub fn permit(&self, name: &str) -> Option<&Permit> {
        self.permits.get(&key_of(name))
    }

    /// The number of permits that are neither used nor revoked.
    #[must_use]
    pub fn unused_permits(&self) -> usize {
        self.permits.len()
    }
}

impl State {
    /// Whether this is one of several shards, so that the table decides which topics it may create.
    #[must_use]
    pub fn is_sharded(&self) -> bool {
        self.placement.is_in_use() || self.applied_placement.applied > 0
    }

    /// The incarnations of the topics that the shard may still create.
    pub(crate) fn reserved_incarnations(&self) -> impl Iterator<Item = TopicIncarnation> {
        let permitted = self.applied_placement.permits.values().flat_map(|permit| [permit.id, permit.dead_letters]);
        permitted.chain(self.dead_letter_ids.values().copied())
    }

    /// Whether the shard neither has an incarnation nor has reserved it.
    pub(crate) fn is_unused(&self, id: TopicIncarnation) -> bool {
        let mut reserved = self.images().chain([self]).flat_map(Self::reserved_incarnations);
        id != TopicIncarnation::ZERO && !self.stores(id) && !reserved.any(|other| other == id)
    }

    /// Describes a way in which the table or the incarnations that this shard has been given are inconsistent, if any.
    pub(crate) fn placement_fault(&self) -> Option<&'static str> {
        let mut unused: Vec<_> = self.reserved_incarnations().collect();
        unused.sort_unstable();

        let are_free = unused.iter().all(|id| id.get() > 0 && *id <= self.last_topic && !self.topics.contains_key(id));
        if !unused.is_sorted_by(|one, next| one < next) || !are_free {
            Some("reserved incarnation")
        } else if !self.dead_letter_ids.keys().all(|source| self.topics.contains_key(source)) {
            Some("source of a reserved incarnation")
        } else if self.applied_placement.applied >= NUMBER_MAX {
            Some("applied instructions")
        } else {
            self.placement.fault(self.last_topic)
        }
    }
}
