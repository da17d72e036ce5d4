//! Describes a dead job from its dead letter, once retention has removed the job's own history.
//!
//! Dead letters are stored in the order of their deaths. The first search in a partition therefore reads all of them, a page at a time,
//! and remembers whose they are. Later searches read only the new ones.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use mortarmq_admin_api::{JobState, MessageLocation};
use mortarmq_delivery::DropReason;
use mortarmq_shard::ledger::LedgerKind;
use mortarmq_shard::names::dead_letter_name;
use mortarmq_storage::StoredRecord;
use mortarmq_types::{GroupId, Partition, Seq, TopicIncarnation};

use super::{PendingJob, history};
use crate::api::output::{ReadJob, ReadResult};
use crate::engine::Engine;
use crate::envelope::{ParsedDeadLetter, parse_dead_letter};

/// The searches for dead letters, and what they have learned.
#[derive(Debug, Default)]
pub(crate) struct DeadJobs {
    /// By their first dead letter. This is only a cache: each search has a position of its own.
    pages: BTreeMap<Place, Page>,
    cached_bytes: usize,
    /// The searches that wait for a page, by read ticket.
    searching: BTreeMap<u64, (Place, Vec<Search>)>,
    /// The jobs that wait for their own dead letter, by read ticket.
    found: BTreeMap<u64, PendingJob>,
}

/// The position of a dead letter.
type Place = (TopicIncarnation, Partition, Seq);
/// A job within a partition.
type Origin = (Seq, GroupId);

/// The jobs of consecutive dead letters.
#[derive(Debug)]
struct Page {
    origins: Vec<Origin>,
    bounds: RangeInclusive<Origin>,
}

#[derive(Debug)]
struct Search {
    pending: PendingJob,
    origin: Origin,
    /// The dead letters that are left to check, among those that existed at the start.
    next: Seq,
    last: Seq,
    /// The latest dead letter of the job so far.
    found: Option<Seq>,
}

impl DeadJobs {
    /// Responds about a settled job whose history may not say how it has ended.
    pub(super) fn describe(&mut self, engine: &mut Engine, pending: PendingJob) {
        let (state, job) = (engine.base.state(), &pending.job);
        let Some(group) = job.group(state) else { return pending.respond(engine) };
        let Some(topic) = state.dead_letters_of(job.topic) else { return pending.respond(engine) };

        let stored = &state.topics[&topic].partitions[job.partition.index()];
        let origin = (job.seq, group);
        let search = Search { pending, origin, next: stored.kept.first_seq, last: stored.last_seq, found: None };
        self.advance(engine, topic, search);
    }

    /// Continues whatever waits for a read. Returns whether anything did.
    pub(crate) fn handle_read(&mut self, engine: &mut Engine, ticket: u64, result: &ReadResult) -> bool {
        if let Some(mut pending) = self.found.remove(&ticket) {
            if pending.add_death(result).is_none() {
                pending.warn_unreadable();
            }
            pending.respond(engine);
            return true;
        }

        let Some(((topic, partition, first), searches)) = self.searching.remove(&ticket) else { return false };
        let records = if let ReadResult::Records(records) = result { records.as_slice() } else { &[] };
        let next = records.first().map_or(first.next(), |stored| stored.seq);
        if let Some(page) = Page::of(records) {
            self.remember((topic, partition, next), page);
        }
        for mut search in searches {
            if matches!(result, ReadResult::Failed(_)) {
                search.pending.warn_unreadable();
            }
            self.advance(engine, topic, Search { next, ..search });
        }
        true
    }

    /// Takes a search through the cached pages, and starts the read that it needs next.
    fn advance(&mut self, engine: &mut Engine, topic: TopicIncarnation, mut search: Search) {
        let partition = search.pending.job.partition;
        if !engine.base.state().topics.contains_key(&topic) {
            return search.pending.respond(engine);
        }

        while search.next <= search.last {
            let place = (topic, partition, search.next);
            let Some((first, page)) = self.page_with(place) else { return self.read_page(engine, place, search) };
            let found = page.last_offset(search.origin).map(|offset| first.plus(offset));
            search.found = found.filter(|seq| *seq >= search.next).or(search.found);
            search.next = first.plus(page.origins.len() as u64);
        }

        let Some(seq) = search.found else { return search.pending.respond(engine) };
        let ticket = engine.read(engine.base.segments.last_ticket(), ReadJob::Trace { topic, partition, seq });
        self.found.insert(ticket, search.pending);
    }

