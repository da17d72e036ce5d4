//! Jobs: the status of one message, and canceling or rescheduling it in one group.
//!
//! All groups share a partition's schedule, so a group cannot change it. The group *withdraws* a delayed message instead, and from
//! then on treats it as if it were not scheduled. A new due time is a *deferral* (`deferrals`).
//!
//! # Invariants
//! 1. A message with a deferral is unsettled. It was offered, or is at or above the position.
//! 2. The pending deferrals are exactly those with a timer. An offered message has one exactly if it is [`State::Deferred`].
//! 3. A deferred entry is exempt, and an exempt message has an entry. Both are counted.
//! 4. A withdrawn message is in the partition's schedule, after the due position.

pub(crate) mod begun;
mod deferrals;

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

use mortarmq_types::{DeliveryId, Mutant, Seq, TopicTime, mutant};

use crate::admin::drop_reason::DropReason;
use crate::admin::redrive::Refused;
use crate::collections::chunked::ChunkedMap;
use crate::collections::marks::MarkLimit;
use crate::entry::{Entry, Lease, LeaseMode, State};
use crate::group_partition::GroupPartition;
use crate::message_index::{DuePosition, MessageIndex};
use crate::rules::{GroupRules, Now};

pub(crate) use deferrals::Deferral;
pub use deferrals::{Delay, Phase};

/// The status of one message in one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobStatus {
    pub state: JobState,
    /// When a delayed or retrying message is due, in cluster time.
    pub due: Option<TopicTime>,
    /// The attempts that have failed, plus the one in progress. 0 once the message is settled.
    pub attempts: u32,
    /// When the message's TTL ends, if it has one and that is known without reading the index.
    pub expires_at: Option<TopicTime>,
}

/// The state of one message in one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobState {
    /// The message is due. It may still wait for its key, the backlog or a limit.
    Ready,
    /// The message was published with a delay, rescheduled or postponed, and is not due yet.
    Delayed,
    /// The message is in backoff, was nacked with a delay, or is hidden.
    Retrying,
    /// A consumer holds the message.
    Leased,
    /// The message was canceled while a consumer held it, and that lease has not ended yet.
    Canceled,
    /// The message's record cannot be read (failure rule 3).
    Unreadable,
    /// The message was acked, dead-lettered or dropped. The ledger says which.
    Settled,
}

impl JobState {
    /// Whether the message will not be delivered again, unless an operator brings it back.
    #[must_use]
    pub const fn has_ended(self) -> bool {
        matches!(self, Self::Canceled | Self::Settled)
    }
}

/// A group's changes to single messages of a partition. It is allocated with the first change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Jobs {
    pub(crate) deferrals: ChunkedMap<Seq, Deferral>,
    /// The pending deferrals, in due order.
    pub(crate) timers: ChunkedMap<DuePosition, ()>,
    /// The places in the partition's schedule that no longer apply to this group.
    pub(crate) withdrawn: ChunkedMap<DuePosition, ()>,
    /// The ids of the latest changes, oldest first.
    pub(crate) requests: VecDeque<u64>,
    pub(crate) exempt_entries: u64,
    pub(crate) deferred_entries: u64,
}

impl GroupPartition {
    /// The status of a message that was published.
    #[must_use]
    pub fn job(&self, seq: Seq, index: &dyn MessageIndex, now: Now) -> JobStatus {
        let scheduled = index.due_of(seq);
        if !self.owes(seq, scheduled) || self.is_purged(seq) {
            return JobStatus { state: JobState::Settled, due: None, attempts: 0, expires_at: None };
        }

        let entry = self.entries.get(seq);
        let (state, due) = match entry.map(|entry| entry.state) {
            Some(State::Leased(lease)) if lease.is_canceled() => (JobState::Canceled, None),
            Some(State::Leased(_)) => (JobState::Leased, None),
            Some(State::Held) => (JobState::Unreadable, None),
            Some(State::Scheduled { due }) => (JobState::Retrying, Some(due)),
            Some(State::Waiting { .. } | State::Deferred { .. }) | None => {
                match self.delayed_until(seq, scheduled, now) {
                    Some(due) => (JobState::Delayed, Some(now.cluster.after_ms(due.since_ms(now.delay)))),
                    None => (JobState::Ready, None),
                }
            }
        };

        let attempts = entry.map_or(0, |entry| entry.attempt.get() - u32::from(entry.lease().is_none()));
        let expires_at_ms = match entry {
            Some(entry) => entry.expiry_ms(),
            None if self.has_begun_in_backlog(seq) => 0,
            None => index.scheduled_fact(seq).or_else(|| index.fact(seq)).map_or(0, |fact| fact.expires_at_ms),
        };
        let expires_at = (expires_at_ms != 0).then_some(TopicTime::new(expires_at_ms));
        JobStatus { state, due, attempts, expires_at }
    }

