//! `/v1/topics/{topic}/children`: the links that copy a parent's messages into its children, and their counters.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The response header of a detach that counts the messages that were not copied yet.
pub const DROPPED_HEADER: &str = "mortar-dropped";

/// The body of an attach.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AttachRequest {
    /// The name of an existing topic.
    pub child: String,
    /// How long after its commit a message is copied, at most one year; 0 or absent for at once.
    pub delay_ms: Option<u64>,
}

/// The children of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct ChildrenView {
    /// The topic's name.
    pub parent: String,
    /// Its incarnation, as 16 hex digits.
    pub parent_id: String,
    /// Its children, in attach order.
    pub children: Vec<ChildView>,
}

/// One child of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct ChildView {
    /// The child's name.
    pub name: String,
    /// How long after its commit a message is copied; 0 for at once.
    pub delay_ms: u64,
    /// Messages that are not copied yet, including those that wait for the delay.
    pub lag_messages: u64,
    /// Always true, because one log holds the positions of all partitions.
    pub lag_complete: bool,
}

/// The message counters of one link: `enqueued = copied + dropped + lag`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct LinkBalance {
    /// The parent's name.
    pub parent: String,
    /// The child's name.
    pub child: String,
    /// False once the link has ended. Its final counters are reported until the child is attached again or deleted.
    pub attached: bool,
    /// Messages that the parent stored while the child was attached.
    pub enqueued: u64,
    /// Messages that were copied into the child.
    pub copied: u64,
    /// Messages that were not copied yet when the link ended.
    pub dropped: u64,
    /// Messages that are not copied yet, including those that wait for the delay.
    pub lag: u64,
    /// The part of `lag` that no longer waits for the delay.
    pub due: u64,
}

impl LinkBalance {
    /// The link as `parent->child`.
    #[must_use]
    pub fn name(&self) -> String {
        link_name(&self.parent, &self.child)
    }

    /// `enqueued` minus `copied`, `dropped` and `lag`; 0 if they balance.
    #[must_use]
    pub fn difference(&self) -> i64 {
        crate::balance::difference(self.enqueued, &[self.copied, self.dropped, self.lag])
    }
}

/// The name of a link in traces and tables. No topic or group can have such a name.
#[must_use]
pub fn link_name(parent: &str, child: &str) -> String {
    format!("{parent}->{child}")
}
