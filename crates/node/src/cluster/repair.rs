//! Repair of corrupt segments, indexes and ledgers from peers (failure rule 3). A node requests the bytes from one peer at a
//! time, and its segment writer validates them and writes them in place.
//!
//! Damage is detected by a delivery read, a copy with an unreadable source, the scrub, or a read for a peer. Any node can request
//! and serve repairs; the leader is tried first. Nothing is persisted: after a restart, damage is detected again.
//!
//! If no peer has the source of a copy, the copy is requested: a node writes it before it deletes the source. A peer that is
//! blocked itself supplies the source from its backlog, so that nodes never wait for each other in a circle.
//!
//! # Invariants
//! 1. Memory is bounded: at most [`OPEN_MAX`] ranges are open, besides the one that blocks the segment writer, and at most
//!    [`IN_FLIGHT_MAX`] of them are being requested or written.
//! 2. A message is held until its record has been read again. A repair only resumes it, and is not abandoned before that.
//!
//! # Source
//! Failure rule 3; P11; docs/internals/repair.md.

pub(crate) mod supply;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mortarmq_calls::Unsent;
use mortarmq_replica::{CatchUpBody, Snapshot};
use mortarmq_shard::State;
use mortarmq_storage::{DamagedRange, RepairOutcome};
use mortarmq_types::{MonotonicTime, Mutant};

use crate::api::catch_up::CatchUpWork;
use crate::api::config::Now;
use crate::api::output::Output;
use crate::base::Base;
use crate::cluster::Cluster;
use crate::cluster::transfer::ineligibility;
use crate::consume::Consumers;
use crate::engine::Engine;
use crate::read::Held;

/// Open repairs of this node, and repair reads for peers.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    open: BTreeMap<DamagedRange, Repair>,
    /// Reads for peers, by read ticket, with the requester.
    reads: BTreeMap<u64, (u64, DamagedRange)>,
    repaired: u64,
    /// Held messages whose damage did not fit in `open`. Bounded by the number of entries that the groups have.
    overflow: BTreeSet<Held>,
    /// Since when only a checkpoint can unblock the segment writer.
    needs_checkpoint_since: Option<MonotonicTime>,
}

/// The repair of one damaged range.
#[derive(Debug, Default)]
struct Repair {
    step: Step,
    /// The data requested in this round.
    target: RepairTarget,
    /// The peers that could not help in this round.
    tried: BTreeMap<u64, PeerFailure>,
    not_before: MonotonicTime,
    rounds: u32,
    /// The location of the copy that blocks the segment writer, if any.
    copy: Option<DamagedRange>,
    /// Whether no peer had that copy in the last round.
    is_copy_unavailable: bool,
    held: BTreeSet<Held>,
}

/// The data to request from peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum RepairTarget {
    /// The damaged range itself.
    #[default]
    Source,
    /// Its copy. `is_source_lost` means that the source is damaged on every peer too.
    Copy { is_source_lost: bool },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Step {
    /// No request is in flight.
    #[default]
    Idle,
    Requested {
        peer: u64,
        at: MonotonicTime,
    },
    /// The data from `peer` is being written.
    Writing {
        peer: u64,
    },
    /// The range is intact again, but a hold for it may not be applied yet.
    Repaired,
}

/// The reason why a peer could not help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerFailure {
    /// It did not respond.
    NoResponse,
    /// It has not written the data yet, or has deleted it.
    NotFound,
    /// Its data is damaged or does not match.
    Damaged,
}

impl Repair {
    /// The range to request from peers.
    fn wanted(&self, range: DamagedRange) -> DamagedRange {
        match self.target {
            RepairTarget::Source => range,
            RepairTarget::Copy { .. } => self.copy.unwrap_or(range),
        }
    }

    fn all_failed_with(&self, others: usize, failure: impl Fn(PeerFailure) -> bool) -> bool {
        self.tried.values().filter(|found| failure(**found)).count() >= others
    }
}

impl Repairs {
    /// The number of ranges waiting for repair.
    pub(crate) fn open(&self) -> u64 {
        self.open.values().filter(|repair| repair.step != Step::Repaired).count() as u64
    }

