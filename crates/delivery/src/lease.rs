//! Granting leases: selects a member's next messages. Delays and TTLs are evaluated here, lazily, instead of by timers.

pub(crate) mod index;
mod request;

use mortarmq_types::{Attempt, Cause, DeliveryId, KeyHash, Seq, TopicTime, mutant};

use self::index::IndexedLease;
pub use self::request::{Dropped, LeaseLimits, LeaseOutcome, LeaseRequest, LeaseStop, Leased};
use crate::admin::drop_reason::DropReason;
use crate::entry::{Entry, Lease, LeaseMode, State};
use crate::fair::turns::OtherPartitions;
use crate::group_partition::GroupPartition;
use crate::message_index::{MessageIndex, MessageMeta};
use crate::ordering::ready::ReadySlot;
use crate::rules::{GroupRules, Order};
use crate::tenure::Granted;

/// The state of a lease call in progress.
pub(crate) struct Call<'a> {
    pub(crate) request: &'a LeaseRequest,
    pub(crate) rules: &'a GroupRules,
    pub(crate) index: &'a dyn MessageIndex,
    /// A lease up to this delivery id blocks its key. Usually it is the last one before this call.
    before: DeliveryId,
    pub(crate) messages_left: u32,
    bytes_left: u64,
    pub(crate) steps_left: u32,
    may_exceed: bool,
    /// Whether a due message had to stay in the schedule because of the passed-over limit. No new message may overtake it.
    left_behind: bool,
    /// Messages that are ready only because this call leased their predecessor in the key.
    unlocked: Vec<ReadySlot>,
}

impl GroupPartition {
    /// Leases the next messages: due retries, lowest first; then due delayed messages, by due time; then messages never
    /// offered, from the position on. Expired messages are dropped instead. The request gives a consumer and limits,
    /// never sequences, so the choice is made here, identically on every replica. The exceptions to this order are
    /// [requeued](crate::Requeued) retries and [batches by key](crate::Visibility::batches_by_key). In a fair group, that order applies
    /// within each key, and the call first looks ahead with the steps that its messages do not need.
    ///
    /// `last_delivery_id` is the id of the shard's latest delivery, or 0 before the first. Every lease raises it.
    ///
    /// # Delay
    /// Before anything is leased, the due position moves over all due messages in the partition's schedule. One that
    /// the position has skipped becomes an entry and joins its key's order by sequence, up to `max_passed_over`
    /// entries. One ahead of the position is offered when the position reaches it, as if it had never been delayed, so
    /// it cannot overtake earlier messages of its key.
    ///
    /// # Durability
    /// Nothing yet: the caller sends a message only after this command is committed.
    /// # Source
    /// P5, P7, P8.
    pub fn lease(
        &mut self,
        request: &LeaseRequest,
        rules: &GroupRules,
        facts: &dyn MessageIndex,
        last_delivery_id: &mut DeliveryId,
        handed: &mut LeaseOutcome,
    ) -> LeaseStop {
        if self.reposition.is_some() {
            // Delivery resumes when the purge or seek is complete.
            return LeaseStop::NothingReady;
        }
        let mut call = Call::new(request, rules, facts, *last_delivery_id);
        self.follow_rules(rules, &mut call.steps_left);
        if self.is_repositioning() {
            handed.steps += request.limits.steps - call.steps_left;
            return LeaseStop::StepsSpent;
        }
        if let Some(fair) = &mut self.fair {
            fair.stored.clock = *last_delivery_id;
        }

        let stop = self.serve(&mut call, facts, last_delivery_id, handed);
        // Messages that were unlocked but not leased wait again, for those that this call leased (P8).
        for slot in call.unlocked {
            self.leave_ready(slot);
        }
        if call.messages_left < request.limits.messages && stop != LeaseStop::KeysUncompared {
            self.end_awaiting();
        }
        handed.steps += request.limits.steps - call.steps_left;
        stop
    }