    fn page_with(&self, place @ (topic, partition, seq): Place) -> Option<(Seq, &Page)> {
        let ((.., first), page) = self.pages.range((topic, partition, Seq::ZERO)..=place).next_back()?;
        (seq < first.plus(page.origins.len() as u64)).then_some((*first, page))
    }

    fn read_page(&mut self, engine: &mut Engine, place @ (topic, partition, first): Place, search: Search) {
        if let Some((_, searches)) = self.searching.values_mut().find(|(other, _)| *other == place) {
            return searches.push(search);
        }

        let job = ReadJob::records(topic, partition, first..first.plus(PAGE_LETTERS), PAGE_BYTES);
        self.searching.insert(engine.read(engine.base.segments.last_ticket(), job), (place, vec![search]));
    }

    fn remember(&mut self, place: Place, page: Page) {
        if self.cached_bytes > CACHED_BYTES_MAX {
            self.pages.clear();
            self.cached_bytes = 0;
        }
        self.cached_bytes += size_of::<(Place, Page)>() + size_of_val(page.origins.as_slice());
        self.pages.insert(place, page);
    }
}

impl Page {
    fn of(records: &[StoredRecord]) -> Option<Self> {
        // Retention may have removed a segment in the middle of the read.
        let consecutive = records.chunk_by(|one, next| one.seq.next() == next.seq).next()?;
        let origin = |stored: &StoredRecord| parse_dead_letter(stored.seq, &stored.record).map(|letter| letter.origin);
        let origins: Vec<Origin> = consecutive.iter().map(|stored| origin(stored).unwrap_or_default()).collect();
        Some(Self { bounds: *origins.iter().min()?..=*origins.iter().max()?, origins })
    }

    fn last_offset(&self, origin: Origin) -> Option<u64> {
        let candidates = self.bounds.contains(&origin).then_some(&self.origins)?;
        candidates.iter().rposition(|other| *other == origin).map(|offset| offset as u64)
    }
}

impl PendingJob {
    /// Makes the job dead, unless the dead letter that was read has run again. Returns `None` if that is unreadable.
    fn add_death(&mut self, result: &ReadResult) -> Option<()> {
        let ReadResult::Trace { record: Ok(Some(stored)), ledger } = result else { return None };
        if self.was_redriven(stored.seq, ledger)? {
            let view = &mut self.response.view;
            view.state = JobState::Ended;
            view.cause = None;
            view.dead_letter = None;
            return Some(());
        }
        if self.response.view.dead_letter.as_ref().is_some_and(|known| known.sequence == stored.seq.get()) {
            // The history has this death, with the whole error.
            return Some(());
        }

        let ParsedDeadLetter { reason, error, attempts, .. } = parse_dead_letter(stored.seq, &stored.record).ok()?;
        let view = &mut self.response.view;
        view.state = JobState::Dead;
        view.attempts = attempts;
        view.last_error = Some(if error.is_empty() { reason.clone() } else { error });
        view.cause = Some(reason);
        let topic = dead_letter_name(&view.topic);
        view.dead_letter = Some(MessageLocation { topic, partition: view.partition, sequence: stored.seq.get() });
        Some(())
    }

    fn was_redriven(&self, dead_letter: Seq, ledger: &[Bytes]) -> Option<bool> {
        let events = history::events(ledger, dead_letter, self.requester.position.commit_index).ok()?;
        Some(events.iter().any(|event| event.kind == LedgerKind::Dropped(DropReason::Redriven)))
    }
}

/// The limits of one read, whose records are parsed on the event loop.
const PAGE_LETTERS: u64 = 1024;
const PAGE_BYTES: u64 = 1 << 20;
/// Enough for four million dead letters (failure rule 9).
const CACHED_BYTES_MAX: usize = 64 << 20;
