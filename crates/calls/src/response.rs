//! The replies to the requests of client connections.

use mortarmq_shard::{Published, Routed, SettleCode};
use mortarmq_types::{DeliveryId, Epoch, MemberId, NodeId, Position, TopicIncarnation};
use serde::{Deserialize, Serialize};

use crate::Failure;

/// The reply to one request.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Reply {
    /// The log position that the reply reflects.
    pub position: Position,
    /// The result of the request.
    #[serde(serialize_with = "crate::subcode::omit")]
    pub result: Result<Response, Failure>,
}

/// The response to a successful request.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum Response {
    /// The response to [`crate::Request::Ping`].
    Pong,
    /// The topic was created, or already existed.
    Declared {
        topic: TopicIncarnation,
        /// Its name, with its exact spelling.
        name: String,
        partitions: u16,
        /// Whether it already existed, with the same settings.
        existed: bool,
    },
    /// The topic was deleted, or did not exist.
    Deleted {
        /// Whether it existed.
        existed: bool,
    },
    /// Topic metadata.
    Metadata(MetadataView),
    /// A message is stored.
    Published(Published),
    /// Several messages are stored.
    PublishedBatch(Vec<Published>),
    /// A route has used its sequence number, whether or not it stored the message.
    Routed(Routed),
    /// A [`crate::Request::Commit`] has taken effect: one result for each route.
    Committed(Vec<Routed>),
    /// A group was joined.
    Subscribed {
        /// The handle that the edge chose.
        subscription: u16,
        member: MemberId,
        /// The secret needed to resume the session.
        secret: u64,
        /// The group's membership and assignment epochs; 0 in a shared group.
        epochs: (u32, u32),
        /// Present if a pipeline can resume the subscription: the value for [`crate::Resume::held`].
        resumable: Option<Vec<DeliveryId>>,
    },
    /// A [`crate::MemberRequest`] has opened a session.
    Joined {
        topic: TopicIncarnation,
        /// The time without a heartbeat after which the session ends.
        session_ms: u64,
    },
    /// The number of a queue's ready messages.
    Ready(u64),
    /// A credit window was changed.
    Credit(CreditGranted),
    /// Deliveries were settled: one code for each.
    Settled(Vec<SettleCode>),
    /// The transaction of a call changed nothing, because all its leases were acked before.
    AlreadyAcked {
        /// Whether each was acked by a transaction.
        is_committed: bool,
    },
    /// A session was kept alive or ended, or a notice was confirmed.
    Heartbeat,
}

/// A credit window after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct CreditGranted {
    /// The window size in messages.
    pub window_messages: u16,
    /// The window size in bytes.
    pub window_bytes: u32,
    /// Messages held.
    pub held_messages: u16,
    /// Bytes held.
    pub held_bytes: u32,
    /// Increases with each change of the window.
    pub credit_epoch: u64,
}

/// Topics and their leader.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct MetadataView {
    /// The node that leads those that name no leader of their own.
    pub leader: NodeId,
    /// Its term.
    pub leader_epoch: Epoch,
    /// The topics; names that do not exist are left out.
    pub topics: Vec<TopicMetadata>,
}

/// One topic.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct TopicMetadata {
    /// The incarnation, which the edge maps to a handle.
    pub topic: TopicIncarnation,
    pub name: String,
    /// The number of partitions.
    pub partitions: u16,
    /// Whether the partitions are priorities.
    pub has_priorities: bool,
    /// The leader's term when it was created.
    pub created_epoch: Epoch,
    /// In a cluster with several shards, the leader of its own and that leader's term.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<(NodeId, Epoch)>,
}