    fn serve(
        &mut self,
        call: &mut Call<'_>,
        facts: &dyn MessageIndex,
        last_delivery_id: &mut DeliveryId,
        handed: &mut LeaseOutcome,
    ) -> LeaseStop {
        while let Some((due, seq)) = self.entries.retries().earliest()
            && due <= call.request.now.cluster
        {
            if call.steps_left == 0 {
                return LeaseStop::StepsSpent;
            }
            call.steps_left -= 1;
            self.wait_for_retry(seq, call.rules);
        }
        if let Err(stop) = self.prepare_keys(call, facts, handed).and_then(|()| self.pass_due(call, facts, handed)) {
            return stop;
        }
        if call.request.alone {
            return self.serve_alone(call, last_delivery_id, handed);
        }

        let first_position = self.position;
        let is_by_key = call.request.visibility.is_some_and(|visibility| visibility.batches_by_key);
        let looks_ahead = if self.fair.is_some() { call.request.may_look_ahead } else { is_by_key };
        if looks_ahead && call.request.may_pass_over {
            self.look_ahead(call, facts, handed);
        }

        loop {
            if call.messages_left == 0 {
                return LeaseStop::LimitReached;
            }
            if self.is_in_flight_full(call.rules) {
                return LeaseStop::InFlightFull;
            }
            if call.steps_left == 0 {
                return LeaseStop::StepsSpent;
            }

            let same_key = if is_by_key { self.next_in_batch(handed) } else { None };
            let went_on =
                same_key.map_or_else(|| self.next_to_lease(call), |seq| Ok(Some(seq))).and_then(|next| match next {
                    Some(seq) => self.lease_passed(seq, call, last_delivery_id, handed),
                    None => self.lease_new(call, facts, last_delivery_id, handed).or_else(|stop| {
                        let seq = self.next_out_of_turn(stop, first_position, call).ok_or(stop)?;
                        self.lease_passed(seq, call, last_delivery_id, handed)
                    }),
                });
            self.scan_next(facts, handed);
            if let Err(stop) = went_on {
                return stop;
            }
            call.steps_left -= 1;
        }
    }

    /// In a fair group, ends the intervals that are over, and completes the scan for superseded messages.
    fn prepare_keys(
        &mut self,
        call: &mut Call<'_>,
        facts: &dyn MessageIndex,
        handed: &mut LeaseOutcome,
    ) -> Result<(), LeaseStop> {
        self.end_intervals(call.request.now, &mut call.steps_left);
        while self.has_unscanned() {
            call.steps_left = call.steps_left.checked_sub(1).ok_or(LeaseStop::StepsSpent)?;
            self.scan_next(facts, handed);
        }
        Ok(())
    }

    /// The offered message to lease next; `None` if the one at the position precedes it.
    fn next_to_lease(&self, call: &Call<'_>) -> Result<Option<Seq>, LeaseStop> {
        if self.fair.is_none() {
            return Ok(self.next_offered(call.rules, call.request.may_pass_over));
        }

        let OtherPartitions { bound, keyless } = call.request.other_partitions;
        let next = self.next_turn(keyless);
        if bound.is_some_and(|bound| next.is_none_or(|(rank, _)| rank > bound)) {
            return Err(LeaseStop::Outranked);
        }
        // A message above the position waits for the replay (P8).
        Ok(next.map(|(_, seq)| seq).filter(|seq| *seq < self.position))
    }

    /// The ready message to lease early, because the messages that it waits for cannot be offered.
    fn next_out_of_turn(&self, stop: LeaseStop, first_position: Seq, call: &Call<'_>) -> Option<Seq> {
        let is_at_limit = matches!(stop, LeaseStop::PassedOverFull | LeaseStop::AckedAheadFull);
        if self.fair.is_some() {
            return self.next_turn(call.request.other_partitions.keyless).map(|(_, seq)| seq).filter(|_| is_at_limit);
        }

        let requeued = self.requeued.first().map(|turn| turn.seq);
        if is_at_limit {
            // Waiting for a replay would deadlock.
            return self.ready.first().map(|(_, seq)| seq).or(requeued);
        }

        // The index may be unreadable. If the call has moved the position, the next one continues instead.
        if stop == (LeaseStop::FactsMissing { seq: first_position }) {
            return requeued.filter(|seq| *seq < self.position);
        }
        None
    }

    /// Moves the due position over due messages. Those that the position skipped become passed-over entries.
    fn pass_due(
        &mut self,
        call: &mut Call<'_>,
        facts: &dyn MessageIndex,
        handed: &mut LeaseOutcome,
    ) -> Result<(), LeaseStop> {
        let now = call.request.now;
        while let Some(next) = facts.next_delayed(self.due_position).filter(|next| next.at.due <= now.delay) {
            if call.steps_left == 0 {
                return Err(LeaseStop::StepsSpent);
            }
            if !self.has_room_for_due(next, call.rules, now) {
                call.left_behind = true;
                return Ok(());
            }
            call.steps_left -= 1;
            self.advance_due(next, call.rules, now, handed);
        }
        Ok(())
    }

