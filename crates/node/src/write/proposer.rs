//! The leader's batches, from the open one to those that wait for their commit, and the requests that wait for space in a batch.

use std::collections::{BTreeMap, VecDeque};

use mortarmq_calls::Request;
use mortarmq_shard::{Rule, State};
use mortarmq_types::{ClusterTime, Epoch, MemberId, MonotonicTime};

use crate::api::address::{Address, ReplySlot};
use crate::api::config::Now;
use crate::base::Base;
use crate::write::deletions::HeldDeletion;
use crate::write::open_batch::{BATCH_MAX_BYTES, OpenBatch, orphan};
use crate::write::waiter::Waiter;

/// Write-path state that only a leader has.
#[derive(Debug, Default)]
pub(crate) struct Proposer {
    pub(crate) open: OpenBatch,
    /// Requests that did not fit into the open batch.
    overflow: VecDeque<Parked>,
    overflow_bytes: u64,
    pub(super) deletions: Vec<HeldDeletion>,
    /// For each member that is being resumed, the number of those waiters.
    pub(super) resumes: BTreeMap<MemberId, u32>,
    /// Batches that are proposed and not applied yet, oldest first.
    proposed: VecDeque<ProposedBatch>,
    last_proposed_at: MonotonicTime,
    /// Whether the next batch is proposed at once, even if it is empty.
    is_forced: bool,
    /// The state as it will be if all proposed batches commit. Only [`super::staged`] uses it.
    #[cfg(feature = "mutants")]
    pub(super) staged: Option<Box<mortarmq_shard::Shard>>,
}

/// A request that waits for space in a batch.
#[derive(Debug)]
pub(crate) struct Parked {
    pub(crate) to: ReplySlot,
    pub(crate) request: Request,
    bytes: u64,
    pub(crate) since: MonotonicTime,
}

#[derive(Debug)]
pub(crate) struct ProposedBatch {
    pub(crate) log_index: u64,
    pub(crate) epoch: Epoch,
    pub(crate) waiters: Vec<Waiter>,
    proposed_at: MonotonicTime,
    /// The downtime that its timestamp declares.
    downtime_ms: u64,
    bytes: u64,
}

impl Proposer {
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
    pub(crate) fn park(&mut self, since: MonotonicTime, to: ReplySlot, request: Request) {
        let bytes = (request.held_bytes() + size_of::<Parked>() - size_of::<Request>()) as u64;
        self.overflow_bytes += bytes;
        self.overflow.push_back(Parked { to, request, bytes, since });
    }

    /// Queues the rest of a request whose beginning has filled the open batch.
    pub(crate) fn park_first(&mut self, since: MonotonicTime, to: ReplySlot, request: Request) {
        self.park(since, to, request);
        self.overflow.rotate_right(1);
    }

    /// Takes the oldest parked request, if it satisfies a condition.
    pub(crate) fn unpark_if(&mut self, condition: impl FnOnce(&mut Parked) -> bool) -> Option<Parked> {
        let parked = self.overflow.pop_front_if(condition)?;
        self.overflow_bytes -= parked.bytes;
        Some(parked)
    }

    /// Drops the parked requests of a stream that was cut.
    pub(crate) fn forget_parked(&mut self, address: Address) {
        self.overflow.retain(|parked| parked.to.address != address);
        self.overflow_bytes = self.overflow.iter().map(|parked| parked.bytes).sum();
    }

    /// Whether a new request must be parked.
    pub(crate) fn is_full(&self) -> bool {
        self.has_overflow() || self.open.is_full()
    }

    /// Whether the open batch gains from waiting for more publishes.
    pub(crate) fn may_linger(&self) -> bool {
        self.open.len() < LINGER_MAX_BYTES && !self.open.has_others() && !self.has_overflow() && !self.is_forced
    }

