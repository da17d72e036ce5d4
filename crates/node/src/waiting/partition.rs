//! The reasons of one group in one partition.
//!
//! A message is either held by its own state (leased, not due, unreadable, or behind its key), or it is a candidate for the next
//! lease. [`PartitionDiagnosis::obstacle`] finds what stops a candidate.

use mortarmq_delivery::{
    DuePosition, GroupPartition, GroupRules, Limit, MessageIndex, MessageMeta, State as MessageState,
};
use mortarmq_shard::State;
use mortarmq_shard::state::PartitionState;
use mortarmq_types::{GroupId, KeyHash, Partition, Seq, mutant};

use super::consumers::{Demand, Need};
use super::{Diagnosis, Wait, WaitReason};

/// A [`Diagnosis`] narrowed to one group and partition.
pub(super) struct PartitionDiagnosis<'a> {
    diagnosis: &'a Diagnosis<'a>,
    demand: &'a Demand<'a>,
    state: &'a State,
    id: GroupId,
    partition: Partition,
    rules: GroupRules,
    deliveries: &'a GroupPartition,
    stored: &'a PartitionState,
}

/// A message that could be leased next.
#[derive(Clone, Copy)]
enum Candidate {
    /// It was offered before, and is ready.
    Ready,
    /// Likewise, but it must be delivered on its own.
    Isolated(Seq),
    /// The group skipped it because of its delay, which is now over.
    Due,
    /// The group's position has not passed it.
    New(Seq),
}

impl<'a> PartitionDiagnosis<'a> {
    pub(super) fn new(diagnosis: &'a Diagnosis<'a>, demand: &'a Demand<'a>, id: GroupId, partition: Partition) -> Self {
        let state = diagnosis.engine.base.state();
        let group = &state.groups[&id];
        let deliveries = &group.partitions[partition.index()];
        let stored = &state.topics[&group.topic].partitions[partition.index()];
        Self { diagnosis, demand, state, id, partition, rules: group.settings.rules(), deliveries, stored }
    }

    /// The reasons why the partition delivers nothing, each once; none if a consumer can be given a message.
    pub(super) fn waits(&self) -> Vec<Wait> {
        if let Some(wait) = self.pause() {
            return vec![wait];
        }

        let next_delayed = self.next_delayed();
        let obstacles = self.candidates(next_delayed).into_iter().map(|candidate| self.obstacle(candidate));
        let Some(mut waits) = obstacles.collect::<Option<Vec<Wait>>>() else { return Vec::new() };

        let deliveries = self.deliveries;
        waits.extend(deliveries.key_limits().map(|reached| Wait::at_limit(reached, self.partition)));
        if waits.is_empty() && deliveries.in_flight() > 0 {
            waits.push(self.wait(WaitReason::Leased, deliveries.next_expiring()));
        }
        if let Some((seq, _)) = deliveries.held().next() {
            waits.push(self.wait(WaitReason::Unreadable, Some(seq)));
        }
        if deliveries.blocked_by_key() > 0 {
            waits.push(self.wait(WaitReason::KeyOrder, deliveries.first_key_blocker(self.diagnosis.scan_limit)));
        }
        if deliveries.scheduled() > 0 {
            waits.push(self.wait(WaitReason::Backoff, deliveries.next_retry()));
        }
        if let Some(at) = deliveries.next_deferred()
            && next_delayed.is_none_or(|other| at < other || self.is_due(other))
        {
            waits.push(self.wait(WaitReason::Delayed, Some(at.seq)));
        }
        // If the scan has found no delayed message, one may still be the only kind left.
        if next_delayed.map_or(waits.is_empty(), |at| !self.is_due(at)) {
            waits.push(self.wait(WaitReason::Delayed, next_delayed.map(|at| at.seq)));
        }
        mutant!(BackoffUnexplained, waits.retain(|wait| wait.reason != WaitReason::Backoff));

        waits.sort_by_key(|wait| wait.reason);
        waits.dedup_by_key(|wait| wait.reason);
        waits
    }