    /// The number of ranges repaired.
    pub(crate) const fn repaired(&self) -> u64 {
        self.repaired
    }

    /// Whether the segment writer is blocked on a copy that no peer could supply.
    pub(crate) fn is_blocked_on_lost_copy(&self) -> bool {
        self.open
            .values()
            .any(|repair| repair.copy.is_some() && repair.is_copy_unavailable && repair.step == Step::Idle)
    }

    /// Drops all open repairs after a snapshot has replaced the files. Remaining damage is detected again.
    pub(crate) fn forget(&mut self) {
        self.open.clear();
    }

    fn in_flight(&self) -> usize {
        let is_in_flight = |repair: &&Repair| matches!(repair.step, Step::Requested { .. } | Step::Writing { .. });
        self.open.values().filter(is_in_flight).count()
    }

    /// Opens a repair. `copy` is the location of the copy that the damage blocks, if any.
    pub(crate) fn handle_damage(&mut self, base: &mut Base, range: DamagedRange, copy: Option<DamagedRange>) {
        if copy.is_some() && base.has_peers() {
            // Exempt from `OPEN_MAX`: otherwise the copy would lose a message that peers still have.
            self.open.entry(range).or_default();
        }
        self.request_repair(base, range, None);
        if let Some(repair) = self.open.get_mut(&range) {
            repair.copy = copy.or(repair.copy);
        } else if copy.is_some() {
            base.outputs.push(Output::CatchUp { work: CatchUpWork::GiveUp { range } });
        }
    }

    /// Registers damage; `held` is resumed after the repair. Does nothing on a node without peers.
    pub(crate) fn request_repair(&mut self, base: &Base, range: DamagedRange, held: Option<Held>) {
        if !base.has_peers() {
            return;
        }
        let has_capacity = self.open.len() < OPEN_MAX;
        if !has_capacity && !self.open.contains_key(&range) {
            self.overflow.extend(held);
            return;
        }
        let repair = self.open.entry(range).or_default();
        if repair.step == Step::Repaired {
            // The failed read predates the repair, or the range is corrupt again.
            repair.step = Step::Idle;
        }
        repair.held.extend(held);
    }

    fn advance_repair(
        &mut self,
        engine: &mut Engine,
        consumers: &mut Consumers,
        now: Now,
        range: DamagedRange,
        in_flight: &mut usize,
    ) {
        let Some(repair) = self.open.get_mut(&range) else { return };
        let exists = |range: DamagedRange| engine.base.state().topics.contains_key(&range.topic());
        let is_there = exists(range) || repair.copy.is_some_and(exists);
        match repair.step {
            Step::Writing { .. } => return,
            // Data of a deleted topic needs no repair, unless a copy in a former child waits for it.
            _ if !is_there => return self.end_repair(&mut engine.base, range),
            Step::Repaired => {
                let mut repaired = self.open.remove(&range).expect("looked up above");
                repaired.held = resume_held(engine, consumers, repaired.held);
                if !repaired.held.is_empty() {
                    self.open.insert(range, repaired);
                }
                return;
            }
            Step::Requested { at, .. } if now.monotonic.since_ms(at) < RESPONSE_TIMEOUT_MS => return,
            Step::Requested { peer, .. } => {
                *in_flight -= 1;
                (repair.step, _) = (Step::Idle, repair.tried.insert(peer, PeerFailure::NoResponse));
            }
            Step::Idle => {}
        }
        if now.monotonic < repair.not_before || *in_flight >= IN_FLIGHT_MAX {
            return;
        }
        match self.next_peer(&engine.base, range) {
            Some(peer) => {
                *in_flight += 1;
                let repair = self.open.get_mut(&range).expect("looked up above");
                repair.step = Step::Requested { peer, at: now.monotonic };
                let (file, at) = repair.wanted(range).name();
                engine.base.send_catch_up(peer, Snapshot::default(), CatchUpBody::Ask { file, at });
            }
            None if self.is_obsolete(engine.base.state(), range) => self.end_repair(&mut engine.base, range),
            None => self.end_round(&mut engine.base, now, range),
        }
    }

