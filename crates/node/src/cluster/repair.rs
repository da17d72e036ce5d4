//! Damage of segments, indexes and ledgers that another node can mend: a node asks one other at a time for the bytes, and its segment
//! writer checks them and puts them in place (failure rule 3).
//!
//! Damage is found by a read for a delivery, by a copy whose source cannot be read, by the scrub, and by a read for another node that asks.
//! Any node asks and any node answers; the leader is asked first. Nothing is remembered across a restart: what is damaged is found again.
//!
//! A copy (dead letter) whose source nobody can give is asked for itself: whoever has let go of the source has written the copy before.
//!
//! # Invariants
//! 1. At most [`OPEN_MAX`] places wait beside the one that the segment writer stands at, and at most [`UNDER_WAY_MAX`] of them are asked for or written: memory is bounded.
//! 2. A message is held until its record was read again: a repair resumes it, and nothing else is concluded from it.
//!
//! # Source
//! Failure rule 3; P11; docs/decisions/018-repair.md.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mortarmq_replica::{CatchUpBody, Snapshot};
use mortarmq_storage::{DamagedRange, RepairOutcome};
use mortarmq_types::{MonotonicTime, Partition, PathId, Seq};

use crate::api::config::Now;
use crate::api::output::{Output, ReadJob, ReadResult};
use crate::api::request::Unsent;
use crate::cluster::catch_up::CatchUpWork;
use crate::cluster::transfer::why_not;
use crate::node::Node;
use crate::read::index_ranges::PathPartitionId;

/// What a node does about damage, its own and that of others.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    open: BTreeMap<DamagedRange, Repair>,
    /// Reads for others, by their ticket, with who asked.
    reads: BTreeMap<u64, (u64, DamagedRange)>,
    repaired: u64,
    /// Who is held for damage that found no place here: never more than the paths have entries.
    unplaced: BTreeSet<Held>,
}

/// A message that is held for want of its record.
pub(crate) type Held = (PathId, Partition, Seq);

/// One damaged place.
#[derive(Debug, Default)]
struct Repair {
    step: Step,
    /// What the others are asked for in this round.
    question: RepairTarget,
    /// Who has not helped in this round.
    tried: BTreeMap<u64, Lack>,
    not_before: MonotonicTime,
    rounds: u32,
    /// Where the copy will stand without which the segment writer goes no further.
    copy: Option<DamagedRange>,
    /// Whether nobody had that copy when it was asked for last.
    is_in_vain: bool,
    held: BTreeSet<Held>,
}

/// What others are asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum RepairTarget {
    /// What is damaged.
    #[default]
    Source,
    /// The copy of it. `is_source_lost` says that what every other node has of the source is damaged, too.
    Copy { is_source_lost: bool },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Step {
    /// Nobody is asked.
    #[default]
    Waits,
    Asked {
        peer: u64,
        at: MonotonicTime,
    },
    /// What this one has is being written.
    Writing {
        peer: u64,
    },
    /// It is sound, and a hold for it may still be on its way into the log.
    Repaired,
}

/// Why another node was no help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lack {
    /// It does not answer.
    Silent,
    /// It has not written it yet, or has let it go.
    NotThere,
    /// What it has is damaged, or does not fit.
    Damaged,
}

impl Repair {
    /// What others are asked for.
    fn wanted(&self, range: DamagedRange) -> DamagedRange {
        match self.question {
            RepairTarget::Source => range,
            RepairTarget::Copy { .. } => self.copy.unwrap_or(range),
        }
    }

    fn is_lack_of_all(&self, others: usize, lack: impl Fn(Lack) -> bool) -> bool {
        self.tried.values().filter(|found| lack(**found)).count() >= others
    }
}

impl Repairs {
    /// How many places wait.
    pub(crate) fn open(&self) -> u64 {
        self.open.values().filter(|repair| repair.step != Step::Repaired).count() as u64
    }

    /// How many places were repaired.
    pub(crate) const fn repaired(&self) -> u64 {
        self.repaired
    }

    /// Whether the segment writer waits for a copy that was asked for and that nobody had.
    pub(crate) fn waits_in_vain(&self) -> bool {
        self.open.values().any(|repair| repair.copy.is_some() && repair.is_in_vain && repair.step == Step::Waits)
    }

    /// The files are others now: what is damaged is found again.
    pub(crate) fn forget(&mut self) {
        self.open.clear();
    }

    fn under_way(&self) -> usize {
        let is_under_way = |repair: &&Repair| matches!(repair.step, Step::Asked { .. } | Step::Writing { .. });
        self.open.values().filter(is_under_way).count()
    }
}

