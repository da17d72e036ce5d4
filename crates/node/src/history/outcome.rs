//! How a job's attempts have gone, as its ledger events tell it.

use bytes::Bytes;
use mortarmq_delivery::DropReason;
use mortarmq_shard::ledger::{DeathDetail, LedgerError, LedgerEvent, LedgerKind};
use mortarmq_shard::link_event::LinkEvent;
use mortarmq_storage::SegmentReader;
use mortarmq_types::{CommitIndex, GroupId, Partition, Seq, TopicIncarnation, WallTime};

use super::HistoryError;

/// The sum of a job's events. A read may omit an event that a later one of its kind follows, so each must override the earlier ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) attempts: u32,
    pub(crate) started_at: Option<WallTime>,
    /// The error of the last attempt that another could follow.
    failure: Option<String>,
    /// The event that has settled the job.
    pub(crate) end: Option<LedgerEvent>,
    /// Whether a redrive or a replay has begun its attempts again.
    pub(crate) was_restarted: bool,
    released_at: Option<CommitIndex>,
}

impl Outcome {
    /// The outcomes of ascending jobs, without their results, and the bytes that were read. One pass over the ledger serves them all.
    pub(crate) fn read_many(
        reader: &SegmentReader,
        (topic, partition, group): (TopicIncarnation, Partition, GroupId),
        seqs: &[Seq],
    ) -> Result<(Vec<Self>, u64), HistoryError> {
        let mut outcomes = vec![Self::default(); seqs.len()];
        let mut add = |payload: Bytes| -> Result<(), LedgerError> {
            if LinkEvent::decode(&payload)?.is_some() {
                return Ok(());
            }
            let mut event = LedgerEvent::decode(payload)?;
            if event.group != group {
                return Ok(());
            }
            if matches!(event.kind, LedgerKind::Acked | LedgerKind::Saved | LedgerKind::Signaled) {
                event.detail = String::new();
            }

            let first = seqs.partition_point(|seq| *seq < event.first_seq);
            let own_events = seqs[first..].iter().map_while(|seq| event.of_message(*seq));
            outcomes[first..].iter_mut().zip(own_events).for_each(|(outcome, event)| outcome.add(event));
            Ok(())
        };

        let mut result = Ok(());
        let bytes = reader.visit_ledger_of_many(topic, partition, seqs, |payload| {
            result = result.and_then(|()| add(payload));
        })?;
        result?;
        Ok((outcomes, bytes))
    }

    pub(crate) fn add(&mut self, event: LedgerEvent) {
        match event.kind {
            LedgerKind::Leased(_) => {
                self.attempts = event.attempt.get();
                self.started_at = Some(event.wall);
            }
            LedgerKind::LeaseEnded(cause) if cause.counts() => {
                self.attempts = self.attempts.min(event.attempt.get());
                self.failure = Some(if event.detail.is_empty() { cause.word().to_owned() } else { event.detail });
            }
            LedgerKind::LeaseEnded(_) => {
                self.attempts = event.attempt.get().saturating_sub(1);
                self.released_at = Some(event.commit_index);
            }
            LedgerKind::Dropped(DropReason::Canceled) if self.released_at == Some(event.commit_index) => {
                // The job was canceled while it ran, so that run is its last attempt.
                self.attempts += 1;
                self.end = Some(event);
            }
            LedgerKind::Acked | LedgerKind::Dead(_) => {
                // A step may have reset the attempts during the lease.
                self.attempts = self.attempts.min(event.attempt.get());
                self.end = Some(event);
            }
            LedgerKind::Dropped(_) => self.end = Some(event),
            LedgerKind::Redriven | LedgerKind::Replayed => {
                *self = Self { was_restarted: true, released_at: self.released_at, ..Self::default() };
            }
            LedgerKind::Extended
            | LedgerKind::Rescheduled
            | LedgerKind::Postponed
            | LedgerKind::Saved
            | LedgerKind::Signaled
            | LedgerKind::Canceled => {}
        }
    }

    /// The error with which the job has died, or else that of its last failed attempt. An error without a text is its cause.
    pub(crate) fn into_last_error(self) -> Option<String> {
        let Some(LedgerEvent { kind: LedgerKind::Dead(death), detail, .. }) = &self.end else { return self.failure };
        let error = DeathDetail::decode(detail).map(|detail| detail.error).filter(|error| !error.is_empty());
        Some(error.unwrap_or(death.word()).to_owned())
    }
}
