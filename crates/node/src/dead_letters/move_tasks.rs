//! The leader's part of [move tasks](mortarmq_shard::move_task): reads each task's next messages and proposes their move.
//!
//! All progress is in the replicated state, and apply ignores messages that a task has passed. So nothing here waits for an
//! outcome: a task takes its next step when its position has changed, or repeats the last one if that takes too long.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use mortarmq_shard::command::ITEMS_MAX;
use mortarmq_shard::dead_letter::Header;
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::record::{key_hash, open_record};
use mortarmq_shard::state::ready::Volume;
use mortarmq_shard::{
    Command, EndMoveTask, Forwarded, MOVED_AT_HEADER, MoveTask, MoveTaskFault, MoveTaskMessage, MoveTaskPage,
    MoveTaskStatus, State,
};
use mortarmq_storage::DamagedRange;
use mortarmq_types::{MonotonicTime, Partition, ProducerId, ProducerSeq, Seq, TopicIncarnation, WallTime};
use mortarmq_wire::{RecordBody, write_body};

use super::page::Page;
use crate::api::config::Now;
use crate::api::output::ReadResult;
use crate::engine::Engine;
use crate::envelope::encode_record;
use crate::links::feeds::may_copy;
use crate::write::waiter::WaiterKind;

/// The leader's progress with each running task, by source.
#[derive(Debug, Default)]
pub(crate) struct MoveTaskRunners(BTreeMap<TopicIncarnation, MoveTaskRunner>);

#[derive(Debug)]
struct MoveTaskRunner {
    /// The task's position when the current step began.
    cursor: Cursor,
    step: Step,
    /// The earliest time for the next read, under the task's rate limit.
    next_at: MonotonicTime,
    /// The destination of its last page, with that page's messages, if they did not all fit.
    wanted_room: Option<(TopicIncarnation, Volume)>,
}

/// The position of a move task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cursor {
    task_id: u64,
    partition: Partition,
    /// The next message that the task considers.
    next_seq: Seq,
    /// The due message that must become visible before the task continues.
    awaited_due: Option<Seq>,
}

#[derive(Debug)]
enum Step {
    Idle,
    /// The records from `from` to `end` are being read. No message between the cursor and `from` was visible.
    Reading {
        ticket: u64,
        from: Seq,
        end: Seq,
    },
    Read(Page),
    Proposed {
        at: MonotonicTime,
    },
}

impl MoveTaskRunners {
    /// The earliest time at which a rate limit allows a read.
    pub(crate) fn next_wake(&self, after: MonotonicTime) -> Option<MonotonicTime> {
        self.0.values().map(|runner| runner.next_at).filter(|at| *at > after).min()
    }

    /// The messages that wait for room in a queue.
    pub(crate) fn wanted_room(&self, state: &State) -> impl Iterator<Item = (TopicIncarnation, Volume)> {
        let running = self.0.iter().filter(|(source, _)| state.move_tasks.running_of(**source).is_some());
        running.filter_map(|(_, runner)| runner.wanted_room)
    }

    /// Advances every running move task. Like links, they wait while the disk is full or behind. Returns the damage that they found.
    pub(crate) fn add_pages(&mut self, engine: &mut Engine, now: Now) -> Vec<DamagedRange> {
        let tasks = &engine.base.state().move_tasks;
        self.0.retain(|source, _| tasks.running_of(*source).is_some());
        if tasks.running().len() == 0 || !may_copy(&engine.base) {
            return Vec::new();
        }

        let mut damaged = Vec::new();
        for source in tasks.running().collect::<Vec<_>>() {
            let task = engine.base.state().move_tasks.running_of(source).expect("listed as running").clone();
            let (partition, range) = &task.ranges[0];
            let awaited_due = engine.base.state().move_awaits_due(source);
            let cursor = Cursor { task_id: task.id, partition: *partition, next_seq: range.start, awaited_due };

            let mut runner = self.0.remove(&source).unwrap_or(MoveTaskRunner {
                cursor,
                step: Step::Idle,
                next_at: now.monotonic,
                wanted_room: None,
            });
            if std::mem::replace(&mut runner.cursor, cursor) != cursor {
                runner.step = Step::Idle;
            }
            runner.step = match runner.step {
                Step::Idle if runner.next_at <= now.monotonic => read_page(engine, now, source, &task),
                Step::Read(page) if page.fits(engine, MESSAGE_OVERHEAD_BYTES) => {
                    let (command, damage) = next_command(engine.base.state(), source, &task, &page, now.wall);
                    damaged.extend(damage);
                    runner.wanted_room = wanted_room(engine.base.state(), &command);
                    if let (Command::MoveTaskPage(next), Some(rate)) = (&command, task.rate) {
                        let pause_ms = (next.messages.len() as u64 * 1000).div_ceil(u64::from(rate));
                        runner.next_at = now.monotonic.after_ms(pause_ms);
                    }
                    engine.writes.add_command(&command, WaiterKind::Nobody);
                    Step::Proposed { at: now.monotonic }
                }
                Step::Proposed { at } if at.after_ms(REPEAT_AFTER_MS) <= now.monotonic => Step::Idle,
                step => step,
            };
            self.0.insert(source, runner);
        }
        damaged
    }

