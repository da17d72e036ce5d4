//! Group commit for journal appends: a follower receives entries faster than it could sync them one by one.
//!
//! # Invariants
//! 1. Entries are written in arrival order, and an append's number is reported only once the whole append is written.
//! 2. No batch marks an entry as committed before that entry is written.
//! 3. One write is in flight at a time; what arrives meanwhile joins the next one (failure rule 3).

use std::collections::VecDeque;

use mortarmq_replica::{Entry, EntryKind, HardState};
use mortarmq_storage::{Clock, JournalBatch, JournalEntry};
use mortarmq_types::{MonotonicTime, Mutant};

use crate::api::config::Now;
use crate::api::output::Output;
use crate::base::Base;
use crate::write::Writes;
use crate::write::open_batch::BATCH_MAX_BYTES;

/// Appends that are not written yet.
#[derive(Debug, Default)]
pub(crate) struct JournalQueue {
    waiting: VecDeque<Append>,
    /// The number of the last complete append. A piece that does not complete an append reports this number.
    last_number: u64,
    /// The commit index in the last piece.
    last_commit: u64,
    /// When the write that is in flight began.
    writing_since: Option<MonotonicTime>,
}

/// One append, or its unwritten remainder.
#[derive(Debug)]
struct Append {
    number: u64,
    hard_state: HardState,
    entries: VecDeque<Entry>,
}

/// The unit that is written and synced at once.
#[derive(Debug, PartialEq)]
pub(crate) struct Piece {
    pub(crate) number: u64,
    pub(crate) hard_state: HardState,
    pub(crate) entries: Vec<Entry>,
}

impl JournalQueue {
    /// Creates an empty queue for a journal that is durable up to this commit index.
    pub(crate) fn after(last_commit: u64) -> Self {
        Self { last_commit, ..Self::default() }
    }

    /// Whether a write is in flight.
    pub(super) const fn is_writing(&self) -> bool {
        self.writing_since.is_some()
    }

    pub(crate) fn push(&mut self, number: u64, hard_state: HardState, entries: Vec<Entry>) {
        let last = self.waiting.back().map_or(self.last_number, |append| append.number);
        assert!(number > last, "invariant 1: append {number} comes after append {last}");
        self.waiting.push_back(Append { number, hard_state, entries: entries.into() });
    }

    /// Takes the next piece: whole appends up to about the size of a leader's batch, and part of an append that does not fit.
    pub(crate) fn pop(&mut self) -> Option<Piece> {
        let mut entries: Vec<Entry> = Vec::new();
        let (mut bytes, mut hard_state) = (0, None);
        while let Some(append) = self.waiting.front_mut() {
            let replaces = |first: &Entry| entries.last().is_some_and(|last: &Entry| first.log_index <= last.log_index);
            if append.entries.front().is_some_and(replaces) {
                // Another leader's suffix starts a new batch, because the entries of a batch must be consecutive.
                break;
            }
            while let Some(entry) =
                append.entries.pop_front_if(|entry| bytes == 0 || bytes + entry.data.len() <= BATCH_MAX_BYTES)
            {
                bytes += entry.data.len().max(1);
                entries.push(entry);
            }
            if !append.entries.is_empty() {
                // The commit index must not pass the entries. Nor may it lag: a node that restarted with two membership changes
                // in its log, and did not know that the first is committed, could campaign among outdated voters.
                let written = entries.last().map_or(0, |last| last.log_index);
                self.last_commit = self.last_commit.max(append.hard_state.commit.min(written));
                hard_state = Some(HardState { commit: self.last_commit, ..append.hard_state });
                break;
            }
            hard_state = Some(append.hard_state);
            (self.last_number, self.last_commit) = (append.number, append.hard_state.commit);
            self.waiting.pop_front();
        }
        let hard_state = hard_state?;
        if let Some(last) = entries.last() {
            assert!(
                hard_state.commit <= last.log_index,
                "invariant 2: {hard_state:?} commits past entry {}",
                last.log_index
            );
        }
        Some(Piece { number: self.last_number, hard_state, entries })
    }
}

impl Writes {
    /// The write in flight has ended, and completes the appends up to this number.
    pub(crate) fn journal_written(&mut self, base: &mut Base, now: Now, ready_number: u64) {
        let since = self.journal.writing_since.take().expect("invariant 3: a write was in flight");
        if !base.has_peers() {
            // Nothing was committed meanwhile, so no consumer could settle.
            base.clock.note_journal_latency(now.monotonic.since_ms(since));
        }
        base.replica.handle_persisted(ready_number);
    }

    /// Queues an append of the replica, and starts writing if the journal is idle.
    pub(crate) fn append_to_journal(
        &mut self,
        base: &mut Base,
        now: Now,
        number: u64,
        hard_state: HardState,
        entries: Vec<Entry>,
    ) {
        self.journal.push(number, hard_state, entries);
        self.write_journal(base, now);
    }

