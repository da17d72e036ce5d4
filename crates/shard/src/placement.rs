//! The placement table: the cluster's shards, and the shard of each topic. Only shard 0 has one, and only once a shard was added.
//!
//! The table changes a shard through numbered [`Instruction`]s, which the shard records in its [`AppliedPlacement`].
//!
//! # Invariants
//! 1. A topic is created only with a permit, and its row exists from before the permit until after its deletion.
//! 2. Each row has a name and two incarnations that no other row has, and is counted in its shard.

mod instructions;
mod moves;
pub mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use mortarmq_types::{MoveId, NodeId, ShardId, TopicIncarnation};
use serde::{Deserialize, Serialize};

pub use instructions::{AppliedPlacement, Instruction, Permit};
pub use moves::{Decision, MoveRow, MoveTarget, NewMove, REASON_BYTES_MAX};

use self::plan::Plan;
use crate::family::Key;
use crate::names::{name_key, source_name};

/// The shards and their topics. The maps are persistent, because other threads and snapshots share the table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    pub(crate) shards: BTreeMap<ShardId, ShardRow>,
    /// The row of each topic, by the [`key_of`] its name.
    pub(crate) topics: OrdMap<String, TopicRow>,
    /// The exchanges that have moved. Any other exchange is in shard 0, which alone creates exchanges.
    pub(crate) exchanges: OrdMap<String, ExchangeRow>,
    pub(crate) moves: BTreeMap<MoveId, MoveRow>,
    pub(crate) plan: Arc<Plan>,
    /// The removed shards, whose rows have only retired replicas. Their ids are not used again.
    pub(crate) removed: BTreeMap<ShardId, ShardRow>,
    /// The keys of `topics`, by both incarnations.
    by_id: OrdMap<TopicIncarnation, String>,
    counts: BTreeMap<ShardId, usize>,
}

/// One shard of the table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct ShardRow {
    /// The nodes that are to hold the shard, each with the incarnation of its replica, or 0 until that replica has registered. Shard 0
    /// lists none, because it follows the node table.
    pub replicas: BTreeMap<NodeId, u32>,
    /// The nodes in `replicas` that are being replaced, each with the number of its `Leave` instruction.
    pub leaving: BTreeMap<NodeId, u64>,
    /// The last incarnation that has left on each node. The directory of that incarnation can be deleted.
    pub retired: BTreeMap<NodeId, u32>,
    /// The first replica that registered. Only this replica may start the shard's log.
    pub founder: Option<(NodeId, u32)>,
    /// Whether all replicas have become voters, so that the shard takes topics.
    pub is_open: bool,
    /// The number of instructions that the shard is known to have applied.
    pub confirmed: u64,
    /// The instructions that follow the `confirmed` ones, in order.
    pub instructions: Vec<Instruction>,
    /// The number of times that the shard was recovered.
    pub recoveries: u8,
    /// The incarnation of the replica from which the shard was last recovered, or 0. All lower incarnations are **abandoned**.
    pub recovered_as: u32,
    /// Whether the replica with the incarnation `recovered_as` has yet to be restored and started.
    pub awaits_restore: bool,
}

/// The placement of one topic and its dead letters.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct TopicRow {
    /// The topic's name and incarnations.
    pub permit: Permit,
    pub shard: ShardId,
    /// The number of the instruction that permitted the topic or had the shard adopt it; 0 if the topic is older than the table.
    pub since: u64,
}

/// The placement of an exchange outside shard 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct ExchangeRow {
    pub shard: ShardId,
    /// The number of the instruction that had the shard adopt the exchange.
    pub since: u64,
}