impl Node {
    /// Something of a segment, an index or a ledger is damaged here: other nodes are asked for it. `copy` is the place of the copy of it
    /// without which the segment writer goes no further, if there is one.
    pub fn handle_damage(&mut self, now: Now, range: DamagedRange, copy: Option<DamagedRange>) {
        self.turn(now);
        if copy.is_some() && self.config.has_peers() {
            // It has a place however many wait: without one the dead letter would lose a message that others have.
            self.cluster.repairs.open.entry(range).or_default();
        }
        self.want_repair(range, None);
        if let Some(repair) = self.cluster.repairs.open.get_mut(&range) {
            repair.copy = copy.or(repair.copy);
        } else if copy.is_some() {
            self.outputs.push_back(Output::CatchUp { work: CatchUpWork::GiveUp { range } });
        }
    }

    /// Notes damage; a message that is held for it is resumed when it is mended. Alone, a node has nobody to ask.
    pub(crate) fn want_repair(&mut self, range: DamagedRange, held: Option<Held>) {
        if !self.config.has_peers() {
            return;
        }
        let has_room = self.cluster.repairs.open.len() < OPEN_MAX;
        if !has_room && !self.cluster.repairs.open.contains_key(&range) {
            self.cluster.repairs.unplaced.extend(held);
            return;
        }
        let repair = self.cluster.repairs.open.entry(range).or_default();
        if repair.step == Step::Repaired {
            // It was read before that, or has rotted again.
            repair.step = Step::Waits;
        }
        repair.held.extend(held);
    }

    /// Neither the index nor the record at a place says what the message there is.
    pub(crate) fn want_place_repaired(&mut self, (path, partition): PathPartitionId, seq: Seq) {
        let topic = self.shard.state().paths.get(&path).map(|path| path.topic);
        if let Some(topic) = topic {
            self.want_repair(DamagedRange::Records { topic, partition, seq }, None);
        }
    }

    /// Goes on with what waits.
    pub(crate) fn go_on_with_repairs(&mut self, now: Now) {
        if (self.cluster.repairs.open.is_empty() && self.cluster.repairs.unplaced.is_empty()) || self.is_installing() {
            return;
        }
        let all: Vec<DamagedRange> = self.cluster.repairs.open.keys().copied().collect();
        let mut under_way = self.cluster.repairs.under_way();
        for range in all {
            self.go_on_with_repair(now, range, &mut under_way);
        }
        let in_flight = self.cluster.repairs.under_way();
        assert!(in_flight <= UNDER_WAY_MAX, "invariant 1: {in_flight} repairs are in flight");
        self.give_way_if_stuck(now);
        if self.cluster.repairs.open.len() <= OPEN_MAX / 2 {
            // Their damage was mended with that of others, or is found again and has a place then.
            let unplaced = std::mem::take(&mut self.cluster.repairs.unplaced);
            self.cluster.repairs.unplaced = self.resume_held(unplaced);
        }
    }

    fn go_on_with_repair(&mut self, now: Now, range: DamagedRange, under_way: &mut usize) {
        let is_there = self.shard.state().topics.contains_key(&range.topic());
        let Some(repair) = self.cluster.repairs.open.get_mut(&range) else { return };
        match repair.step {
            Step::Writing { .. } => return,
            // What goes with its topic needs no repair.
            _ if !is_there => return self.end_repair(range),
            Step::Repaired => {
                let mut mended = self.cluster.repairs.open.remove(&range).expect("looked at above");
                mended.held = self.resume_held(mended.held);
                if !mended.held.is_empty() {
                    self.cluster.repairs.open.insert(range, mended);
                }
                return;
            }
            Step::Asked { at, .. } if now.monotonic.since_ms(at) < ANSWER_MS => return,
            Step::Asked { peer, .. } => {
                *under_way -= 1;
                (repair.step, _) = (Step::Waits, repair.tried.insert(peer, Lack::Silent));
            }
            Step::Waits => {}
        }
        if now.monotonic < repair.not_before || *under_way >= UNDER_WAY_MAX {
            return;
        }
        match self.next_to_ask(range) {
            Some(peer) => {
                *under_way += 1;
                let repair = self.cluster.repairs.open.get_mut(&range).expect("looked at above");
                repair.step = Step::Asked { peer, at: now.monotonic };
                let (file, at) = repair.wanted(range).name();
                self.say(peer, Snapshot::default(), CatchUpBody::Ask { file, at });
            }
            None if self.is_needless(range) => self.end_repair(range),
            None => self.end_round(now, range),
        }
    }

    /// A leader that waits for a copy which nobody has any more can read nothing that came after it, and gives no checkpoint. Only another
    /// leader's helps it. The office goes round by node id, so that it comes to a sound node also where two wait like this.
    fn give_way_if_stuck(&mut self, now: Now) {
        let Some(leader) = &self.leading else { return };
        if now.monotonic < leader.gives_way_from.after_ms(STUCK_LEADS_MS) || !self.cluster.repairs.waits_in_vain() {
            return;
        }
        let able = self.peers().into_iter().filter(|peer| why_not(peer).is_none());
        if let Some(transferee) = able.map(|peer| peer.node_id).min_by_key(|id| (*id < self.config.node_id, *id)) {
            self.leader_state_mut().gives_way_from = now.monotonic;
            self.start_transfer(now, Some(transferee));
        }
    }