    /// Keeps the result of a read if a move task started it, and returns whether one did.
    pub(crate) fn keep_page(&mut self, finished: u64, result: &ReadResult) -> bool {
        for runner in self.0.values_mut() {
            let Step::Reading { ticket, from, end } = runner.step else { continue };
            if ticket != finished {
                continue;
            }
            runner.step = Step::Read(Page::new(from..end, result));
            return true;
        }
        false
    }
}

/// Starts reading at the task's next visible message. If there is none nearby, the task skips ahead.
fn read_page(engine: &mut Engine, now: Now, topic: TopicIncarnation, task: &MoveTask) -> Step {
    let (state, (partition, range)) = (engine.base.state(), task.ranges[0].clone());
    let found = &state.topics[&topic].partitions[partition.index()];
    let queue = state.topics[&topic].groups.get(QUEUE_GROUP).map(|id| &state.groups[id].partitions[partition.index()]);
    let first = queue.map_or(range.end, |queue| {
        // The floor includes redriven messages, which can be read only while their own record is retained.
        let floor = queue.floor(found.last_seq, None).max(found.kept.first_seq);
        found.settled_below(queue).min(floor)
    });
    let start = first.max(range.start);
    // Due messages must become visible first, or later ones would overtake them (P8).
    let scan = if state.move_awaits_due(topic).is_some() { 0 } else { SCAN_MAX };
    let limit = start.plus(scan).min(range.end);
    let mut nearby = (start.get()..limit.get()).map(Seq::new);
    let Some(from) = nearby.find(|seq| is_visible(state, topic, partition, *seq)) else {
        let skip = MoveTaskPage { topic, task: task.id, partition, end: limit, messages: Vec::new() };
        engine.writes.add_command(&Command::MoveTaskPage(skip), WaiterKind::Nobody);
        return Step::Proposed { at: now.monotonic };
    };
    let count = task.rate.map_or(u64::MAX, |rate| u64::from(rate).div_ceil(STEPS_PER_SECOND));
    let end = from.plus(count.min(ITEMS_MAX as u64)).min(range.end);
    Step::Reading { ticket: Page::read(engine, topic, partition, from..end), from, end }
}

/// The command that moves a page, up to the first message that cannot be moved. If that one is next, the task fails. Also
/// returns its location if it is unreadable.
fn next_command(
    state: &State,
    topic: TopicIncarnation,
    task: &MoveTask,
    page: &Page,
    wall: WallTime,
) -> (Command, Option<DamagedRange>) {
    let partition = task.ranges[0].0;
    let (mut messages, mut end) = (Vec::new(), page.range.end);
    for seq in (page.range.start.get()..end.get()).map(Seq::new).filter(|seq| is_visible(state, topic, partition, *seq))
    {
        let found = page.records.get(&seq).and_then(|it| moved(seq, &it.record, wall)).ok_or(MoveTaskFault::Unreadable);
        match found.and_then(|(from, it)| Ok(MoveTaskMessage { to: destination(state, topic, task, from)?, ..it })) {
            Ok(message) => messages.push(message),
            Err(fault) if messages.is_empty() => {
                let damage =
                    (fault == MoveTaskFault::Unreadable).then_some(DamagedRange::Records { topic, partition, seq });
                let end = EndMoveTask { topic, task: task.id, status: MoveTaskStatus::Failed(fault) };
                return (Command::EndMoveTask(end), damage);
            }
            Err(_) => {
                end = seq;
                break;
            }
        }
    }
    (Command::MoveTaskPage(MoveTaskPage { topic, task: task.id, partition, end, messages }), None)
}

