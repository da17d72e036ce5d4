//! Batches by key: a FIFO receive takes all that it can of one key before the next. A lease locks its key, so a batch of the
//! lowest sequences would lock as many keys as it has messages, and leave other consumers idle.
//!
//! To find a key's later messages, the position runs ahead of the oldest ready message. Each message is offered only once, whereas
//! searching the index would repeat that work, and the index entries in the log, for every receive.

use mortarmq_types::{Seq, TopicTime};

use crate::lease::{Call, LeaseOutcome};
use crate::message_index::MessageIndex;
use crate::path_partition::PathPartition;
use crate::rules::{Order, PathRules};

impl PathPartition {
    /// The number of messages from the position on that a batch by key would offer before it leases any.
    #[must_use]
    pub fn lookahead_missing(&self, rules: &PathRules) -> u64 {
        // Half of the entries are left for delayed and redriven messages.
        if rules.order == Order::None || self.limited_entries(rules) >= u64::from(rules.max_passed_over / 2) {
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

    /// Offers messages without leasing them. Leaves a step for each message that the call may lease.
    pub(crate) fn look_ahead(&mut self, call: &mut Call<'_>, index: &dyn MessageIndex, outcome: &mut LeaseOutcome) {
        while call.steps_left > call.messages_left && self.lookahead_missing(call.rules) > 0 {
            let seq = self.position;
            let Ok(entry) = self.entry_at_position(call, index, outcome) else { return };
            call.steps_left -= 1;

            if let Some(entry) = entry {
                self.advance_to(seq.next());
                self.enqueue(seq, entry, call.rules);
            }
        }
    }

    /// The message that continues the key of a call's latest lease, if the call can lease it.
    pub(crate) fn next_in_batch(&self, outcome: &LeaseOutcome) -> Option<Seq> {
        let last = outcome.leased.last()?.seq;
        let next = self.next_of_key(self.entry(last).key_hash, last)?;
        (next < self.position && self.is_in_ready_set(next)).then_some(next)
    }
}

/// How far the position runs ahead: ten messages each of 100 interleaved keys, which fits in the steps of one command.
const LOOKAHEAD: u64 = 1000;