    /// Whom to ask next: the leader, then the others.
    fn next_to_ask(&self, range: DamagedRange) -> Option<u64> {
        let tried = &self.cluster.repairs.open.get(&range)?.tried;
        let (me, leader) = (self.replica.id(), self.replica.leader());
        let others = self.replica.members().ids();
        leader.into_iter().chain(others).find(|peer| *peer != me && !tried.contains_key(peer))
    }

    /// Whether retention has taken the record and nothing waits for it. The others let go of it too, so it would keep its place for ever.
    fn is_needless(&self, range: DamagedRange) -> bool {
        let DamagedRange::Records { topic, partition, seq } = range else { return false };
        let state = self.shard.state();
        let is_settled = |(path, partition, seq): &Held| {
            state.paths.get(path).and_then(|path| path.partitions.get(partition.index())?.lease_of(*seq)).is_none()
        };
        let found = state.topics.get(&topic).and_then(|topic| topic.partitions.get(partition.index()));
        found.is_some_and(|found| seq < found.kept.first_seq)
            && self.cluster.repairs.open.get(&range).is_some_and(|repair| {
                let is_gone = repair.tried.values().all(|lack| *lack == Lack::NotThere);
                is_gone && repair.copy.is_none() && repair.held.iter().all(is_settled)
            })
    }

    /// Nobody could help: they are asked for the copy, if one waits, and then again after a while. For what every one of them has damaged
    /// and nobody has copied, nobody can wait.
    fn end_round(&mut self, now: Now, range: DamagedRange) {
        let others = self.replica.members().ids().count() - 1;
        let Some(repair) = self.cluster.repairs.open.get_mut(&range) else { return };
        if repair.question == RepairTarget::Source && repair.copy.is_some() {
            let is_source_lost = repair.is_lack_of_all(others, |lack| lack == Lack::Damaged);
            repair.question = RepairTarget::Copy { is_source_lost };
            return repair.tried.clear();
        }
        let is_hopeless = repair.question == RepairTarget::Copy { is_source_lost: true }
            && repair.is_lack_of_all(others, |lack| lack != Lack::Silent);
        if is_hopeless && repair.copy.take().is_some() {
            self.outputs.push_back(Output::CatchUp { work: CatchUpWork::GiveUp { range } });
        }
        (repair.question, repair.is_in_vain) = (RepairTarget::Source, repair.copy.is_some());
        repair.tried.clear();
        repair.not_before = now.monotonic.after_ms(PAUSE_MS << repair.rounds.min(PAUSES_DOUBLE));
        repair.rounds = repair.rounds.saturating_add(1);
    }

    fn end_repair(&mut self, range: DamagedRange) {
        if self.cluster.repairs.open.remove(&range).is_some_and(|repair| repair.copy.is_some()) {
            self.outputs.push_back(Output::CatchUp { work: CatchUpWork::GiveUp { range } });
        }
    }

    /// Proposes that those whose hold is applied are tried again. Gives back those who are leased still: their hold may be on its way,
    /// and no time says for how long.
    fn resume_held(&mut self, mut held: BTreeSet<Held>) -> BTreeSet<Held> {
        if !self.is_leader() {
            // The next leader tries everything again.
            return BTreeSet::new();
        }
        let paths = &self.shard.state().paths;
        let mut resumed = Vec::new();
        held.retain(|&(id, partition, seq)| {
            let Some(found) = paths.get(&id).and_then(|path| path.partitions.get(partition.index())) else {
                return false;
            };
            resumed.extend(found.hold_of(seq).map(|delivery_id| (id, Unsent { partition, seq, delivery_id })));
            found.lease_of(seq).is_some_and(|entry| entry.lease().is_some())
        });
        if !resumed.is_empty() {
            self.leader_state_mut().retries.add(resumed.into_iter());
            self.add_retries();
        }
        held
    }

