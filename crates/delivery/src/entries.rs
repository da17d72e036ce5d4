//! The entries of a group in a partition, keyed by sequence, with the data that their leases share (tenures).
//!
//! # Invariants
//! 1. An entry is in `retries` if it is scheduled, in `due` if it waits and was delivered before, and otherwise in `active`.

use std::ops::Range;
use std::sync::Arc;

use mortarmq_types::{DeliveryId, Seq, TopicTime};

use crate::collections::chunked::ChunkedMap;
use crate::entry::{Entry, Lease, State};
use crate::eviction::expiry::{Expiries, Expiry};
use crate::eviction::uncounted::Uncounted;
use crate::ordering::hot_keys::KeyCounts;
use crate::retries::{Retries, Row};
use crate::tenure::{Granted, Tenures};

/// Entries by sequence. A clone shares the tables.
#[derive(Clone, Debug, Default)]
pub(crate) struct Entries {
    active: ChunkedMap<Seq, Entry>,
    retries: Retries,
    /// The due retries and the redriven messages.
    due: Retries,
    tenures: Arc<Tenures>,
    /// The total size of the waiting entries. No wait may start or end through [`Self::active_mut`].
    waiting_bytes: u64,
    waiting_by_key: KeyCounts,
    /// The number of waiting entries that have begun.
    waiting_begun: u64,
    /// The entries that have a TTL, and are neither leased nor held.
    expiries: Expiries,
    /// The bytes that a byte limit ignores. The table follows the state of each entry, and also covers packed
    /// and delayed messages.
    pub(crate) uncounted: Uncounted,
}

impl Entries {
    pub(crate) const fn len(&self) -> usize {
        self.active.len() + self.retries.len() + self.due.len()
    }

    #[inline]
    pub(crate) fn get(&self, seq: Seq) -> Option<Entry> {
        self.active.get(&seq).copied().or_else(|| self.row(seq).map(Row::entry))
    }

    #[inline]
    pub(crate) fn contains(&self, seq: Seq) -> bool {
        self.active.contains_key(&seq) || self.row(seq).is_some()
    }

