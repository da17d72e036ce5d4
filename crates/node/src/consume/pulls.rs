//! Parked pulls: one-shot grants of clients that poll.
//!
//! A pull that waits for more than the first messages is served by several commands. Each has a number of its own, as the
//! state gives whatever comes twice under one number the same leases and never new ones.

use mortarmq_shard::{DeliverEffect, Outcome};
use mortarmq_types::{ConnectionId, MemberId, MonotonicTime, PathId};
use mortarmq_wire::ErrorCode;
use std::collections::BTreeMap;

use crate::admin::queries::PendingQuery;
use crate::api::config::Now;
use crate::api::reply::Failure;
use crate::consume::sends::Destination;
use crate::node::Node;

/// Pulls that wait, by number.
#[derive(Debug, Default)]
pub(crate) struct Pulls {
    waiting: BTreeMap<u64, Pull>,
    /// The pulls that a `Deliver` is on its way for, by its number.
    proposed: BTreeMap<u64, u64>,
}

/// One pull.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pull {
    pub(crate) connection: ConnectionId,
    pub(crate) subscription: u16,
    pub(crate) path: PathId,
    pub(crate) member: MemberId,
    pub(crate) max_messages: u32,
    pub(crate) max_bytes: u64,
    pub(crate) min_bytes: u64,
    pub(crate) deadline: MonotonicTime,
    /// What it got so far.
    pub(crate) got_messages: u32,
    pub(crate) got_bytes: u64,
    /// The number of the `Deliver` that is on its way for it: it ends only after that one.
    pub(crate) proposed: Option<u64>,
    /// Whether its path was looked at since it came: an empty answer rests on a look, not on the clock alone.
    pub(crate) looked: bool,
    /// Whether a read index is asked for: an empty answer is no command's result.
    pub(crate) confirms: bool,
}

/// A pull whose wait is over may wait that much longer for a look, when the journal or the segment writer is slow.
const LOOK_WITHIN_MS: u64 = 1000;

impl Pull {
    /// Whether it has what it asked for.
    pub(crate) fn is_filled(&self) -> bool {
        let enough = self.got_messages > 0 && self.got_bytes >= self.min_bytes;
        let full = self.max_bytes != 0 && self.got_bytes >= self.max_bytes;
        self.got_messages >= self.max_messages || enough || full
    }
}

impl Pulls {
    /// Parks a pull; `None` if its subscription has one open already.
    pub(crate) fn park(&mut self, pull: Pull, last_id: &mut u64) -> Option<u64> {
        let twin = |other: &Pull| (other.connection, other.subscription) == (pull.connection, pull.subscription);
        if self.waiting.values().any(twin) {
            return None;
        }
        *last_id += 1;
        self.waiting.insert(*last_id, pull);
        Some(*last_id)
    }

    pub(crate) fn get(&self, id: u64) -> Option<&Pull> {
        self.waiting.get(&id)
    }

    pub(crate) fn remove(&mut self, id: u64) -> Option<Pull> {
        let pull = self.waiting.remove(&id)?;
        pull.proposed.map(|number| self.proposed.remove(&number));
        Some(pull)
    }

    /// Notes that a `Deliver` is on its way for a pull, and gives it a number.
    pub(crate) fn propose(&mut self, id: u64, last_id: &mut u64) -> Option<u64> {
        let pull = self.waiting.get_mut(&id)?;
        *last_id += 1;
        pull.proposed = Some(*last_id);
        self.proposed.insert(*last_id, id);
        Some(*last_id)
    }

    /// Notes that the `Deliver` that was on its way for a pull is applied.
    pub(crate) fn applied(&mut self, id: u64) {
        if let Some(number) = self.waiting.get_mut(&id).and_then(|pull| pull.proposed.take()) {
            self.proposed.remove(&number);
        }
    }

    /// The pull that a `Deliver` of this number is for.
    pub(crate) fn of_number(&mut self, number: u64) -> Option<&mut Pull> {
        self.waiting.get_mut(self.proposed.get(&number)?)
    }

    /// The pulls of a path that no `Deliver` is on its way for.
    pub(crate) fn of_path(&self, path: PathId) -> Vec<u64> {
        self.waiting
            .iter()
            .filter(|(_, pull)| pull.path == path && pull.proposed.is_none())
            .map(|(id, _)| *id)
            .collect()
    }

    /// Ends the wait of the pulls of a connection. What is there when they are looked for they still get.
    pub(crate) fn wait_no_longer(&mut self, connection: ConnectionId, now: MonotonicTime) {
        for pull in self.waiting.values_mut().filter(|pull| pull.connection == connection) {
            pull.deadline = pull.deadline.min(now);
        }
    }

    /// The pulls that were parked by a connection, or by a member.
    pub(crate) fn matching(&self, wanted: impl Fn(&Pull) -> bool) -> Vec<u64> {
        self.waiting.iter().filter(|(_, pull)| wanted(pull)).map(|(id, _)| *id).collect()
    }

