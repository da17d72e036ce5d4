//! Closes the leader's open batch, and fails the requests whose batches do not commit.

use mortarmq_calls::refusal::{back_pressure, unknown};
use mortarmq_calls::{Failure, Request};
use mortarmq_types::{Epoch, MonotonicTime, Mutant};
use mortarmq_wire::{ErrorCode, Outcome};

use crate::api::config::Now;
use crate::node::Node;
use crate::write::proposer::Parked;
use crate::write::waiter::{Waiter, WaiterKind};

impl Node {
    /// The driver starts or stops letting the open batch linger for more publishes.
    ///
    /// # Source
    /// docs/internals/storage.md.
    pub const fn handle_linger(&mut self, lingers: bool) {
        self.engine.writes.lingers = lingers;
    }

    /// The number of connections that a lingering batch still expects a publish from; 0 if it should close at once.
    pub fn awaited_producers(&self) -> u64 {
        let missing = self.engine.connections.awaited_producers();
        if missing == 0 || !self.is_leader() {
            return missing;
        }
        let may_linger =
            self.engine.writes.proposer().may_linger() && !self.consumers.has_waiting_consumer(&self.engine);
        if may_linger { missing } else { 0 }
    }

    /// Whether any accepted request is not proposed yet.
    pub fn is_collecting(&self) -> bool {
        self.engine.writes.is_collecting()
    }

    /// The time before which this leader does not propose its open batch. A transfer is never delayed.
    pub(super) fn throttled_until(&self) -> Option<MonotonicTime> {
        if self.cluster.transfers.is_transferring() {
            None
        } else {
            self.engine.writes.proposer().throttled_until(&self.engine.base)
        }
    }

    /// Proposes a large batch before the one that was just written is applied, so that a driver can write the former while it
    /// applies the latter. A cluster needs no such step, because its leader proposes while it waits for the followers.
    pub(super) fn close_batch_early(&mut self, now: Now) {
        // A membership change needs an idle journal, which a steady load would never leave.
        if self.has_peers() || self.cluster.membership.has_pending_change() || !self.is_leader() || !self.is_ready() {
            return;
        }

        let is_large = self.engine.writes.batch().len() >= self.engine.base.config.overlap_bytes;
        if is_large && !self.consumers.depend_on_last_batch() {
            self.handle_linger(false);
            self.close_batch(now);
        }
    }

    /// Whether polling the outputs would apply committed entries.
    pub fn has_unapplied_entries(&self) -> bool {
        let replica = &self.engine.base.replica;
        replica.committed_log_index() > replica.applied_log_index()
    }

    /// Proposes the open batch if the journal is idle and there is a reason to. Returns whether it did.
    pub(super) fn close_batch(&mut self, now: Now) -> bool {
        if !self.engine.writes.can_propose(&self.engine.base)
            || self.throttled_until().is_some_and(|until| now.monotonic < until)
            || (self.engine.writes.lingers && self.awaited_producers() > 0)
        {
            return false;
        }

        let is_transferring = self.cluster.transfers.is_transferring();
        if is_transferring {
            // If the transfer fails, this leader must still deliver the batch's messages.
            self.consumers.wake_batch_groups(&self.engine);
            self.engine.writes.release_deletions(self.engine.base.state(), MonotonicTime::MAX);
        } else {
            self.add_leader_commands(now);
        }

        let proposer = self.engine.writes.proposer_mut();
        if proposer.open.is_empty() && (is_transferring || !proposer.is_due(&self.engine.base, now)) {
            return false;
        }
        if let Err(waiters) = proposer.propose(&mut self.engine.base, now) {
            self.refuse_waiters(waiters);
        }
        self.outgoing_moves.batch_proposed(&mut self.engine);
        self.admit_overflow(now);
        true
    }

