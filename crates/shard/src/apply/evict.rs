//! `Evict`: removes the expired messages of a group, and then the oldest ones while it is over a limit (P4).
//!
//! Each message that it removes or passes costs one step. The leader proposes another command while work is left.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use mortarmq_delivery::{
    Death, DropReason, Dropped, End, Ended, Front, Grant, GroupPartition, GroupRules, LeaseOutcome, Reach,
};
use mortarmq_types::{DeliveryId, GroupId, MemberId, Partition, Seq};

use super::record::record;
use super::{COPY_OVERHEAD_BYTES, delayed, deliver, drop_dead, ends, queue};
use crate::command::{ChangeTopic, Evict, STEPS_MAX};
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::queue::QUEUE_GROUP;
use crate::settings::{Setting, SettingsPatch, UNSET};
use crate::state::index_window::IndexView;
use crate::state::{PartitionState, State, Topic};

/// Evicts from a group of the command's topic, or else from its group `default`.
pub(super) fn apply(
    state: &mut State,
    group: Option<GroupId>,
    command: &Evict,
    copy_bytes_left: &mut u64,
    effects: &mut Vec<Effect>,
) -> Outcome {
    let id = match find_group(state, group, command, effects) {
        Ok(id) => id,
        Err(refusal) => return Outcome::Refused(refusal),
    };
    state.refresh_activity(id);

    let mut walk = Walk {
        command,
        id,
        rules: state.groups[&id].settings.rules(),
        steps_left: STEPS_MAX,
        copy_bytes_left: state.forwards(&state.groups[&id]).then_some(copy_bytes_left),
        changed: BTreeMap::new(),
    };
    walk.expire_offered(state);
    if group.is_none() || state.is_evicted(&state.groups[&id]) {
        for number in state.groups[&id].pending_partitions(&state.topics[&command.topic]).numbers() {
            let reach = state.expiry_reach(&state.topics[&command.topic], number);
            walk.live_front(state, number, reach);
        }
        // Messages that were just offered may have expired, and must go before any live one.
        walk.expire_offered(state);
        walk.remove_overflow(state);
    }

    for (&number, outcome) in &walk.changed {
        deliver::forget_facts(state, command.topic, number);
        delayed::forget_passed(state, command.topic, number);
        state.retime(id, Partition::from_index(number));
        report(state, id, Partition::from_index(number), &outcome.dropped, effects);
    }
    if !walk.changed.is_empty() {
        effects.push(Effect::GroupProgressed(id));
    }
    Outcome::Done
}

/// A topic that has no working group yet gets its group `default` here, because only a group can count what leaves (P9).
fn find_group(
    state: &mut State,
    group: Option<GroupId>,
    command: &Evict,
    effects: &mut Vec<Effect>,
) -> Result<GroupId, Refusal> {
    let topic = state.topics.get(&command.topic).ok_or(Refusal::UnknownTopic)?;
    if let Some(id) = group {
        let is_evicted = state.groups.get(&id).is_some_and(|it| it.topic == command.topic && state.accepts_evict(it));
        return if is_evicted { Ok(id) } else { Err(Refusal::UnknownGroup) };
    }

    let apply_version = state.defaults().apply_version;
    let is_needed = topic.needs_queue() || (topic.has_ttl && topic.expires_without_group(apply_version));
    if is_needed && topic.awaits_queue(apply_version) {
        queue::add_queue(state, command.topic, SettingsPatch::default())?;
        effects.push(Effect::TopicProgressed(command.topic));
    }
    state.topics[&command.topic].groups.get(QUEUE_GROUP).copied().ok_or(Refusal::UnknownGroup)
}

