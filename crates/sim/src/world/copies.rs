//! Checks of fan-out links that a history cannot express: each node's counters, ledger and stored copies. Also their
//! coverage.

use mortarmq_node::{Output, SegmentWork};
use mortarmq_shard::command::Batch;
use mortarmq_shard::link_event::{LinkEvent, LinkEventKind};
use mortarmq_shard::record::open_record;
use mortarmq_shard::{Command, Link, MessageLocation, State};
use mortarmq_storage::{JournalEntry, ReadError, SegmentReader};
use mortarmq_types::{Partition, Seq, TopicIncarnation};

use super::World;
use crate::clients::value::read_value;

/// The values of a link that never change. Only links write to a child.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Origin {
    /// The child's messages that this link did not copy.
    earlier_copies: i128,
    /// The parent's messages that this link has neither copied nor yet to copy.
    earlier_messages: i128,
}

impl World {
    /// Checks that each link's counters have moved exactly as its parent and its child have grown (P4, P9).
    pub(super) fn check_links(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        let (state, mut failure) = (process.node.shard().state(), None);
        let stored =
            |topic| state.topics[topic].partitions.iter().map(|own| i128::from(own.last_seq.get())).sum::<i128>();
        for child in state.topics.values() {
            let Some((id, link)) = child.parent.map(|id| (id, &state.links[id])) else { continue };
            let enqueued = link.copied + link.lag(&state.topics[&link.parent]);
            let found = Origin {
                earlier_copies: stored(&link.child) - i128::from(link.copied),
                earlier_messages: stored(&link.parent) - i128::from(enqueued),
            };
            let origin = self.link_origins.entry(id).or_insert_with(|| found.clone());
            if *origin != found {
                failure = Some(format!(
                    "P4: the link to {} skipped or repeated messages: {origin:?}, then {found:?}",
                    child.name
                ));
            }
        }
        failure.into_iter().for_each(|failure| self.fail(failure));
    }

    /// At the end, follows a sample of each link's messages through a node's ledger to their copies and back (P4, P7).
    pub(super) fn compare_copies(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        let (state, mut failure) = (process.node.shard().state(), None);
        // A single node cannot repair its ledger.
        let may_be_lost = !self.has_peers() && !self.nodes[node].rotten_dirs.is_empty();
        for link in links(state) {
            for from in sample(state, link) {
                match compare(&process.reader, state, from, link.child) {
                    Ok(None) => self.tally.reach("copy traced and compared"),
                    Err(error) if self.is_rotten(node, &error.to_string()) => {}
                    _ if may_be_lost => {}
                    Ok(Some(fault)) => failure = Some(format!("{fault}: {from:?} on node {}", node + 1)),
                    Err(error) => failure = Some(format!("P11: cannot compare {from:?} with its copy: {error}")),
                }
            }
        }
        failure.into_iter().for_each(|failure| self.fail(failure));
    }

    /// At the end, checks that a node can read all copies, including those of links that have ended (P4).
    pub(super) fn expect_readable_children(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        let state = process.node.shard().state();
        let children =
            state.topics.iter().filter(|(id, topic)| topic.parent.is_some() || state.links.ended(**id).is_some());
        let mut errors = Vec::new();
        for (id, child) in children {
            for (number, of) in child.partitions.iter().enumerate() {
                let read =
                    |seq: Seq| process.reader.read_records(*id, Partition::from_index(number), seq, seq.next(), 0);
                errors.extend((of.kept.first_seq.get()..=of.last_seq.get()).find_map(|seq| read(Seq::new(seq)).err()));
            }
        }
        if let Some(error) = errors.iter().find(|error| !self.is_rotten(node, &error.to_string())) {
            self.fail(format!("P4: node {} cannot read a copy: {error}", node + 1));
        }
    }

    /// Counts the rare states of links that an output shows.
    pub(super) fn tally_links(&mut self, node: usize, output: &Output) {
        let Some(process) = self.nodes[node].process.as_ref().filter(|_| self.settings.children > 0) else { return };
        let state = process.node.shard().state();
        if let Output::Journal { batch, .. } = output {
            self.tally.reach_times(
                "feed with an index range",
                batch.entries.iter().filter(|entry| has_range(entry)).count() as u64,
            );
        }
        let Output::Segments { work, .. } = output else { return };
        for pair in work.windows(2) {
            // A feed's ledger events follow its last copy.
            if let [SegmentWork::Copy(_), SegmentWork::Ledger(event)] = pair
                && matches!(LinkEvent::decode(&event.payload), Ok(Some(_)))
            {
                self.tally.reach("copy read from disk");
            }
        }
        for item in work {
            let SegmentWork::Trim { topic, partition, below } = item else { continue };
            let stops_it = |link: &Link| {
                let (number, parent) = (partition.index(), &state.topics[&link.parent]);
                link.parent == *topic
                    && link.partitions[number].position == below.records
                    && below.records <= parent.partitions[number].last_seq
            };
            self.tally.reach_times("retention stopped at a link", u64::from(links(state).any(stops_it)));
        }
    }

