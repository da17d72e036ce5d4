//! Long polling: a pull is a one-shot grant that is parked until messages arrive or its wait ends.
//!
//! A pull that waits for more than its first messages is served by several `Deliver` commands. Each needs its own id,
//! because the state deduplicates by id: a repeated id gets the same leases, never new ones.
//!
//! A pull counts a message when it is sent, not when it is leased, because its record may turn out to be unreadable or its
//! lease may end first. The pull stays parked until then, and goes on waiting if it is not filled.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_calls::Failure;
use mortarmq_shard::{DeliverEffect, Outcome};
use mortarmq_types::{GroupId, MemberId, MonotonicTime, mutant};
use mortarmq_wire::ErrorCode;

use crate::api::address::{Address, Destination};
use crate::api::config::Now;
use crate::consume::Consumers;
use crate::consume::deadline::{Confirmation, Deadline};
use crate::consume::scheduler::supply::has_supply;
use crate::consume::sessions::SessionKey;
use crate::engine::Engine;
use crate::read::read_index::PendingQuery;

/// The parked pulls, by id.
///
/// # Invariants
/// 1. The index describes exactly the parked pulls.
#[derive(Debug, Default)]
pub(crate) struct Pulls {
    waiting: BTreeMap<u64, Pull>,
    index: Index,
}

/// The ids of the parked pulls, arranged so that a message visits only the pull that receives it.
#[derive(Debug, Default, PartialEq, Eq)]
struct Index {
    by_member: BTreeMap<SessionKey, u64>,
    /// By the group and the id of their in-flight `Deliver`.
    proposed: BTreeMap<(GroupId, u64), u64>,
    unchecked: BTreeSet<(GroupId, u64)>,
    /// The pulls that can expire, by the end of their wait.
    deadlines: BTreeSet<(MonotonicTime, u64)>,
}

/// One pull.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pull {
    pub(crate) destination: Destination,
    pub(crate) group: GroupId,
    pub(crate) member: MemberId,
    pub(crate) max_messages: u32,
    pub(crate) max_bytes: u64,
    pub(crate) min_bytes: u64,
    pub(crate) deadline: Deadline,
    /// The messages sent to it so far.
    pub(crate) sent_messages: u32,
    /// The bytes leased to it so far.
    pub(crate) leased_bytes: u64,
    /// The id of its in-flight `Deliver`. The pull does not expire before that is applied.
    pub(crate) proposed: Option<u64>,
    /// The number of its batches in the send queue.
    pub(crate) unsent: u32,
    /// Whether a completed check of its group found nothing more for it. An empty response is based on a check, not only on a timeout.
    pub(crate) is_checked: bool,
}

impl Pull {
    /// Whether the pull has reached its minimum or one of its limits.
    pub(crate) fn is_filled(&self) -> bool {
        let enough = self.sent_messages > 0 && self.leased_bytes >= self.min_bytes;
        let full = self.max_bytes != 0 && self.leased_bytes >= self.max_bytes;
        self.sent_messages >= self.max_messages || enough || full
    }

    /// Whether it has no `Deliver` in flight and no messages waiting to be sent.
    pub(super) const fn is_idle(&self) -> bool {
        self.proposed.is_none() && self.unsent == 0
    }

    /// When its wait ends. An empty pull waits longer while its group is being checked.
    fn ends_at(&self) -> MonotonicTime {
        if self.is_checked || self.sent_messages > 0 { self.deadline.at } else { self.deadline.latest() }
    }
}

impl Index {
    fn insert(&mut self, id: u64, pull: &Pull) {
        self.by_member.insert((pull.group, pull.member), id);
        if let Some(number) = pull.proposed {
            self.proposed.insert((pull.group, number), id);
        }
        if !pull.is_checked {
            self.unchecked.insert((pull.group, id));
        }
        if pull.is_idle() && pull.deadline.confirmation != Confirmation::Requested {
            self.deadlines.insert((pull.ends_at(), id));
        }
    }

    fn remove(&mut self, id: u64, pull: &Pull) {
        self.by_member.remove(&(pull.group, pull.member));
        if let Some(number) = pull.proposed {
            self.proposed.remove(&(pull.group, number));
        }
        self.unchecked.remove(&(pull.group, id));
        self.deadlines.remove(&(pull.ends_at(), id));
    }
}

impl Pulls {
    /// Parks a pull and returns its id; `None` if its member already has one.
    pub(crate) fn park(&mut self, pull: Pull, last_id: &mut u64) -> Option<u64> {
        if self.of_member((pull.group, pull.member)).is_some() {
            return None;
        }

        *last_id += 1;
        self.index.insert(*last_id, &pull);
        self.waiting.insert(*last_id, pull);
        Some(*last_id)
    }

