//! Reads the values that a job has saved since its first delivery or its replay.

use std::ops::Range;

use mortarmq_calls::{Failure, SavedTotals, SavedValues};
use mortarmq_shard::ledger::{LedgerError, LedgerEvent, LedgerKind, SaveEvent};
use mortarmq_storage::{LedgerCursor, LedgerPlace, SegmentReader};
use mortarmq_types::{Attempt, Cause, DeliveryId};
use mortarmq_wire::ErrorCode;

use super::cache::Summary;
use super::values::{Form, Text, Values};
use super::{Histories, HistoryError, JobKey};

/// A read of a job's values.
#[derive(Clone, Debug)]
pub struct SavedRead {
    pub(crate) job: JobKey,
    /// The only value or page to return.
    pub(crate) name: Option<String>,
    /// Without a name, the size of the newest values to return.
    pub(crate) max_bytes: Option<u64>,
    /// Whether `retention_bytes` can remove the history of a retained message.
    pub(crate) has_size_limit: bool,
    pub(crate) histories: Histories,
}

/// The summary of a job's saves. A save's index counts the job's `Saved` events before it.
#[derive(Default)]
pub(super) struct Saves {
    cursor: LedgerCursor,
    /// The indexes that retries from a step have hidden, ascending and disjoint. Each range ends with the event of its retry.
    hidden: Vec<Range<u64>>,
    /// The only name to keep, if the job has too many.
    only: Option<String>,
    pass: Pass,
}

/// The result of one pass over the events.
#[derive(Default)]
struct Pass {
    start: Start,
    values: Values,
    next_index: u64,
    /// The delivery of the last save. Ids are compared only for equality, because they need not grow across a move or a restore.
    delivery: Option<DeliveryId>,
    /// Whether a retry has hidden saves that `values` includes.
    is_outdated: bool,
    /// The totals at which the names outgrew their memory. `values` is then empty.
    overflow: Option<SavedTotals>,
}

/// The event from which the values count.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Start {
    #[default]
    NoEvent,
    /// The oldest event cannot begin a history.
    Missing,
    /// The oldest event is a death without an attempt, as by a TTL.
    EarlyDeath,
    FirstDelivery,
    Replay {
        commit_index: u64,
    },
}

impl SavedRead {
    pub(crate) fn run(&self, reader: &SegmentReader) -> Result<Result<SavedValues, Failure>, HistoryError> {
        self.histories.saves.read(self.job, |saves| {
            saves.update(reader, self.job)?;
            match (&self.name, saves.pass.overflow) {
                (None, None) => self.newest(reader, &saves.pass),
                (None, Some(_)) => Ok(Err(too_large("too many names"))),
                (Some(name), None) => self.named(reader, &saves.pass, name).map(Ok),
                (Some(name), totals @ Some(_)) => {
                    let mut one = Saves { only: Some(name.clone()), ..Saves::default() };
                    one.update(reader, self.job)?;
                    Ok(Ok(SavedValues { totals, ..self.named(reader, &one.pass, name)? }))
                }
            }
        })
    }

    fn newest(&self, reader: &SegmentReader, pass: &Pass) -> Result<Result<SavedValues, Failure>, HistoryError> {
        let mut bytes_left = pass.values.bytes().min(self.max_bytes.unwrap_or(u64::MAX));
        if bytes_left > RESPONSE_BYTES_MAX {
            return Ok(Err(too_large(&format!("more than {RESPONSE_BYTES_MAX} bytes"))));
        }

        let mut response = self.without_values(pass);
        for (name, entry) in pass.values.newest_first() {
            if entry.bytes > bytes_left {
                response.is_partial = true;
                break;
            }
            bytes_left -= entry.bytes;
            response.values.push((name.to_owned(), self.text(reader, &entry.text)?));
            if let Some(start) = entry.replaced_start() {
                response.replaced_starts.push(self.text(reader, &start)?);
            }
        }
        response.values.reverse();
        Ok(Ok(response))
    }

    fn named(&self, reader: &SegmentReader, pass: &Pass, name: &str) -> Result<SavedValues, HistoryError> {
        let mut response = self.without_values(pass);
        if let Some(entry) = pass.values.entry(name) {
            response.values.push((name.to_owned(), self.text(reader, &entry.text)?));
            response.saves_since = Some(pass.next_index - entry.first_save);
            // A lost older event cannot change this value.
            response.is_complete = true;
        }
        Ok(response)
    }

    fn without_values(&self, pass: &Pass) -> SavedValues {
        let (is_complete, replay) = match pass.start {
            Start::NoEvent | Start::Missing => (false, None),
            // Under a size limit, a history that starts so may also have lost its older events.
            Start::EarlyDeath => (!self.has_size_limit, None),
            Start::FirstDelivery => (true, None),
            Start::Replay { commit_index } => (true, Some(commit_index)),
        };
        let totals = Some(pass.totals());
        SavedValues { is_complete, replay, totals, ..SavedValues::default() }
    }