    /// The first message from `from` on that is offered and unsettled, or has a new due time.
    #[must_use]
    pub fn next_tracked(&self, from: Seq) -> Option<Seq> {
        let deferred = self.jobs.as_ref().and_then(|jobs| Some(*jobs.deferrals.range(from..).next()?.0));
        self.first_passed(from..Seq::MAX).into_iter().chain(deferred).min()
    }

    /// The first entry from `from` on that is due and not leased. The search passes over retries in backoff.
    #[must_use]
    pub fn next_waiting(&self, from: Seq) -> Option<Seq> {
        self.entries.first_waiting(from)
    }

    /// The first packed message from `from` on.
    #[must_use]
    pub fn next_packed(&self, from: Seq) -> Option<Seq> {
        self.packed.first(from..Seq::MAX)
    }

    /// The first sequence from `from` on that the position has yet to reach, and will not skip as settled.
    #[must_use]
    pub fn next_in_backlog(&self, from: Seq) -> Seq {
        let seq = self.position.max(from);
        self.settled_ahead.range_of(seq).map_or(seq, |settled| settled.end)
    }

    /// The first message from `from` on that has an entry, as every leased or retrying one does. A fair group's backlog is packed.
    #[must_use]
    pub fn next_unpacked(&self, from: Seq) -> Option<Seq> {
        self.entries.first(from..Seq::MAX)
    }

    /// The delay time until which an unsettled message is [delayed](JobState::Delayed). `scheduled` is its due time in the
    /// partition's schedule.
    #[must_use]
    pub fn delayed_until(&self, seq: Seq, scheduled: Option<TopicTime>, now: Now) -> Option<TopicTime> {
        if self.deferral(seq).is_some() {
            return self.deferred_until(seq);
        }
        scheduled.filter(|due| *due > now.delay && !self.is_passed(seq))
    }

    /// Drops a published message that is not leased, and unblocks its key. Returns its last delivery, or 0 if none.
    ///
    /// # Errors
    /// If the message is leased or settled, a reposition is in progress, or the group is at [`crate::MARKS_MAX`]; nothing changes.
    /// # Source
    /// P4, P9.
    pub fn cancel(&mut self, seq: Seq, index: &dyn MessageIndex, now: Now) -> Result<DeliveryId, Refused> {
        self.check_change(seq, index, now)?;
        if seq >= self.position && !self.is_passed(seq) && !self.settled_ahead.has_room(seq, MarkLimit::Marks) {
            return Err(Refused::Full);
        }
        mutant!(CanceledDelivered, return Ok(DeliveryId::ZERO));

        // Only the snapshot layout with jobs has a counter for this reason.
        self.jobs.get_or_insert_default();
        self.dropped_by[usize::from(DropReason::Canceled.number())] += 1;

        Ok(self.remove_job(seq, index))
    }

    /// Cancels a message if it is leased, and returns whether it was. It is dropped when its lease ends.
    ///
    /// # Source
    /// P4, P6.
    pub fn cancel_leased(&mut self, seq: Seq) -> bool {
        self.cancel_lease(seq, LeaseMode::Canceled)
    }

    /// Lets a message finish its run if it is leased, and returns whether it was. It is dropped unless that run acks or
    /// dead-letters it.
    ///
    /// # Source
    /// P4, P6.
    pub fn cancel_after_run(&mut self, seq: Seq) -> bool {
        self.cancel_lease(seq, LeaseMode::CanceledAfterRun)
    }

