//! A stream carries one client's requests in order to one leader, and returns replies, deliveries and notices.

use mortarmq_shard::Notice;
use mortarmq_types::{MonotonicTime, Position};
use serde::{Deserialize, Serialize};

use crate::{Delivery, Failure, Reply, Request, Unsent};

/// An event of a client's connection.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum StreamInput {
    /// Starts a stream: first, and after each break. Requests may follow at once.
    Open,
    /// Requests, in arrival order.
    Requests(Vec<Request>),
    /// Deliveries missed their send deadline, and are released (failure rule 7).
    Unsent {
        subscription: u16,
        /// The deliveries.
        unsent: Vec<Unsent>,
    },
    /// A closing connection did not accept deliveries. They are released if it is evicted.
    Refused {
        subscription: u16,
        /// The deliveries.
        unsent: Vec<Unsent>,
    },
    /// The connection closes after its replies, so its pulls stop waiting.
    NoMoreRequests,
    /// The connection closes for reading too slowly, so its unsent messages are released.
    Evicted,
    /// The connection has closed. Its members keep their leases until their sessions expire.
    Close,
}

/// An output for a client's connection.
#[derive(Debug, Deserialize, Serialize)]
pub enum StreamOutput {
    /// Replies, in request order.
    Replies(Vec<Reply>),
    /// A change of a member's partitions.
    Notice { subscription: u16, notice: Notice },
    /// The response to a pull, after its messages. With `UNKNOWN_TOPIC`, it needs no pull, and tells a member that
    /// joined with a [`crate::MemberRequest`] that its queue is deleted.
    PullEnded {
        subscription: u16,
        position: Position,
        #[serde(serialize_with = "crate::subcode::omit")]
        result: Result<u16, Failure>,
    },
    /// Messages of one partition. They have an encoding of their own.
    #[serde(skip)]
    Deliveries { subscription: u16, ownership_epoch: u64, messages: Vec<Delivery> },
}

impl StreamInput {
    /// Reports deliveries that a closing connection did not accept.
    #[must_use]
    pub fn refused(subscription: u16, messages: &[Delivery]) -> Self {
        let lease = |&Delivery { partition, seq, delivery_id, .. }| Unsent { partition, seq, delivery_id };
        Self::Refused { subscription, unsent: messages.iter().map(lease).collect() }
    }

    /// Its requests, if any.
    #[must_use]
    pub fn requests(&self) -> &[Request] {
        if let Self::Requests(requests) = self { requests } else { &[] }
    }
}

impl StreamOutput {
    /// Its size for flow control. Both ends of a link must compute the same.
    #[must_use]
    pub fn delivery_bytes(&self) -> u64 {
        const OVERHEAD_BYTES: u64 = 128;

        let Self::Deliveries { messages, .. } = self else { return 0 };
        messages.iter().map(|message| OVERHEAD_BYTES + message.record.body().len() as u64).sum()
    }

    /// Converts its lease times to a clock that is `offset_ms` ahead.
    pub fn shift_lease_times(&mut self, offset_ms: i64) {
        let Self::Deliveries { messages, .. } = self else { return };
        let shift = |time: MonotonicTime| MonotonicTime::new(time.get().saturating_add_signed(offset_ms));

        for message in messages {
            message.lease_until = shift(message.lease_until);
            message.send_before = shift(message.send_before);
        }
    }
}