    /// Leases a message that was already offered or has become due.
    pub(crate) fn lease_passed(
        &mut self,
        seq: Seq,
        call: &mut Call<'_>,
        last_delivery_id: &mut DeliveryId,
        handed: &mut LeaseOutcome,
    ) -> Result<(), LeaseStop> {
        let entry = self.entry(seq);
        let key = entry.key_hash;
        let size_bytes = entry.size_bytes;
        let mut has_expired = entry.is_expired(call.request.now.cluster);
        mutant!(TtlIgnored, has_expired = false);

        if !has_expired && self.await_comparison(seq) {
            return Err(LeaseStop::KeysUncompared);
        }
        if !has_expired && !call.has_room_for(size_bytes) {
            return Err(LeaseStop::TooLarge { size_bytes });
        }

        self.leave_ready(ReadySlot::new(seq, &entry));
        if has_expired {
            let source = self.source_of(seq);
            let entry = self.remove(seq);
            self.leave_key(key, seq);
            handed.dropped.push(Dropped { source, ..self.count_drop(seq, &entry, DropReason::Ttl) });
        } else {
            self.grant(seq, entry, call, last_delivery_id, handed);
        }
        self.unlock_next(key, seq, call);
        Ok(())
    }

    /// The entry for the message at the position. Returns `None` after skipping a message that is already passed over, was settled
    /// since a seek backwards, is delayed or deferred, or has expired.
    pub(crate) fn entry_at_position(
        &mut self,
        call: &Call<'_>,
        facts: &dyn MessageIndex,
        handed: &mut LeaseOutcome,
    ) -> Result<Option<Entry>, LeaseStop> {
        let seq = self.position;
        if seq > call.request.last_seq {
            return Err(LeaseStop::NothingReady);
        }
        if self.skip_at_position() {
            return Ok(None);
        }
        if call.left_behind || !self.has_room(call.rules) {
            return Err(LeaseStop::PassedOverFull);
        }
        // Retries are exempt only while the shard has memory for them (failure rule 9).
        if !call.request.may_pass_over && !self.has_room(&GroupRules { exempt_retries: 0, ..*call.rules }) {
            return Err(LeaseStop::PassedOverFull);
        }
        if self.is_far_ahead(call.rules) {
            return Err(LeaseStop::AckedAheadFull);
        }
        if facts.due_of(seq).is_some_and(|due| self.is_delayed(due, seq)) {
            self.pass_delayed();
            return Ok(None);
        }
        let Some(fact) = facts.fact(seq) else { return Err(LeaseStop::FactsMissing { seq }) };
        let entry = self.next_entry(fact);
        if entry.is_expired(call.request.now.cluster) {
            self.advance_to(seq.next());
            self.expire(seq, &entry, handed);
            return Ok(None);
        }

        Ok(if self.jobs.is_some() { self.pass_deferred(entry, facts, call.request.now) } else { Some(entry) })
    }

    /// The entry that the message at the position gets when it is offered.
    pub(crate) fn next_entry(&self, mut fact: MessageMeta) -> Entry {
        if self.has_begun_in_backlog(self.position) {
            fact.expires_at_ms = Entry::BEGUN;
        }
        if self.position < self.replay_end { Entry::replayed(fact) } else { Entry::new(fact, TopicTime::ZERO) }
    }

    /// Leases the message at the position, or passes it over if its key is blocked.
    fn lease_new(
        &mut self,
        call: &mut Call<'_>,
        facts: &dyn MessageIndex,
        last_delivery_id: &mut DeliveryId,
        handed: &mut LeaseOutcome,
    ) -> Result<(), LeaseStop> {
        let seq = self.position;
        let Some(entry) = self.entry_at_position(call, facts, handed)? else { return Ok(()) };
        let Entry { key_hash, size_bytes, .. } = entry;

        let is_held_back = self.holds_back(key_hash);
        let must_wait = is_held_back || self.must_wait(key_hash, seq, call.before);
        if must_wait && !call.request.may_pass_over {
            return Err(LeaseStop::PassedOverFull);
        }
        if !must_wait && !call.has_room_for(size_bytes) {
            return Err(LeaseStop::TooLarge { size_bytes });
        }

        let is_replay = seq < self.replay_end;
        self.pass_next();
        if is_held_back {
            self.enqueue(seq, entry, call.rules);
            return Ok(());
        }
        if must_wait {
            self.pass_over(seq, entry, call.rules);
            return Ok(());
        }
        self.join_key(key_hash, seq);
        self.grant(seq, entry, call, last_delivery_id, handed);
        if is_replay {
            // The former head of the key now follows this message: it is leased with it or waits for it.
            self.unlock_next(key_hash, seq, call);
        }
        Ok(())
    }

