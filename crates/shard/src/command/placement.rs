//! The commands that change the [placement table](crate::placement), and those that bring its instructions to a shard.
//!
//! These commands are rare and nested, so they are encoded as MessagePack with positional fields.

use std::collections::BTreeSet;

use mortarmq_types::{MoveId, NodeId, ShardId, TopicIncarnation};
use serde::{Deserialize, Serialize};

use super::field::message_pack;
use crate::family::Family;
use crate::lineage::Lineage;
use crate::placement::plan::PlanCommand;
use crate::placement::{ExchangeRow, Instruction, NUMBER_MAX, NewMove, REASON_BYTES_MAX, TopicRow};

/// A command about shards. Apart from the first five and those of a restore, each can be repeated or delayed without harm.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum PlacementCommand {
    /// Adds a shard with a replica on each of these nodes.
    AddShard(BTreeSet<NodeId>),
    /// Replaces a shard's replica on the first node with one on the second.
    MoveReplica(ShardId, NodeId, NodeId),
    /// Abandons all replicas of a shard, in favor of one that is to be restored on this node.
    Recover(ShardId, NodeId),
    /// Starts a move, under the next number.
    BeginMove(NewMove),
    /// Changes the plan of a rebalance or removal.
    Plan(PlanCommand),
    /// Gives a family to its target, which has prepared it, unless the move is decided.
    CommitMove(MoveId, Family),
    /// Leaves a family with its source for this reason, unless the move is decided.
    AbortMove(MoveId, String),
    /// Gives a shard a replica on this node, unless it has as many as the node table wants for shard 0.
    AddReplica(ShardId, NodeId),
    /// In any shard, and only from a [restore](crate::restore): makes this node and incarnation the only replica, with this lineage.
    Restore(NodeId, u32, Lineage),
    /// As [`Self::Restore`], for one shard that returns to a running cluster.
    Rejoin(Rejoin),
    /// Records that a replica has left as the instruction with this number said.
    Retire(ShardId, NodeId, u64),
    /// Records the incarnation of a replica, unless a later one has registered.
    Register(ShardId, NodeId, u32),
    /// Lets a shard take topics.
    Open(ShardId),
    /// Gives a name that has no row to the shard with the fewest topics among these.
    Place(String, Vec<ShardId>),
    /// Records the number of instructions that a shard has applied.
    Confirm(ShardId, u64),
    /// Removes the rows of topics that were deleted, or whose permits were revoked.
    Forget(Vec<TopicRow>),
    /// Removes the rows of deleted exchanges.
    ForgetExchanges(Vec<(String, ExchangeRow)>),
    /// In any shard: applies the instructions that follow the one with this number, apart from those that it has applied.
    Follow(u64, Vec<Instruction>),
    /// In any shard: ends the removal of a replica. Its commit proves that a majority will not need that replica's vote.
    Left(NodeId),
    /// In any shard: drops those of these permits that are unused.
    Revoke(Vec<(String, TopicIncarnation)>),
}

/// The state that a [restored](crate::restore::rejoining) shard needs to continue under the placement table.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Rejoin {
    /// The node and incarnation of the shard's only replica.
    pub replica: (NodeId, u32),
    /// The cluster's lineage.
    pub lineage: Lineage,
    /// The number of instructions that count as applied.
    pub applied: u64,
    /// The number of this recovery, which selects a range of group and link ids.
    pub recovery: u8,
    /// Makes two restores of one backup assign different delivery ids.
    pub random: u64,
}

impl PlacementCommand {
    /// Whether the command's numbers are in range, as they must be in the log (P11).
    #[must_use]
    pub fn is_valid(&self) -> bool {
        match self {
            Self::Register(_, _, incarnation) => *incarnation > 0,
            Self::Restore(_, incarnation, lineage) => *incarnation > 0 && lineage.is_valid(),
            Self::Rejoin(Rejoin { replica, lineage, applied, .. }) => {
                replica.1 > 0 && lineage.is_valid() && (1..NUMBER_MAX / 2).contains(applied)
            }
            Self::Follow(_, instructions) => instructions.iter().all(Instruction::is_valid),
            Self::AbortMove(_, reason) => reason.len() <= REASON_BYTES_MAX,
            Self::AddShard(_)
            | Self::BeginMove(_)
            | Self::Plan(_)
            | Self::CommitMove(..)
            | Self::ForgetExchanges(_)
            | Self::MoveReplica(..)
            | Self::Recover(..)
            | Self::AddReplica(..)
            | Self::Retire(..)
            | Self::Left(_)
            | Self::Open(_)
            | Self::Place(..)
            | Self::Confirm(..)
            | Self::Forget(_)
            | Self::Revoke(..) => true,
        }
    }

    pub(super) fn has_adoption(&self) -> bool {
        matches!(self, Self::Follow(_, instructions) if instructions.iter().any(|it| matches!(it, Instruction::Adopt(_))))
    }
}

message_pack!(PlacementCommand, PlacementCommand::is_valid);