/// The room that a command lacks. A task that waits for anything else sees the queue drain, and then claims nothing.
fn wanted_room(state: &State, command: &Command) -> Option<(TopicIncarnation, Volume)> {
    let Command::MoveTaskPage(MoveTaskPage { messages, .. }) = command else { return None };
    let first = messages.first()?;
    state.check_all_free_room(first.to, first.payload_bytes).err()?;

    let sizes = messages.iter().filter(|it| it.to == first.to).map(|it| Volume::one(it.payload_bytes));
    Some((first.to, sizes.fold(Volume::default(), Volume::plus)))
}

fn is_visible(state: &State, source: TopicIncarnation, partition: Partition, seq: Seq) -> bool {
    let (topic, number) = (&state.topics[&source], partition.index());
    let queue = topic.groups.get(QUEUE_GROUP).map(|id| &state.groups[id].partitions[number]);
    queue.is_some_and(|queue| topic.partitions[number].is_visible(queue, seq))
}

/// The topic that a message moves to. A link also copies the headers that name its origin, so they count only if that
/// queue does send its dead letters to the source.
fn destination(
    state: &State,
    source: TopicIncarnation,
    task: &MoveTask,
    forwarded: Option<Forwarded>,
) -> Result<TopicIncarnation, MoveTaskFault> {
    let listing = |name: &str| state.catalog.topic(name).ok_or(MoveTaskFault::DestinationGone);
    if let Some(name) = &task.destination {
        return Ok(listing(name)?.id);
    }
    let group = forwarded.ok_or(MoveTaskFault::UnknownOrigin)?.group;
    let origin = listing(group.split_once('/').ok_or(MoveTaskFault::UnknownOrigin)?.0)?;
    let is_origin = origin.profile.dead_letter_topic.as_ref() == Some(&state.topics[&source].name);
    if is_origin { Ok(origin.id) } else { Err(MoveTaskFault::UnknownOrigin) }
}

/// Builds the new message, without its destination: it loses the headers of a dead letter, and gains the time of the move if
/// there is space for it. `None` if the record is corrupt, or exceeds the limits of a publish.
fn moved(seq: Seq, record: &Bytes, wall: WallTime) -> Option<(Option<Forwarded>, MoveTaskMessage)> {
    let record = open_record(record).ok()?;
    let (body, _) = RecordBody::parse_stored(record.body(), record.has_headers).ok()?;
    let all: Vec<Header<'_>> = body.headers().into_iter().flatten().collect();
    let (own, forwarded) = Forwarded::split(&all);
    let (name, time) = (MOVED_AT_HEADER.as_bytes(), wall.get().to_string());
    let headers: Vec<Header<'_>> =
        own.iter().copied().filter(|it| it.0 != name).chain([(name, time.as_bytes())]).collect();
    let mut out = BytesMut::new();
    let mut write = |headers| write_body(&mut out, body.key(), Some(headers), body.value());
    write(&headers).or_else(|_| write(&headers[..headers.len() - 1])).ok()?;
    let payload_bytes = u32::try_from(RecordBody::parse(&out, true).ok()?.0.payload_len()).ok()?;
    let record = encode_record(ProducerId::ZERO, ProducerSeq::ZERO, body.key(), &out);
    Some((
        forwarded,
        MoveTaskMessage { seq, to: TopicIncarnation::ZERO, key_hash: key_hash(body.key()), payload_bytes, record },
    ))
}

/// The most messages that one step examines in order to find a visible one.
const SCAN_MAX: u64 = 4096;
/// What a command needs for a message in addition to its old record: its fields, and the new header.
const MESSAGE_OVERHEAD_BYTES: usize = 96;
/// A rate-limited task spreads its messages over this many commands.
const STEPS_PER_SECOND: u64 = 10;
/// A command that leaves the task where it was has been lost, or has met a purge or seek.
const REPEAT_AFTER_MS: u64 = 1000;
