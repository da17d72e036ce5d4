//! The inputs of a rebalance or of the removal of a shard.

use mortarmq_admin_api::ShardView;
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
    /// The number of its topics, without dead-letter topics.
    #[serde(default, skip_serializing_if = "mortarmq_admin_api::is_zero")]
    pub topics: u64,
    /// What keeps those together, if there are several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ties: Vec<String>,
}

/// A request to start a plan.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct NewPlan {
    pub goal: Goal,
    /// The moves of families. The leader adds those of replicas.
    pub steps: Vec<Step>,
    /// Whether to only describe it.
    pub dry_run: bool,
    /// As in [`NodeChange`](crate::NodeChange).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shards: Vec<ShardView>,
}

impl NewPlan {
    /// A request that has no steps yet.
    #[must_use]
    pub const fn new(goal: Goal, dry_run: bool) -> Self {
        Self { goal, steps: Vec::new(), dry_run, shards: Vec::new() }
    }
}