/// Records the expired or evicted messages of any command. With a dead-letter exchange, they can become dead letters.
pub(super) fn report(
    state: &mut State,
    id: GroupId,
    partition: Partition,
    dropped: &[Dropped],
    effects: &mut Vec<Effect>,
) {
    if dropped.is_empty() {
        return;
    }
    let (dead, lost): (Vec<&Dropped>, Vec<&Dropped>) =
        dropped.iter().partition(|one| state.becomes_dead_letter(&state.groups[&id], partition, one));
    if !lost.is_empty() {
        let happened = lost.into_iter().map(|one| drop_dead::happened(one.seq, one.previous, one.reason, ""));
        record(state, id, partition, happened, effects);
    }
    if dead.is_empty() {
        return;
    }

    let own = state.groups.get_mut(&id).expect("looked up above").partitions.make(partition.index());
    let mut ended = Vec::with_capacity(dead.len());
    for one in dead {
        own.count_as_dead(one);

        // A redrive follows the delivery that its dead letter names (P7), so a message that has had none gets an id.
        let mut delivery_id = one.previous;
        if delivery_id == DeliveryId::ZERO {
            state.last_delivery = state.last_delivery.next();
            delivery_id = state.last_delivery;
        }
        ended.push(death(one, delivery_id));
    }
    ends::book(state, id, partition, &ended, "", effects);
}

/// Puts a change of a topic's limits into effect.
pub(super) fn follow_settings(state: &mut State, change: &ChangeTopic, effects: &mut Vec<Effect>) {
    let topic = &state.topics[&change.topic];
    if topic.needs_eviction() && change.settings.values.iter().any(|(setting, _)| setting.is_of_queue()) {
        effects.push(Effect::TopicProgressed(change.topic));
    }

    if change.settings.entry(Setting::MaxReadyBytes) == Some(UNSET) {
        for id in topic.groups.values() {
            let group = state.groups.get_mut(id).expect("invariant 1: a topic's groups exist");
            for number in 0..topic.partitions.len() {
                if let Some(own) = group.partitions.get_mut(number) {
                    own.forget_sizes();
                }
            }
        }
    }
}

/// One command's progress through a group.
struct Walk<'a> {
    command: &'a Evict,
    id: GroupId,
    rules: GroupRules,
    steps_left: u32,
    /// The batch's budget for copies, if removed messages become dead letters. The last one may exceed it.
    copy_bytes_left: Option<&'a mut u64>,
    /// The partitions in which it has taken a step.
    changed: BTreeMap<usize, LeaseOutcome>,
}

impl<'a> Walk<'a> {
    /// Drops the offered messages that have expired, wherever they wait, as far as the steps allow.
    fn expire_offered(&mut self, state: &mut State) {
        let now = state.group_now(self.id).cluster;
        if state.next_expiry(&state.groups[&self.id]).is_none_or(|at| at > now) {
            return;
        }

        for number in 0..state.topics[&self.command.topic].partitions.len() {
            while self.steps_left > 0
                && state.groups[&self.id].partitions[number].next_expiry().is_some_and(|at| at <= now)
            {
                let (own, _) = self.step(state, number);
                self.note_removal(number, own.expire_next());
            }
        }
    }

    /// Removes and passes messages until a live one is at the front of a partition, as far as the steps allow.
    fn live_front(&mut self, state: &mut State, number: usize, mut reach: Reach) -> Front {
        let now = state.group_now(self.id);
        loop {
            let stored = &state.topics[&self.command.topic].partitions[number];
            let own = &state.groups[&self.id].partitions[number];
            let front = own.front(reach, stored.last_seq, &self.rules, &self.index(stored, number), now);

            match front {
                _ if self.steps_left == 0 => return front,
                Front::Obstructed => {
                    let (own, index) = self.step(state, number);
                    if self.rules.fair.is_some() {
                        // The topic may just have had its first key.
                        own.follow_rules(&self.rules, &mut self.steps_left);
                    }
                    own.clear_front(&self.rules, &index, now, self.changed.entry(number).or_default());
                    if let Reach::AllFrom(from) = &mut reach {
                        // A due message can have any sequence.
                        *from = Seq::ZERO;
                    }
                }
                Front::Ready { seq, expires_at_ms } if (1..=now.cluster.get()).contains(&expires_at_ms) => {
                    self.remove(state, number, seq, DropReason::Ttl);
                    if let Reach::AllFrom(from) = &mut reach {
                        *from = seq;
                    }
                }
                Front::Ready { .. } | Front::Empty | Front::Repositioning | Front::Unknown(_) => return front,
            }
        }
    }