    /// Whether a message is leased, and [will not run again](Self::cancel_after_run).
    #[must_use]
    pub fn is_canceled_after_run(&self, seq: Seq) -> bool {
        self.entries.lease(seq).is_some_and(|lease| lease.mode == LeaseMode::CanceledAfterRun)
    }

    /// The number of messages that are [canceled](JobState::Canceled), and whose leases have not ended yet.
    #[must_use]
    pub fn canceled_leases(&self) -> u64 {
        // A cancel allocates `jobs`, so most groups need no search.
        if self.jobs.is_none() { 0 } else { self.leases().filter(|(_, lease)| lease.is_canceled()).count() as u64 }
    }

    fn cancel_lease(&mut self, seq: Seq, mode: LeaseMode) -> bool {
        let lease = self.entries.lease(seq).filter(|lease| !lease.is_canceled() && !self.is_repositioning());
        let Some(lease) = lease else { return false };
        if lease.is_repeatable() {
            self.end_repeats(self.granted(&lease).member);
        }

        // Only the snapshot layout with jobs has a counter for this reason.
        self.jobs.get_or_insert_default();
        self.entry_mut(seq).state = State::Leased(Lease { mode, ..lease });
        true
    }

    /// Removes an unsettled message that is not leased. Returns its last delivery, or 0. The caller counts it.
    pub(crate) fn remove_job(&mut self, seq: Seq, index: &dyn MessageIndex) -> DeliveryId {
        if self.withdraw(seq, index) {
            self.forget_settled(seq);
            return DeliveryId::ZERO;
        }
        self.remove_single(seq)
    }

    /// Makes a published message that is not leased due after a delay. A delay of 0 also ends a backoff or a requeue.
    ///
    /// # Errors
    /// If the message is leased or settled, a reposition is in progress, or the group may defer no more messages; nothing changes.
    /// # Source
    /// P4, P8.
    pub fn reschedule(
        &mut self,
        seq: Seq,
        delay: Delay,
        rules: &GroupRules,
        index: &dyn MessageIndex,
        now: Now,
    ) -> Result<(), Refused> {
        let is_delayed = self.check_change(seq, index, now)? == JobState::Delayed;
        if delay.ms == 0 && !is_delayed {
            self.end_backoff(seq);
            return Ok(());
        }
        if !self.may_defer(seq, delay) {
            return Err(Refused::Full);
        }

        self.defer_until(DuePosition { due: now.delay.after_ms(delay.ms), seq }, is_delayed, rules, index, now);
        Ok(())
    }

    /// Gives a message that is not leased a due time of its own. `is_delayed` says whether it is [delayed](JobState::Delayed) so far.
    fn defer_until(
        &mut self,
        at: DuePosition,
        is_delayed: bool,
        rules: &GroupRules,
        index: &dyn MessageIndex,
        now: Now,
    ) {
        let DuePosition { due, seq } = at;
        if self.withdraw(seq, index) {
            let fact = index.scheduled_fact(seq).expect("a skipped message is scheduled");
            self.entries.insert(seq, Entry::new(fact, TopicTime::ZERO));
            self.defer_outside_key(seq, due);
        } else if self.is_passed(seq) {
            self.unpack(seq);
            self.defer(seq, due);
        } else {
            let joins_late = is_delayed && self.joins_late(seq);
            self.set_deferral(seq, Phase::Pending { due, joins_late }, false);
        }

        if due <= now.delay {
            self.end_deferral(at, &GroupRules { queue_end: None, ..*rules }, now);
        }
    }

    /// Whether a change with this id was applied recently.
    #[must_use]
    pub fn remembers_request(&self, id: u64) -> bool {
        self.jobs.as_ref().is_some_and(|jobs| jobs.requests.contains(&id))
    }

    /// Remembers the id of a change, unless it is 0.
    pub fn remember_request(&mut self, id: u64) {
        if id == 0 {
            return;
        }

        let requests = &mut self.jobs_mut().requests;
        if requests.len() == REQUESTS_MAX {
            requests.pop_front();
        }
        if Mutant::JobRequestsForgotten.is_on() && requests.len() == REQUESTS_MAX / 2 {
            requests.pop_front();
        }
        requests.push_back(id);
    }

