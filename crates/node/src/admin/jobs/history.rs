//! The part of a job's status that only the ledger has: its last error, how it was settled, and its result.

use bytes::Bytes;
use mortarmq_admin_api::{JobState, JobView, MessageLocation, Successor};
use mortarmq_calls::JobResponse;
use mortarmq_delivery::DropReason;
use mortarmq_shard::ledger::{DeathDetail, LedgerError, LedgerEvent, LedgerKind, SUCCESSOR_PREFIX};
use mortarmq_shard::link_event::LinkEvent;
use mortarmq_shard::names::dead_letter_name;
use mortarmq_types::{CommitIndex, GroupId, Seq, WallTime};

use crate::history::Outcome;

/// Adds a group's events up to a commit index to the view of that moment.
pub(super) fn add(
    response: &mut JobResponse,
    ledger: &[Bytes],
    group: Option<GroupId>,
    through: CommitIndex,
) -> Result<(), LedgerError> {
    let view = &mut response.view;
    let mut outcome = Outcome::default();
    let events = events(ledger, Seq::new(view.sequence), through)?;
    events.into_iter().filter(|event| Some(event.group) == group).for_each(|event| outcome.add(event));
    view.started_at_ms = outcome.started_at.map(WallTime::get);

    outcome.end.take_if(|_| !matches!(view.state, JobState::Ended | JobState::Canceled));
    if let Some(end) = &mut outcome.end {
        view.attempts = outcome.attempts;
        view.ended_at_ms = Some(end.wall.get());
        set_end(view, end);
        response.result = (end.kind == LedgerKind::Acked).then(|| std::mem::take(&mut end.detail));
    }
    view.last_error = outcome.into_last_error();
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

    view.state = JobState::Dead;
    view.cause = Some(death.word().to_owned());
    view.dead_letter = DeathDetail::decode(&end.detail).and_then(|detail| dead_letter(view, detail));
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