    /// The reason why one message is not delivered; `None` if it is settled, or only has to wait for its turn.
    pub(super) fn message_wait(&self, seq: Seq, key: KeyHash) -> Option<Wait> {
        if !self.deliveries.owes(seq, self.stored.schedule.due_of(seq)) {
            return None;
        }
        if let Some(reason) = self.own_reason(seq) {
            return Some(self.wait(reason, Some(seq)));
        }
        if let Some(wait) = self.pause() {
            return Some(wait);
        }

        let group = &self.state.groups[&self.id];
        if group.is_paused_at(self.state.now(&self.state.topics[&group.topic])) {
            return Some(self.wait(WaitReason::Paused, None));
        }

        let entry = self.deliveries.lease_of(seq);
        if let Some(wait) = self.key_wait(entry.map_or(key, |entry| entry.key_hash), seq) {
            return Some(wait);
        }

        self.obstacle(match entry {
            Some(entry) if entry.alone => Candidate::Isolated(seq),
            Some(_) => Candidate::Ready,
            None if self.deliveries.is_packed_outside_queues(seq) => Candidate::Ready,
            None if self.deliveries.is_packed(seq) => return Some(self.wait(WaitReason::KeyOrder, None)),
            None if seq < self.deliveries.position() => Candidate::Due,
            None => Candidate::New(self.next_new().unwrap_or(seq)),
        })
    }

    /// The reason why a message waits for its key.
    fn key_wait(&self, key: KeyHash, seq: Seq) -> Option<Wait> {
        if let Some(holder) = self.deliveries.key_holder(key, seq) {
            return Some(Wait { limit: Some(1), ..self.wait(WaitReason::UniqueJob, Some(holder)) });
        }

        let blocker = self.deliveries.key_blocker(key, seq).map(|seq| self.wait(WaitReason::KeyOrder, Some(seq)));
        blocker.or_else(|| Some(Wait::at_limit(self.deliveries.key_limit(key)?, self.partition)))
    }

    /// The reason that stops the whole partition, whatever its messages and consumers.
    fn pause(&self) -> Option<Wait> {
        let reason =
            self.diagnosis.outage.or(self.deliveries.is_repositioning().then_some(WaitReason::Repositioning))?;
        Some(self.wait(reason, None))
    }

    /// The reason that follows from an unsettled message's own state.
    fn own_reason(&self, seq: Seq) -> Option<WaitReason> {
        match self.deliveries.lease_of(seq).map(|entry| entry.state) {
            Some(MessageState::Leased(_)) => Some(WaitReason::Leased),
            Some(MessageState::Scheduled { .. }) => Some(WaitReason::Backoff),
            Some(MessageState::Held) => Some(WaitReason::Unreadable),
            Some(MessageState::Waiting { .. }) => None,
            Some(MessageState::Deferred { .. }) | None => {
                let due =
                    self.deliveries.delayed_until(seq, self.stored.schedule.due_of(seq), self.state.group_now(self.id));
                due.map(|_| WaitReason::Delayed)
            }
        }
    }

    /// The first candidate of each kind.
    fn candidates(&self, next_delayed: Option<DuePosition>) -> Vec<Candidate> {
        let position = self.deliveries.position();
        let new = self.next_new();

        // After a seek backwards, offered messages wait for the replay, unless a limit has stopped it.
        let has_turn = |seq: Seq| seq < position || new.is_none_or(|new| self.offer_limit(new).is_some());

        // A requeued message does not wait for the messages that the position will skip.
        let may_pass_over = self.state.has_room() && new.is_some();

        let mut candidates = Vec::from_iter(new.map(Candidate::New));
        if self.deliveries.next_ready(&self.rules, may_pass_over).is_some_and(has_turn) {
            candidates.push(Candidate::Ready);
        }
        if let Some(seq) = self.deliveries.next_isolated(&self.rules, may_pass_over)
            && has_turn(seq)
        {
            candidates.push(Candidate::Isolated(seq));
        }
        if next_delayed.is_some_and(|at| at.seq < position && self.is_due(at)) {
            candidates.push(Candidate::Due);
        }
        candidates
    }

    /// The first thing that keeps a candidate from being leased. Limits come before consumers, because a consumer that polls
    /// without waiting is never seen.
    fn obstacle(&self, candidate: Candidate) -> Option<Wait> {
        if let Some(wait) = self.demand.group_limit(self.partition) {
            return Some(wait);
        }
        if let Some(reached) = self.deliveries.lease_limit(&self.rules) {
            return Some(Wait::at_limit(reached, self.partition));
        }

        // Nothing overtakes a ready message that is too large for the consumer's credit.
        let may_pass_over = self.state.has_room() && !matches!(candidate, Candidate::Ready);
        let ready =
            self.deliveries.next_ready(&self.rules, may_pass_over).and_then(|seq| self.deliveries.lease_of(seq));
        let ready_bytes = ready.map(|entry| entry.size_bytes);

        let need = match candidate {
            Candidate::Ready => Need::Bytes(ready_bytes.unwrap_or(0)),
            Candidate::Isolated(seq) => Need::Isolation(seq),
            Candidate::Due => {
                if let Some(reached) = self.deliveries.offer_limit(&self.rules)
                    && reached.limit != Limit::AckedAhead
                {
                    return Some(Wait::at_limit(reached, self.partition));
                }
                Need::Bytes(ready_bytes.unwrap_or(0))
            }
            Candidate::New(seq) => {
                if let Some(wait) = self.offer_limit(seq).or_else(|| self.unreadable_index(seq)) {
                    return Some(wait);
                }
                Need::Bytes(ready_bytes.max(self.index_entry(seq).map(|entry| entry.size_bytes)).unwrap_or(0))
            }
        };
        self.higher_priority().or_else(|| self.demand.obstacle(self.partition, need))
    }