    /// Remembers which message each position holds, because a single node may never be able to read a copy.
    pub(super) fn identify_copies(&mut self, output: &Output) {
        let (Output::Segments { work, .. }, 1.., false) = (output, self.settings.children, self.has_peers()) else {
            return;
        };
        for item in work {
            if let SegmentWork::Append(new) = item
                && let Some(known) = open_record(&new.record).ok().and_then(|record| read_value(&record))
            {
                self.delivered_from.insert((new.topic, new.partition.get(), new.seq.get()), known.message);
            } else if let SegmentWork::Ledger(of) = item
                && let Ok(Some(event @ LinkEvent { kind: LinkEventKind::CopiedFrom, .. })) =
                    LinkEvent::decode(&of.payload)
            {
                for seq in (0..u64::from(of.count)).map(|offset| of.first_seq.plus(offset)) {
                    let from = event.counterpart(seq).map(|(partition, seq)| (event.topic, partition.get(), seq.get()));
                    let message = from.and_then(|from| self.delivered_from.get(&from)).cloned();
                    self.delivered_from
                        .extend(message.map(|message| ((of.topic, of.partition.get(), seq.get()), message)));
                }
            }
        }
    }

    /// Counts a rare state if a link on this node has messages to copy.
    pub(super) fn reach_with_lag(&mut self, node: usize, what: &'static str) {
        let Some(process) = &self.nodes[node].process else { return };
        let state = process.node.shard().state();
        self.tally.reach_times(what, u64::from(links(state).any(|link| link.lag(&state.topics[&link.parent]) > 0)));
    }
}

fn links(state: &State) -> impl Iterator<Item = &Link> {
    state.topics.values().flat_map(|topic| state.links_from(topic))
}

/// Evenly spaced messages of the parent that the link has copied and retention has kept.
fn sample(state: &State, link: &Link) -> impl Iterator<Item = MessageLocation> {
    link.partitions.iter().zip(&state.topics[&link.parent].partitions).enumerate().flat_map(
        move |(number, (own, of))| {
            let (first, partition) = (own.start.max(of.kept.first_seq), Partition::from_index(number));
            let step = usize::try_from(own.position.above(first) / SAMPLES + 1).expect("few");
            let seqs = (first.get()..own.position.get()).step_by(step);
            seqs.map(move |seq| MessageLocation { topic: link.parent, partition, seq: Seq::new(seq) })
        },
    )
}

/// Returns what is wrong with the copy of a message, if anything.
fn compare(
    reader: &SegmentReader,
    state: &State,
    from: MessageLocation,
    child: TopicIncarnation,
) -> Result<Option<&'static str>, ReadError> {
    let counterparts = |of: MessageLocation, kind, topic| -> Result<Vec<_>, ReadError> {
        let payloads = reader.read_ledger(of.topic, of.partition, of.seq)?;
        let events = payloads.iter().filter_map(|payload| LinkEvent::decode(payload).ok()?);
        let places = events
            .filter(|event| (event.kind, event.topic) == (kind, topic))
            .filter_map(|event| event.counterpart(of.seq));
        Ok(places.map(|(partition, seq)| MessageLocation { topic, partition, seq }).collect())
    };
    let [to] = counterparts(from, LinkEventKind::CopiedTo, child)?[..] else {
        return Ok(Some("P7: the ledger does not name exactly one copy"));
    };
    if to.seq < state.topics[&child].partitions[to.partition.index()].kept.first_seq {
        return Ok(None);
    }
    if counterparts(to, LinkEventKind::CopiedFrom, from.topic)? != [from] {
        return Ok(Some("P7: the ledger does not lead from the copy back to its original"));
    }
    let content = |of: MessageLocation| -> Result<_, ReadError> {
        let record = reader.read_records(of.topic, of.partition, of.seq, of.seq.next(), 0)?.pop();
        let entry = reader.read_index(of.topic, of.partition, of.seq, 1)?.pop();
        Ok(record.zip(entry).map(|(found, entry)| (found.record, entry.key_hash, entry.expires_at_ms)))
    };
    let original = content(from)?;
    Ok((original.is_none() || original != content(to)?).then_some("P4: the copy differs from its original"))
}

/// Whether a log entry has a `Feed` that carries index entries.
fn has_range(entry: &JournalEntry) -> bool {
    let Ok(mut batch) = Batch::open(entry.data.clone()) else { return false };
    std::iter::from_fn(|| batch.next_command().ok()?)
        .any(|command| matches!(command, Command::Feed(feed) if feed.range.is_some()))
}

/// Messages compared per link and partition. Each costs a scan of two ledgers.
const SAMPLES: u64 = 16;
