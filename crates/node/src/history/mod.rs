//! Reduces the ledger events of one message while a read visits them. A job can have any number of events, so no read keeps them all.
//!
//! This code runs in the read pool. Statuses and saved values are read again and again, so their summaries are cached, and a read
//! visits only the events that are new.

mod cache;
mod outline;
mod saved;
mod status;
mod values;

use bytes::Bytes;
use mortarmq_calls::Failure;
use mortarmq_shard::ledger::{LedgerError, LedgerEvent};
use mortarmq_shard::link_event::LinkEvent;
use mortarmq_storage::{LedgerCursor, LedgerPlace, ReadError, SegmentReader};
use mortarmq_types::{GroupId, Partition, Seq, TopicIncarnation};
use mortarmq_wire::ErrorCode;

use self::cache::Cache;
pub(crate) use self::outline::Outline;
pub use self::saved::SavedRead;
use self::saved::Saves;
use self::status::LatestEvents;
pub use self::status::StatusRead;

/// The summaries of the long histories that were read recently. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Histories {
    statuses: Cache<LatestEvents>,
    saves: Cache<Saves>,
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
