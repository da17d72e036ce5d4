//! The inputs of a rebalance or of the removal of a shard.

use mortarmq_shard::placement::plan::{Goal, Step};
use mortarmq_types::ShardId;
use serde::{Deserialize, Serialize};

/// The size and traffic of one family.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct FamilyLoad {
    /// The name of its oldest topic.
    pub topic: String,
    pub shard: ShardId,
    /// The size of its retained messages.
    pub bytes: u64,
    /// The number of messages that its topics have stored, plus those that its groups have acked.
    pub traffic: u64,
}

/// A request to start a plan.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct NewPlan {
    pub goal: Goal,
    /// The moves of families. The leader adds those of replicas.
    pub steps: Vec<Step>,
    /// Whether to only describe it.
    pub dry_run: bool,
}