    /// Hears a word about damage; gives back one about a snapshot.
    pub(crate) fn hear_of_damage(&mut self, now: Now, from: u64, word: CatchUpBody) -> Option<CatchUpBody> {
        let lack = match word {
            CatchUpBody::Ask { file, at } => {
                if let Some(range) = DamagedRange::of_name(&file, at)
                    && self.cluster.repairs.reads.len() < READS_MAX
                {
                    let ticket = self.read(0, ReadJob::Range { range });
                    self.cluster.repairs.reads.insert(ticket, (from, range));
                }
                return None;
            }
            CatchUpBody::Intact { file, at, data } => {
                if let Some((range, repair)) = self.asked(from, &file, at) {
                    repair.step = Step::Writing { peer: from };
                    let work = match repair.question {
                        RepairTarget::Source => CatchUpWork::Repair { range, data },
                        RepairTarget::Copy { .. } => CatchUpWork::TakeCopy { source: range, data },
                    };
                    self.outputs.push_back(Output::CatchUp { work });
                }
                return None;
            }
            CatchUpBody::None { ref file, at, is_damaged } => {
                (file.clone(), at, if is_damaged { Lack::Damaged } else { Lack::NotThere })
            }
            other => return Some(other),
        };
        let (file, at, lack) = lack;
        if let Some((_, repair)) = self.asked(from, &file, at) {
            repair.tried.insert(from, lack);
            repair.step = Step::Waits;
            self.go_on_with_repairs(now);
        }
        None
    }

    /// The repair for which another node was asked, if it was that one.
    fn asked(&mut self, from: u64, file: &str, at: u64) -> Option<(DamagedRange, &mut Repair)> {
        let wanted = DamagedRange::of_name(file, at)?;
        let mut open = self.cluster.repairs.open.iter_mut().map(|(range, repair)| (*range, repair));
        open.find(|(range, repair)| {
            matches!(repair.step, Step::Asked { peer, .. } if peer == from) && repair.wanted(*range) == wanted
        })
    }

    /// Takes the result of a read if it was one for a repair elsewhere; else gives it back.
    pub(crate) fn range_read(&mut self, ticket: u64, result: ReadResult) -> Option<ReadResult> {
        let Some((to, range)) = self.cluster.repairs.reads.remove(&ticket) else { return Some(result) };
        let (file, at) = range.name();
        let found: Option<Bytes> = match result {
            ReadResult::Range(found) => found,
            _ => {
                // It is damaged here, too. There may be a third that has it.
                self.want_repair(range, None);
                self.say(to, Snapshot::default(), CatchUpBody::None { file, at, is_damaged: true });
                return None;
            }
        };
        let word = match found {
            Some(data) => CatchUpBody::Intact { file, at, data },
            None => CatchUpBody::None { file, at, is_damaged: false },
        };
        self.say(to, Snapshot::default(), word);
        None
    }

    /// The segment writer is done with what another node gave.
    pub(crate) fn repair_done(&mut self, now: Now, range: DamagedRange, outcome: &RepairOutcome) {
        self.cluster.repairs.repaired += u64::from(matches!(outcome, RepairOutcome::Repaired { .. }));
        let Some(repair) = self.cluster.repairs.open.get_mut(&range) else { return };
        let Step::Writing { peer } = repair.step else { return };
        match outcome {
            RepairOutcome::Refused { .. } => {
                repair.tried.insert(peer, Lack::Damaged);
                repair.step = Step::Waits;
            }
            RepairOutcome::Repaired { .. } | RepairOutcome::Sound => {
                repair.step = Step::Repaired;
                // Whoever did not know what stands there can go on.
                self.wake_topic(range.topic());
            }
        }
        self.go_on_with_repairs(now);
    }

    /// The segment writer is done with a copy that another node gave. Its source may still be damaged; then the scrub finds it.
    pub(crate) fn copy_taken(&mut self, now: Now, source: DamagedRange, outcome: &RepairOutcome) {
        let Some(repair) = self.cluster.repairs.open.get_mut(&source) else { return };
        let Step::Writing { peer } = repair.step else { return };
        repair.step = Step::Waits;
        match outcome {
            RepairOutcome::Refused { .. } => _ = repair.tried.insert(peer, Lack::Damaged),
            RepairOutcome::Repaired { .. } | RepairOutcome::Sound => {
                (repair.copy, repair.question) = (None, RepairTarget::Source);
                repair.tried.clear();
                self.cluster.repairs.open.retain(|of, repair| *of != source || !repair.held.is_empty());
            }
        }
        self.go_on_with_repairs(now);
    }
}

/// Damaged places that are known at a time. What finds no room is found again.
const OPEN_MAX: usize = 1024;
/// Asked for, or being written, at a time: a record is up to 16 MiB.
const UNDER_WAY_MAX: usize = 4;
/// Reads for others at a time.
const READS_MAX: usize = 4;
/// Whoever has not answered by then is not waited for.
const ANSWER_MS: u64 = 2000;
/// How long nobody is asked after nobody could help: twice as long each time, up to about 5 min.
const PAUSE_MS: u64 = 2000;
const PAUSES_DOUBLE: u32 = 7;
/// A leader that is stuck keeps its office so long: if the next one is stuck too, what needs no read is served in between.
const STUCK_LEADS_MS: u64 = 5000;