    /// Whether the group has canceled or rescheduled this message of the partition's schedule.
    #[must_use]
    pub fn has_withdrawn(&self, at: DuePosition) -> bool {
        self.jobs.as_ref().is_some_and(|jobs| jobs.withdrawn.contains_key(&at))
    }

    /// The number of withdrawn messages after a place in the schedule.
    #[must_use]
    pub fn withdrawn_after(&self, after: DuePosition) -> u64 {
        self.jobs.as_ref().map_or(0, |jobs| jobs.withdrawn.count_above(after) as u64)
    }

    /// The withdrawn messages after a position in the schedule.
    pub fn withdrawn_from(&self, after: DuePosition) -> impl Iterator<Item = DuePosition> {
        let later = (Bound::Excluded(after), Bound::Unbounded);
        self.jobs.iter().flat_map(move |jobs| jobs.withdrawn.range(later)).map(|(at, ())| *at)
    }

    /// The number of withdrawn messages beyond `after` that a replay will defer to their original due time once it reaches them.
    #[must_use]
    pub fn withdrawn_to_replay(&self, after: DuePosition) -> u64 {
        let Some(jobs) = &self.jobs else { return 0 };
        if self.position == self.replay_end {
            return 0;
        }

        let is_replayed = |seq| self.owes(seq, None) && !self.is_passed(seq) && self.deferral(seq).is_none();
        jobs.withdrawn.keys().filter(|at| **at > after && is_replayed(at.seq)).count() as u64
    }

    /// Forgets a message that leaves the schedule, and returns whether it was withdrawn.
    pub fn forget_withdrawn(&mut self, at: DuePosition) -> bool {
        self.has_withdrawn(at) && self.jobs_mut().withdrawn.remove(&at).is_some()
    }

    /// Whether a message's place in the schedule still decides, or has decided, when this group receives it.
    #[must_use]
    pub fn follows_schedule(&self, at: DuePosition) -> bool {
        let is_replayed = || self.owes(at.seq, None) && self.deferral(at.seq).is_none();
        at.seq >= self.due_start && (!self.has_withdrawn(at) || is_replayed())
    }

    /// The state entries that changes to single messages use, weighted by their size.
    pub(crate) fn job_entries(&self) -> u64 {
        let Some(jobs) = &self.jobs else { return 0 };
        (jobs.deferrals.len() + jobs.withdrawn.len() / 4 + jobs.requests.len() / 8) as u64 - jobs.exempt_entries
    }

    fn jobs_mut(&mut self) -> &mut Jobs {
        Arc::make_mut(self.jobs.get_or_insert_default())
    }

    /// The state of a message that can be changed.
    fn check_change(&self, seq: Seq, index: &dyn MessageIndex, now: Now) -> Result<JobState, Refused> {
        match self.job(seq, index, now).state {
            _ if self.is_repositioning() => Err(Refused::Repositioning),
            JobState::Leased => Err(Refused::Leased),
            JobState::Canceled | JobState::Settled => Err(Refused::Settled),
            state @ (JobState::Ready | JobState::Delayed | JobState::Retrying | JobState::Unreadable) => Ok(state),
        }
    }

    /// Withdraws a message, if it is delayed. Returns whether the position had skipped it: the caller must then account for it.
    fn withdraw(&mut self, seq: Seq, index: &dyn MessageIndex) -> bool {
        let Some(due) = index.due_of(seq).filter(|due| self.is_delayed(*due, seq)) else { return false };
        self.jobs_mut().withdrawn.insert(DuePosition { due, seq }, ());

        let was_skipped = seq < self.position;
        self.delayed -= u64::from(was_skipped);
        was_skipped
    }

    /// Returns a message that has been delivered before to its place by sequence.
    fn end_backoff(&mut self, seq: Seq) {
        if self.entries.get(seq).is_some_and(|entry| entry.previous != DeliveryId::ZERO) {
            self.unindex(seq);
            self.entries.set_state(seq, State::Waiting { fell_due: TopicTime::ZERO, requeued: None });
            self.wait(seq);
        }
    }
}

/// The request ids that a group remembers per partition (8 KiB). They need to cover only the requests that a failover interrupts.
pub(crate) const REQUESTS_MAX: usize = 1024;
