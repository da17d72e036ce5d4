//! The entries of a group in a partition, keyed by sequence, with the data that their leases share (tenures).
//!
//! # Invariants
//! 1. An entry is in `retries` if it is scheduled, and otherwise in `active`.

use std::ops::Range;
use std::sync::Arc;

use mortarmq_types::{Seq, TopicTime};

use crate::collections::chunked::ChunkedMap;
use crate::entry::{Entry, Lease, State};
use crate::eviction::uncounted::Uncounted;
use crate::retries::{Retries, Row};
use crate::tenure::{Granted, Tenures};

/// Entries by sequence. A clone copies only a few pointers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Entries {
    active: ChunkedMap<Seq, Entry>,
    retries: Retries,
    tenures: Arc<Tenures>,
    /// The total size of the waiting entries. No wait may start or end through [`Self::active_mut`].
    waiting_bytes: u64,
    /// The bytes that a byte limit ignores. The table follows the state of each entry, and also covers packed
    /// and delayed messages.
    pub(crate) uncounted: Uncounted,
}

impl Entries {
    pub(crate) const fn len(&self) -> usize {
        self.active.len() + self.retries.len()
    }

    #[inline]
    pub(crate) fn get(&self, seq: Seq) -> Option<Entry> {
        self.active.get(&seq).copied().or_else(|| self.retries.get(seq).map(Row::entry))
    }

    #[inline]
    pub(crate) fn contains(&self, seq: Seq) -> bool {
        self.active.contains_key(&seq) || self.retries.get(seq).is_some()
    }

    /// The live lease of a message.
    #[inline]
    pub(crate) fn lease(&self, seq: Seq) -> Option<Lease> {
        self.active.get(&seq)?.lease()
    }

    /// The entries that are not scheduled. A search for any other state can skip the retries.
    pub(crate) const fn active(&self) -> &ChunkedMap<Seq, Entry> {
        &self.active
    }

    pub(crate) const fn retries(&self) -> &Retries {
        &self.retries
    }

    /// An entry that is not scheduled. [`Self::schedule`] alone makes it so.
    pub(crate) fn active_mut(&mut self, seq: Seq) -> Option<&mut Entry> {
        self.active.get_mut(&seq)
    }

    /// The entries in a range, lowest first.
    pub(crate) fn range(&self, among: Range<Seq>) -> impl Iterator<Item = (Seq, Entry)> {
        let mut active = self.active.range(among.clone()).peekable();
        let mut retries = self.retries.range(among).peekable();
        std::iter::from_fn(move || {
            let next_retry = retries.peek().map(|(seq, _)| *seq);
            let earlier = active.next_if(|(seq, _)| next_retry.is_none_or(|retry| **seq < retry));
            earlier.map(|(seq, entry)| (*seq, *entry)).or_else(|| retries.next().map(|(seq, row)| (seq, row.entry())))
        })
    }