    /// The wait for a higher priority, if one has messages to deliver.
    fn higher_priority(&self) -> Option<Wait> {
        let next = *self.demand.next_priority.get_or_init(|| {
            let max_priority = self.state.topics[&self.state.groups[&self.id].topic].settings.max_priority();
            let diagnose = |number| Self::new(self.diagnosis, self.demand, self.id, Partition::from_index(number));
            (1..=usize::from(max_priority)).rfind(|number| diagnose(*number).holds_lower_priorities()).unwrap_or(0)
        });
        (next > self.partition.index())
            .then(|| Wait { limit: Some(next as u64), ..self.wait(WaitReason::Priority, None) })
    }

    /// Whether a `Deliver` must finish with this partition before it visits a lower one.
    fn holds_lower_priorities(&self) -> bool {
        if self.deliveries.is_repositioning() {
            return true;
        }

        let is_leasable = |candidate| match candidate {
            Candidate::Ready => true,
            Candidate::Isolated(_) => false,
            Candidate::Due => self.deliveries.has_room(&self.rules),
            Candidate::New(_) => self.deliveries.may_offer(&self.rules),
        };
        self.deliveries.lease_limit(&self.rules).is_none()
            && self.candidates(self.next_delayed()).into_iter().any(is_leasable)
    }

    /// The limit that keeps the position from passing the next new message.
    fn offer_limit(&self, seq: Seq) -> Option<Wait> {
        if let Some(reached) = self.deliveries.offer_limit(&self.rules) {
            return Some(Wait::at_limit(reached, self.partition));
        }
        if self.state.has_room() {
            return None;
        }

        let blocker = self.key_wait(self.index_entry(seq)?.key_hash, seq)?.seq;
        let limit = Some(self.state.defaults().state_entries_max);
        Some(Wait { limit, ..self.wait(WaitReason::StateEntriesMax, blocker) })
    }

    fn unreadable_index(&self, seq: Seq) -> Option<Wait> {
        let has_failed = self.diagnosis.engine.reads.unreadable_index((self.id, self.partition)) == Some(seq);
        (has_failed && self.index_entry(seq).is_none()).then(|| self.wait(WaitReason::UnreadableIndex, Some(seq)))
    }

    /// A message's index entry, if it is in memory.
    fn index_entry(&self, seq: Seq) -> Option<MessageMeta> {
        let topic = self.state.groups[&self.id].topic;
        let read = || self.diagnosis.engine.reads.index_entries(topic, (self.id, self.partition), seq).next();
        self.stored.facts().fact(seq).or_else(read)
    }

    /// The first message that the position will not skip, or the one at which the scan gives up.
    fn next_new(&self) -> Option<Seq> {
        let mut seq = self.deliveries.position();
        for _ in 0..self.diagnosis.scan_limit {
            let is_offered = self.deliveries.lease_of(seq).is_some() || self.deliveries.is_packed(seq);
            if !is_offered && self.deliveries.owes(seq, None) && self.own_reason(seq).is_none() {
                break;
            }
            seq = seq.next();
        }
        (seq <= self.stored.last_seq).then_some(seq)
    }

    /// The group's delayed message that is due first. The schedule also holds messages that only other groups are owed.
    fn next_delayed(&self) -> Option<DuePosition> {
        let scheduled = self.stored.schedule.places_after(self.deliveries.due_position());
        scheduled.take(self.diagnosis.scan_limit).find(|at| self.deliveries.is_delayed(at.due, at.seq))
    }

    fn is_due(&self, at: DuePosition) -> bool {
        at.due <= self.state.group_now(self.id).delay
    }

    fn wait(&self, reason: WaitReason, seq: Option<Seq>) -> Wait {
        Wait { seq, ..Wait::new(reason, self.partition) }
    }
}
