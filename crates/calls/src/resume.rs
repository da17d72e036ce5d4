//! The request with which a pipeline continues a subscription on a new stream.

use mortarmq_admin_api::{WorkerName, is_zero};
use mortarmq_types::{CommitIndex, DeliveryId, MemberId, TopicIncarnation};
use serde::{Deserialize, Serialize};

/// An automatic resume. Unlike a client's own, it does not renew the session, and fails if the client has moved the session.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Resume {
    /// The subscription, which keeps its id.
    pub subscription: u16,
    pub topic: TopicIncarnation,
    pub group: String,
    pub member: MemberId,
    /// The secret of its session.
    pub secret: u64,
    /// The commit index of the client's SUB.
    pub subscribed_at: CommitIndex,
    /// The last confirmed window in messages; 0xFFFF is the group's window.
    pub credit_messages: u16,
    /// The last confirmed window in bytes; 0xFFFF_FFFF is the group's window.
    pub credit_bytes: u32,
    /// The number of confirmed changes to the window.
    pub credit_epoch: u64,
    /// The last delivery that was passed on. Deliveries are sent in the order of their ids, so only later ones are missing.
    pub last_delivery: DeliveryId,
    /// The deliveries that the client already had at its SUB, ascending.
    pub held: Vec<DeliveryId>,
    /// The epochs of the ownerships that were assigned to the client and, as far as it knows, not revoked.
    pub ownerships: Vec<u64>,
    /// Whether a pull was open. The leader then ends it after the resent leases.
    pub has_pull: bool,
    /// The identity of a member that joined with a [`crate::MemberRequest`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<Box<WorkerName>>,
    /// The priority of such a member.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub priority: i32,
}
