//! The events that a trace shows.

use std::collections::VecDeque;

use bytes::Bytes;
use mortarmq_shard::ledger::{LedgerEvent, LedgerKind, SaveEvent, Signal};

/// The events of one message, each with its position among them. Of a save or a signal, only the name and the size remain.
#[derive(Debug, Default)]
pub(crate) struct Outline {
    saves: VecDeque<(usize, Bytes)>,
    others: Vec<(usize, Bytes)>,
    events: usize,
}

impl Outline {
    pub(crate) fn add(&mut self, payload: Bytes) {
        self.events += 1;
        let Some(event) = LedgerEvent::decode_save_or_signal(&payload) else {
            return self.others.push((self.events, payload));
        };
        let Some(detail) = describe(&event) else { return };

        if self.saves.len() == SAVES_MAX {
            self.saves.pop_front();
        }
        self.saves.push_back((self.events, LedgerEvent { detail, ..event }.encode()));
    }

    /// The payloads, oldest first.
    pub(crate) fn finish(mut self) -> Vec<Bytes> {
        self.others.extend(self.saves);
        self.others.sort_by_key(|(position, _)| *position);
        self.others.into_iter().map(|(_, payload)| payload).collect()
    }
}

/// Returns `None` for output, whose twenty saves a second would push the steps out of a trace.
fn describe(event: &LedgerEvent) -> Option<String> {
    if event.kind == LedgerKind::Signaled {
        return Signal::decode(&event.detail).map(|signal| format!("{}, {} bytes", signal.name, signal.json.len()));
    }

    Some(match SaveEvent::decode(&event.detail)? {
        SaveEvent::Value(value) => format!("{}, {} bytes", value.name, value.json.len()),
        SaveEvent::Page(page) => format!("{}, a page of {} bytes", page.name, page.json.len()),
        SaveEvent::Drop { prefix, .. } => format!("dropped the names that start with {prefix}"),
        SaveEvent::Rewind { step, .. } => format!("retried from step {step}"),
        SaveEvent::Use { signal, .. } => format!("used the signal {signal}"),
        SaveEvent::Output(_) => return None,
    })
}

/// The newest saves and signals that a trace shows.
const SAVES_MAX: usize = 1000;