    #[inline]
    fn row(&self, seq: Seq) -> Option<Row<'_>> {
        self.due.get(seq).or_else(|| self.retries.get(seq))
    }

    /// The live lease of a message.
    #[inline]
    pub(crate) fn lease(&self, seq: Seq) -> Option<Lease> {
        self.active.get(&seq)?.lease()
    }

    /// The entries that are leased, deferred or held, or were never delivered.
    pub(crate) const fn active(&self) -> &ChunkedMap<Seq, Entry> {
        &self.active
    }

    pub(crate) const fn retries(&self) -> &Retries {
        &self.retries
    }

    pub(crate) const fn due(&self) -> &Retries {
        &self.due
    }

    /// An [active](Self::active) entry, which must stay so.
    pub(crate) fn active_mut(&mut self, seq: Seq) -> Option<&mut Entry> {
        self.active.get_mut(&seq)
    }

    /// The entries in a range, lowest first.
    pub(crate) fn range(&self, among: Range<Seq>) -> impl Iterator<Item = (Seq, Entry)> {
        let active = self.active.range(among.clone()).map(|(seq, entry)| (*seq, *entry));
        merge(active, self.rows(among).map(|(seq, row)| (seq, row.entry())))
    }

    fn rows(&self, among: Range<Seq>) -> impl Iterator<Item = (Seq, Row<'_>)> {
        merge(self.retries.range(among.clone()), self.due.range(among))
    }

    /// The lowest waiting message from a sequence on. The search visits each lease before it.
    pub(crate) fn first_waiting(&self, from: Seq) -> Option<Seq> {
        let due = self.due.range(from..Seq::MAX).next().map(|(seq, _)| seq);
        let mut earlier = self.active.range(from..due.unwrap_or(Seq::MAX));
        earlier.find(|(_, entry)| entry.is_waiting()).map(|(seq, _)| *seq).or(due)
    }

    /// The lowest waiting message from a sequence on that has not begun. The search visits each lease and each of those that have.
    pub(crate) fn first_evictable(&self, from: Seq) -> Option<Seq> {
        let due = self.due.range(from..Seq::MAX).find(|(_, row)| !row.entry().has_begun()).map(|(seq, _)| seq);
        let mut earlier = self.active.range(from..due.unwrap_or(Seq::MAX));
        earlier.find(|(_, entry)| entry.is_waiting() && !entry.has_begun()).map(|(seq, _)| *seq).or(due)
    }

    /// All entries, lowest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Seq, Entry)> {
        self.range(Seq::ZERO..Seq::MAX)
    }

    /// The sequences of all entries, in no order.
    pub(crate) fn sequences(&self) -> impl Iterator<Item = Seq> {
        self.active.keys().copied().chain(self.rows(Seq::ZERO..Seq::MAX).map(|(seq, _)| seq))
    }

    /// The lowest sequence in a range.
    pub(crate) fn first(&self, among: Range<Seq>) -> Option<Seq> {
        let active = self.active.range(among.clone()).next().map(|(seq, _)| *seq);
        self.rows(among.start..active.unwrap_or(among.end)).next().map(|(seq, _)| seq).or(active)
    }

    /// The highest sequence in a range.
    pub(crate) fn last(&self, among: Range<Seq>) -> Option<Seq> {
        let active = self.active.range(among.clone()).next_back().map(|(seq, _)| *seq);
        active.max(self.retries.last(among.clone())).max(self.due.last(among))
    }

    /// Adds the entry of a message, or replaces it. Returns the replaced entry.
    pub(crate) fn insert(&mut self, seq: Seq, entry: Entry) -> Option<Entry> {
        let is_due = entry.is_waiting() && entry.previous != DeliveryId::ZERO;
        let old = if is_due || matches!(entry.state, State::Scheduled { .. }) {
            let old = self.active.remove(&seq).or_else(|| self.remove_row(seq));
            if is_due { &mut self.due } else { &mut self.retries }.insert(seq, &entry);
            old
        } else {
            self.active.insert(seq, entry).or_else(|| self.remove_row(seq))
        };

        if let Some(old) = &old {
            self.uncount(seq, old);
        }
        self.count(seq, &entry);
        self.uncounted.set_ready(seq, entry.is_waiting());
        old
    }

    /// Stores a leased entry, in place of a waiting one or of none.
    pub(crate) fn insert_leased(&mut self, seq: Seq, entry: Entry) {
        if let Some(old) = self.insert(seq, entry) {
            assert!(old.is_waiting(), "P5: message {seq} is leased while it is {:?}", old.state);
        }
    }

    pub(crate) fn remove(&mut self, seq: Seq) -> Option<Entry> {
        let entry = self.active.remove(&seq).or_else(|| self.remove_row(seq))?;
        self.uncount(seq, &entry);
        Some(entry)
    }

    #[inline]
    fn remove_row(&mut self, seq: Seq) -> Option<Entry> {
        // Every first lease passes this call.
        if self.due.len() + self.retries.len() == 0 {
            return None;
        }
        self.due.remove(seq).or_else(|| self.retries.remove(seq))
    }

    /// Starts the backoff of an existing entry that is in no index of its state.
    pub(crate) fn schedule(&mut self, seq: Seq, due: TopicTime) {
        self.set_state(seq, State::Scheduled { due });
    }

    /// Gives an existing entry another state.
    pub(crate) fn set_state(&mut self, seq: Seq, state: State) {
        let entry = self.get(seq).unwrap_or_else(|| panic!("message {seq} changes state without an entry"));
        self.insert(seq, Entry { state, ..entry });
    }

    #[inline]
    fn count(&mut self, seq: Seq, entry: &Entry) {
        if let Some(expiry) = expiry_of(seq, entry) {
            self.expiries.insert(expiry);
        }
        if entry.is_waiting() {
            self.waiting_bytes += entry.waiting_bytes();
            self.waiting_by_key.add(entry.key_hash);
            self.waiting_begun += u64::from(entry.has_begun());
        }
    }

    #[inline]
    fn uncount(&mut self, seq: Seq, entry: &Entry) {
        if let Some(expiry) = expiry_of(seq, entry) {
            self.expiries.remove(expiry);
        }
        if entry.is_waiting() {
            self.waiting_bytes -= entry.waiting_bytes();
            self.waiting_by_key.remove(entry.key_hash);
            self.waiting_begun -= u64::from(entry.has_begun());
        }
    }

    pub(crate) fn first_expiry(&self) -> Option<Expiry> {
        self.expiries.first()
    }

    pub(crate) const fn waiting_by_key(&self) -> &KeyCounts {
        &self.waiting_by_key
    }

    pub(crate) const fn waiting_begun(&self) -> u64 {
        self.waiting_begun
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

    /// Asserts that the derived data follows from the entries.
    pub(crate) fn check_counts(&self) {
        let mut recounted = Self::default();
        self.iter().for_each(|(seq, entry)| recounted.count(seq, &entry));
        assert_eq!(self.waiting_by_key, recounted.waiting_by_key, "the waiting entries of each key");
        assert_eq!(self.waiting_begun, recounted.waiting_begun, "the waiting entries that have begun");
        assert_eq!(self.expiries, recounted.expiries, "the entries that can expire");
    }

    /// Asserts the invariants of the entries and the tenures.
    pub(crate) fn check(&self) {
        self.active.check();
        self.retries.check();
        self.due.check();
        self.tenures.check(self.active.values().filter_map(|entry| entry.lease()));

        for (seq, entry) in self.active.iter() {
            let is_retry = matches!(entry.state, State::Scheduled { .. }) || self.row(*seq).is_some();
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

#[inline]
fn expiry_of(seq: Seq, entry: &Entry) -> Option<Expiry> {
    match entry.state {
        State::Waiting { .. } | State::Scheduled { .. } | State::Deferred { .. } => Expiry::of(seq, entry.expiry_ms()),
        State::Leased(_) | State::Held => None,
    }
}

/// Merges two lists that ascend by sequence.
fn merge<T>(
    left: impl Iterator<Item = (Seq, T)>,
    right: impl Iterator<Item = (Seq, T)>,
) -> impl Iterator<Item = (Seq, T)> {
    let mut left = left.peekable();
    let mut right = right.peekable();
    std::iter::from_fn(move || {
        let next_right = right.peek().map(|(seq, _)| *seq);
        left.next_if(|(seq, _)| next_right.is_none_or(|next| *seq < next)).or_else(|| right.next())
    })
}