/// The reason that a command about shards is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    /// The table has no such shard, or does not want a replica of it on that node.
    #[error("shard {0} or its replica does not exist")]
    UnknownShard(ShardId),
    /// A replica cannot move to a node that keeps one of that shard, or is leaving the cluster.
    #[error("node {0} already has a replica of this shard, or is leaving")]
    IneligibleNode(NodeId),
    /// The table has not given this shard a permit for a new topic.
    #[error("the topic has no place in a shard yet")]
    NoPermit,
    /// None of the proposed shards is open and keeps up with its instructions.
    #[error("no shard can take a new topic now")]
    NoShard,
    /// Instructions do not follow those that the shard has applied.
    #[error("the shard has missed an instruction")]
    Gap,
    /// The command names topics of different shards.
    #[error("the request names topics or exchanges of different shards")]
    SpansShards,
    /// The shard is not open.
    #[error("shard {0} takes no topics; see mortarmq shards list")]
    NotOpen(ShardId),
    /// The shard is being recovered.
    #[error("shard {0} waits for mortarmq restore --shard {0}")]
    AwaitsRestore(ShardId),
    /// Another plan has not ended.
    #[error("another rebalance or removal is running: wait, or stop it with mortarmq shards cancel --plan")]
    PlanRunning,
    /// The table has no such move.
    #[error("move {0} does not exist, or ended long ago")]
    UnknownMove(MoveId),
    /// A move cannot be aborted any more.
    #[error("move {0} is already done")]
    Done(MoveId),
}

impl Placement {
    /// Whether a shard was ever added.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        !self.shards.is_empty()
    }

    /// The shards; none unless the table is in use.
    #[must_use]
    pub const fn shards(&self) -> &BTreeMap<ShardId, ShardRow> {
        &self.shards
    }

    /// The row of a topic, or of the source of a dead-letter topic. Case matters only in its vhost.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<&TopicRow> {
        self.topics.get(&key_of(name))
    }

    /// The rows of all topics.
    pub fn topics(&self) -> impl Iterator<Item = &TopicRow> {
        self.topics.values()
    }

    /// The shard of a topic or dead-letter topic.
    #[must_use]
    pub fn shard_of(&self, id: TopicIncarnation) -> Option<ShardId> {
        Some(self.topic_by_id(id)?.shard)
    }

    /// The row of a topic or dead-letter topic.
    #[must_use]
    pub fn topic_by_id(&self, id: TopicIncarnation) -> Option<&TopicRow> {
        self.topics.get(self.by_id.get(&id)?)
    }

    /// The row of the topic that a key names.
    #[must_use]
    pub fn topic_by_key(&self, key: &Key) -> Option<&TopicRow> {
        match key {
            Key::Id(id) => self.topic_by_id(*id),
            Key::Name(name) => self.topic(name),
            Key::Exchange(_) => None,
        }
    }

    /// The row of an exchange, unless the exchange is in shard 0 or does not exist.
    #[must_use]
    pub fn exchange(&self, name: &str) -> Option<ExchangeRow> {
        self.exchanges.get(name).copied()
    }

    /// All rows of exchanges.
    pub fn exchanges(&self) -> impl Iterator<Item = (&String, &ExchangeRow)> {
        self.exchanges.iter()
    }

    /// The shard that serves requests for a key. Shard 0 serves every key that does not exist.
    #[must_use]
    pub fn shard_for(&self, key: &Key) -> ShardId {
        match key {
            Key::Exchange(name) => self.exchange(name).map_or(ShardId::ZERO, |row| row.shard),
            Key::Id(_) | Key::Name(_) => self.topic_by_key(key).map_or(ShardId::ZERO, |row| row.shard),
        }
    }

    /// The number of topics in a shard, without dead-letter topics.
    #[must_use]
    pub fn topic_count(&self, shard: ShardId) -> usize {
        self.counts.get(&shard).copied().unwrap_or(0)
    }

    /// The shards, other than shard 0, that want a replica on a node.
    pub fn shards_on(&self, node: NodeId) -> impl Iterator<Item = ShardId> {
        self.shards.iter().filter(move |(_, row)| row.replicas.contains_key(&node)).map(|(id, _)| *id)
    }

    /// Adds or replaces a row.
    pub(crate) fn insert(&mut self, row: TopicRow) {
        self.remove(&row.permit.name);

        self.by_id.extend([row.permit.id, row.permit.dead_letters].map(|id| (id, key_of(&row.permit.name))));
        *self.counts.entry(row.shard).or_default() += 1;
        self.topics.insert(key_of(&row.permit.name), row);
    }

    pub(crate) fn remove(&mut self, name: &str) {
        let Some(row) = self.topics.remove(&key_of(name)) else { return };

        self.by_id.remove(&row.permit.id);
        self.by_id.remove(&row.permit.dead_letters);
        self.counts.entry(row.shard).and_modify(|count| *count -= 1);
        self.counts.retain(|_, count| *count > 0);
    }

    /// Describes a violation of invariant 2 or of a limit, if there is one. `last` is the highest assigned incarnation.
    pub(crate) fn fault(&self, last: TopicIncarnation) -> Option<&'static str> {
        let are_ids_dense = (0..self.used_ids() as u32)
            .map(ShardId::new)
            .all(|id| self.shards.contains_key(&id) || self.removed.contains_key(&id));
        if !are_ids_dense || self.used_ids() > SHARDS_MAX {
            return Some("shard ids");
        }
        if !self.plan.is_valid() || self.removed.contains_key(&ShardId::ZERO) {
            return Some("plan");
        }
        if !self.shards.values().all(ShardRow::has_valid_instructions) {
            return Some("instructions");
        }

        // Only a decided move may name a shard that was removed.
        let moving = self.moves.values().flat_map(|row| {
            [row.from, row.to].into_iter().filter(|id| row.decision.is_none() || !self.removed.contains_key(id))
        });
        let mut named = moving.chain(self.exchanges.values().map(|row| row.shard));
        if !named.all(|id| self.shards.contains_key(&id)) || self.moves.keys().any(|id| id.get() >= NUMBER_MAX) {
            return Some("moves");
        }

        if self.by_id.len() != 2 * self.topics.len() || self.by_id.get_max().is_some_and(|(id, _)| *id > last) {
            return Some("incarnations");
        }
        let have_shards =
            self.topics().all(|row| self.shards.get(&row.shard).is_some_and(|shard| row.since <= shard.issued()));
        (!have_shards).then_some("shard of a topic")
    }
}

