//! The live names of one job: the result of its saves and drops, in the order of the ledger.
//!
//! # Invariants
//! 1. `by_last_save` lists exactly the entries that are not pages, and `bytes` is the sum of their sizes.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use mortarmq_shard::ledger::{SavedValue, StartedChildren};
use mortarmq_storage::LedgerPlace;

/// The last value or page of each name that has not been dropped.
#[derive(Default)]
pub(super) struct Values {
    by_name: BTreeMap<Arc<str>, Entry>,
    by_last_save: BTreeMap<u64, Arc<str>>,
    bytes: u64,
    /// The prefixes that the current delivery has dropped.
    drops: BTreeMap<Box<str>, Dropped>,
    /// The index of the current delivery's first save.
    delivery_start: u64,
    memory_bytes: usize,
}

#[derive(Clone, Copy)]
struct Dropped {
    /// The highest number of the drops of one prefix.
    number: u32,
    /// The earliest first save among the names that the latest of them has removed.
    first_save: Option<u64>,
}

/// A live name. A save's index counts the job's `Saved` events before it.
pub(super) struct Entry {
    /// The index of the first save of this name since it was last dropped. For a loop, it is that of its first round.
    pub(super) first_save: u64,
    pub(super) last_save: u64,
    number: u32,
    /// The size of the name and the JSON text.
    pub(super) bytes: u64,
    pub(super) text: Text,
    /// The last start of children under this name. A worker can save the name again, which must not unlink them.
    start: Option<LedgerPlace>,
    is_start: bool,
}

/// The JSON text of an entry.
pub(super) enum Text {
    InMemory(Box<str>),
    InLedger(LedgerPlace),
}

/// Whether a read of all values returns an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Value,
    Page,
}

impl Values {
    /// Notes that the saves from this index on belong to another delivery, whose numbers start again.
    pub(super) fn begin_delivery(&mut self, index: u64) {
        self.delivery_start = index;
        for prefix in std::mem::take(&mut self.drops).into_keys() {
            self.memory_bytes -= ENTRY_BYTES + prefix.len();
        }
    }

    /// Stores a value, unless the network has delayed it until after a later save or drop of its name.
    pub(super) fn save(&mut self, index: u64, place: LedgerPlace, form: Form, value: SavedValue<'_>) {
        let SavedValue { number, name, json } = value;
        let is_replaced = self.by_name.get(name).is_some_and(|entry| self.is_later(entry, number));
        if is_replaced || self.has_later_drop(name, number) {
            return;
        }

        let (first_save, earlier_start) = match self.remove(name) {
            Some(earlier) => (earlier.first_save, earlier.start),
            None => (self.first_save_of_round(name).unwrap_or(index), None),
        };
        let is_start = StartedChildren::is_in(json);
        let start = if is_start { Some(place) } else { earlier_start };
        let is_small = form == Form::Value && json.len() <= IN_MEMORY_BYTES_MAX && self.bytes < IN_MEMORY_TOTAL_MAX;
        let text = if is_small { Text::InMemory(json.into()) } else { Text::InLedger(place) };
        let bytes = (name.len() + json.len()) as u64;
        let entry = Entry { first_save, last_save: index, number, bytes, text, start, is_start };

        let name = Arc::<str>::from(name);
        if form == Form::Value {
            self.bytes += entry.bytes;
            self.by_last_save.insert(index, Arc::clone(&name));
        }
        self.memory_bytes += entry.memory_bytes(&name);
        self.by_name.insert(name, entry);
    }

    /// Removes the names with a prefix, except those whose saves have overtaken this drop.
    pub(super) fn drop_prefix(&mut self, prefix: &str, number: u32) {
        let from_prefix = self.by_name.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        let matching = from_prefix.take_while(|(name, _)| name.starts_with(prefix));
        let earlier = matching.filter(|(_, entry)| !self.is_later(entry, number));
        let names = Vec::from_iter(earlier.map(|(name, _)| Arc::clone(name)));
        let first_save = names.iter().filter_map(|name| self.remove(name)).map(|entry| entry.first_save).min();

        if let Some(dropped) = self.drops.get_mut(prefix) {
            *dropped = Dropped { number: number.max(dropped.number), first_save };
        } else {
            self.memory_bytes += ENTRY_BYTES + prefix.len();
            self.drops.insert(prefix.into(), Dropped { number, first_save });
        }
    }

    pub(super) fn entry(&self, name: &str) -> Option<&Entry> {
        self.by_name.get(name)
    }

    /// The values without the pages, from the one that was saved last before an index.
    pub(super) fn newest_first(&self, before: u64) -> impl Iterator<Item = (&str, &Entry)> {
        self.by_last_save.range(..before).rev().map(|(_, name)| (&**name, &self.by_name[name]))
    }

    /// The number of values, without the pages.
    pub(super) fn names(&self) -> u64 {
        self.by_last_save.len() as u64
    }

    /// The size of those values with their names.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) const fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Whether the current delivery has saved an entry with a higher number.
    const fn is_later(&self, entry: &Entry, number: u32) -> bool {
        entry.last_save >= self.delivery_start && entry.number > number
    }

    /// A loop `L` is first saved when its first round `$L/` is dropped. A retry from the loop must hide that round too, or its output
    /// would stay valid and its signals used.
    fn first_save_of_round(&self, name: &str) -> Option<u64> {
        if self.drops.is_empty() {
            return None;
        }
        let (outer, own) = name.split_at(name.rfind('/').map_or(0, |slash| slash + 1));
        self.drops.get(format!("{outer}${own}/").as_str())?.first_save
    }

    fn has_later_drop(&self, name: &str, number: u32) -> bool {
        let mut drops = (1..=name.len()).filter_map(|end| self.drops.get(name.get(..end)?));
        !self.drops.is_empty() && drops.any(|dropped| dropped.number > number)
    }

    fn remove(&mut self, name: &str) -> Option<Entry> {
        let entry = self.by_name.remove(name)?;
        self.memory_bytes -= entry.memory_bytes(name);
        if self.by_last_save.remove(&entry.last_save).is_some() {
            self.bytes -= entry.bytes;
        }
        Some(entry)
    }
}

impl Entry {
    /// The start of children that this value has replaced.
    pub(super) fn replaced_start(&self) -> Option<Text> {
        self.start.filter(|_| !self.is_start).map(Text::InLedger)
    }

    fn memory_bytes(&self, name: &str) -> usize {
        let text_bytes = match &self.text {
            Text::InMemory(json) => json.len(),
            Text::InLedger(_) => 0,
        };
        ENTRY_BYTES + name.len() + text_bytes
    }
}

/// A longer text is read from the ledger for each response, which then costs little more than sending it.
const IN_MEMORY_BYTES_MAX: usize = 1024;
/// So is any text once a job's values have this size.
const IN_MEMORY_TOTAL_MAX: u64 = 16 << 20;
/// The memory of one name besides its texts.
const ENTRY_BYTES: usize = 256;
