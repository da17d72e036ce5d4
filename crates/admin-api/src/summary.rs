//! `GET /v1/summary`: totals over many topics, and one page of them, from one snapshot.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The selected topics. A dead-letter topic is counted with its source, and a link with its child.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct SummaryView {
    /// The number of selected topics, on all pages.
    pub topic_count: u64,
    /// The sums over all of them.
    pub totals: TopicTotals,
    /// Up to ten of their groups and links whose counters do not balance. Anything here is a bug (P9).
    pub unbalanced: Vec<String>,
    /// Up to ten of their groups that are paused, or that a limit or a fault holds back, deepest first. Absent if there is none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stalled: Vec<StalledGroup>,
    /// The number of such groups. Absent if 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub stalled_count: u64,
    /// The requested page.
    pub topics: Vec<TopicRow>,
}

/// A group that more consumers would not help.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct StalledGroup {
    /// The topic.
    pub topic: String,
    /// The group.
    pub group: String,
    /// Its most serious reason for waiting.
    pub reason: String,
    /// Its unsettled messages.
    pub depth: u64,
}

/// One topic of a summary.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct TopicRow {
    /// The name.
    pub topic: String,
    /// The number of partitions.
    pub partitions: u16,
    /// The sums over its groups.
    #[serde(flatten)]
    pub totals: TopicTotals,
    /// What its groups are doing.
    #[serde(flatten)]
    pub activity: TopicActivity,
}

/// The current work of a topic's groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct TopicActivity {
    /// Their consumers.
    pub consumers: u64,
    /// The age of the oldest ready or unread message in seconds; 0 if none.
    pub oldest_ready_s: u64,
    /// Messages that wait only for a consumer, or for their turn. Unread ones count too.
    pub ready: u64,
    /// Messages under an active lease.
    pub in_flight: u64,
    /// Retries that are backing off, and delayed messages that are not due.
    pub scheduled: u64,
    /// The groups that are paused.
    pub paused_groups: u64,
}

/// Counters that are summed over groups: `produced = delivered + dropped + dlq + depth`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct TopicTotals {
    /// Messages ever stored, including copies from a parent.
    pub stored: u64,
    /// Bytes of the retained records.
    pub bytes: u64,
    /// The number of groups.
    pub groups: u64,
    /// Messages ever enqueued for a group.
    pub produced: u64,
    /// Messages that were acked.
    pub delivered: u64,
    /// Messages that were dropped by a stated rule.
    pub dropped: u64,
    /// Messages that became dead letters.
    pub dlq: u64,
    /// Messages that are not settled.
    pub depth: u64,
    /// Messages that are retained for a first reader, because the topic has no group and no child. Absent if 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub unread: u64,
    /// Messages that are held because their record is corrupt.
    pub unreadable: u64,
    /// Redeliveries, for any cause.
    pub redeliveries: u64,
    /// Dead letters that are not settled.
    pub dead_letters: u64,
    /// The number of links from a parent.
    pub links: u64,
    /// Messages that those links have not copied yet, and that no longer wait for a delay.
    pub link_due: u64,
}

impl std::ops::AddAssign for TopicTotals {
    fn add_assign(&mut self, other: Self) {
        self.stored += other.stored;
        self.bytes += other.bytes;
        self.groups += other.groups;
        self.produced += other.produced;
        self.delivered += other.delivered;
        self.dropped += other.dropped;
        self.dlq += other.dlq;
        self.depth += other.depth;
        self.unread += other.unread;
        self.unreadable += other.unreadable;
        self.redeliveries += other.redeliveries;
        self.dead_letters += other.dead_letters;
        self.links += other.links;
        self.link_due += other.link_due;
    }
}

/// The order of a summary's topics. Ties are ordered by name, ignoring case.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, strum::EnumString, ToSchema)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum TopicOrder {
    /// By name.
    #[default]
    Name,
    /// Most unsettled or unread messages first.
    Depth,
    /// Most unsettled dead letters first.
    DeadLetters,
    /// Most retained bytes first.
    Bytes,
}

/// Whether a number is left out of an encoding.
pub fn is_zero<T: Default + PartialEq>(count: &T) -> bool {
    *count == T::default()
}