    pub(crate) fn get(&self, id: u64) -> Option<&Pull> {
        self.waiting.get(&id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Pull> {
        self.waiting.values()
    }

    pub(crate) fn remove(&mut self, id: u64) -> Option<Pull> {
        let pull = self.waiting.remove(&id)?;
        self.index.remove(id, &pull);
        Some(pull)
    }

    /// Changes a pull if it is parked, and returns the result.
    fn update(&mut self, id: u64, change: impl FnOnce(&mut Pull)) -> Option<Pull> {
        let pull = self.waiting.get_mut(&id)?;
        self.index.remove(id, pull);
        change(pull);
        self.index.insert(id, pull);
        Some(*pull)
    }

    /// Records that a `Deliver` is in flight for a pull, and returns a new id for that command.
    pub(crate) fn propose(&mut self, id: u64, last_id: &mut u64) -> Option<u64> {
        *last_id += 1;
        self.update(id, |pull| pull.proposed = Some(*last_id))?.proposed
    }

    /// Records that a pull's in-flight `Deliver` was applied.
    pub(crate) fn applied(&mut self, id: u64) {
        self.update(id, |pull| pull.proposed = None);
    }

    /// The id and the destination of the pull that the `Deliver` with this id serves.
    pub(crate) fn by_deliver_id(&self, group: GroupId, number: u64) -> Option<(u64, Destination)> {
        let id = *self.index.proposed.get(&(group, number))?;
        self.waiting.get(&id).map(|pull| (id, pull.destination))
    }

    /// Records that the leases of one partition are queued for a pull.
    pub(crate) fn note_leased(&mut self, id: u64, deliver: &DeliverEffect) {
        self.update(id, |pull| {
            pull.unsent += 1;
            pull.leased_bytes += deliver.leases.iter().map(|lease| u64::from(lease.size_bytes)).sum::<u64>();
        });
    }

    /// A member's pull, with its id.
    pub(crate) fn of_member(&self, key: SessionKey) -> Option<(u64, &Pull)> {
        self.index.by_member.get(&key).map(|id| (*id, &self.waiting[id]))
    }

    /// Whether a pull of a group can be given a `Deliver`.
    pub(crate) fn has_idle(&self, group: GroupId) -> bool {
        let mut pulls = self.index.by_member.range((group, MemberId::ZERO)..=(group, MemberId::MAX));
        pulls.any(|(_, id)| self.waiting[id].is_idle())
    }

    /// Whether a pull of a group has a `Deliver` in flight.
    pub(crate) fn has_proposed(&self, group: GroupId) -> bool {
        self.index.proposed.range((group, 0)..=(group, u64::MAX)).next().is_some()
    }

    /// Ends the wait of a connection's pulls. They still get the messages that are available when their group is checked.
    pub(crate) fn end_waits(&mut self, address: Address, now: MonotonicTime) {
        for id in self.matching(|pull| pull.destination.0 == address) {
            self.update(id, |pull| pull.deadline.at = pull.deadline.at.min(now));
        }
    }

    /// The ids of the pulls that satisfy a predicate.
    pub(crate) fn matching(&self, wanted: impl Fn(&Pull) -> bool) -> Vec<u64> {
        self.waiting.iter().filter(|(_, pull)| wanted(pull)).map(|(id, _)| *id).collect()
    }

    /// Marks all pulls of a group as checked.
    pub(crate) fn mark_checked(&mut self, group: GroupId) {
        while let Some(&(_, id)) = self.index.unchecked.range((group, 0)..=(group, u64::MAX)).next() {
            self.set_checked(id, true);
        }
    }

    pub(crate) fn has_unchecked(&self) -> bool {
        !self.index.unchecked.is_empty()
    }

    /// Sets [`Pull::is_checked`], and returns the pull.
    pub(crate) fn set_checked(&mut self, id: u64, is_checked: bool) -> Option<Pull> {
        self.update(id, |pull| pull.is_checked = is_checked)
    }

    /// The idle pulls whose wait is over and that have no read index in flight.
    pub(crate) fn expired(&self, now: MonotonicTime) -> Vec<u64> {
        self.index.deadlines.range(..=(now, u64::MAX)).map(|(_, id)| *id).collect()
    }

    pub(crate) fn next_deadline(&self) -> Option<MonotonicTime> {
        self.index.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Asserts invariant 1.
    pub(super) fn check(&self) {
        let mut expected = Index::default();
        for (id, pull) in &self.waiting {
            expected.insert(*id, pull);
        }
        assert_eq!(self.index, expected, "invariant 1");
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }
}

impl Consumers {
    /// One batch of a pull has left the send queue, and `count` of its messages were sent.
    pub(super) fn pull_sent(&mut self, engine: &mut Engine, pull_id: u64, count: usize) {
        let Some(dispatch) = &mut self.dispatch else { return };
        let updated = dispatch.pulls.update(pull_id, |pull| {
            pull.unsent -= 1;
            pull.sent_messages += u32::try_from(count).expect("at most STEPS_MAX messages");
            if pull.sent_messages == 0 && pull.unsent == 0 {
                pull.leased_bytes = 0;
            }
        });

        if let Some(pull) = updated.filter(Pull::is_idle) {
            // Checks of the group have skipped the pull while its messages were queued.
            self.wake_group(pull.group);
            self.finish_pull_if_done(engine, engine.base.clock.last_turn(), pull_id);
        }
    }

    /// Handles a pull's applied `Deliver`. The pull ends if it is filled or its wait is over; otherwise it stays parked.
    pub(crate) fn pull_delivered(&mut self, engine: &mut Engine, now: Now, pull_id: u64, outcome: &Outcome) {
        self.dispatch_mut().pulls.applied(pull_id);
        let Some(pull) = self.dispatch().pulls.get(pull_id) else { return };
        if let Outcome::Delivered { too_large: Some(size_bytes), .. } = outcome
            && pull.sent_messages == 0
        {
            let text = format!(
                "the next message has {size_bytes} bytes, but max_bytes is {}: raise max_bytes, or set it to 0 for \
                 no limit",
                pull.max_bytes
            );
            return self.fail_pull(engine, pull_id, &Failure::new(ErrorCode::MessageExceedsCredit, text));
        }
        if matches!(outcome, Outcome::Delivered { too_large: Some(_), .. }) {
            // The next message does not fit into the remaining bytes, so waiting longer would gain nothing.
            return self.finish_pull(engine, pull_id);
        }
        self.finish_pull_if_done(engine, now.monotonic, pull_id);
    }

    /// Ends a pull that has had a `Deliver`, if it is idle and either filled or past its wait.
    fn finish_pull_if_done(&mut self, engine: &mut Engine, now: MonotonicTime, pull_id: u64) {
        let Some(id) = self.dispatch().pulls.get(pull_id).filter(|pull| pull.is_idle()).map(|pull| pull.group) else {
            return;
        };
        // A `Deliver` can miss stored messages: it may have lacked their index entries, or run out of steps.
        let may_find_more = self.will_check_again(engine, id) && has_supply(engine, id);
        let pull = self.dispatch_mut().pulls.set_checked(pull_id, !may_find_more).expect("looked up above");
        if pull.is_filled() || pull.ends_at() <= now {
            self.finish_pull(engine, pull_id);
        }
    }

    pub(crate) fn finish_pull(&mut self, engine: &mut Engine, pull_id: u64) {
        let Some(pull) = self.dispatch_mut().pulls.remove(pull_id) else { return };
        let mut count = u16::try_from(pull.sent_messages).expect("max_messages has 16 bits");
        mutant!(PullMiscounted, count += 1);
        self.end_pull(engine, pull.destination, Ok(count));
    }

    /// Ends the pulls whose wait is over.
    pub(crate) fn expire_pulls(&mut self, engine: &mut Engine, now: Now) {
        let Some(dispatch) = &self.dispatch else { return };
        for pull_id in dispatch.pulls.expired(now.monotonic) {
            let Some(&Pull { sent_messages, mut deadline, .. }) = self.dispatch().pulls.get(pull_id) else { continue };
            if sent_messages > 0 || deadline.confirm_empty(engine, PendingQuery::EmptyPull { pull_id }) {
                self.finish_pull(engine, pull_id);
            } else {
                self.dispatch_mut().pulls.update(pull_id, |pull| pull.deadline = deadline);
            }
        }
    }

    /// The read index of an empty pull is confirmed. If a `Deliver` was proposed for it meanwhile, that one ends it.
    pub(crate) fn empty_pull_confirmed(&mut self, engine: &mut Engine, pull_id: u64) {
        self.dispatch_mut().pulls.update(pull_id, |pull| pull.deadline.confirmation = Confirmation::Missing);
        let now = engine.base.clock.last_turn();
        if self.dispatch().pulls.get(pull_id).is_some_and(|pull| pull.is_idle() && pull.ends_at() <= now) {
            self.finish_pull(engine, pull_id);
        }
    }

    /// Ends a pull with an error, if it is still parked.
    pub(crate) fn fail_pull(&mut self, engine: &mut Engine, pull_id: u64, failure: &Failure) {
        if let Some(pull) = self.dispatch_mut().pulls.remove(pull_id) {
            self.end_pull(engine, pull.destination, Err(failure.clone()));
        }
    }
}
