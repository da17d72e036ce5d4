//! Looking ahead: the position offers messages before a consumer asks for them. Each is offered only once, whereas searching the index
//! would repeat that work, and the index entries in the log, for every lease.
//!
//! A fair group looks as far as its limits allow, to find every key. A batch by key, which takes all that it can of one key before the
//! next, looks a little past the oldest ready message. A lease locks its key, so a batch of the lowest sequences would lock as many keys
//! as it has messages, and leave other consumers idle.

use mortarmq_types::{Seq, TopicTime};

use super::hot_keys::PACKED_MAX;
use crate::fair::WAITING_MAX;
use crate::group_partition::GroupPartition;
use crate::lease::{Call, LeaseOutcome};
use crate::message_index::MessageIndex;
use crate::rules::{GroupRules, Order};

impl GroupPartition {
    /// The number of messages from the position on that a batch by key would offer before it leases any.
    #[must_use]
    pub fn lookahead_missing(&self, rules: &GroupRules) -> u64 {
        if rules.order == Order::None || self.is_half_full(rules) {
            return 0;
        }

        // `max_acked_ahead` only stops the position, so looking further ahead would defeat it.
        if (1..LOOKAHEAD).contains(&u64::from(rules.max_acked_ahead)) {
            return 0;
        }

        // Delayed messages sort last, so they would starve if the position kept running ahead of them.
        let delayed = self.ready.range((TopicTime::new(1), Seq::ZERO)..).next();
        let oldest = self.ready.first().into_iter().chain(delayed).map(|(_, seq)| seq).fold(self.position, Seq::min);
        oldest.plus(LOOKAHEAD).above(self.position)
    }

    /// An estimate of the messages that the limits allow a fair group to offer ahead; 0 exactly if they allow none.
    #[must_use]
    pub fn lookahead_room(&self, rules: &GroupRules) -> u64 {
        let entries = u64::from(rules.max_passed_over).saturating_sub(self.limited_entries(rules));
        let room = (entries * u64::from(WAITING_MAX)).min(PACKED_MAX.saturating_sub(self.packed()));
        if rules.max_acked_ahead == 0 {
            return room;
        }

        let distance = self.oldest_active().map_or(0, |oldest| self.position.above(oldest));
        room.min(u64::from(rules.max_acked_ahead).saturating_sub(distance))
    }

    /// Whether the message at the position may be offered although no consumer has asked for it.
    pub(crate) fn may_offer_ahead(&self, rules: &GroupRules) -> bool {
        if self.fair.is_none() {
            // Without turns, delayed messages sort last, so they would starve if the position kept running ahead of them.
            let delayed = self.ready.range((TopicTime::new(1), Seq::ZERO)..).next();
            if self.is_half_full(rules) || delayed.is_some_and(|(_, seq)| self.position.above(seq) >= LOOKAHEAD) {
                return false;
            }
        }
        self.lookahead_room(rules) > 0
    }

    /// A group without turns leaves half of `max_passed_over` to delayed and redriven messages.
    fn is_half_full(&self, rules: &GroupRules) -> bool {
        self.limited_entries(rules) >= u64::from(rules.max_passed_over / 2)
    }

    /// Offers messages without leasing them. Leaves a step for each message that the call may lease.
    pub(crate) fn look_ahead(&mut self, call: &mut Call<'_>, index: &dyn MessageIndex, outcome: &mut LeaseOutcome) {
        let wanted = if self.fair.is_some() { Self::lookahead_room } else { Self::lookahead_missing };
        while call.steps_left > call.messages_left && wanted(self, call.rules) > 0 {
            let seq = self.position;
            let Ok(entry) = self.entry_at_position(call, index, outcome) else { return };
            call.steps_left -= 1;

            if let Some(entry) = entry {
                self.pass_next();
                self.enqueue(seq, entry, call.rules);
            }
            self.scan_next(index, outcome);
        }
    }

    /// The message that continues the key of a call's latest lease, if the call can lease it.
    pub(crate) fn next_in_batch(&self, outcome: &LeaseOutcome) -> Option<Seq> {
        let last = outcome.leased.last()?.seq;
        let key = self.entry(last).key_hash;
        let next = self.key_queues.next(key, last)?;
        (next < self.position && self.is_in_ready_set(next) && !self.holds_back(key)).then_some(next)
    }
}

/// How far the position runs ahead: ten messages each of 100 interleaved keys, which fits in the steps of one command.
const LOOKAHEAD: u64 = 1000;
