//! Reads the values that a job has saved since its first delivery or its replay, and the signals that it has got.

use std::ops::Range;

use mortarmq_calls::{Failure, JobSignals, SavedTotals, SavedValues};
use mortarmq_shard::ledger::{LedgerError, LedgerEvent, LedgerKind, OutputContent, SaveEvent};
use mortarmq_storage::{LedgerCursor, LedgerPlace, SegmentReader};
use mortarmq_types::{Attempt, Cause, DeliveryId};
use mortarmq_wire::ErrorCode;

use super::cache::Summary;
use super::signals::Signals;
use super::values::{Form, Text, Values};
use super::{HistoryError, HistoryRead, JobKey};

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
    signals: Signals,
    output_bytes: u64,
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

impl HistoryRead {
    /// The value or page of one name, or else the newest values below `before` that fit into `max_bytes`.
    pub(super) fn saved(
        &self,
        reader: &SegmentReader,
        name: Option<&str>,
        max_bytes: Option<u64>,
        before: Option<u64>,
    ) -> Result<Result<SavedValues, Failure>, HistoryError> {
        self.histories.saves.read(self.job, |saves| {
            saves.update(reader, self.job)?;
            match (name, saves.pass.overflow) {
                (None, None) => self.newest(reader, &saves.pass, max_bytes, before),
                (None, Some(_)) => Ok(Err(too_large("too many names: read its values by name"))),
                (Some(name), None) => self.named(reader, &saves.pass, name).map(Ok),
                (Some(name), totals @ Some(_)) => {
                    let mut one = Saves { only: Some(name.to_owned()), ..Saves::default() };
                    one.update(reader, self.job)?;
                    Ok(Ok(SavedValues { totals, ..self.named(reader, &one.pass, name)? }))
                }
            }
        })
    }

    pub(super) fn signals(&self, reader: &SegmentReader, name: Option<&str>) -> Result<JobSignals, HistoryError> {
        self.histories.saves.read(self.job, |saves| {
            saves.update(reader, self.job)?;
            saves.pass.signals.select(name, |place| self.detail_at(reader, place))
        })
    }

    fn newest(
        &self,
        reader: &SegmentReader,
        pass: &Pass,
        max_bytes: Option<u64>,
        before: Option<u64>,
    ) -> Result<Result<SavedValues, Failure>, HistoryError> {
        let mut bytes_left = pass.values.bytes().min(max_bytes.unwrap_or(u64::MAX));
        if bytes_left > RESPONSE_BYTES_MAX {
            let amount =
                format!("more than {RESPONSE_BYTES_MAX} bytes: read its values by name, or in pages with max_bytes");
            return Ok(Err(too_large(&amount)));
        }

        let mut response = self.without_values(pass);
        for (name, entry) in pass.values.newest_first(before.unwrap_or(u64::MAX)) {
            // A later page has at least one value, or its reader would never get past a large one.
            if entry.bytes > bytes_left && !(before.is_some() && response.values.is_empty()) {
                response.before = Some(entry.last_save + 1);
                break;
            }
            bytes_left = bytes_left.saturating_sub(entry.bytes);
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

        match SaveEvent::decode(&self.detail_at(reader, place)?) {
            Some(SaveEvent::Value(value) | SaveEvent::Page(value)) => Ok(value.json.to_owned()),
            Some(_) | None => Err(LedgerError::TooShort.into()),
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
            LedgerKind::Leased(Cause::First) => {
                let early = std::mem::take(&mut pass.signals);
                pass.begin(Start::FirstDelivery);
                pass.signals = early;
            }
            LedgerKind::Replayed => pass.begin(Start::Replay { commit_index: event.commit_index.get() }),
            LedgerKind::Leased(_) => pass.delivery = None,
            LedgerKind::Signaled => pass.signals.add(place, event)?,
            LedgerKind::Acked | LedgerKind::Canceled | LedgerKind::Dropped(_) => pass.signals.close(),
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
        let is_hidden = self.is_hidden(index);

        let pass = &mut self.pass;
        if let SaveEvent::Use { signal, step, .. } = save {
            pass.signals.note_use(signal, (!is_hidden).then_some(step));
        } else if let SaveEvent::Output(part) = save
            && let OutputContent::Values { json, .. } = part.content
        {
            pass.output_bytes += json.len() as u64;
        }
        if is_hidden {
            return;
        }

        if pass.delivery.replace(delivery) != Some(delivery) {
            pass.values.begin_delivery(index);
        }

        let only = self.only.as_deref();
        match save {
            SaveEvent::Rewind { saves, .. } => return self.hide(index.saturating_sub(saves)..index + 1),
            SaveEvent::Use { .. } | SaveEvent::Output(_) => {}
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
        self.pass.values.memory_bytes() + self.pass.signals.memory_bytes() + size_of_val(self.hidden.as_slice())
    }
}

impl Pass {
    /// Forgets all values and signals.
    fn begin(&mut self, start: Start) {
        *self = Self { start, next_index: self.next_index, ..Self::default() };
    }

    fn totals(&self) -> SavedTotals {
        SavedTotals { names: self.values.names(), bytes: self.values.bytes(), output_bytes: self.output_bytes }
    }
}

fn too_large(amount: &str) -> Failure {
    Failure::new(ErrorCode::TooLarge, format!("the job has saved {amount}"))
}

/// A worker of 0.5.0 reads its 16 MiB at once. Later ones read in pages.
const RESPONSE_BYTES_MAX: u64 = 20 << 20;
/// The memory of one job's names. The 100,000 names that the clients allow take at most 60 MiB with their texts, and pages take the rest.
const JOB_BYTES_MAX: usize = 62 << 20;