    fn text(&self, reader: &SegmentReader, text: &Text) -> Result<String, HistoryError> {
        let place = match *text {
            Text::InMemory(ref json) => return Ok(json.to_string()),
            Text::InLedger(place) => place,
        };

        let event = LedgerEvent::decode(reader.read_ledger_entry(self.job.topic, self.job.partition, place)?)?;
        match SaveEvent::decode(&event.detail) {
            Some(SaveEvent::Value(value) | SaveEvent::Page(value)) => Ok(value.json.to_owned()),
            Some(SaveEvent::Drop { .. } | SaveEvent::Rewind { .. }) | None => Err(LedgerError::TooShort.into()),
        }
    }
}

impl Saves {
    /// Adds the new events. It makes another pass only if a retry or retention has removed events since the last one began.
    fn update(&mut self, reader: &SegmentReader, job: JobKey) -> Result<(), HistoryError> {
        loop {
            if !job.is_retained(reader, &self.cursor) {
                *self = Self { only: self.only.take(), ..Self::default() };
            } else if self.pass.is_outdated {
                // The values that the hidden saves have replaced or dropped are only in the ledger.
                self.cursor.restart();
                self.pass = Pass::default();
            }

            let mut cursor = std::mem::take(&mut self.cursor);
            job.visit_events(reader, &mut cursor, |place, event| self.add(place, &event))?;
            self.cursor = cursor;
            if !self.pass.is_outdated && job.is_retained(reader, &self.cursor) {
                return Ok(());
            }
        }
    }

    fn add(&mut self, place: LedgerPlace, event: &LedgerEvent) -> Result<(), LedgerError> {
        let pass = &mut self.pass;
        if pass.start == Start::NoEvent {
            let is_early_death = matches!(event.kind, LedgerKind::Dead(_)) && event.attempt == Attempt::ZERO;
            pass.start = if is_early_death { Start::EarlyDeath } else { Start::Missing };
        }

        match event.kind {
            LedgerKind::Leased(Cause::First) => pass.begin(Start::FirstDelivery),
            LedgerKind::Replayed => pass.begin(Start::Replay { commit_index: event.commit_index.get() }),
            LedgerKind::Leased(_) => pass.delivery = None,
            LedgerKind::Saved => {
                let save = SaveEvent::decode(&event.detail).ok_or(LedgerError::TooShort)?;
                self.add_save(place, event.first_delivery, save);
            }
            _ => {}
        }
        Ok(())
    }

    fn add_save(&mut self, place: LedgerPlace, delivery: DeliveryId, save: SaveEvent<'_>) {
        let index = self.pass.next_index;
        self.pass.next_index += 1;
        if self.is_hidden(index) {
            return;
        }

        let pass = &mut self.pass;
        if pass.delivery.replace(delivery) != Some(delivery) {
            pass.values.begin_delivery(index);
        }

        let only = self.only.as_deref();
        match save {
            SaveEvent::Rewind { saves, .. } => return self.hide(index.saturating_sub(saves)..index + 1),
            _ if pass.overflow.is_some() => {}
            SaveEvent::Value(value) | SaveEvent::Page(value) if only.is_some_and(|name| name != value.name) => {}
            SaveEvent::Drop { prefix, .. } if only.is_some_and(|name| !name.starts_with(prefix)) => {}
            SaveEvent::Value(value) => pass.values.save(index, place, Form::Value, value),
            SaveEvent::Page(page) => pass.values.save(index, place, Form::Page, page),
            SaveEvent::Drop { number, prefix } => pass.values.drop_prefix(prefix, number),
        }

        if pass.values.memory_bytes() > JOB_BYTES_MAX {
            pass.overflow = Some(pass.totals());
            pass.values = Values::default();
        }
    }

    fn is_hidden(&self, index: u64) -> bool {
        let next = self.hidden.partition_point(|range| range.end <= index);
        self.hidden.get(next).is_some_and(|range| range.contains(&index))
    }

    fn hide(&mut self, mut indexes: Range<u64>) {
        while let Some(overlapping) = self.hidden.pop_if(|earlier| earlier.end >= indexes.start) {
            indexes.start = indexes.start.min(overlapping.start);
        }
        self.hidden.push(indexes);
        self.pass.is_outdated = true;
    }
}

impl Summary for Saves {
    /// Enough for two of the largest jobs, or for 20,000 with 16 names each.
    const CACHE_BYTES_MAX: usize = 128 << 20;

    fn cursor(&self) -> &LedgerCursor {
        &self.cursor
    }

    fn memory_bytes(&self) -> usize {
        self.pass.values.memory_bytes() + size_of_val(self.hidden.as_slice())
    }
}

impl Pass {
    /// Forgets all values.
    fn begin(&mut self, start: Start) {
        *self = Self { start, next_index: self.next_index, ..Self::default() };
    }

    fn totals(&self) -> SavedTotals {
        SavedTotals { names: self.values.names(), bytes: self.values.bytes() }
    }
}

fn too_large(amount: &str) -> Failure {
    Failure::new(ErrorCode::TooLarge, format!("the job has saved {amount}: read its values by name"))
}

/// Leaves room above the 16 MiB to which the clients limit a job.
const RESPONSE_BYTES_MAX: u64 = 20 << 20;
/// The memory of one job's names. The 100,000 names and 16 MiB that the clients allow take at most 41 MiB, and pages take the rest.
const JOB_BYTES_MAX: usize = 56 << 20;
