//! A leased message on its way to a consumer.

use std::num::NonZeroU64;

use mortarmq_shard::record::Record;
use mortarmq_types::{Attempt, Cause, DeliveryId, MonotonicTime, Partition, Position, Seq, TopicIncarnation, WallTime};
use serde::{Deserialize, Serialize};

use crate::numbered;

/// One leased message to send.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Delivery {
    pub topic: TopicIncarnation,
    pub partition: Partition,
    /// The message.
    pub seq: Seq,
    /// Identifies the delivery.
    pub delivery_id: DeliveryId,
    /// The attempt number.
    pub attempt: Attempt,
    /// Why it is delivered.
    #[serde(with = "numbered")]
    pub cause: Cause,
    /// The previous delivery; 0 for none.
    pub previous: DeliveryId,
    /// When the lease expires, on this node's clock. The message carries the remaining time.
    pub lease_until: MonotonicTime,
    /// The send deadline, halfway through the lease. After it, the delivery is released instead of sent (failure rule 7).
    pub send_before: MonotonicTime,
    /// When it was published, for display.
    pub published_at: WallTime,
    /// The log position of its `Deliver` command.
    pub position: Position,
    /// See [`Self::first_received_at`].
    pub first_received: u32,
    /// Producer, key, headers and value, verified.
    pub record: Record,
    /// In the reply to a receive, the [salt](mortarmq_shard::lineage) of its receipt, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub salt: Option<NonZeroU64>,
}

impl Delivery {
    /// When the message was first leased with a visibility timeout. Only the lower 32 bits are stored, so this is exact if that
    /// was within 48 days of its publish.
    #[must_use]
    pub fn first_received_at(&self) -> WallTime {
        // The clock of a later leader may be behind.
        const SKEW_MS: u64 = 86_400_000;
        let earliest = self.published_at.get().saturating_sub(SKEW_MS);
        WallTime::new(earliest + u64::from(self.first_received.wrapping_sub(earliest as u32)))
    }
}