    /// Removes the oldest messages while the queue is over a limit. It stops if it cannot tell which one is next.
    fn remove_overflow(&mut self, state: &mut State) {
        let topic = self.command.topic;
        let mut excess = state.overflow(&state.groups[&self.id]);
        if excess.is_zero() {
            return;
        }

        let mut fronts = BTreeSet::new();
        let mut unknown: Vec<_> =
            (0..state.topics[&topic].partitions.len()).map(|number| (number, Seq::ZERO)).collect();
        loop {
            let steps_before = self.steps_left;
            for (number, from) in unknown.drain(..) {
                let (seq, is_ready) = match self.live_front(state, number, Reach::AllFrom(from)) {
                    Front::Ready { seq, .. } => (seq, true),
                    Front::Unknown(seq) => (seq, false),
                    Front::Empty => continue,
                    Front::Repositioning | Front::Obstructed => return,
                };
                fronts.insert((age_rank(&state.topics[&topic], number, seq), number, seq, is_ready));
            }
            if self.steps_left != steps_before {
                excess = state.overflow(&state.groups[&self.id]);
            }
            if excess.is_zero() || self.steps_left == 0 {
                return;
            }

            let Some((_, number, seq, true)) = fronts.pop_first() else { return };
            let bytes_before = state.groups[&self.id].partitions[number].ready_bytes();
            self.remove(state, number, seq, DropReason::Overflow);

            let freed = bytes_before.saturating_sub(state.groups[&self.id].partitions[number].ready_bytes());
            excess.messages = excess.messages.saturating_sub(1);
            excess.bytes = excess.bytes.saturating_sub(freed);
            unknown.push((number, seq));
        }
    }

    fn remove(&mut self, state: &mut State, number: usize, seq: Seq, reason: DropReason) {
        let now = state.group_now(self.id);
        let (own, index) = self.step(state, number);
        let dropped = own.evict(seq, reason, &self.rules, &index, now);
        self.note_removal(number, dropped);
    }

    fn note_removal(&mut self, number: usize, dropped: Dropped) {
        self.changed.entry(number).or_default().dropped.push(dropped);

        if let Some(left) = &mut self.copy_bytes_left {
            **left = left.saturating_sub(u64::from(dropped.size_bytes) + COPY_OVERHEAD_BYTES);
            if **left == 0 {
                self.steps_left = 0;
            }
        }
    }

    /// Spends a step, and returns the queue's state in a partition with that partition's index.
    fn step<'b>(&mut self, state: &'b mut State, number: usize) -> (&'b mut GroupPartition, IndexView<'b>)
    where
        'a: 'b,
    {
        self.steps_left -= 1;
        let index = self.index(&state.topics[&self.command.topic].partitions[number], number);
        (state.groups.get_mut(&self.id).expect("looked up by the caller").partitions.make(number), index)
    }

    fn index<'b>(&self, stored: &'b PartitionState, number: usize) -> IndexView<'b>
    where
        'a: 'b,
    {
        let ranges = &self.command.ranges;
        let found = ranges.binary_search_by_key(&number, |range| range.partition.index());
        IndexView { range: found.ok().map(|place| &ranges[place]), ..stored.facts() }
    }
}

/// Sorts the fronts of partitions by priority, or else by age. Apply knows no time of a message, so the oldest is the one with the
/// most successors in its partition. That is exact for messages that were placed round-robin.
fn age_rank(topic: &Topic, number: usize, seq: Seq) -> (Reverse<u64>, usize) {
    if topic.has_priorities() {
        return (Reverse(0), number);
    }

    let count = topic.partitions.len();
    let turns_until_next = (number + count - 1 - topic.round_robin as usize % count) % count;
    (Reverse(topic.partitions[number].last_seq.above(seq)), turns_until_next)
}

/// The death of a message that no member holds.
fn death(dropped: &Dropped, delivery_id: DeliveryId) -> Ended {
    let Dropped { seq, reason, attempts: attempt, key_hash, size_bytes, source, .. } = *dropped;
    let end = End::Dead(if reason == DropReason::Ttl { Death::Expired } else { Death::Overflow });
    Ended { seq, delivery_id, attempt, member: MemberId::ZERO, grant: Grant::Pull, key_hash, size_bytes, end, source }
}