impl ShardRow {
    /// The number of the shard's last instruction.
    #[must_use]
    pub const fn issued(&self) -> u64 {
        self.confirmed + self.instructions.len() as u64
    }

    /// The nodes that are to keep their replicas.
    pub fn staying(&self) -> impl Iterator<Item = NodeId> {
        self.replicas.keys().copied().filter(|node| !self.leaving.contains_key(node))
    }

    /// The highest incarnation on a node that has registered, has left or could be abandoned; 0 for none.
    #[must_use]
    pub fn latest_incarnation(&self, node: NodeId) -> u32 {
        self.replicas.get(&node).max(self.retired.get(&node)).copied().unwrap_or(0).max(self.recovered_as)
    }

    /// Adds an instruction, and returns its number.
    pub(crate) fn issue(&mut self, instruction: Instruction) -> u64 {
        self.instructions.push(instruction);
        self.issued()
    }

    fn has_valid_instructions(&self) -> bool {
        self.confirmed < NUMBER_MAX && self.instructions.iter().all(Instruction::is_valid)
    }
}

/// The name under which a topic and its dead-letter topic are placed.
#[must_use]
pub fn key_of(name: &str) -> String {
    name_key(source_name(name).unwrap_or(name))
}

/// The most shards of a cluster.
pub const SHARDS_MAX: usize = 256;

/// The bound on every number that an instruction brings, which leaves counters room to grow.
pub(crate) const NUMBER_MAX: u64 = 1 << 61;
