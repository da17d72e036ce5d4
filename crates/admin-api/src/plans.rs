//! The bodies for rebalancing and removing shards.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The body of `POST /v1/cluster/shards/rebalance`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RebalanceRequest {
    /// Whether to only list the steps.
    pub dry_run: bool,
}

/// The remaining steps of a rebalance or of the removal of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct PlanSteps {
    /// The number of the plan; null if none was started.
    pub id: Option<u64>,
    /// The steps, in order.
    pub steps: Vec<StepView>,
    /// The families of several topics that outweigh a shard's share. A rebalance cannot split them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub large_families: Vec<LargeFamily>,
}

/// A family that prevents an even balance.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct LargeFamily {
    /// The name of its oldest topic.
    pub name: String,
    /// The number of its topics, without dead-letter topics.
    pub topics: u64,
    /// Its share of the cluster's stored bytes and traffic.
    pub percent: u64,
    /// What keeps its topics together.
    pub ties: Vec<String>,
}

impl std::fmt::Display for LargeFamily {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { name, topics, percent, ties } = self;
        let ties = ties.join(" and ");
        write!(
            formatter,
            "the family of {name} has {percent}% of the load in one shard: its {topics} topics are tied by {ties}"
        )
    }
}

/// The move of one replica between nodes, or of one family between shards.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct StepView {
    /// `replica` or `family`.
    pub kind: String,
    /// The id of the replica's shard, or the name of the family's oldest topic.
    pub name: String,
    /// The node or shard that has it.
    pub from: u32,
    /// The node or shard that is to have it.
    pub to: u32,
    /// The size of a family's retained messages when the plan was made.
    pub bytes: Option<u64>,
}

/// The progress of a rebalance or of the removal of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct PlanView {
    /// Its number.
    pub id: u64,
    /// The shard that it removes; null for a rebalance.
    pub removes: Option<u32>,
    /// Whether it has yet to end.
    pub running: bool,
    /// The number of steps that have ended.
    pub done: u64,
    /// The number of all its steps.
    pub total: u64,
    /// The reason why it has stopped early or left out a step.
    pub failure: Option<String>,
}
