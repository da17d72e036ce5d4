//! The entries of a path in a partition, keyed by sequence, with the data that their leases share (tenures).

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
};

use mortarmq_types::Seq;

use crate::collections::chunked::ChunkedMap;
use crate::entry::{Entry, Lease, State};
use crate::tenure::{Granted, Tenures};

/// Entries by sequence. A clone copies only two pointers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Entries {
    by_seq: ChunkedMap<Seq, Entry>,
    tenures: Arc<Tenures>,
    /// The total size of the waiting entries. Only [`Self::set_state`] may start or end a wait.
    waiting_bytes: u64,
}

impl Entries {
    pub(crate) fn new(by_seq: ChunkedMap<Seq, Entry>, tenures: Tenures) -> Self {
        let waiting_bytes = by_seq.values().map(Entry::waiting_bytes).sum();
        Self { by_seq, tenures: Arc::new(tenures), waiting_bytes }
    }

    /// Adds the entry of a message that has none.
    pub(crate) fn insert(&mut self, seq: Seq, entry: Entry) {
        self.waiting_bytes += entry.waiting_bytes();
        self.by_seq.insert(seq, entry);
    }

    pub(crate) fn remove(&mut self, seq: &Seq) -> Option<Entry> {
        let entry = self.by_seq.remove(seq)?;
        self.waiting_bytes -= entry.waiting_bytes();
        Some(entry)
    }

    /// Changes the state of an existing entry. Returns the entry and its previous state.
    #[inline]
    pub(crate) fn set_state(&mut self, seq: Seq, state: State) -> (&mut Entry, State) {
        let entry = self.by_seq.get_mut(&seq).unwrap_or_else(|| panic!("message {seq} changes state without an entry"));
        self.waiting_bytes -= entry.waiting_bytes();
        let previous = std::mem::replace(&mut entry.state, state);
        self.waiting_bytes += entry.waiting_bytes();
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

    /// Asserts the invariants of the map and the tenures.
    pub(crate) fn check(&self) {
        self.by_seq.check();
        self.tenures.check(self.values().filter_map(Entry::lease));
    }
}

impl Deref for Entries {
    type Target = ChunkedMap<Seq, Entry>;

    fn deref(&self) -> &Self::Target {
        &self.by_seq
    }
}

impl DerefMut for Entries {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.by_seq
    }
}

impl PartialEq for Entries {
    /// Compares entries, ignoring how their tenures are numbered.
    fn eq(&self, other: &Self) -> bool {
        let granted =
            |all: &Self, entry: &Entry| -> Option<Granted> { entry.lease().map(|lease| all.tenures.of(lease)) };
        let without = |entry: &Entry| {
            let mut entry = entry.clone();
            if let State::Leased(lease) = &mut entry.state {
                *lease = Lease { tenure: 0, ..*lease };
            }
            entry
        };
        let is_same = |((seq, entry), (other_seq, other_entry)): ((&Seq, &Entry), (&Seq, &Entry))| {
            (seq, without(entry), granted(self, entry))
                == (other_seq, without(other_entry), granted(other, other_entry))
        };
        self.len() == other.len() && self.iter().zip(other.iter()).all(is_same)
    }
}

impl Eq for Entries {}
