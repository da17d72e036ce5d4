//! `GET /v1/balance`: the counters of every group, link and exchange, which balance in every response (P9).

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::exchanges::ExchangeBalance;
use crate::links::LinkBalance;

/// The counters of the requested groups at one commit index.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct BalanceView {
    /// The last command that the response reflects.
    pub commit_index: u64,
    /// The leader's term.
    pub epoch: u64,
    /// One row per consumer group.
    pub paths: Vec<PathBalance>,
    /// One row per link.
    pub links: Vec<LinkBalance>,
    /// One row per exchange; omitted if there are none, or if the request names a topic.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exchanges: Vec<ExchangeBalance>,
    /// Topics that no group reads.
    pub without_group: Vec<TopicWithoutGroup>,
    /// Whether the response may lag the committed state. The router writes this field; the node leaves it unset.
    #[serde(default, skip_serializing)]
    pub stale: bool,
    /// In a cluster with several shards, the position of each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shards: Vec<crate::ShardPosition>,
}

impl BalanceView {
    /// The epoch and the commit index of the snapshot that a row comes from.
    #[must_use]
    pub fn position_of(&self, path: &PathBalance) -> (u64, u64) {
        let shard = self.shards.iter().find(|position| Some(position.shard) == path.shard);
        shard.map_or((self.epoch, self.commit_index), |position| (position.epoch, position.commit_index))
    }
}

/// The message counters of one consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct PathBalance {
    /// The topic's name.
    pub topic: String,
    /// The group's name.
    pub group: String,
    /// Messages ever enqueued for the group.
    pub produced: u64,
    /// Messages that were acked.
    pub delivered: u64,
    /// Messages that were dropped by a stated rule.
    pub dropped: u64,
    /// Messages that became dead letters.
    pub dlq: u64,
    /// Messages that are not settled.
    pub depth: u64,
    /// Its shard, in a cluster with several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<u32>,
}

impl PathBalance {
    /// The group as `topic/group`.
    #[must_use]
    pub fn path(&self) -> String {
        format!("{}/{}", self.topic, self.group)
    }

    /// `produced` minus the other four counters; 0 if they balance.
    #[must_use]
    pub fn difference(&self) -> i64 {
        difference(self.produced, &[self.delivered, self.dropped, self.dlq, self.depth])
    }
}

pub(crate) fn difference(total: u64, parts: &[u64]) -> i64 {
    let parts: i128 = parts.iter().copied().map(i128::from).sum();
    // Real counters are never this far apart, and a broken response must not look balanced.
    i64::try_from(i128::from(total) - parts).unwrap_or(i64::MAX)
}

/// A topic that no group reads yet.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct TopicWithoutGroup {
    /// The topic's name.
    pub topic: String,
    /// Messages that it retains.
    pub messages: u64,
}
