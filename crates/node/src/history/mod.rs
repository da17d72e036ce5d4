//! Reduces the ledger events of one message while a read visits them. A job can have any number of events, so no read keeps them all.
//!
//! This code runs in the read pool. Statuses, saved values and events are read again and again, so their summaries are cached, and a read
//! visits only the events that are new.

mod cache;
mod events;
mod outcome;
mod outline;
mod page;
mod saved;
mod signals;
mod status;
mod streams;
mod values;

use bytes::Bytes;
use mortarmq_calls::{EventId, Failure, Query, QueryResponse};
use mortarmq_shard::ledger::{LedgerError, LedgerEvent};
use mortarmq_shard::link_event::LinkEvent;
use mortarmq_storage::{LedgerCursor, LedgerPlace, ReadError, SegmentReader};
use mortarmq_types::{GroupId, Partition, Seq, TopicIncarnation};
use mortarmq_wire::ErrorCode;

use self::cache::Cache;
use self::events::Feed;
pub(crate) use self::events::{events_gone, is_shown};
pub(crate) use self::outcome::Outcome;
pub(crate) use self::outline::Outline;
use self::saved::Saves;
use self::status::LatestEvents;
pub use self::status::StatusRead;

/// The summaries of the long histories that were read recently. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Histories {
    statuses: Cache<LatestEvents>,
    saves: Cache<Saves>,
    feeds: Cache<Feed>,
}

/// A read that responds to a query from a job's history alone.
#[derive(Clone, Debug)]
pub struct HistoryRead {
    pub(crate) job: JobKey,
    pub(crate) selection: Selection,
    /// Whether the job was settled when the query arrived.
    pub(crate) is_settled: bool,
    /// Whether `retention_bytes` can remove the history of a retained message.
    pub(crate) has_size_limit: bool,
    pub(crate) histories: Histories,
}

/// The fields of the queries `Saved`, `Signals` and `Events`.
#[derive(Clone, Debug)]
pub(crate) enum Selection {
    Saved { name: Option<String>, max_bytes: Option<u64>, before: Option<u64> },
    Signals { name: Option<String> },
    Events { after: Option<EventId>, waits: bool },
}

impl Selection {
    pub(crate) fn of(query: &Query) -> Self {
        match *query {
            Query::Saved { ref name, max_bytes, before, .. } => Self::Saved { name: name.clone(), max_bytes, before },
            Query::Signals { ref name, .. } => Self::Signals { name: name.clone() },
            Query::Events { after, waits, .. } => Self::Events { after, waits },
            _ => unreachable!("{query:?} reads no history"),
        }
    }
}

impl HistoryRead {
    pub(crate) fn run(&self, reader: &SegmentReader) -> Result<Result<QueryResponse, Failure>, HistoryError> {
        Ok(match &self.selection {
            Selection::Saved { name, max_bytes, before } => {
                self.saved(reader, name.as_deref(), *max_bytes, *before)?.map(Into::into)
            }
            Selection::Signals { name } => Ok(self.signals(reader, name.as_deref())?.into()),
            Selection::Events { after, .. } => self.events(reader, *after)?.map(Into::into),
        })
    }

    /// The detail of an event that a summary has kept only the place of.
    fn detail_at(&self, reader: &SegmentReader, place: LedgerPlace) -> Result<String, HistoryError> {
        Ok(LedgerEvent::decode(reader.read_ledger_entry(self.job.topic, self.job.partition, place)?)?.detail)
    }
}

/// A message in one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct JobKey {
    pub(crate) topic: TopicIncarnation,
    pub(crate) partition: Partition,
    pub(crate) seq: Seq,
    pub(crate) group: GroupId,
}

/// Why a history cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HistoryError {
    #[error(transparent)]
    Storage(#[from] ReadError),
    #[error("cannot read the ledger")]
    Event(#[from] LedgerError),
}

impl JobKey {
    /// Visits the job's events after a cursor, oldest first.
    fn visit_events(
        self,
        reader: &SegmentReader,
        cursor: &mut LedgerCursor,
        mut visitor: impl FnMut(LedgerPlace, LedgerEvent) -> Result<(), LedgerError>,
    ) -> Result<(), HistoryError> {
        let mut visit = |place, payload: Bytes| {
            if LinkEvent::decode(&payload)?.is_some() {
                return Ok(());
            }
            let event = LedgerEvent::decode(payload)?;
            if event.group == self.group { visitor(place, event) } else { Ok(()) }
        };

        let mut result = Ok(());
        reader.visit_ledger(self.topic, self.partition, self.seq, cursor, |place, payload| {
            result = result.and_then(|()| visit(place, payload));
        })?;
        Ok(result?)
    }

    /// Whether the ledger still has every event that a cursor has passed.
    fn is_retained(self, reader: &SegmentReader, cursor: &LedgerCursor) -> bool {
        reader.retains_ledger(self.topic, self.partition, cursor)
    }
}

pub(crate) fn unreadable(error: LedgerError) -> Failure {
    Failure::new(ErrorCode::Internal, format!("cannot read the ledger: {error}"))
}
