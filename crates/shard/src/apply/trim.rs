//! `Trim`: removes a partition's oldest messages, as far as the topic's settings allow when the command is applied (P4).
//!
//! Each group first drops those that it has not settled, as `retention` or `ttl`; then the partition discards everything below the
//! lowest bound of all groups. Each group, offered message and delayed message costs one step. Work beyond the step budget is left
//! for the next command; no progress state is kept between commands.
//!
//! Records are deleted with their files once they are no longer needed. A live lease, or a redriven message whose payload they
//! hold, delays file deletion but not the trim.

use super::deliver;
use super::reposition::Steps;
use crate::command::{STEPS_MAX, Trim};
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::retention::TrimPace;
use crate::retention::delays::has_expired_in_delay;
use crate::rule::Rule;
use crate::state::{State, topic_of};
use mortarmq_delivery::{DropReason, DuePosition, Ended};
use mortarmq_types::{GroupId, Mutant, Partition, Seq, TopicIncarnation};

pub(super) fn apply(state: &mut State, trim: Trim, effects: &mut Vec<Effect>) -> Outcome {
    let Some(topic) = state.topics.get(&trim.topic) else { return Outcome::Refused(Refusal::UnknownTopic) };
    let number = trim.partition.index();
    if number >= topic.partitions.len() {
        let partitions = u16::try_from(topic.partitions.len()).expect("at most 1024 partitions");
        return Outcome::Refused(Refusal::UnknownPartition { requested: trim.partition, partitions });
    }
    let stored = &topic.partitions[number];
    let first_seq = stored.kept.first_seq;
    let beyond_bytes = state.retention(topic).beyond_bytes(stored).unwrap_or_default();

    trim_messages(state, trim, effects);

    let topic = &state.topics[&trim.topic];
    let stored = &topic.partitions[number];
    let history_from =
        state.history_target(trim.topic, number, state.time).max(beyond_bytes.min(stored.kept.first_seq));
    if stored.kept.first_seq > first_seq || history_from > stored.kept.history_from {
        let topic = topic_of(&mut state.topics, trim.topic).expect("looked up above");
        let kept = &mut topic.partition_mut(number).expect("looked up above").kept;
        kept.history_from = kept.history_from.max(history_from);
        let_go(state, trim.topic, trim.partition, effects);
    }
    Outcome::Done
}

fn trim_messages(state: &mut State, trim: Trim, effects: &mut Vec<Effect>) {
    let (topic, number) = (&state.topics[&trim.topic], trim.partition.index());
    // The leader has chosen the pace, by its bound.
    let Some(target) = state.trim_target(trim.topic, trim.partition, state.time, TrimPace::Urgent) else { return };
    let mut below = target.min(trim.below);
    if Mutant::TrimTakesUnsettled.is_on() && !state.retention(topic).keep_settled {
        below = topic.partitions[number].last_seq.next();
    }

    let found = &topic.partitions[number];
    let scheduled = found.schedule.messages_from(found.kept.first_seq).take_while(|it| it.at.seq < below);
    let expired: Vec<Seq> = scheduled
        .take(STEPS_MAX as usize)
        .filter(|it| state.has(Rule::RetentionFollowsSchedule) && has_expired_in_delay(it, state.now(topic)))
        .map(|it| it.at.seq)
        .collect();

    let mut steps = Steps { left: STEPS_MAX, ..Steps::default() };
    let groups: Vec<GroupId> = state.topics[&trim.topic].groups.values().copied().collect();
    let mut lowest = below;
    for id in groups {
        pass(state, id, trim.partition, below, &expired, &mut steps, effects);
        lowest = lowest.min(state.groups[&id].partitions[number].kept_from());
    }
    deliver::forget_facts(state, trim.topic, number);
    raise(state, trim.topic, trim.partition, lowest, &mut steps.left);
}

/// Handles ended deliveries. If retention had already passed one of their messages, its record can now be deleted.
pub(super) fn lease_ended(
    state: &State,
    topic: TopicIncarnation,
    partition: Partition,
    ended: &[Ended],
    effects: &mut Vec<Effect>,
) {
    let kept = state.topics[&topic].partitions[partition.index()].kept.first_seq;
    if ended.iter().any(|end| end.seq < kept) {
        let_go(state, topic, partition, effects);
    }
}

