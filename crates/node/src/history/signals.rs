//! The signals of one job: the first of each name, within the limit on unused ones.
//!
//! The service confirms a signal only once a read has shown it here. So whether an event counts depends only on the events before it,
//! and never on a later retry from a step.
//!
//! # Invariants
//! 1. `used` lists exactly the signals with `was_used`, by their first use.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use mortarmq_calls::{JobSignals, SignalsClosed, StoredSignal};
use mortarmq_shard::ledger::{LedgerError, LedgerEvent, Signal, UNUSED_SIGNALS_MAX};
use mortarmq_storage::LedgerPlace;

use super::HistoryError;

#[derive(Default)]
pub(super) struct Signals {
    by_name: BTreeMap<Arc<str>, Entry>,
    used: VecDeque<Arc<str>>,
    /// The number of signals that have counted so far.
    count: u64,
    has_ended: bool,
}

struct Entry {
    /// How many signals came before it.
    number: u64,
    place: LedgerPlace,
    bytes: u64,
    at_ms: u64,
    /// Whether any step has used it, even one that a retry has discarded.
    was_used: bool,
    used_by: Option<String>,
}

impl Signals {
    pub(super) fn add(&mut self, place: LedgerPlace, event: &LedgerEvent) -> Result<(), LedgerError> {
        let Signal { name, json } = Signal::decode(&event.detail).ok_or(LedgerError::TooShort)?;
        if self.closed().is_none() && !self.by_name.contains_key(name) {
            let (number, bytes, at_ms) = (self.count, json.len() as u64, event.wall.get());
            self.by_name.insert(name.into(), Entry { number, place, bytes, at_ms, was_used: false, used_by: None });
            self.count += 1;
        }
        Ok(())
    }

    /// Makes room for another signal. `step` is `None` if a retry has discarded it.
    pub(super) fn note_use(&mut self, name: &str, step: Option<&str>) {
        let Some(entry) = self.by_name.get_mut(name) else { return };
        if let Some(step) = step {
            entry.used_by = Some(step.to_owned());
        }
        if !std::mem::replace(&mut entry.was_used, true) {
            self.used.push_back(name.into());
        }

        if self.used.len() > USED_MAX
            && let Some(oldest) = self.used.pop_front()
        {
            assert!(self.by_name.remove(&oldest).is_some(), "invariant 1: the used signal {oldest:?} has no entry");
        }
    }

    /// Notes that the job will not run again.
    pub(super) const fn close(&mut self) {
        self.has_ended = true;
    }

    /// The signal of one name with its value, or else the unused and the latest used ones.
    pub(super) fn select(
        &self,
        name: Option<&str>,
        detail_at: impl Fn(LedgerPlace) -> Result<String, HistoryError>,
    ) -> Result<JobSignals, HistoryError> {
        let mut signals = Vec::new();
        if let Some(name) = name {
            if let Some(entry) = self.by_name.get(name) {
                let detail = detail_at(entry.place)?;
                let json = Signal::decode(&detail).ok_or(LedgerError::TooShort)?.json;
                signals.push(StoredSignal { json: Some(json.to_owned()), ..entry.describe(name) });
            }
        } else {
            let unused = self.by_name.iter().filter(|(_, entry)| entry.used_by.is_none());
            let latest = self.used.iter().rev().take(LISTED_MAX).map(|name| (name, &self.by_name[name]));
            let by_age: BTreeMap<_, _> = unused.chain(latest).map(|found| (found.1.number, found)).collect();
            signals.extend(by_age.into_values().map(|(name, entry)| entry.describe(name)));
        }
        Ok(JobSignals { signals, closed: self.closed() })
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.by_name.len() * ENTRY_BYTES
    }

    fn closed(&self) -> Option<SignalsClosed> {
        if self.has_ended {
            return Some(SignalsClosed::Ended);
        }
        (self.by_name.len() - self.used.len() >= UNUSED_SIGNALS_MAX).then_some(SignalsClosed::Full)
    }
}

impl Entry {
    fn describe(&self, name: &str) -> StoredSignal {
        let Self { bytes, at_ms, .. } = *self;
        StoredSignal { name: name.to_owned(), json: None, bytes, at_ms, used_by: self.used_by.clone() }
    }
}

/// The used signals whose names stay taken. The limit lets a loop take signals for ever.
const USED_MAX: usize = 10_000;
/// The used signals that a list shows.
const LISTED_MAX: usize = 100;
/// The memory of one signal, with names of ordinary length.
const ENTRY_BYTES: usize = 256;