    /// Notes that a path was looked at for whoever waits there.
    pub(crate) fn looked_at(&mut self, path: PathId) {
        for pull in self.waiting.values_mut().filter(|pull| pull.path == path) {
            pull.looked = true;
        }
    }

    /// Notes whether a read index is asked for a pull.
    pub(crate) fn confirms(&mut self, id: u64, confirms: bool) {
        if let Some(pull) = self.waiting.get_mut(&id) {
            pull.confirms = confirms;
        }
    }

    /// The pulls whose wait is over and that nothing is on its way for.
    pub(crate) fn expired(&self, now: MonotonicTime) -> Vec<u64> {
        self.matching(|pull| {
            pull.proposed.is_none()
                && !pull.confirms
                && (pull.looked || pull.deadline.after_ms(LOOK_WITHIN_MS) <= now)
                && pull.deadline <= now
        })
    }

    pub(crate) fn next_deadline(&self) -> Option<MonotonicTime> {
        self.waiting
            .values()
            .filter(|pull| pull.proposed.is_none() && pull.looked && !pull.confirms)
            .map(|pull| pull.deadline)
            .min()
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }
}

impl Node {
    /// Counts what the pull got that this `Deliver` was for; says where it goes.
    pub(crate) fn note_pulled(&mut self, number: u64, deliver: &DeliverEffect) -> Option<Destination> {
        let pull = self.dispatch_mut().pulls.of_number(number)?;
        pull.got_messages += u32::try_from(deliver.leases.len()).expect("at most STEPS_MAX messages");
        pull.got_bytes += deliver.leases.iter().map(|lease| u64::from(lease.size_bytes)).sum::<u64>();
        Some((pull.connection, pull.subscription))
    }

    /// A `Deliver` of a pull is applied: it is answered if it has enough or has waited long enough, else it waits on.
    pub(crate) fn pull_delivered(&mut self, now: Now, pull_id: u64, outcome: &Outcome) {
        self.dispatch_mut().pulls.applied(pull_id);
        let Some(pull) = self.dispatch().pulls.get(pull_id) else { return };
        if let Outcome::Delivered { too_large: Some(size_bytes), .. } = outcome
            && pull.got_messages == 0
        {
            let (connection, subscription) = (pull.connection, pull.subscription);
            let text = format!(
                "the next message takes {size_bytes} bytes, max_bytes is {}; pull with at least so many, or with 0 for no limit",
                pull.max_bytes
            );
            self.dispatch_mut().pulls.remove(pull_id);
            return self.end_pull(connection, subscription, Err(Failure::new(ErrorCode::MessageExceedsCredit, text)));
        }
        // What comes next does not fit behind what it got: waiting on would bring nothing.
        let is_full = matches!(outcome, Outcome::Delivered { too_large: Some(_), .. });
        // If it waits on, its path is looked at again when it moves. It may just have done so, by this very command.
        if is_full || pull.is_filled() || pull.deadline <= now.monotonic {
            self.finish_pull(pull_id);
        }
    }

    pub(crate) fn finish_pull(&mut self, pull_id: u64) {
        let Some(pull) = self.dispatch_mut().pulls.remove(pull_id) else { return };
        let count = u16::try_from(pull.got_messages).expect("max_messages has 16 bits");
        self.end_pull(pull.connection, pull.subscription, Ok(count));
    }

    /// Ends the pulls whose wait is over. In a cluster, an empty response first needs a read index: a deposed leader does not know
    /// what has been published since.
    pub(crate) fn expire_pulls(&mut self, now: Now) {
        let Some(leader) = &self.leading else { return };
        for id in leader.dispatch.pulls.expired(now.monotonic) {
            let is_empty = self.dispatch().pulls.get(id).is_some_and(|pull| pull.got_messages == 0);
            if is_empty && self.config.has_peers() {
                self.dispatch_mut().pulls.confirms(id, true);
                self.await_read_index(PendingQuery::EmptyPull { pull_id: id });
            } else {
                self.finish_pull(id);
            }
        }
    }

    /// The read index of an empty pull is confirmed. If a `Deliver` was proposed for it meanwhile, that one ends it.
    pub(crate) fn empty_pull_confirmed(&mut self, pull_id: u64) {
        self.dispatch_mut().pulls.confirms(pull_id, false);
        if self.dispatch().pulls.get(pull_id).is_some_and(|pull| pull.proposed.is_none()) {
            self.finish_pull(pull_id);
        }
    }

    /// Ends a pull with an error, if it is still parked.
    pub(crate) fn fail_pull(&mut self, pull_id: u64, failure: &Failure) {
        if let Some(pull) = self.dispatch_mut().pulls.remove(pull_id) {
            self.end_pull(pull.connection, pull.subscription, Err(failure.clone()));
        }
    }
}