    /// Whether this follower drops an append with this commit index, because only a checkpoint beyond its log can unblock it.
    /// The quorum may need the node, so it holds back only briefly unless the leader commits without it.
    pub(super) fn waits_for_checkpoint(&mut self, base: &Base, now: Now, commit: u64) -> bool {
        let needs_checkpoint =
            |repair: &Repair| repair.copy.is_some() && repair.is_copy_unavailable && repair.rounds >= FAILED_ROUNDS_MAX;
        if !self.open.values().any(needs_checkpoint) || Mutant::StuckUntold.is_on() {
            self.needs_checkpoint_since = None;
            return false;
        }
        // Two such nodes must not hold back in step.
        let period_ms = HOLD_BACK_EVERY_MS + u64::from(base.config.node_id.get() % 16) * HOLD_BACK_MS;
        let since = *self.needs_checkpoint_since.get_or_insert(now.monotonic);
        commit > base.replica.last_log_index() || now.monotonic.since_ms(since) % period_ms < HOLD_BACK_MS
    }

    /// The next peer to try: the leader first, then the others.
    fn next_peer(&self, base: &Base, range: DamagedRange) -> Option<u64> {
        let tried = &self.open.get(&range)?.tried;
        let (me, leader) = (base.replica.id(), base.replica.leader());
        let others = base.replica.members().ids();
        leader.into_iter().chain(others).find(|peer| *peer != me && !tried.contains_key(peer))
    }

    /// Whether retention has removed the record and nothing waits for it. Peers delete it too, so the repair would never end.
    fn is_obsolete(&self, state: &State, range: DamagedRange) -> bool {
        let DamagedRange::Records { topic, partition, seq } = range else { return false };
        let is_settled = |(group, partition, seq): &Held| {
            state.groups.get(group).and_then(|group| group.partitions.get(partition.index())?.lease_of(*seq)).is_none()
        };
        let found = state.topics.get(&topic).and_then(|topic| topic.partitions.get(partition.index()));
        found.is_some_and(|found| seq < found.kept.first_seq)
            && self.open.get(&range).is_some_and(|repair| {
                let is_gone = repair.tried.values().all(|failure| *failure == PeerFailure::NotFound);
                is_gone && repair.copy.is_none() && repair.held.iter().all(is_settled)
            })
    }

    /// Ends a round in which no peer could help. Requests the copy next, if one is waiting, and otherwise retries with backoff.
    /// Gives up on the copy if the source is damaged on every peer and none has the copy.
    fn end_round(&mut self, base: &mut Base, now: Now, range: DamagedRange) {
        let others = base.replica.members().ids().count() - 1;
        let Some(repair) = self.open.get_mut(&range) else { return };
        if repair.target == RepairTarget::Source && repair.copy.is_some() {
            let is_source_lost = repair.all_failed_with(others, |failure| failure == PeerFailure::Damaged);
            repair.target = RepairTarget::Copy { is_source_lost };
            return repair.tried.clear();
        }
        let needs_checkpoint = repair.target == RepairTarget::Copy { is_source_lost: true }
            && repair.all_failed_with(others, |failure| failure != PeerFailure::NoResponse);
        if needs_checkpoint && repair.copy.take().is_some() {
            base.outputs.push(Output::CatchUp { work: CatchUpWork::GiveUp { range } });
        }
        (repair.target, repair.is_copy_unavailable) = (RepairTarget::Source, repair.copy.is_some());
        repair.tried.clear();
        repair.not_before = now.monotonic.after_ms(BACKOFF_MS << repair.rounds.min(BACKOFF_DOUBLINGS));
        repair.rounds = repair.rounds.saturating_add(1);
    }

    /// Abandons a repair that nothing needs any more.
    fn end_repair(&mut self, base: &mut Base, range: DamagedRange) {
        let Some(repair) = self.open.remove(&range) else { return };
        let groups = &base.state().groups;
        let hold = |&(id, partition, seq): &Held| groups.get(&id)?.partitions.get(partition.index())?.hold_of(seq);
        assert_eq!(repair.held.iter().find_map(hold), None, "invariant 2: {range:?} is abandoned with a held message");
        if repair.copy.is_some() {
            base.outputs.push(Output::CatchUp { work: CatchUpWork::GiveUp { range } });
        }
    }

