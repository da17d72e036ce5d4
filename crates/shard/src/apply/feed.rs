//! `Feed`: copies a link's next messages into its child. The same command assigns each copy its sequence and moves the link past
//! the original, so no crash can skip a message or copy one twice (P4).

use super::publish::EXPIRY_MAX_MS;
use super::{append, capacity, deliver};
use crate::command::{Feed, IndexRange, STEPS_MAX};
use crate::effect::{Effect, FeedEffect, LinkEffect, MessageLocation, PlacedCopy};
use crate::link_event::{LinkEvent, LinkEventKind};
use crate::outcome::{Outcome, Refusal};
use crate::settings::Setting;
use crate::state::index_window::IndexView;
use crate::state::ready::Volume;
use crate::state::{State, topic_of};
use mortarmq_delivery::{DuePosition, MessageIndex as _, MessageMeta};
use mortarmq_types::{GroupId, KeyHash, Partition, TopicIncarnation, TopicTime, mutant};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The bytes that the feeds of one batch copy together; the last message may exceed them. A `Feed` takes a few bytes of the log,
/// so without this limit a batch could make every node write its publishes a hundred times over (failure rule 9).
pub const BATCH_COPY_BYTES: u64 = 8 << 20;
/// What a copy costs in addition to its payload, so that the limit also bounds small messages.
pub const COPY_OVERHEAD_BYTES: u64 = 256;

/// The limits and the result of one `Feed`.
struct Progress<'a> {
    copied: u32,
    max_messages: u32,
    batch_bytes_left: &'a mut u64,
    is_blocked: bool,
}

impl Progress<'_> {
    const fn is_spent(&self) -> bool {
        self.copied >= self.max_messages || *self.batch_bytes_left == 0
    }
}

pub(super) fn apply(state: &mut State, feed: &Feed, batch_bytes_left: &mut u64, effects: &mut Vec<Effect>) -> Outcome {
    let Some(link) = state.links.get(feed.link) else { return Outcome::Refused(Refusal::UnknownLink) };
    let (parent, partitions) = (link.parent, link.partitions.len());
    let (order, only) = (link.visiting_order(), feed.range.as_ref().map(|range| range.partition.index()));
    let max_messages = feed.max_messages.min(STEPS_MAX);
    let mut progress = Progress { copied: 0, max_messages, batch_bytes_left, is_blocked: false };
    let mut moves = Vec::new();
    for number in order.filter(|number| only.is_none_or(|only| only == *number)) {
        let Some(run) = copy_run(state, feed.link, number, feed.range.as_ref(), &mut progress) else { continue };
        let mut copied = run.copies.len() as u64;
        mutant!(LinkPositionBehind, copied -= u64::from(copied > 1));
        moves.push((number, copied));

        let events = events(state, &run);
        effects.push(Effect::Feed(Box::new(run)));
        mutant!(LinkSwapsCopies, swap_copies(effects));
        effects.extend(events);
    }
    state.change_link(feed.link, |link, _| {
        for &(number, count) in &moves {
            link.partitions[number].advance(count);
            link.copied += count;
            link.cursor = (number + 1) % partitions;
        }
    });
    moves.into_iter().for_each(|(number, _)| deliver::forget_facts(state, parent, number));
    Outcome::Fed { copied: progress.copied, is_blocked: progress.is_blocked }
}

/// The planted bug `link-swaps-copies`: neighbors of the last run that have equal index entries get each other's records.
fn swap_copies(effects: &mut Vec<Effect>) {
    let Some(Effect::Feed(run)) = effects.pop() else { return };
    for (index, copy) in run.copies.iter().enumerate() {
        let has_twin = run.copies.get(index ^ 1).is_some_and(|other| other.fact == copy.fact);
        let from = MessageLocation { seq: run.from.seq.plus(index as u64 ^ u64::from(has_twin)), ..run.from };
        effects.push(Effect::Feed(Box::new(FeedEffect { from, copies: vec![*copy], ..*run })));
    }
}