    /// Write throttling: the time before which the open batch is not proposed, unless the segment writer catches up.
    ///
    /// A producer has a bounded number of requests in flight, so this slows it before the backlog reaches the limit at which
    /// publishes are refused. The delay is bounded, because acks share the batch and must commit even if the writer has stalled.
    pub(crate) fn throttled_until(&self, base: &Base) -> Option<MonotonicTime> {
        let is_lagging = base.segments.unwritten_bytes() > base.config.unwritten_bytes_max / 2;
        let delay_ms = (self.open.len().min(BATCH_MAX_BYTES) / THROTTLED_BYTES_PER_MS) as u64;
        let applies = is_lagging && delay_ms > 0 && self.open.publishes() > 0;
        applies.then(|| self.last_proposed_at.after_ms(delay_ms))
    }

    /// The next time at which the state needs a batch. A deadline that a proposed batch already covers needs no second one.
    pub(crate) fn next_due(&self, base: &Base) -> Option<ClusterTime> {
        base.state().next_due().filter(|due| !self.has_proposed() || *due > base.clock.last_timestamp())
    }

    /// Whether a batch is needed even if it is empty.
    pub(crate) fn is_due(&self, base: &Base, now: Now) -> bool {
        let state = base.state();
        let time = base.clock.time(now.monotonic);

        // Unless a batch records a jump of the wall clock, delays would count it as part of the next outage.
        let ahead_ms = now.wall.get().saturating_sub(state.wall.get()).saturating_sub(time.since_ms(state.time));
        let has_jumped =
            ahead_ms >= State::MISSED_MIN_MS && state.has(Rule::DelaysCountOutages) && !self.has_proposed();

        self.is_forced || has_jumped || self.next_due(base).is_some_and(|due| due <= time)
    }

    /// Closes and proposes the open batch. If the replica no longer leads, returns the batch's waiters.
    pub(crate) fn propose(&mut self, base: &mut Base, now: Now) -> Result<(), Vec<Waiter>> {
        assert!(!base.clock.has_stalled(now.monotonic), "clock invariant 2: a stall before {now:?} is not declared");
        let timestamp = base.clock.timestamp(now);
        self.is_forced = false;
        self.last_proposed_at = now.monotonic;

        let bytes = self.open.len() as u64;
        let (data, waiters) = self.open.close(timestamp);
        #[cfg(feature = "mutants")]
        mortarmq_types::mutant!(DedupBeforeCommit, self.stage(base, &data));

        let Ok(proposed) = base.replica.propose(data) else { return Err(waiters) };
        self.proposed.push_back(ProposedBatch {
            log_index: proposed.log_index,
            epoch: proposed.epoch,
            waiters,
            proposed_at: now.monotonic,
            downtime_ms: timestamp.gap_ms,
            bytes,
        });
        Ok(())
    }

    /// Takes the oldest proposed batch, unless it is after this log index.
    pub(crate) fn pop_proposed(&mut self, log_index: u64) -> Option<ProposedBatch> {
        self.proposed.pop_front_if(|batch| batch.log_index <= log_index)
    }

    /// Takes the waiters that have timed out. Their commands stay in their batches.
    pub(crate) fn take_overdue(&mut self, now: MonotonicTime, timeout_ms: u64) -> Vec<Waiter> {
        let batches = self.proposed.iter_mut().filter(|batch| now.since_ms(batch.proposed_at) >= timeout_ms);
        batches
            .map(|batch| orphan(&mut batch.waiters))
            .chain(self.open.take_overdue(now, timeout_ms))
            .flatten()
            .collect()
    }
}

/// How far feeds can grow a batch, apart from the last command. They are added even to a full batch, or links would never be fed
/// under full load.
pub(crate) const FEED_COMMAND_BYTES: usize = 256 << 10;
/// The same for evictions.
pub(crate) const EVICT_COMMAND_BYTES: usize = 256 << 10;
/// About 16 MB/s, which is less than a working disk writes. A full batch waits for 256 ms at most.
const THROTTLED_BYTES_PER_MS: usize = 16 << 10;
/// A batch of this size does not linger: writing its bytes costs more than the fixed cost that further publishes would share.
const LINGER_MAX_BYTES: usize = 128 << 10;
