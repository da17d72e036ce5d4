//! A subscription's part in transactions. They are sent by a producer stream, and their leases are renewed until they end.

use mortarmq_wire::ErrorCode;
use tokio::time::Instant;

use super::{Effects, EventBuilder, Subscription};
use crate::delivery::Delivery;
use crate::engine::settles::{Item, MessageId};
use crate::errors::ServerError;

impl Subscription {
    /// The handle to name in a TXN; `None` while the consumer is joining. After its end, the broker rejects the handle 0.
    pub(crate) fn handle(&self) -> Option<u16> {
        self.member.map(|member| member.subscription_id).or(self.ended.as_ref().map(|_| 0))
    }

    /// Builds history events, if recording is on.
    pub(crate) fn event_builder(&self) -> Option<EventBuilder> {
        self.event_builder.clone()
    }

    pub(crate) fn begin_transaction(&mut self, deliveries: &[&Delivery]) {
        self.transactions += 1;
        for Delivery { partition, seq, delivery_id, .. } in deliveries {
            self.hand_over.set_in_transaction(MessageId { partition: *partition, seq: *seq }, *delivery_id, true);
        }
    }

    /// Ends a transaction. If it failed, the application still holds its deliveries, unless it has closed the consumer.
    pub(crate) fn end_transaction(&mut self, acks: &[Item], is_committed: bool) {
        self.transactions -= 1;
        for item in acks {
            if is_committed {
                self.hand_over.settled(item.message, item.delivery_id, false);
            } else {
                self.hand_over.set_in_transaction(item.message, item.delivery_id, false);
            }
        }

        if self.closing.is_some() {
            self.release_held();
        }
    }

    /// Resumes the session if the broker no longer knows the handle that a transaction named. Returns whether a retry can succeed.
    pub(crate) fn transaction_refused(&mut self, error: &ServerError, now: Instant, effects: &mut Effects) -> bool {
        let is_retried = error.known_code() == Some(ErrorCode::UnknownMember) && self.ended.is_none();
        if is_retried {
            self.join_again(now, effects);
        }
        is_retried
    }
}
