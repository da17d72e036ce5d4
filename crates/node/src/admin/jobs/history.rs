//! The part of a job's status that only the ledger has: its last error, how it was settled, and its result.

use bytes::Bytes;
use mortarmq_admin_api::{JobState, JobView, MessageLocation, Successor};
use mortarmq_calls::JobResponse;
use mortarmq_delivery::DropReason;
use mortarmq_shard::ledger::{DeathDetail, LedgerError, LedgerEvent, LedgerKind, SUCCESSOR_PREFIX};
use mortarmq_shard::link_event::LinkEvent;
use mortarmq_shard::names::dead_letter_name;
use mortarmq_types::{CommitIndex, GroupId, Seq};

/// Adds a group's events up to a commit index to the view of that moment.
///
/// A read omits older events that a later one of the same kind follows, so each event must override the earlier ones of its kind.
pub(super) fn add(
    response: &mut JobResponse,
    ledger: &[Bytes],
    group: Option<GroupId>,
    through: CommitIndex,
) -> Result<(), LedgerError> {
    let view = &mut response.view;
    let mut attempts = 0;
    let mut released_at = None;
    let mut end = None;

    let events = events(ledger, Seq::new(view.sequence), through)?;
    for event in events.into_iter().filter(|event| Some(event.group) == group) {
        match event.kind {
            LedgerKind::Leased(_) => {
                attempts = event.attempt.get();
                view.started_at_ms = Some(event.wall.get());
            }
            LedgerKind::LeaseEnded(cause) if cause.counts() => {
                attempts = attempts.min(event.attempt.get());
                view.last_error = Some(if event.detail.is_empty() { cause.word().to_owned() } else { event.detail });
            }
            LedgerKind::LeaseEnded(_) => {
                attempts = event.attempt.get().saturating_sub(1);
                released_at = Some(event.commit_index);
            }
            LedgerKind::Dropped(DropReason::Canceled) if released_at == Some(event.commit_index) => {
                // The job was canceled while it ran, so that run is its last attempt.
                attempts += 1;
                end = Some(event);
            }
            LedgerKind::Acked | LedgerKind::Dead(_) => {
                // A step may have reset the attempts during the lease.
                attempts = attempts.min(event.attempt.get());
                end = Some(event);
            }
            LedgerKind::Dropped(_) => end = Some(event),
            LedgerKind::Redriven | LedgerKind::Replayed => {
                attempts = 0;
                end = None;
                view.last_error = None;
                view.started_at_ms = None;
            }
            LedgerKind::Extended
            | LedgerKind::Rescheduled
            | LedgerKind::Postponed
            | LedgerKind::Saved
            | LedgerKind::Signaled
            | LedgerKind::Canceled => {}
        }
    }

    if matches!(view.state, JobState::Ended | JobState::Canceled)
        && let Some(end) = end
    {
        view.attempts = attempts;
        view.ended_at_ms = Some(end.wall.get());
        set_end(view, &end);
        response.result = (end.kind == LedgerKind::Acked).then_some(end.detail);
    }
    Ok(())
}

/// The events of one message in all groups, up to a commit index.
pub(super) fn events(ledger: &[Bytes], seq: Seq, through: CommitIndex) -> Result<Vec<LedgerEvent>, LedgerError> {
    let mut events = Vec::new();
    for payload in ledger {
        if LinkEvent::decode(payload)?.is_none() {
            events
                .extend(LedgerEvent::decode(payload.clone())?.of_message(seq).filter(|it| it.commit_index <= through));
        }
    }
    Ok(events)
}

fn set_end(view: &mut JobView, end: &LedgerEvent) {
    if let LedgerKind::Dropped(reason) = end.kind {
        let successor = end.detail.strip_prefix(SUCCESSOR_PREFIX).filter(|_| reason == DropReason::Superseded);
        view.superseded_by = successor.and_then(|text| text.parse().ok()).map(|sequence: u64| Successor {
            id: None,
            partition: view.partition,
            offset: sequence.saturating_sub(1),
            sequence,
        });
        return set_dropped(view, reason);
    }
    let LedgerKind::Dead(death) = end.kind else {
        view.state = JobState::Done;
        return;
    };

    let detail = DeathDetail::decode(&end.detail);
    let error = detail.map(|detail| detail.error).filter(|error| !error.is_empty()).unwrap_or(death.word());
    view.state = JobState::Dead;
    view.cause = Some(death.word().to_owned());
    view.last_error = Some(error.to_owned());
    view.dead_letter = detail.and_then(|detail| dead_letter(view, detail));
}

pub(super) fn set_dropped(view: &mut JobView, reason: DropReason) {
    view.state = if reason == DropReason::Canceled { JobState::Canceled } else { JobState::Dropped };
    view.cause = Some(reason.word().to_owned());
}

/// The location of a job's dead letter, if its partition is known. Only the topic's own dead letters keep their partition.
fn dead_letter(view: &JobView, detail: DeathDetail) -> Option<MessageLocation> {
    if detail.topic != dead_letter_name(&view.topic) {
        return None;
    }

    Some(MessageLocation { topic: detail.topic.to_owned(), partition: view.partition, sequence: detail.seq.get() })
}