    /// All entries, lowest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Seq, Entry)> {
        self.range(Seq::ZERO..Seq::MAX)
    }

    /// The sequences of all entries, in no order.
    pub(crate) fn sequences(&self) -> impl Iterator<Item = Seq> {
        self.active.keys().copied().chain(self.retries.range(Seq::ZERO..Seq::MAX).map(|(seq, _)| seq))
    }

    /// The lowest sequence in a range.
    pub(crate) fn first(&self, among: Range<Seq>) -> Option<Seq> {
        let active = self.active.range(among.clone()).next().map(|(seq, _)| *seq);
        self.retries.range(among.start..active.unwrap_or(among.end)).next().map(|(seq, _)| seq).or(active)
    }

    /// The highest sequence in a range.
    pub(crate) fn last(&self, among: Range<Seq>) -> Option<Seq> {
        self.active.range(among.clone()).next_back().map(|(seq, _)| *seq).max(self.retries.last(among))
    }

    /// Adds the entry of a message, or replaces it if neither is scheduled.
    pub(crate) fn insert(&mut self, seq: Seq, entry: Entry) {
        self.waiting_bytes += entry.waiting_bytes();
        self.uncounted.set_ready(seq, entry.is_waiting());
        match entry.state {
            State::Scheduled { .. } => self.retries.insert(seq, &entry),
            _ => self.waiting_bytes -= self.active.insert(seq, entry).map_or(0, |old| old.waiting_bytes()),
        }
    }

    /// Stores a leased entry, in place of a waiting one or of none.
    pub(crate) fn insert_leased(&mut self, seq: Seq, entry: Entry) {
        self.uncounted.set_ready(seq, false);
        if let Some(old) = self.active.insert(seq, entry) {
            assert!(old.is_waiting(), "P5: message {seq} is leased while it is {:?}", old.state);
            self.waiting_bytes -= old.waiting_bytes();
        }
    }

    pub(crate) fn remove(&mut self, seq: Seq) -> Option<Entry> {
        let entry = self.active.remove(&seq).or_else(|| self.retries.remove(seq))?;
        self.waiting_bytes -= entry.waiting_bytes();
        Some(entry)
    }

    /// Starts the backoff of an existing entry that is in no index of its state.
    pub(crate) fn schedule(&mut self, seq: Seq, due: TopicTime) {
        let entry = self.remove(seq).unwrap_or_else(|| panic!("message {seq} is scheduled without an entry"));
        self.insert(seq, Entry { state: State::Scheduled { due }, ..entry });
    }

    /// Gives an existing entry any other state. Returns the entry and its previous state.
    #[inline]
    pub(crate) fn set_state(&mut self, seq: Seq, state: State) -> (&mut Entry, State) {
        if self.retries.len() > 0
            && !self.active.contains_key(&seq)
            && let Some(retry) = self.retries.remove(seq)
        {
            self.active.insert(seq, retry);
        }

        let entry = self.active.get_mut(&seq).unwrap_or_else(|| panic!("message {seq} changes state without an entry"));
        self.waiting_bytes -= entry.waiting_bytes();
        let previous = std::mem::replace(&mut entry.state, state);
        self.waiting_bytes += entry.waiting_bytes();
        self.uncounted.set_ready(seq, entry.is_waiting());
        (entry, previous)
    }

    pub(crate) const fn waiting_bytes(&self) -> u64 {
        self.waiting_bytes
    }

    pub(crate) fn tenures(&self) -> &Tenures {
        &self.tenures
    }

    /// Mutable access to the tenures. Copies them if a snapshot shares them.
    pub(crate) fn tenures_mut(&mut self) -> &mut Tenures {
        Arc::make_mut(&mut self.tenures)
    }

    /// Asserts the invariants of the entries and the tenures.
    pub(crate) fn check(&self) {
        self.active.check();
        self.retries.check();
        self.tenures.check(self.active.values().filter_map(|entry| entry.lease()));

        for (seq, entry) in self.active.iter() {
            let is_retry = matches!(entry.state, State::Scheduled { .. }) || self.retries.get(*seq).is_some();
            assert!(!is_retry, "invariant 1 of the entries: retry {seq} is active");
        }
    }
}

impl PartialEq for Entries {
    /// Compares entries, ignoring how their tenures are numbered.
    fn eq(&self, other: &Self) -> bool {
        let comparable = |all: &Self, (seq, mut entry): (Seq, Entry)| -> (Seq, Entry, Option<Granted>) {
            let granted = entry.lease().map(|lease| all.tenures.of(&lease));
            if let State::Leased(lease) = &mut entry.state {
                lease.tenure = 0;
            }
            (seq, entry, granted)
        };
        self.uncounted == other.uncounted
            && self.iter().map(|one| comparable(self, one)).eq(other.iter().map(|one| comparable(other, one)))
    }
}

impl Eq for Entries {}