    /// The repair that is waiting for this range from peer `from`, if any.
    fn pending_repair(&mut self, from: u64, file: &str, at: u64) -> Option<(DamagedRange, &mut Repair)> {
        let wanted = DamagedRange::of_name(file, at)?;
        let mut open = self.open.iter_mut().map(|(range, repair)| (*range, repair));
        open.find(|(range, repair)| {
            matches!(repair.step, Step::Requested { peer, .. } if peer == from) && repair.wanted(*range) == wanted
        })
    }

    /// Called after entries were dropped because of the segment writer's backlog. Sends `Stuck` if the writer is blocked on a
    /// copy that no node has: the backlog would never clear, while the leader assumes that its log is enough for this node.
    pub(super) fn report_if_stuck(&self, base: &mut Base) {
        let is_stuck = self.is_blocked_on_lost_copy() && !base.is_leader() && !Mutant::StuckUntold.is_on();
        if let Some(leader) = base.replica.leader().filter(|_| is_stuck) {
            let body = CatchUpBody::Stuck { log_index: base.replica.last_log_index() };
            base.send_catch_up(leader, Snapshot::default(), body);
        }
    }

    /// Passes the data that a peer has supplied to the segment writer.
    pub(crate) fn handle_data(&mut self, base: &mut Base, from: u64, file: &str, at: u64, data: Bytes) {
        let Some((range, repair)) = self.pending_repair(from, file, at) else { return };
        repair.step = Step::Writing { peer: from };

        let work = match repair.target {
            RepairTarget::Source => CatchUpWork::Repair { range, data },
            RepairTarget::Copy { .. } => CatchUpWork::AppendCopy { source: range, data },
        };
        base.outputs.push(Output::CatchUp { work });
    }

    /// Records that a peer cannot supply the data. Returns whether a repair can advance.
    pub(crate) fn handle_no_data(&mut self, from: u64, file: &str, at: u64, is_damaged: bool) -> bool {
        let Some((_, repair)) = self.pending_repair(from, file, at) else { return false };

        repair.tried.insert(from, if is_damaged { PeerFailure::Damaged } else { PeerFailure::NotFound });
        repair.step = Step::Idle;
        true
    }

    /// Handles the segment writer's result for repair data from a peer. Returns whether the repair can advance.
    pub(crate) fn repair_done(&mut self, range: DamagedRange, outcome: &RepairOutcome) -> bool {
        self.repaired += u64::from(matches!(outcome, RepairOutcome::Repaired { .. }));
        let Some(repair) = self.open.get_mut(&range) else { return false };
        let Step::Writing { peer } = repair.step else { return false };

        match outcome {
            RepairOutcome::Refused { .. } => {
                repair.tried.insert(peer, PeerFailure::Damaged);
                repair.step = Step::Idle;
            }
            RepairOutcome::Repaired { .. } | RepairOutcome::Intact => repair.step = Step::Repaired,
        }
        true
    }

    /// As [`Self::repair_done`], for a copy from a peer. If the source is still damaged, the scrub will find it.
    pub(crate) fn copy_appended(&mut self, source: DamagedRange, outcome: &RepairOutcome) -> bool {
        let Some(repair) = self.open.get_mut(&source) else { return false };
        let Step::Writing { peer } = repair.step else { return false };

        repair.step = Step::Idle;
        match outcome {
            RepairOutcome::Refused { .. } => _ = repair.tried.insert(peer, PeerFailure::Damaged),
            RepairOutcome::Repaired { .. } | RepairOutcome::Intact => {
                repair.copy = None;
                repair.target = RepairTarget::Source;
                repair.tried.clear();
                self.open.retain(|of, repair| *of != source || !repair.held.is_empty());
            }
        }
        true
    }
}

