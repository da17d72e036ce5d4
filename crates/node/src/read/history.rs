//! Reduces the ledger events of one message while a read visits them, newest first. A job can have saved any number of values, so no
//! read keeps them all.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use mortarmq_calls::{Failure, SavedValues};
use mortarmq_shard::ledger::{LedgerError, LedgerEvent, LedgerKind, SavedValue};
use mortarmq_shard::link_event::LinkEvent;
use mortarmq_types::{Attempt, Cause, DeliveryId, GroupId};
use mortarmq_wire::ErrorCode;

/// The events that a trace or a status needs. Of a save, only the name and the size remain.
#[derive(Debug, Default)]
pub(crate) struct Outline {
    newest_first: Vec<Bytes>,
    saves: usize,
}

impl Outline {
    pub(crate) fn add(&mut self, payload: Bytes) {
        let Some(event) = LedgerEvent::decode_save(&payload) else { return self.newest_first.push(payload) };

        self.saves += 1;
        if self.saves <= OUTLINED_SAVES_MAX {
            let size = |saved: SavedValue<'_>| format!("{}, {} bytes", saved.name, saved.json.len());
            let detail = SavedValue::decode(&event.detail).map(size).unwrap_or_default();
            self.newest_first.push(LedgerEvent { detail, ..event }.encode());
        }
    }

    /// The payloads, oldest first.
    pub(crate) fn finish(mut self) -> Vec<Bytes> {
        self.newest_first.reverse();
        self.newest_first
    }
}

/// The last value of each name that a job has saved since its first delivery or its replay.
#[derive(Debug)]
pub(crate) struct LastValues<'a> {
    group: GroupId,
    only: Option<&'a str>,
    by_name: BTreeMap<String, Last>,
    events: usize,
    bytes: usize,
    replay: Option<u64>,
    /// Whether the oldest event so far is a death without an attempt, as by a TTL.
    starts_with_death: bool,
    /// Why no older event matters, once that is so.
    end: Option<Result<(), Failure>>,
}

#[derive(Debug)]
struct Last {
    /// The number of newer events.
    age: usize,
    order: (DeliveryId, u32),
    json: String,
}

impl<'a> LastValues<'a> {
    /// With `only`, the search ends at the newest value of that name.
    pub(crate) const fn new(group: GroupId, only: Option<&'a str>) -> Self {
        Self {
            group,
            only,
            by_name: BTreeMap::new(),
            events: 0,
            bytes: 0,
            replay: None,
            starts_with_death: false,
            end: None,
        }
    }

    pub(crate) fn add(&mut self, payload: Bytes) -> ControlFlow<()> {
        self.end = self.try_add(payload).map(ControlFlow::break_value).transpose();
        if self.end.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn try_add(&mut self, payload: Bytes) -> Result<ControlFlow<()>, Failure> {
        if LinkEvent::decode(&payload).map_err(unreadable)?.is_some() {
            return Ok(ControlFlow::Continue(()));
        }

        let event = LedgerEvent::decode(payload).map_err(unreadable)?;
        if event.group != self.group {
            return Ok(ControlFlow::Continue(()));
        }

        self.starts_with_death = matches!(event.kind, LedgerKind::Dead(_)) && event.attempt == Attempt::ZERO;
        match event.kind {
            LedgerKind::Leased(Cause::First) => Ok(ControlFlow::Break(())),
            LedgerKind::Replayed => {
                self.replay = Some(event.commit_index.get());
                Ok(ControlFlow::Break(()))
            }
            LedgerKind::Saved => {
                let saved = SavedValue::decode(&event.detail).ok_or_else(|| unreadable(LedgerError::TooShort))?;
                match self.only {
                    None => self.keep(event.first_delivery, saved).map(ControlFlow::Continue),
                    Some(name) if name == saved.name => self.keep(event.first_delivery, saved).map(ControlFlow::Break),
                    Some(_) => Ok(ControlFlow::Continue(())),
                }
            }
            _ => Ok(ControlFlow::Continue(())),
        }
    }

    fn keep(&mut self, delivery: DeliveryId, SavedValue { number, name, json }: SavedValue<'_>) -> Result<(), Failure> {
        // Delivery ids are compared only for equality, because they need not grow across a move or a restore.
        let has_overtaken = |newer: &Last| newer.order.0 == delivery && newer.order.1 < number;
        self.events += 1;
        match self.by_name.get(name) {
            Some(newer) if has_overtaken(newer) => self.bytes -= newer.json.len(),
            Some(_) => return Ok(()),
            None => self.bytes += name.len() + ENTRY_BYTES,
        }

        self.bytes += json.len();
        self.by_name
            .insert(name.to_owned(), Last { age: self.events, order: (delivery, number), json: json.to_owned() });
        if self.bytes > SAVED_BYTES_MAX {
            let text = format!("the job has saved more than {SAVED_BYTES_MAX} bytes: read its values by name");
            return Err(Failure::new(ErrorCode::TooLarge, text));
        }
        Ok(())
    }

    /// The values in the order of their saves. They are complete if the search has found the start of the job's history.
    ///
    /// A job can die before its first delivery. But under a size limit, a history that starts so may also have lost its older events.
    pub(crate) fn finish(self, has_size_limit: bool) -> Result<SavedValues, Failure> {
        let is_complete = self.end.transpose()?.is_some() || (self.starts_with_death && !has_size_limit);

        let mut values = Vec::from_iter(self.by_name);
        values.sort_unstable_by_key(|(_, last)| std::cmp::Reverse(last.age));
        Ok(SavedValues {
            values: values.into_iter().map(|(name, last)| (name, last.json)).collect(),
            replay: self.replay,
            is_complete,
        })
    }
}

pub(crate) fn unreadable(error: LedgerError) -> Failure {
    Failure::new(ErrorCode::Internal, format!("cannot read the ledger: {error}"))
}

/// The newest saves that a trace shows.
const OUTLINED_SAVES_MAX: usize = 1000;
/// Leaves room for the 10,000 names and 16 MiB to which the clients limit a job.
const SAVED_BYTES_MAX: usize = 20 << 20;
/// The memory of one name besides its texts.
const ENTRY_BYTES: usize = 128;