    /// Whether no journal write is queued or in flight.
    pub(crate) fn is_journal_idle(&self) -> bool {
        !self.journal.is_writing() && self.journal.waiting.is_empty()
    }

    /// Starts the next journal write, unless one is in flight.
    pub(crate) fn write_journal(&mut self, base: &mut Base, now: Now) {
        if self.journal.is_writing() {
            return;
        }
        let Some(Piece { number, hard_state, entries }) = self.journal.pop() else { return };
        let vote = if Mutant::VoteNotPersisted.is_on() { 0 } else { hard_state.vote };
        let hard_state = mortarmq_storage::HardState { term: hard_state.term, vote, commit: hard_state.commit };
        let clock = Clock { boot_id: base.config.boot_id, boot_ms: now.monotonic.get() };
        let entries = entries.into_iter().map(to_journal).collect();
        self.journal.writing_since = Some(now.monotonic);
        let batch = JournalBatch { number: 0, hard_state, clock, entries };
        base.outputs.push(Output::Journal { ready_number: number, batch });
    }
}

pub(crate) fn from_journal(entry: JournalEntry) -> Entry {
    let kind = match entry.kind {
        KIND_NORMAL => EntryKind::Normal,
        KIND_SNAPSHOT => EntryKind::Snapshot,
        _ => EntryKind::ConfChange,
    };
    Entry { log_index: entry.index, term: entry.term, kind, data: entry.data }
}

pub(crate) fn to_journal(entry: Entry) -> JournalEntry {
    let kind = match entry.kind {
        EntryKind::Normal => KIND_NORMAL,
        EntryKind::Snapshot => KIND_SNAPSHOT,
        EntryKind::ConfChange => KIND_CONF_CHANGE,
    };
    JournalEntry { index: entry.log_index, term: entry.term, kind, data: entry.data }
}

const KIND_NORMAL: u8 = 0;
const KIND_CONF_CHANGE: u8 = 1;
const KIND_SNAPSHOT: u8 = 2;

#[cfg(test)]
mod tests {
    use super::{BATCH_MAX_BYTES, JournalQueue, Piece};
    use mortarmq_replica::{Entry, EntryKind, HardState};

    fn entry(log_index: u64, term: u64, bytes: usize) -> Entry {
        Entry { log_index, term, kind: EntryKind::Normal, data: vec![7; bytes].into() }
    }

    fn state(term: u64, commit: u64) -> HardState {
        HardState { term, vote: 0, commit }
    }

    /// Number, commit index and log indexes of a piece.
    fn summary(piece: Option<Piece>) -> Option<(u64, u64, Vec<u64>)> {
        let piece = piece?;
        Some((piece.number, piece.hard_state.commit, piece.entries.iter().map(|entry| entry.log_index).collect()))
    }

    #[test]
    fn queued_appends_share_a_batch() {
        let mut queue = JournalQueue::default();
        queue.push(3, state(1, 0), vec![entry(1, 1, 10), entry(2, 1, 0)]);
        queue.push(4, state(1, 1), vec![entry(3, 1, 10)]);
        queue.push(5, state(2, 1), Vec::new());
        assert_eq!(summary(queue.pop()), Some((5, 1, vec![1, 2, 3])));
        assert_eq!(summary(queue.pop()), None);
    }

    #[test]
    fn rule_1_split_append_completes_with_last_piece() {
        let mut queue = JournalQueue::default();
        queue.push(1, state(1, 0), vec![entry(1, 1, 1)]);
        assert_eq!(summary(queue.pop()), Some((1, 0, vec![1])));
        queue.push(2, state(1, 4), (2..=4).map(|index| entry(index, 1, BATCH_MAX_BYTES)).collect());
        let pieces: Vec<_> = std::iter::from_fn(|| summary(queue.pop())).collect();
        assert_eq!(pieces, [(1, 2, vec![2]), (1, 3, vec![3]), (2, 4, vec![4])]);
    }

    #[test]
    fn p10_first_append_keeps_commit_index() {
        let mut queue = JournalQueue::after(100);
        queue.push(1, state(1, 100), (101..=102).map(|index| entry(index, 1, BATCH_MAX_BYTES)).collect());
        let pieces: Vec<_> = std::iter::from_fn(|| summary(queue.pop())).collect();
        assert_eq!(pieces, [(0, 100, vec![101]), (1, 100, vec![102])]);
    }

    #[test]
    fn another_leaders_suffix_begins_a_batch_of_its_own() {
        let mut queue = JournalQueue::default();
        queue.push(1, state(1, 0), vec![entry(1, 1, 1), entry(2, 1, 1)]);
        queue.push(2, state(2, 0), vec![entry(2, 2, 1)]);
        let pieces: Vec<_> = std::iter::from_fn(|| summary(queue.pop())).collect();
        assert_eq!(pieces, [(1, 0, vec![1, 2]), (2, 0, vec![2])]);
    }
}
