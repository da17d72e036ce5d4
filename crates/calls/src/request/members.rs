//! The requests of members with roles, and the operations on queues that may be locked.

use mortarmq_admin_api::{WorkerName, is_zero};
use mortarmq_shard::{DeleteIf, Departure, MemberTerms, Profile};
use mortarmq_types::{MemberId, TopicIncarnation};
use serde::{Deserialize, Serialize};

use crate::Settings;

/// A request about a member of a topic's queue. It is idempotent.
///
/// `BACKPRESSURE` tells the sender to repeat it: it conflicts with a disconnected member, or its deletion is not done yet.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct MemberRequest {
    pub topic: String,
    /// The member's handle on its pipeline.
    pub subscription: u16,
    /// An id that is not 0 and is never reused.
    pub member: MemberId,
    /// Random bits that all members of one connection share. They also open its exclusive queues.
    pub secret: u64,
    pub action: MemberAction,
}

/// The action of a [`MemberRequest`].
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum MemberAction {
    /// Opens a session.
    Join {
        /// Its role and leases.
        terms: MemberTerms,
        /// Its window. Only congestion limits its bytes.
        credit_messages: u16,
        /// Its identity, for operators.
        client: WorkerName,
        /// It gets pushes only while no consumer with a higher one has credit.
        #[serde(default, skip_serializing_if = "is_zero")]
        priority: i32,
    },
    /// Creates an exclusive queue, and opens the session that holds its lock.
    Lock(NewQueue),
    /// Makes a consumer passive. It keeps its subscription and leases.
    Cancel,
    /// Ends the session, if there is one. Await earlier settles first: the subscription is not resumed for them.
    Leave(Departure),
    /// Counts the queue's ready messages, as far as the leader has applied them.
    CountReady,
}

/// An exclusive queue to create.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct NewQueue {
    /// Topic settings. Group settings among them also apply to the queue.
    pub settings: Settings,
    pub profile: Option<Profile>,
    /// The name of the creator, which the service fills in.
    pub owner: Option<String>,
}

/// An operation on a topic's queue on behalf of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum QueueOperation {
    /// Describes the queue with this name, which counts as a use of it.
    Status(String),
    /// Drops the messages that are not leased.
    Purge(TopicIncarnation),
    /// Deletes the topic.
    Delete(TopicIncarnation, DeleteIf),
}

/// The response to [`QueueOperation::Status`].
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct QueueStatus {
    pub topic: TopicIncarnation,
    /// The queue's ready messages.
    pub ready: u64,
    /// Its consumers that have a session.
    pub consumers: u64,
    /// Whether it is exclusive to a connection.
    pub is_locked: bool,
    /// The topic's settings, with the queue's values for those of groups.
    pub settings: Settings,
    pub profile: Profile,
}

/// A member's id as every view shows it. An operator searches one view for the id from another.
#[must_use]
pub fn member_text(member: MemberId) -> String {
    format!("{:016x}", member.get())
}

impl MemberRequest {
    /// The byte window of every such member: the largest that does not stand for the group's setting.
    pub const CREDIT_BYTES: u32 = u32::MAX - 1;

    /// The message window and the identity of the session that it opens, if it opens one.
    #[must_use]
    pub fn new_session(&self) -> Option<(u16, Box<WorkerName>)> {
        match &self.action {
            MemberAction::Join { credit_messages, client, .. } => Some((*credit_messages, Box::new(client.clone()))),
            MemberAction::Lock(_) => Some((0, Box::default())),
            MemberAction::Cancel | MemberAction::Leave(_) | MemberAction::CountReady => None,
        }
    }

    /// The priority of that session.
    #[must_use]
    pub const fn priority(&self) -> i32 {
        if let MemberAction::Join { priority, .. } = self.action { priority } else { 0 }
    }

    pub(super) fn held_bytes(&self) -> usize {
        let profile = if let MemberAction::Lock(queue) = &self.action { queue.profile.as_ref() } else { None };
        size_of::<Self>() + self.topic.len() + profile.map_or(0, Profile::bytes)
    }
}
