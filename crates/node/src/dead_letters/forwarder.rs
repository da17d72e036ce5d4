//! The leader's part of [forwarding](mortarmq_shard::forwarding): reads waiting dead letters, and proposes a command for each.
//!
//! Partitions take turns. A turn reads one page, and ends when its commands are applied. All progress is in the replicated
//! state, so a turn that is lost or repeated does no harm.
//!
//! # Invariants
//! 1. Each partition in `lanes` is in exactly one of `waiting`, `reading` and `read`, or else its commands are in flight.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use mortarmq_shard::apply::COPY_OVERHEAD_BYTES;
use mortarmq_shard::command::{Forward, Hop};
use mortarmq_shard::exchange::MATCH_STEPS_MAX;
use mortarmq_shard::family::{Entity, Key};
use mortarmq_shard::forwarding::ForwardKey;
use mortarmq_shard::record::open_record;
use mortarmq_shard::{Command, State};
use mortarmq_storage::DamagedRange;
use mortarmq_types::{CommitIndex, MonotonicTime, Seq};
use mortarmq_wire::frame::MAX_FRAME_LEN;

use super::hop;
use super::missing::Absent;
use super::page::Page;
use crate::api::output::ReadResult;
use crate::base::Base;
use crate::engine::Engine;
use crate::links::feeds::may_copy;
use crate::read::index_ranges::REPAIR_WAIT_MS;
use crate::write::waiter::WaiterKind;

/// The leader's progress in the partitions that have dead letters to forward.
#[derive(Debug, Default)]
pub(crate) struct Forwarder {
    lanes: BTreeMap<ForwardKey, Lane>,
    /// By the earliest time of the next turn.
    waiting: BTreeSet<(MonotonicTime, ForwardKey)>,
    /// By the ticket of the read.
    reading: BTreeMap<u64, ForwardKey>,
    read: VecDeque<(ForwardKey, Page)>,
    /// The sum over all lanes.
    reserved_bytes: u64,
    absent: Absent,
}

/// The progress in one partition.
#[derive(Debug, Default)]
struct Lane {
    /// The dead letters that the current turn reads.
    range: Range<Seq>,
    /// The most that the next turn reads.
    page_records: u64,
    /// The memory that the current turn may need.
    reserved_bytes: u64,
    /// The last pause, which doubles with each turn that achieves nothing.
    pause_ms: u64,
    /// When the next dead letter was first found to be corrupt.
    corrupt_since: Option<MonotonicTime>,
    /// The targets that this shard lacks, of the last page that had to wait for any.
    missing: BTreeSet<Key>,
}

impl Forwarder {
    /// Continues the work of earlier leaders.
    pub(crate) fn wake_all(&mut self, base: &Base) {
        for key in base.state().forwarding.keys() {
            self.wake(base, *key);
        }
    }

    /// Notes that a partition has a new dead letter.
    pub(crate) fn wake(&mut self, base: &Base, key: ForwardKey) {
        if base.is_leader() && base.state().forwarding.contains_key(&key) && !self.lanes.contains_key(&key) {
            self.lanes.insert(key, Lane { page_records: PAGE_RECORDS_MAX, ..Lane::default() });
            self.waiting.insert((base.clock.last_turn(), key));
        }
    }

    /// The [loose ties](State::loose_ties) of the settings, and the targets that dead letters wait for.
    pub(crate) fn loose_ties(&self, state: &State) -> Vec<(Entity, Key)> {
        let lanes = self.lanes.iter();
        let all =
            lanes.flat_map(|((topic, _), lane)| lane.missing.iter().map(|key| (Entity::Topic(*topic), key.clone())));
        state.loose_ties().into_iter().chain(all.take(MISSING_TARGETS_MAX)).collect()
    }

    pub(crate) fn note_absent(&mut self, keys: Vec<Key>, after: CommitIndex) {
        self.absent = Absent { keys: keys.into_iter().collect(), after };
    }

