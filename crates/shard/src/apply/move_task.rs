//! `StartMoveTask`, `MoveTaskPage` and `EndMoveTask`: the commands of [move tasks](crate::move_task).

use super::record::record;
use super::{delayed, drop_dead, evict, publish, queue};
use crate::command::{
    EndMoveTask, MoveTaskMessage, MoveTaskPage, Publish, PublishRecord, STEPS_MAX, StartMoveTask, Times,
};
use crate::effect::Effect;
use crate::move_task::{MoveTask, MoveTaskFault, MoveTaskStatus};
use crate::names::check_topic_name_at;
use crate::outcome::{Outcome, Refusal};
use crate::queue::QUEUE_GROUP;
use crate::rule::Rule;
use crate::settings::Setting;
use crate::settings::SettingsPatch;
use crate::state::State;
use crate::state::quota::Quota;
use mortarmq_delivery::{DropReason, LeaseOutcome, Refused};
use mortarmq_types::{GroupId, Partition, ProducerId, ProducerSeq, Seq, TopicIncarnation, mutant};

pub(super) fn start(state: &mut State, start: StartMoveTask) -> Result<Outcome, Refusal> {
    let StartMoveTask { topic: id, destination, rate } = start;
    let topic = state.topics.get(&id).ok_or(Refusal::UnknownTopic)?;
    if let Some(name) = &destination {
        check_topic_name_at(state.defaults().apply_version, name).map_err(Refusal::Name)?;
    }
    if state.move_tasks.running_of(id).is_some() {
        return Err(Refusal::MoveTaskRunning);
    }
    state.check_quota(Quota::MoveTasks, 1)?;
    if !topic.groups.contains_key(QUEUE_GROUP) {
        queue::add_queue(state, id, SettingsPatch::default())?;
    }
    let topic = &state.topics[&id];
    let partitions = state.groups[&topic.groups[QUEUE_GROUP]].partitions_of(topic).enumerate();
    let ranges = partitions
        .map(|(number, (own, found))| {
            let mut first = found.settled_below(own);
            if state.has(Rule::MoveTaskIncludesRedriven) {
                // The floor includes redriven messages.
                first = first.min(own.floor(found.last_seq, None));
            }
            (Partition::from_index(number), first..found.last_seq.next())
        })
        .collect();
    let (to_move, status) = (state.queue_counts(topic).visible, MoveTaskStatus::Running);
    let task = MoveTask {
        id: state.commit_index.get(),
        destination,
        rate,
        started_at: state.wall,
        to_move,
        moved: 0,
        status,
        ranges,
    };
    state.move_tasks.add(id, task);
    Ok(Outcome::Changed)
}

pub(super) fn end(state: &mut State, end: EndMoveTask) -> Result<Outcome, Refusal> {
    let dropped = running(state, end.topic, end.task)?.moved;
    state.move_tasks.change(end.topic, |task| task.status = end.status);
    Ok(Outcome::Repositioned { replayed: 0, dropped, is_partial: false })
}

/// Messages that the task has passed or moved are ignored, so a command that is proposed twice moves nothing twice.
pub(super) fn messages(
    state: &mut State,
    command: MoveTaskPage,
    effects: &mut Vec<Effect>,
) -> Result<Outcome, Refusal> {
    let MoveTaskPage { topic, task, partition, mut end, messages } = command;
    let (at, mut range) = running(state, topic, task)?.ranges[0].clone();
    let Some(queue) = state.topics[&topic].groups.get(QUEUE_GROUP).copied() else {
        // The group was deleted, and its messages with it.
        state.move_tasks.change(topic, |task| task.ranges.clear());
        return Ok(Outcome::Done);
    };
    if at != partition {
        return Ok(Outcome::Done);
    }
    let (mut moved, mut status) = (0, MoveTaskStatus::Running);
    for message in messages {
        if !range.contains(&message.seq) {
            continue;
        }
        range.start = message.seq.next();
        match move_one(state, queue, partition, message, effects) {
            Step::Moved => moved += 1,
            Step::Skipped => {}
            Step::Blocked { at } => {
                (range.start, end) = (at, at);
                break;
            }
            Step::Failed(fault) => {
                status = MoveTaskStatus::Failed(fault);
                break;
            }
        }
    }

    let mut next = range.start.max(end);
    if state.move_awaits_due(topic).is_some()
        && let Some(lowest) = offer_due(state, queue, partition, range.end, effects)
    {
        // The task may have passed that message while the queue had no capacity for it.
        next = next.min(lowest);
    }

    state.move_tasks.change(topic, |task| {
        task.ranges[0].1.start = next;
        (task.moved, task.status) = (task.moved + moved, status);
    });
    effects.push(Effect::GroupProgressed(queue));
    Ok(Outcome::Done)
}