    /// After this call has leased or expired a message, lets it also lease the key's next one, whose predecessors it now holds.
    /// An isolated message is not unlocked: it waits for them.
    fn unlock_next(&mut self, key: KeyHash, seq: Seq, call: &mut Call<'_>) {
        if !call.request.heads_only
            && let Some(next) = self.key_queues.next(key, seq)
            && self.packed.first_of(key).is_none_or(|packed| next < packed)
            && let Some(entry) = self.entries.get(next).filter(|entry| entry.is_waiting() && !entry.alone)
            && let slot = ReadySlot::new(next, &entry)
            && self.enter_ready(slot)
        {
            call.unlocked.push(slot);
        }
    }

    /// Counts and reports a message dropped because its TTL ended.
    pub(crate) fn expire(&mut self, seq: Seq, entry: &Entry, handed: &mut LeaseOutcome) {
        handed.dropped.push(self.count_drop(seq, entry, DropReason::Ttl));
    }

    /// Counts a message that was removed instead of being delivered.
    pub(crate) fn count_drop(&mut self, seq: Seq, entry: &Entry, reason: DropReason) -> Dropped {
        self.forget_settled(seq);
        self.dropped_by[usize::from(reason.number())] += 1;
        mutant!(DropNotCounted, self.dropped_by[usize::from(reason.number())] -= 1);

        let Entry { previous, key_hash, size_bytes, attempt, .. } = *entry;
        Dropped { seq, reason, previous, attempts: Attempt::new(attempt.get() - 1), key_hash, size_bytes, source: None }
    }

    /// Leases a waiting message that is in no ready set, and stores its entry.
    fn grant(
        &mut self,
        seq: Seq,
        mut entry: Entry,
        call: &mut Call<'_>,
        last_delivery_id: &mut DeliveryId,
        handed: &mut LeaseOutcome,
    ) {
        *last_delivery_id = last_delivery_id.next();
        let delivery_id = *last_delivery_id;
        let member = call.request.member;
        let deadline = call.request.now.lease.after_ms(call.rules.lease_ms);
        let ordered = self.order == Order::Key;
        let LeaseRequest { grant, granted_at, is_exempt, .. } = *call.request;
        let (tenure, commit_low) = self.entries.tenures_mut().begin(Granted { member, grant, granted_at, is_exempt });
        let source = self.source_of(seq);
        let is_repeatable = call.request.visibility.is_some_and(|visibility| visibility.is_repeatable);
        let mode = if is_repeatable { LeaseMode::Repeatable } else { LeaseMode::Plain };
        let lease = Lease { delivery_id, deadline, ordered, mode, tenure, commit_low };

        let before = std::mem::replace(&mut entry.state, State::Leased(lease));
        assert!(matches!(before, State::Waiting { .. }), "P5: message {seq} is leased while it is {before:?}");
        assert!(entry.previous < delivery_id, "P10: delivery {delivery_id} of {seq} follows {}", entry.previous);
        let Entry { key_hash: key, alone, .. } = entry;
        if let Some(visibility) = call.request.visibility.filter(|_| entry.first_received == 0) {
            entry.first_received = visibility.stamp();
        }
        self.entries.insert_leased(seq, entry);

        let leased = Leased::new(seq, &entry, &lease, source);
        self.key_queues.begin_lease(key, seq);
        self.lease_index.insert(IndexedLease { seq, deadline, member, is_isolated: alone });
        self.index_lease(key, seq, delivery_id, call);
        if alone {
            self.end_isolated_turn(key, delivery_id);
        }
        if leased.cause != Cause::First {
            self.retries_by[usize::from(leased.cause.number())] += 1;
        }
        call.take(leased.size_bytes);
        handed.leased.push(leased);
    }
}

impl<'a> Call<'a> {
    const fn new(
        request: &'a LeaseRequest,
        rules: &'a GroupRules,
        index: &'a dyn MessageIndex,
        before: DeliveryId,
    ) -> Self {
        let limits = request.limits;
        Self {
            request,
            rules,
            index,
            before: if request.heads_only { DeliveryId::new(u64::MAX) } else { before },
            messages_left: limits.messages,
            bytes_left: limits.bytes,
            steps_left: limits.steps,
            may_exceed: limits.first_may_exceed_bytes,
            left_behind: false,
            unlocked: Vec::new(),
        }
    }

    fn has_room_for(&self, size_bytes: u32) -> bool {
        self.may_exceed || u64::from(size_bytes) <= self.bytes_left
    }

    fn take(&mut self, size_bytes: u32) {
        self.may_exceed = false;
        match self.bytes_left.checked_sub(u64::from(size_bytes)) {
            Some(bytes_left) => {
                self.bytes_left = bytes_left;
                self.messages_left -= 1;
            }
            // The message exceeds the byte window, so it is the only one in this call.
            None => self.messages_left = 0,
        }
    }
}