/// Stores copies of the next messages of one partition of the parent, as far as they are due and their index entries are known.
fn copy_run(
    state: &mut State,
    id: GroupId,
    number: usize,
    range: Option<&IndexRange>,
    progress: &mut Progress<'_>,
) -> Option<FeedEffect> {
    let link = &state.links[id];
    let parent = &state.topics[&link.parent];
    let child = link.child;
    let now = state.now(parent);
    let position = link.partitions[number].position;
    let due_below = link.due_below(parent, number, now.delay);
    if position >= due_below || progress.is_spent() {
        return None;
    }
    let from = MessageLocation { topic: link.parent, partition: Partition::from_index(number), seq: position };
    let same_index = (state.topics[&child].partitions.len() == parent.partitions.len()).then_some(number);
    let priority = state.topics[&child].priority_of_copy(parent, from.partition).map(Partition::index);
    let source = Arc::clone(&parent.partitions[number]);
    let index = IndexView { range, ..source.facts() };
    let child_now = state.now(&state.topics[&child]);

    let mut copies = Vec::new();
    let mut seq = position;
    while seq < due_below && !progress.is_spent() {
        let Some(mut fact) = index.fact(seq) else { break };
        fact.expires_at_ms = convert_expiry(fact.expires_at_ms, now.cluster, child_now.cluster);
        let delay_ms = index.due_of(seq).map_or(0, |due| due.since_ms(now.delay));

        let mut fixed = match priority {
            None if fact.key_hash == KeyHash::NONE => same_index,
            None => Some(state.topics[&child].partition_of_key(fact.key_hash)),
            Some(_) => priority,
        };
        mutant!(LinkIgnoresKeys, fixed = priority.or(same_index));

        let Some(copy) = store(state, child, fixed, fact, delay_ms) else {
            progress.is_blocked = true;
            break;
        };
        if index.has_returned(seq) {
            state.note_returned(child, copy.partition, fact.key_hash);
        }
        copies.push(copy);
        progress.copied += 1;
        *progress.batch_bytes_left =
            progress.batch_bytes_left.saturating_sub(u64::from(fact.size_bytes) + COPY_OVERHEAD_BYTES);
        seq = seq.next();
    }
    (!copies.is_empty()).then_some(FeedEffect { from, child, commit_index: state.commit_index, copies })
}

/// Converts an expiry time from one topic's clock to another's, given what both show now. 0 means never.
fn convert_expiry(expires_at_ms: u64, from: TopicTime, to: TopicTime) -> u64 {
    if expires_at_ms == 0 || from == to {
        return expires_at_ms;
    }

    let converted = expires_at_ms.saturating_add(to.get()).saturating_sub(from.get()).max(1);
    if converted > EXPIRY_MAX_MS { 0 } else { converted }
}

/// Stores one copy: in the partition `fixed`, else round-robin. Returns `None`, and stores nothing, if the message
/// is delayed and the child cannot schedule it, or if it is due and the child's queue is full.
fn store(
    state: &mut State,
    child: TopicIncarnation,
    fixed: Option<usize>,
    fact: MessageMeta,
    delay_ms: u64,
) -> Option<PlacedCopy> {
    let topic = &state.topics[&child];
    let number = fixed.unwrap_or_else(|| (topic.round_robin as usize + 1) % topic.partitions.len());
    if delay_ms > 0 {
        let now = state.now(topic).cluster;
        let is_full = !topic.has_delay_room(&state.groups, state.defaults(), state.entries(), (number, 1), now);
        capacity::make(state, 1);
        if is_full || !state.has_room() {
            return None;
        }
    } else {
        // A link cannot skip a message, so one that exceeds the byte limit by itself enters the empty queue.
        let bytes = u64::from(fact.size_bytes).min(topic.settings.get(Setting::MaxReadyBytes));
        state.check_ready_room(child, Volume { messages: 1, bytes }).ok()?;
    }

    let partition = Partition::from_index(number);
    if fixed.is_none() {
        topic_of(&mut state.topics, child).expect("looked up above").round_robin = number as u64;
    }
    let seq = append::copy(state, child, partition, fact, delay_ms);
    if delay_ms > 0 {
        let due = state.now(&state.topics[&child]).delay.after_ms(delay_ms);
        let topic = topic_of(&mut state.topics, child).expect("looked up above");
        topic.partition_mut(number).expect("chosen above").schedule.add(DuePosition { due, seq }, fact);
        topic.delayed += 1;
        state.delayed += 1;
        state.retime_delays(child, partition);
    }
    Some(PlacedCopy { partition, seq, fact })
}

/// The ledger events of a run: one in the parent, and one in each partition of the child that received a copy (P7).
fn events(state: &State, run: &FeedEffect) -> Vec<Effect> {
    let from = run.from;
    let mut of_parent = LinkEvent::new(state, LinkEventKind::CopiedTo, run.child, from.seq, 0);
    let mut of_child: BTreeMap<Partition, LinkEvent> = BTreeMap::new();
    for (offset, copy) in (0..).zip(&run.copies) {
        of_parent.push(copy.partition, copy.seq);
        let first = || LinkEvent::new(state, LinkEventKind::CopiedFrom, from.topic, copy.seq, 0);
        of_child.entry(copy.partition).or_insert_with(first).push(from.partition, from.seq.plus(offset));
    }
    let effect = |topic, partition, event| Effect::Link(Box::new(LinkEffect { topic, partition, event }));
    let of_child = of_child.into_iter().map(|(partition, event)| effect(run.child, partition, event));
    of_child.chain([effect(from.topic, from.partition, of_parent)]).collect()
}