/// Makes due messages below `end` visible, as a receive would. Returns the lowest of them.
fn offer_due(state: &mut State, id: GroupId, partition: Partition, end: Seq, effects: &mut Vec<Effect>) -> Option<Seq> {
    let now = state.group_now(id);
    let queue = state.groups.get_mut(&id).expect("looked up by the caller");
    let topic = queue.topic;
    let rules = queue.settings.rules();
    let index = state.topics[&topic].partitions[partition.index()].facts();

    let mut outcome = LeaseOutcome::default();
    let own = queue.partitions.make(partition.index());
    let lowest = own.offer_due_below(end, STEPS_MAX, &rules, &index, now, &mut outcome);

    delayed::forget_passed(state, topic, partition.index());
    state.retime(id, partition);
    evict::report(state, id, partition, &outcome.dropped, effects);
    lowest
}

fn running(state: &State, topic: TopicIncarnation, id: u64) -> Result<&MoveTask, Refusal> {
    state.move_tasks.running_of(topic).filter(|task| task.id == id).ok_or(Refusal::UnknownMoveTask)
}

/// The result for one message.
enum Step {
    Moved,
    /// It is no longer visible.
    Skipped,
    /// It cannot leave the queue yet. The task continues at this message.
    Blocked {
        at: Seq,
    },
    Failed(MoveTaskFault),
}

fn move_one(
    state: &mut State,
    id: GroupId,
    partition: Partition,
    message: MoveTaskMessage,
    effects: &mut Vec<Effect>,
) -> Step {
    let (source, number, seq, to) = (state.groups[&id].topic, partition.index(), message.seq, message.to);
    let (own, found) = (&state.groups[&id].partitions[number], &state.topics[&source].partitions[number]);
    let limit = state.mark_limit();
    match own.check_drop(seq, found.last_seq, &found.facts(), limit) {
        Ok(()) if found.is_visible(own, seq) => {}
        Err(Refused::Repositioning | Refused::Full) => return Step::Blocked { at: seq },
        Ok(()) | Err(Refused::Unknown | Refused::Settled | Refused::Leased | Refused::Unsettled) => {
            return Step::Skipped;
        }
    }
    // It must not overtake a hidden message of its key (P8). The task goes back, and waits until that one is visible or settled.
    let order = state.groups[&id].settings.rules().order;
    if let Some(at) = own.possible_predecessor(seq, message.key_hash, order, &found.facts()) {
        return Step::Blocked { at };
    }
    let priority = state.topics.get(&to).and_then(|target| target.priority_of_copy(&state.topics[&source], partition));
    let (size_bytes, key) = (message.payload_bytes, message.key_hash);
    // Like a redrive, the task evicts nothing.
    if state.has(Rule::MoveTaskNeverEvicts)
        && let Err(refusal) = state.check_all_free_room(to, size_bytes)
    {
        return if refusal.is_full_for_now(size_bytes) {
            Step::Blocked { at: seq }
        } else {
            Step::Failed(MoveTaskFault::Rejected)
        };
    }

    let value_max = state.topics.get(&to).map_or(0, |target| target.settings.get(Setting::MaxMessageBytes));
    let stored = match publish::apply(state, as_publish(message, priority, value_max), effects) {
        Outcome::Published(stored) => stored,
        Outcome::Refused(Refusal::UnknownTopic) => return Step::Failed(MoveTaskFault::DestinationGone),
        Outcome::Refused(refusal) if refusal.is_full_for_now(size_bytes) => return Step::Blocked { at: seq },
        _ => return Step::Failed(MoveTaskFault::Rejected),
    };
    state.note_returned(to, stored.partition, key);
    // Without a destination, a task names no topic, so its ties do not follow from the state.
    if state.has(Rule::SharedWritesTieTopics) {
        state.ties.tie([source, to]);
    }
    mutant!(MoveKeepsSource, return Step::Moved);

    let found = &state.topics[&source].partitions[number];
    let own = state.groups.get_mut(&id).expect("looked up above").partitions.make(number);
    let previous =
        own.drop_single(seq, DropReason::Redriven, found.last_seq, &found.facts(), limit).expect("checked above");
    state.retime(id, partition);
    let detail = format!("sequence {} of partition {} of {}", stored.seq, stored.partition, state.topics[&to].name);
    record(
        state,
        id,
        partition,
        [drop_dead::happened(seq, previous, DropReason::Redriven, &detail)].into_iter(),
        effects,
    );
    Step::Moved
}

/// The destination's `max_message_bytes` does not apply, because the message was already accepted. A schema does: it rejects the copy.
fn as_publish(
    MoveTaskMessage { to, key_hash, payload_bytes, record, .. }: MoveTaskMessage,
    partition: Option<Partition>,
    value_max: u64,
) -> Publish {
    let record = PublishRecord {
        producer_seq: ProducerSeq::ZERO,
        key_hash,
        content_hash: 0,
        payload_bytes,
        value_bytes: u64::from(payload_bytes).min(value_max) as u32,
        times: Times::default(),
        idempotency_key: None,
        alternate_key: None,
        partition,
        schema_version: 0,
        record,
    };
    Publish { topic: to, requested: Partition::ANY, producer_id: ProducerId::ZERO, record }
}