    /// When the next pause ends. A turn that is already due waits for an input.
    pub(crate) fn next_wake(&self, after: MonotonicTime) -> Option<MonotonicTime> {
        self.waiting.first().map(|(at, _)| *at).filter(|at| *at > after)
    }

    /// Proposes the pages that were read, and starts more reads. Returns the damage that it found.
    pub(crate) fn add_forwards(&mut self, engine: &mut Engine, now: MonotonicTime) -> Vec<DamagedRange> {
        let mut damaged = Vec::new();
        if self.lanes.is_empty() || !may_copy(&engine.base) {
            return damaged;
        }

        let mut budget = Budget { steps: MATCH_STEPS_MAX, copy_bytes: BATCH_COPY_BYTES };
        while budget.allows_more(engine)
            && let Some((key, page)) = self.read.pop_front_if(|(_, page)| page.fits(engine, HOP_OVERHEAD_BYTES))
        {
            let lane = self.lanes.get_mut(&key).expect("invariant 1");
            if !lane.propose(engine, key, &page, &self.absent, &mut budget, &mut damaged) {
                self.end_turn(&engine.base, key);
            }
        }

        while self.reserved_bytes < RESERVED_BYTES_MAX
            && let Some(&(_, key)) = self.waiting.first().filter(|(at, _)| *at <= now)
        {
            self.waiting.pop_first();
            self.begin_turn(engine, key);
        }
        damaged
    }

    /// Keeps the result of a read if the forwarder started it, and returns whether it did.
    pub(crate) fn keep_page(&mut self, ticket: u64, result: &ReadResult) -> bool {
        let Some(key) = self.reading.remove(&ticket) else { return false };

        self.read.push_back((key, Page::new(self.lanes[&key].range.clone(), result)));
        true
    }

    /// Ends a turn whose commands were applied or lost, and schedules the next one.
    pub(crate) fn end_turn(&mut self, base: &Base, key: ForwardKey) {
        let Some(mut lane) = self.lanes.remove(&key) else { return };
        self.reserved_bytes -= std::mem::take(&mut lane.reserved_bytes);
        let Some(&position) = base.state().forwarding.get(&key) else { return };

        // A batch may have had no capacity for a whole page, and the rest was then read in vain.
        let passed = position.above(lane.range.start);
        let records =
            if position >= lane.range.end { 2 * lane.page_records } else { passed.max(lane.page_records / 2) };
        lane.page_records = records.clamp(1, PAGE_RECORDS_MAX);

        if passed == 0 {
            lane.pause_ms = (2 * lane.pause_ms).clamp(1, PAUSE_MAX_MS);
        } else {
            lane.pause_ms = 0;
            lane.corrupt_since = None;
        }
        self.waiting.insert((base.clock.last_turn().after_ms(lane.pause_ms), key));
        self.lanes.insert(key, lane);
    }

    fn begin_turn(&mut self, engine: &mut Engine, key @ (topic, partition): ForwardKey) {
        let state = engine.base.state();
        let Some(&position) = state.forwarding.get(&key) else { return self.end_turn(&engine.base, key) };
        let stored = &state.topics[&topic].partitions[partition.index()];

        let lane = self.lanes.get_mut(&key).expect("invariant 1");
        lane.range = position..position.plus(lane.page_records).min(stored.last_seq.next());
        lane.reserved_bytes = stored.kept_bytes().clamp(RESERVED_BYTES_MAX / TURNS_MAX, MAX_FRAME_LEN as u64);
        self.reserved_bytes += lane.reserved_bytes;

        self.reading.insert(Page::read(engine, topic, partition, lane.range.clone()), key);
    }
}

