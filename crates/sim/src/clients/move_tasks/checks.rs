//! The final check of named dead-letter topics and move tasks: every node's records and counters account for each message once.
//!
//! A message is a chain of records: the published one, then a dead letter and a moved copy in turns. Only the last is acked.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_delivery::DropReason;
use mortarmq_shard::dead_letter::Header;
use mortarmq_shard::move_task::HISTORY_MAX;
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::record::Record;
use mortarmq_shard::{Forwarded, MOVED_AT_HEADER, MessageLocation, MoveTask, MoveTaskFault, MoveTaskStatus, State};
use mortarmq_storage::SegmentReader;
use mortarmq_wire::RecordBody;

use super::{DEAD, DESTINATION, MoveTaskClient, QUEUES, SOURCE, job_of};
use crate::clients::stored::{StoredRecord, read_queues};
use crate::world::World;

/// One stored record of a message.
#[derive(Debug)]
struct Stored {
    queue: usize,
    at: MessageLocation,
    /// For a dead letter, the record that failed.
    origin: Option<MessageLocation>,
    is_moved: bool,
}

/// Per queue, the number of records that were acked, dead-lettered and moved.
type Ends = [[u64; 3]; 3];

impl World {
    /// At the end, checks a node's records and counters of the three queues (P3, P4, P9).
    pub(crate) fn check_move_tasks(&mut self, node: usize) {
        let Some(process) = self.nodes[node].process.as_ref().filter(|_| self.settings.move_tasks > 0) else { return };
        let state = process.node.shard().state();
        let failure = match read_all(&process.reader, state) {
            Ok(records) => self.move_tasks.check(&records, state).err(),
            // The other nodes have the same state, and intact records.
            Err(error) if self.is_rotten(node, &error) => return,
            Err(error) => Some(error),
        };
        for task in self.move_tasks.topics[DEAD].map_or(&[][..], |id| state.move_tasks.of(id)) {
            self.tally.reach(match task {
                MoveTask { status: MoveTaskStatus::Canceled, .. } => "move task canceled",
                MoveTask { status: MoveTaskStatus::Failed(MoveTaskFault::DestinationGone), .. } => {
                    "move without its destination"
                }
                MoveTask { status: MoveTaskStatus::Failed(_), .. } => "move without its origin",
                MoveTask { moved: 0, .. } => continue,
                MoveTask { destination: Some(_), .. } => "messages moved to a destination",
                MoveTask { destination: None, .. } => "messages moved back",
            });
        }
        failure.into_iter().for_each(|failure| self.fail(format!("{failure} (node {})", node + 1)));
    }
}

impl MoveTaskClient {
    fn check(&self, records: &BTreeMap<u64, Vec<Stored>>, state: &State) -> Result<(), String> {
        if !records.keys().eq(self.confirmed.keys()) {
            return Err("P1: the stored jobs differ from the confirmed ones".to_owned());
        }
        let mut ends = Ends::default();
        for (message, chain) in records {
            let checked = self.check_chain(*message, chain, &mut ends);
            checked.map_err(|fault| format!("P4: job {message} {fault}: {chain:?}"))?;
        }
        for (name, expected) in QUEUES.into_iter().zip(ends) {
            let Some((_, topic)) = state.topic_by_name(name) else { continue };
            let group = &state.groups[&topic.groups[QUEUE_GROUP]];
            let moved = group.partitions.made().map(|(_, partition)| partition.dropped_by(DropReason::Redriven)).sum();
            let counters = state.counters(group);
            let found = [counters.delivered, counters.dlq, moved];
            if found != expected || counters.dropped != moved {
                return Err(format!(
                    "P4, P9: {name} counts {found:?} acked, dead-lettered and moved messages, but its records show {expected:?}"
                ));
            }
        }
        let tasks = self.topics[DEAD].map_or(&[][..], |id| state.move_tasks.of(id));
        let (reported, moved) = (tasks.iter().map(|task| task.moved).sum::<u64>(), ends[DEAD][2]);
        if reported > moved || (reported < moved && tasks.len() < HISTORY_MAX) {
            return Err(format!("P9: the tasks report {reported} moved messages, but {moved} are stored"));
        }
        Ok(())
    }

    /// Checks the records of one message, and counts how each has ended.
    fn check_chain(&self, message: u64, chain: &[Stored], ends: &mut Ends) -> Result<(), &'static str> {
        let of = |queue| chain.iter().filter(move |stored| stored.queue == queue);
        let published = chain.iter().filter(|stored| stored.queue != DEAD && !stored.is_moved);
        let (partition, seq) = self.confirmed[&message];
        if !published.map(|stored| (stored.queue, stored.at.partition, stored.at.seq)).eq([(SOURCE, partition, seq)]) {
            return Err("is not published exactly where it was confirmed");
        }
        let mut failed = BTreeSet::new();
        for stored in chain {
            let is_right = match stored.origin {
                Some(origin) => {
                    let is_first = failed.insert((origin.partition, origin.seq));
                    stored.queue == DEAD && is_first && of(SOURCE).any(|source| source.at == origin)
                }
                None => stored.queue != DEAD,
            };
            if !is_right {
                return Err("has a dead letter that is repeated, misplaced or without its origin");
            }
        }
        let [source, dead, destination] = [SOURCE, DEAD, DESTINATION].map(|queue| of(queue).count() as u64);
        let moved = source - 1 + destination;
        let acked = [source - dead, dead.checked_sub(moved).ok_or("was moved more often than it failed")?, destination];
        if let Some((queue, partition, seq)) = self.acked.get(&message).copied()
            && (acked[queue] == 0 || (queue == SOURCE && failed.contains(&(partition, seq))))
        {
            return Err("was acked in a queue that it has also left");
        }
        ends.iter_mut().zip(acked).for_each(|(end, count)| end[0] += count);
        ends[SOURCE][1] += dead;
        ends[DEAD][2] += moved;
        Ok(())
    }
}

/// Reads every record of the queues, by message.
fn read_all(reader: &SegmentReader, state: &State) -> Result<BTreeMap<u64, Vec<Stored>>, String> {
    let mut all: BTreeMap<u64, Vec<Stored>> = BTreeMap::new();
    for StoredRecord { queue, at, record } in read_queues(reader, state, &QUEUES)? {
        let (message, stored) =
            parse(queue, at, &record).ok_or_else(|| format!("P4: {at:?} has the wrong key or value"))?;
        all.entry(message).or_default().push(stored);
    }
    Ok(all)
}

fn parse(queue: usize, at: MessageLocation, record: &Record) -> Option<(u64, Stored)> {
    let (body, _) = RecordBody::parse_stored(record.body(), record.has_headers).ok()?;
    let headers: Vec<Header<'_>> = body.headers().into_iter().flatten().collect();
    let origin = Forwarded::split(&headers).1.map(|forwarded| forwarded.origin);
    let is_moved = headers.iter().any(|(name, _)| *name == MOVED_AT_HEADER.as_bytes());
    Some((job_of(record)?, Stored { queue, at, origin, is_moved }))
}
