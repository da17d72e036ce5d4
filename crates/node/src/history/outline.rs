//! The events that a trace shows.

use std::collections::VecDeque;

use bytes::Bytes;
use mortarmq_shard::ledger::{LedgerEvent, SaveEvent};

/// The events of one message, each with its position among them. Of a save, only the name and the size remain.
#[derive(Debug, Default)]
pub(crate) struct Outline {
    saves: VecDeque<(usize, Bytes)>,
    others: Vec<(usize, Bytes)>,
    events: usize,
}

impl Outline {
    pub(crate) fn add(&mut self, payload: Bytes) {
        self.events += 1;
        let Some(event) = LedgerEvent::decode_save(&payload) else { return self.others.push((self.events, payload)) };

        if self.saves.len() == SAVES_MAX {
            self.saves.pop_front();
        }
        let detail = SaveEvent::decode(&event.detail).map(describe).unwrap_or_default();
        self.saves.push_back((self.events, LedgerEvent { detail, ..event }.encode()));
    }

    /// The payloads, oldest first.
    pub(crate) fn finish(mut self) -> Vec<Bytes> {
        self.others.extend(self.saves);
        self.others.sort_by_key(|(position, _)| *position);
        self.others.into_iter().map(|(_, payload)| payload).collect()
    }
}

fn describe(save: SaveEvent<'_>) -> String {
    match save {
        SaveEvent::Value(value) => format!("{}, {} bytes", value.name, value.json.len()),
        SaveEvent::Page(page) => format!("{}, a page of {} bytes", page.name, page.json.len()),
        SaveEvent::Drop { prefix, .. } => format!("dropped the names that start with {prefix}"),
        SaveEvent::Rewind { step, .. } => format!("retried from step {step}"),
    }
}

/// The newest saves that a trace shows.
const SAVES_MAX: usize = 1000;
