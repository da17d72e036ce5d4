//! The final check of routing: every node's records and counters agree with the responses that the client got.

use std::collections::BTreeSet;

use mortarmq_shard::exchange::RouteCounters;
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::{RouteResult, Rule, State};

use super::topology::{DEAD, DEAD_LETTER_EXCHANGE, EVICTING, EXCHANGE, QUEUES, REJECTING};
use super::{Message, Router, number_of};
use crate::clients::stored::{StoredRecord, read_queues};
use crate::world::World;

impl World {
    /// At the end, checks a node's copies of routed messages, and the counters of the exchanges (P2, P3, P4, P9).
    pub(crate) fn check_routes(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        if self.router.topics.is_empty() {
            return;
        }

        let state = process.node.shard().state();
        let checked = match read_queues(&process.reader, state, &QUEUES) {
            Ok(records) => self.router.check(&records, state),
            // The other nodes have the same state, and intact records.
            Err(error) if self.is_rotten(node, &error) => return,
            Err(error) => Err(error),
        };
        match checked {
            Ok(forwarded) => self.tally.reach_times("dead letter routed", forwarded),
            Err(failure) => self.fail(format!("{failure} (node {})", node + 1)),
        }
    }
}

impl Router {
    /// Returns the number of forwarded dead letters.
    fn check(&self, records: &[StoredRecord], state: &State) -> Result<u64, String> {
        let mut queues_of = vec![BTreeSet::new(); self.messages.len()];
        for StoredRecord { queue, at, record } in records {
            let queues = number_of(record).and_then(|number| queues_of.get_mut(number));
            if !queues.ok_or_else(|| format!("P11: {at:?} was never routed"))?.insert(*queue) {
                return Err(format!("P3: a routed message is stored twice in {}: {at:?}", QUEUES[*queue]));
            }
        }

        let mut counters = RouteCounters::default();
        let mut forwarded = 0;
        for (number, (message, mut queues)) in self.messages.iter().zip(queues_of).enumerate() {
            if queues.remove(&DEAD) {
                if !queues.contains(&EVICTING) || self.acked.contains(&number) {
                    return Err(format!("P4: routed message {number} was forwarded, but did not fail"));
                }
                forwarded += 1;
            }

            let checked = self.check_message(message, &queues, state.defaults().apply_version, &mut counters);
            checked.map_err(|fault| format!("P4: a route {fault}: {message:?} is in the queues {queues:?}"))?;
        }

        let evicting = &state.groups[&state.topics[&self.topics[EVICTING]].groups[QUEUE_GROUP]];
        let ends = state.counters(evicting);
        if ends.dlq != forwarded || ends.dropped != 0 {
            return Err(format!("P4: {forwarded} dead letters were forwarded, but their queue counts {ends:?}"));
        }

        check_counters(state, EXCHANGE, counters)?;
        let counters =
            RouteCounters { received: forwarded, routed: forwarded, copies: forwarded, ..Default::default() };
        check_counters(state, DEAD_LETTER_EXCHANGE, counters)?;
        Ok(forwarded)
    }

    /// Checks the queues that hold a message against its result and its bindings, and counts it.
    fn check_message(
        &self,
        message: &Message,
        queues: &BTreeSet<usize>,
        apply_version: u32,
        counters: &mut RouteCounters,
    ) -> Result<(), &'static str> {
        let (result, confirmed_us) = message.confirmed.ok_or("has no result")?;
        if queues.len() != result.copies() as usize {
            return Err("reported another number of copies than it stored");
        }

        counters.received += 1;
        counters.copies += queues.len() as u64;
        match result {
            RouteResult::Stored { .. } | RouteResult::Partial { .. } => counters.routed += 1,
            RouteResult::Unroutable => counters.unroutable += 1,
            RouteResult::QueueFull { .. } => counters.rejected += 1,
        }

        let route_us = message.sent_us..confirmed_us;
        let bindings = || message.bindings.iter().filter_map(|number| self.bindings.get(*number));
        let may_reach = |queue| bindings().any(|binding| binding.queue == queue && binding.may_have_existed(&route_us));

        let is_partial = message.is_of_session && Rule::PartialRoutes.is_in_force(apply_version);
        let was_refused = match result {
            RouteResult::Stored { .. } | RouteResult::Unroutable => false,
            RouteResult::QueueFull { topic } if topic == self.topics[REJECTING] => true,
            RouteResult::Partial { copies: 1.., refused: 1 } if is_partial => true,
            RouteResult::QueueFull { .. } | RouteResult::Partial { .. } => {
                return Err("was refused by the wrong queue");
            }
        };
        if was_refused && (!may_reach(REJECTING) || queues.contains(&REJECTING)) {
            return Err("was refused without a target that rejects overflow");
        }
        counters.refused_copies += u64::from(was_refused && Rule::RefusedCopiesAreCounted.is_in_force(apply_version));

        // A full queue stops all copies of an atomic route, and only its own of a partial one.
        let is_owed = |queue| !was_refused || (is_partial && queue != REJECTING);
        let is_missing = |queue| is_owed(queue) && !queues.contains(&queue);
        if bindings().any(|binding| binding.existed_throughout(&route_us) && is_missing(binding.queue)) {
            return Err("missed a confirmed binding");
        }
        if queues.iter().copied().all(may_reach) { Ok(()) } else { Err("reached a queue that was not bound") }
    }
}

fn check_counters(state: &State, name: &str, expected: RouteCounters) -> Result<(), String> {
    let found = state.catalog.exchanges.get(name).map(|exchange| state.route_counters(exchange.id));
    if found == Some(expected) {
        Ok(())
    } else {
        Err(format!("P9: exchange {name} counts {found:?}, not {expected:?}"))
    }
}