    /// Takes the waiters of a committed entry. Batches that another leader's entries replaced are reported as `unknown`.
    pub(super) fn take_waiters(&mut self, log_index: u64, epoch: Epoch) -> Vec<Waiter> {
        while self.is_leader()
            && let Some(batch) = self.engine.writes.proposer_mut().pop_proposed(log_index)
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
        if !self.is_leader() {
            return;
        }

        let timeout_ms = self.engine.base.config.publish_timeout_ms;
        let overdue = self.engine.writes.proposer_mut().take_overdue(now.monotonic, timeout_ms);
        self.forget_waiters(overdue);

        let is_overdue = |parked: &mut Parked| now.monotonic.since_ms(parked.since) >= timeout_ms;
        while let Some(Parked { to, request, .. }) = self.engine.writes.proposer_mut().unpark_if(is_overdue) {
            let failure = match request {
                Request::Publish(_) if let Some(failure) = self.engine.base.refusal_for_space() => failure,
                _ => back_pressure("the journal is not accepting writes; nothing was stored: retry"),
            };
            self.engine.respond_all(to, request.reply_slots(), &failure);
        }
    }

    /// Responds to every write when leadership ends: `unknown` if it was proposed, otherwise a refusal.
    pub(crate) fn abandon_writes(&mut self, failure: &Failure) {
        while let Some(batch) = self.engine.writes.proposer_mut().pop_proposed(u64::MAX) {
            self.forget_waiters(batch.waiters);
        }
        self.engine.writes.release_deletions(self.engine.base.state(), MonotonicTime::MAX);
        let waiters = self.engine.writes.proposer_mut().open.abandon();
        self.refuse_waiters(waiters);
        while let Some(parked) = self.engine.writes.proposer_mut().unpark_if(|_| true) {
            self.engine.respond_all(parked.to, parked.request.reply_slots(), failure);
        }
    }

    /// Refuses the waiters of a batch that could not be proposed: nothing was stored.
    fn refuse_waiters(&mut self, waiters: Vec<Waiter>) {
        let failure =
            Failure::new(ErrorCode::ReadOnlyDegraded, "this node is not the leader; nothing was stored: retry");
        self.fail_waiters(waiters, &failure);
    }

    /// Responds `unknown` to the waiters of a proposed batch whose result this node cannot report (failure rule 6).
    fn forget_waiters(&mut self, waiters: Vec<Waiter>) {
        let text =
            "the result is unknown; a retry with the same sequence number or idempotency key is stored at most once";
        let mut failure = unknown(ErrorCode::QuorumLost, text);
        if Mutant::TimeoutRefused.is_on() {
            failure.outcome = Outcome::Refused;
        }
        self.fail_waiters(waiters, &failure);
    }

    fn fail_waiters(&mut self, waiters: Vec<Waiter>, failure: &Failure) {
        for waiter in waiters {
            self.engine.writes.end_wait(&waiter.kind);
            match waiter.kind {
                WaiterKind::Nobody => {}
                WaiterKind::Connection(to)
                | WaiterKind::Join { to, .. }
                | WaiterKind::Member { to, .. }
                | WaiterKind::Resume { to, .. } => {
                    self.engine.respond_all(to, u64::from(waiter.commands), failure);
                }
                WaiterKind::Admin { query } | WaiterKind::Change { query, .. } => {
                    let text = "the change may or may not have been applied: check before you retry";
                    let message = if failure.outcome == Outcome::Unknown { text } else { &failure.message };
                    self.engine.base.reply(query, Err(Failure { message: message.to_owned(), ..failure.clone() }));
                }
                WaiterKind::Forward(key) => self.forwarder.end_turn(&self.engine.base, key),
                WaiterKind::Redrive { query } => {
                    let text = "the last batch of dead letters may or may not have been processed; retry";
                    let message = if failure.outcome == Outcome::Unknown { text } else { &failure.message };
                    self.redrives.end_run(
                        &mut self.engine.base,
                        query,
                        Failure { message: message.to_owned(), ..failure.clone() },
                    );
                }
                WaiterKind::Feed(feed) => self.feeds.end(feed),
                WaiterKind::Pull { pull_id } => self.consumers.fail_pull(&mut self.engine, pull_id, failure),
                WaiterKind::Take { slot } => self.consumers.fail_take(&mut self.engine, slot, failure.clone()),
            }
        }
    }
}
