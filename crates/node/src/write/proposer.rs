//! The leader's batches, from the open one to those that wait for their commit, and the requests that wait for space in a batch.

use std::collections::VecDeque;

use mortarmq_calls::Failure;
use mortarmq_shard::Command;
use mortarmq_types::{ClusterTime, ConnectionId, Epoch, MonotonicTime, TopicIncarnation};

use crate::api::config::Now;
use crate::api::refusal::back_pressure;
use crate::api::request::Request;
use crate::links::feeds::FEED_COMMAND_BYTES;
use crate::node::Node;
use crate::write::open_batch::{BATCH_MAX_BYTES, OpenBatch, Waiter, WaiterKind, orphan};

/// Write-path state that only a leader has.
#[derive(Debug, Default)]
pub(crate) struct Proposer {
    pub(super) open: OpenBatch,
    /// Requests that did not fit into the open batch.
    overflow: VecDeque<Parked>,
    overflow_bytes: u64,
    /// Batches that are proposed and not applied yet, oldest first.
    proposed: VecDeque<ProposedBatch>,
    pub(super) last_proposed_at: MonotonicTime,
    /// Whether the next batch is proposed at once, even if it is empty.
    is_forced: bool,
    /// The state as it will be if all proposed batches commit. Only [`super::staged`] uses it.
    #[cfg(feature = "mutants")]
    pub(super) staged: Option<Box<mortarmq_shard::Shard>>,
}

/// A request that waits for space in a batch.
#[derive(Debug)]
pub(crate) struct Parked {
    pub(crate) connection: ConnectionId,
    pub(crate) slot: u64,
    pub(crate) request: Request,
    bytes: u64,
    since: MonotonicTime,
}

#[derive(Debug)]
struct ProposedBatch {
    log_index: u64,
    epoch: Epoch,
    waiters: Vec<Waiter>,
    proposed_at: MonotonicTime,
    /// The downtime that its timestamp declares.
    downtime_ms: u64,
    bytes: u64,
}

impl Proposer {
    pub(crate) const fn batch(&self) -> &OpenBatch {
        &self.open
    }

    /// Has the next batch proposed at once, even if it is empty.
    pub(crate) const fn force_batch(&mut self) {
        self.is_forced = true;
    }

    pub(crate) const fn is_forced(&self) -> bool {
        self.is_forced
    }

    /// Whether a proposed batch is not applied yet.
    pub(crate) fn has_proposed(&self) -> bool {
        !self.proposed.is_empty()
    }

    /// When the oldest unapplied batch was proposed.
    pub(crate) fn oldest_proposed_at(&self) -> Option<MonotonicTime> {
        self.proposed.front().map(|batch| batch.proposed_at)
    }

    /// The downtime that the oldest unapplied batch declares.
    pub(crate) fn undeclared_downtime_ms(&self) -> u64 {
        self.proposed.front().map_or(0, |batch| batch.downtime_ms)
    }

    /// Bytes of all requests that are accepted and not applied yet.
    pub(crate) fn pending_bytes(&self) -> u64 {
        self.overflow_bytes + self.open.len() as u64 + self.proposed.iter().map(|batch| batch.bytes).sum::<u64>()
    }

    pub(super) fn has_overflow(&self) -> bool {
        !self.overflow.is_empty()
    }

    /// Queues a request until a batch has space for it.
    pub(super) fn park(&mut self, since: MonotonicTime, connection: ConnectionId, slot: u64, request: Request) {
        let bytes = (request.held_bytes() + size_of::<Parked>() - size_of::<Request>()) as u64;
        self.overflow_bytes += bytes;
        self.overflow.push_back(Parked { connection, slot, request, bytes, since });
    }

    /// Takes the oldest parked request, if it satisfies a condition.
    pub(super) fn unpark_if(&mut self, condition: impl FnOnce(&mut Parked) -> bool) -> Option<Parked> {
        let parked = self.overflow.pop_front_if(condition)?;
        self.overflow_bytes -= parked.bytes;
        Some(parked)
    }
}

impl Node {
    /// The open batch of this leader.
    pub(crate) fn batch(&self) -> &OpenBatch {
        &self.leader_state().proposer.open
    }

    /// Adds a command to the open batch of this leader.
    pub(crate) fn add_command(&mut self, command: &Command, waiter: WaiterKind) {
        self.proposer_mut().open.add(command, waiter);
    }

    /// Adds commands that share one response to the open batch of this leader.
    pub(crate) fn add_commands(&mut self, commands: &[Command], waiter: WaiterKind) {
        self.proposer_mut().open.add_all(commands, waiter);
    }

    /// Records that the open batch of this leader copies this many of its publishes into a child.
    pub(crate) fn expect_copies(&mut self, child: TopicIncarnation, count: u64) {
        self.proposer_mut().open.expect_copies(child, count);
    }

    /// Whether a batch would enter the log now. Whatever can change this is an input, so nothing has to poll it.
    pub(crate) fn can_propose(&self) -> bool {
        self.is_leader() && !self.writes.journal.is_writing() && self.has_majority() && self.log_has_capacity(0)
    }

    /// Whether the log has space for this leader's open batch and `extra_bytes` more. Background tasks dequeue what they add
    /// to a batch, so there must be space for all of that beforehand.
    pub(crate) fn log_has_capacity(&self, extra_bytes: usize) -> bool {
        self.replica.takes_proposal(self.batch().len().max(BATCH_MAX_BYTES) + TASKS_BYTES + extra_bytes)
    }

    /// The next time at which the state needs a batch. A deadline that a proposed batch already covers needs no second one.
    pub(crate) fn next_due(&self) -> Option<ClusterTime> {
        let (leader, due) = (self.leading.as_ref()?, self.shard.state().next_due()?);
        (!leader.proposer.has_proposed() || due > self.clock.last_timestamp()).then_some(due)
    }