impl Cluster {
    /// Advances all open repairs.
    pub(crate) fn advance_repairs(&mut self, engine: &mut Engine, consumers: &mut Consumers, now: Now) {
        if (self.repairs.open.is_empty() && self.repairs.overflow.is_empty()) || self.catch_up.fetching.is_installing()
        {
            return;
        }
        let all: Vec<DamagedRange> = self.repairs.open.keys().copied().collect();
        let mut active = self.repairs.in_flight();
        for range in all {
            self.repairs.advance_repair(engine, consumers, now, range, &mut active);
        }
        let in_flight = self.repairs.in_flight();
        assert!(in_flight <= IN_FLIGHT_MAX, "invariant 1: {in_flight} repairs are in flight");
        self.transfer_if_stuck(&mut engine.base, now);
        // An idle leader sends no entry that this node could drop, so it must be asked for one.
        if !engine.base.is_leader() && self.repairs.waits_for_checkpoint(&engine.base, now, 0) {
            self.repairs.report_if_stuck(&mut engine.base);
        }
        if self.repairs.open.len() <= OPEN_MAX / 2 {
            // Their damage was repaired with other ranges, or will be detected again now that there is capacity.
            let overflow = std::mem::take(&mut self.repairs.overflow);
            self.repairs.overflow = resume_held(engine, consumers, overflow);
        }
    }

    /// Transfers leadership if this leader is blocked on a copy that no node has: it can neither read past it nor checkpoint, and
    /// needs another leader's checkpoint. Round-robin by node id reaches a healthy node even if two are blocked.
    fn transfer_if_stuck(&mut self, base: &mut Base, now: Now) {
        if !base.is_leader()
            || now.monotonic < self.transfers.not_before.after_ms(STUCK_LEADER_MS)
            || !self.repairs.is_blocked_on_lost_copy()
        {
            return;
        }
        let able = self.peers(base).into_iter().filter(|peer| ineligibility(peer).is_none());
        if let Some(transferee) = able.map(|peer| peer.node_id).min_by_key(|id| (*id < base.config.node_id, *id)) {
            self.transfers.not_before = now.monotonic;
            self.transfers.start_transfer(base, now, Some(transferee));
        }
    }
}

/// Proposes a retry for each message whose hold is applied. Returns those that are still leased: their hold may be in flight,
/// and no timeout bounds that.
fn resume_held(engine: &mut Engine, consumers: &mut Consumers, mut held: BTreeSet<Held>) -> BTreeSet<Held> {
    if !engine.base.is_leader() {
        // The next leader retries all held messages.
        return BTreeSet::new();
    }
    let groups = &engine.base.state().groups;
    let mut resumed = Vec::new();
    held.retain(|&(id, partition, seq)| {
        let Some(found) = groups.get(&id).and_then(|group| group.partitions.get(partition.index())) else {
            return false;
        };
        resumed.extend(found.hold_of(seq).map(|delivery_id| (id, Unsent { partition, seq, delivery_id })));
        found.lease_of(seq).is_some_and(|entry| entry.lease().is_some())
    });
    if !resumed.is_empty() {
        consumers.retry_held(resumed.into_iter());
        consumers.add_retries(engine);
    }
    held
}

/// Maximum damaged ranges tracked at once. Damage beyond that is detected again later.
const OPEN_MAX: usize = 1024;
/// Maximum ranges being requested or written at once; a record can be 16 MiB.
const IN_FLIGHT_MAX: usize = 4;
/// Timeout for a peer's response.
const RESPONSE_TIMEOUT_MS: u64 = 2000;
/// Initial backoff after a round in which no peer could help. It doubles each time, up to 256 s.
const BACKOFF_MS: u64 = 2000;
const BACKOFF_DOUBLINGS: u32 = 7;
/// Time a blocked leader waits before a transfer. If the next is blocked too, requests that need no read are served meanwhile.
const STUCK_LEADER_MS: u64 = 5000;
/// After this many rounds in vain, about 6 s, a blocked follower seeks a checkpoint.
const FAILED_ROUNDS_MAX: u32 = 3;
const HOLD_BACK_MS: u64 = 300;
const HOLD_BACK_EVERY_MS: u64 = 5000;