impl Lane {
    /// Adds commands for the start of a page to the open batch, and returns whether there are any.
    fn propose(
        &mut self,
        engine: &mut Engine,
        key @ (topic, partition): ForwardKey,
        page: &Page,
        absent: &Absent,
        budget: &mut Budget,
        damaged: &mut Vec<DamagedRange>,
    ) -> bool {
        let mut last: Option<Forward> = None;
        self.missing.clear();

        for seq in (page.range.start.get()..page.range.end.get()).map(Seq::new) {
            let state = engine.base.state();
            let Some(source) = state.source_of(topic) else { break };
            let found = page.records.get(&seq).and_then(|it| Some((open_record(&it.record).ok()?, it.published_at)));
            if found.is_none() {
                damaged.push(DamagedRange::Records { topic, partition, seq });
                if last.is_some() || !self.missing.is_empty() || self.awaits_repair(&engine.base) {
                    break;
                }
            }

            let hop = found.and_then(|(record, died_at)| hop::build(state, source, partition, &record, died_at));
            if let Some(hop) = &hop {
                self.missing.extend(absent.awaited_by(&engine.base, &hop.route, page.records[&seq].commit_index));
            }
            // The rest of the page only adds its targets, so that one report covers them all.
            match self.missing.len() {
                0 => {}
                1..MISSING_TARGETS_MAX => continue,
                _ => break,
            }

            let hop = hop.filter(|hop| engine.base.check_space_for_copies(budget.charge(state, hop)).is_ok());

            let next = Forward { topic, partition, range: seq..seq.next(), hop };
            match &mut last {
                None if state.must_wait(&next) => break,
                None => last = Some(next),
                Some(last) if next.hop.is_none() => last.range.end = next.range.end,
                Some(last) => {
                    let command = Command::Forward(Box::new(std::mem::replace(last, next)));
                    engine.writes.add_command(&command, WaiterKind::Nobody);
                }
            }
            if !budget.allows_more(engine) {
                break;
            }
        }

        let Some(last) = last else { return false };
        engine.writes.add_command(&Command::Forward(Box::new(last)), WaiterKind::Forward(key));
        true
    }

    /// Whether a peer may still repair the next dead letter. If not, it stays, so that it does not block the others.
    fn awaits_repair(&mut self, base: &Base) -> bool {
        let now = base.clock.last_turn();
        base.has_peers() && now.since_ms(*self.corrupt_since.get_or_insert(now)) < REPAIR_WAIT_MS
    }
}

/// The work that the forwarder may still add to a batch.
struct Budget {
    steps: u32,
    copy_bytes: u64,
}

impl Budget {
    fn allows_more(&self, engine: &Engine) -> bool {
        self.steps > 0 && self.copy_bytes > 0 && !engine.writes.batch().is_full()
    }

    /// Returns the bytes of the copies.
    fn charge(&mut self, state: &State, hop: &Hop) -> u64 {
        let mut steps_left = MATCH_STEPS_MAX;
        let copies = state.route_targets(&hop.route, &mut steps_left).map_or(1, |targets| targets.len().max(1));
        let bytes = copies as u64 * (u64::from(hop.route.record.payload_bytes) + COPY_OVERHEAD_BYTES);

        self.steps = self.steps.saturating_sub(MATCH_STEPS_MAX - steps_left);
        self.copy_bytes = self.copy_bytes.saturating_sub(bytes);
        bytes
    }
}

const PAGE_RECORDS_MAX: u64 = 1024;
/// The most turns at a time, and the most memory for their pages (failure rule 9).
const TURNS_MAX: u64 = 256;
const RESERVED_BYTES_MAX: u64 = 256 << 20;
/// The copies after which a batch takes no more dead letters, so that publishes do not wait long behind it.
const BATCH_COPY_BYTES: u64 = 4 << 20;
/// What a typical command needs in addition to its dead letter.
const HOP_OVERHEAD_BYTES: usize = 256;
/// The longest time between two checks of a target that is moving.
const PAUSE_MAX_MS: u64 = 250;
const MISSING_TARGETS_MAX: usize = 1024;