    /// Whether the wall clock has jumped ahead since the last timestamp. Unless a batch records that, delays would count the jump
    /// as part of the next outage.
    fn has_wall_jumped(&self, now: Now, time: ClusterTime) -> bool {
        let state = self.shard.state();
        let ahead_ms = now.wall.get().saturating_sub(state.wall.get()).saturating_sub(time.since_ms(state.time));
        ahead_ms >= mortarmq_shard::State::MISSED_MIN_MS
            && state.defaults().apply_version >= 2
            && !self.leader_state().proposer.has_proposed()
    }

    /// Proposes the open batch if the journal is idle and there is a reason to. Returns whether it did.
    pub(crate) fn close_batch(&mut self, now: Now) -> bool {
        let is_throttled = self.throttled_until().is_some_and(|until| now.monotonic < until);
        if !self.can_propose() || is_throttled || (self.writes.lingers && self.awaited_producers() > 0) {
            return false;
        }
        let is_transferring = self.is_transferring();
        if is_transferring {
            // If the transfer fails, this leader must still deliver the batch's messages.
            self.wake_batch_paths();
        } else {
            self.add_leader_commands(now);
        }
        let time = self.clock.time(now.monotonic);
        let is_due = self.leader_state().proposer.is_forced
            || self.next_due().is_some_and(|due| due <= time)
            || self.has_wall_jumped(now, time);
        if self.batch().is_empty() && (!is_due || is_transferring) {
            return false;
        }
        assert!(!self.clock.has_stalled(now.monotonic), "clock invariant 2: a stall before {now:?} is not declared");
        let timestamp = self.clock.timestamp(now);
        let proposer = self.proposer_mut();
        (proposer.is_forced, proposer.last_proposed_at) = (false, now.monotonic);
        let bytes = proposer.open.len() as u64;
        let (data, waiters) = proposer.open.close(timestamp);
        #[cfg(feature = "mutants")]
        if mortarmq_types::Mutant::DedupBeforeCommit.is_on() {
            self.stage(&data);
        }
        match self.replica.propose(data) {
            Ok(proposed) => {
                let (log_index, epoch) = (proposed.log_index, proposed.epoch);
                let (proposed_at, downtime_ms) = (now.monotonic, timestamp.gap_ms);
                let batch = ProposedBatch { log_index, epoch, waiters, proposed_at, downtime_ms, bytes };
                self.proposer_mut().proposed.push_back(batch);
            }
            // `can_propose` has ruled out a full log.
            Err(_) => self.refuse_waiters(waiters),
        }
        self.admit_overflow(now);
        true
    }

    /// Takes the waiters of a committed entry. Batches that another leader's entries replaced are reported as `unknown`.
    pub(super) fn take_waiters(&mut self, log_index: u64, epoch: Epoch) -> Vec<Waiter> {
        while let Some(leader) = &mut self.leading
            && let Some(batch) = leader.proposer.proposed.pop_front_if(|batch| batch.log_index <= log_index)
        {
            if (batch.log_index, batch.epoch) == (log_index, epoch) {
                return batch.waiters;
            }
            self.forget_waiters(batch.waiters);
        }
        Vec::new()
    }

    /// Times out requests. Those in a proposed or the open batch may still commit, so their outcome is `unknown`. Parked ones are
    /// refused: nothing of them was stored.
    pub(crate) fn time_out_requests(&mut self, now: Now) {
        let Some(leader) = &mut self.leading else { return };
        let timeout_ms = self.config.publish_timeout_ms;
        let is_overdue = |since: MonotonicTime| now.monotonic.since_ms(since) >= timeout_ms;
        let batches = leader.proposer.proposed.iter_mut().filter(|batch| is_overdue(batch.proposed_at));
        let mut overdue: Vec<_> = batches.map(|batch| orphan(&mut batch.waiters)).collect();
        overdue.extend(leader.proposer.open.take_overdue(now.monotonic, timeout_ms));
        for waiters in overdue {
            self.forget_waiters(waiters);
        }
        while let Some(parked) = self.proposer_mut().unpark_if(|parked| is_overdue(parked.since)) {
            let publish = if let Request::Publish(run) = &parked.request { Some(run.count) } else { None };
            let for_space = publish.and_then(|_| self.refusal_for_space());
            let failure = for_space
                .unwrap_or_else(|| back_pressure("the journal is not accepting writes; nothing was stored: retry"));
            self.respond_all(parked.connection, parked.slot, publish.map_or(1, u64::from), &failure);
        }
    }

    /// Responds to every write when leadership ends: `unknown` if it was proposed, otherwise a refusal. After a transfer, parked
    /// requests go to the next leader instead.
    pub(crate) fn abandon_writes(&mut self, now: Now, failure: &Failure) {
        while let Some(batch) = self.proposer_mut().proposed.pop_front() {
            self.forget_waiters(batch.waiters);
        }
        let waiters = self.proposer_mut().open.abandon();
        self.refuse_waiters(waiters);
        while let Some(parked) = self.proposer_mut().unpark_if(|_| true) {
            let Some(parked) = self.forward_to_transferee(now, parked) else { continue };
            self.respond_all(parked.connection, parked.slot, parked.request.reply_slots(), failure);
        }
    }

    pub(super) fn proposer_mut(&mut self) -> &mut Proposer {
        &mut self.leader_state_mut().proposer
    }
}

/// How far background tasks can grow a full batch: the last command of each task, those of dead letters, and feeds.
const TASKS_BYTES: usize = (1 << 20) + FEED_COMMAND_BYTES;