/// Allows deletion of the trimmed dead letters that this batch unpinned by settling redriven messages.
pub(super) fn let_unpinned_go(state: &mut State, effects: &mut Vec<Effect>) {
    for (topic, partition) in std::mem::take(&mut state.unpinned) {
        if state.topics.contains_key(&topic) {
            let_go(state, topic, partition, effects);
        }
    }
}

/// Tells the driver to delete the records and history that are no longer needed.
pub(super) fn let_go(state: &State, topic: TopicIncarnation, partition: Partition, effects: &mut Vec<Effect>) {
    let below = state.needed_from(topic, partition).expect("the caller names a partition that exists");
    let history_below = state.topics[&topic].partitions[partition.index()].kept.history_from.min(below);
    effects.push(Effect::Trim { topic, partition, below, history_below });
}

/// Drops a group's unsettled messages below a sequence, as far as the steps allow. The `expired` ones count as `ttl`.
fn pass(
    state: &mut State,
    id: GroupId,
    partition: Partition,
    below: Seq,
    expired: &[Seq],
    steps: &mut Steps,
    effects: &mut Vec<Effect>,
) {
    let group = state.groups.get_mut(&id).expect("invariant 1: a topic's groups exist");
    let found = &state.topics[&group.topic].partitions[partition.index()];
    let here = &group.partitions[partition.index()];
    if here.kept_from() >= below || here.is_repositioning() || steps.left == 0 {
        return;
    }
    steps.left -= 1;
    let passed = group.partitions.make(partition.index());
    let first = expired.partition_point(|seq| *seq < passed.kept_from());
    // A job that has begun has no TTL, so only a retention limit can have reached it.
    let expired = Vec::from_iter(expired[first..].iter().copied().filter(|seq| !passed.has_begun(*seq)));
    let runs = expired.iter().flat_map(|seq| [(DropReason::Retention, *seq), (DropReason::Ttl, seq.next())]);
    for (reason, end) in runs.chain([(DropReason::Retention, below)]) {
        passed.trim_as(reason, end, found.last_seq, &found.facts(), &mut steps.left, &mut steps.affected);
        steps.left = steps.left.saturating_sub(u32::from(reason == DropReason::Ttl));
        if passed.kept_from() < end || steps.left == 0 {
            break;
        }
    }

    state.retime(id, partition);
    if !steps.affected.is_empty() {
        steps.book(state, id, partition, effects);
        effects.push(Effect::GroupProgressed(id));
    }
}

/// Raises the first retained sequence to `below` and unschedules the delayed messages under it, as far as the steps allow.
fn raise(state: &mut State, id: TopicIncarnation, partition: Partition, below: Seq, steps: &mut u32) {
    let topic = topic_of(&mut state.topics, id).expect("looked up by the caller");
    let found = topic.partition_mut(partition.index()).expect("looked up by the caller");
    let mut first_seq = below;
    let mut gone = Vec::new();
    while let Some(at) = found.schedule.first_among(Seq::ZERO..below) {
        if *steps == 0 {
            first_seq = at.seq;
            break;
        }
        *steps -= 1;
        found.schedule.forget(at);
        state.delayed -= 1;
        gone.push(at);
    }
    if first_seq > found.kept.first_seq {
        found.kept.raise_to(first_seq, found.last_seq, found.bytes);
    }
    topic.delayed -= gone.len() as u64;
    if !gone.is_empty() {
        forget_withdrawn(state, id, partition, &gone);
    }
    state.retime_delays(id, partition);
}

/// Lets the groups forget the canceled and rescheduled messages that have left the schedule.
fn forget_withdrawn(state: &mut State, topic: TopicIncarnation, partition: Partition, gone: &[DuePosition]) {
    let groups: Vec<GroupId> = state.topics[&topic].groups.values().copied().collect();
    for id in groups {
        if state.groups[&id].partitions[partition.index()].withdrawn_after(DuePosition::default()) == 0 {
            continue;
        }

        let own = state.group_mut(id).expect("invariant 1: a topic's groups exist").partitions.make(partition.index());
        for at in gone {
            own.forget_withdrawn(*at);
        }
        state.retime(id, partition);
    }
}
