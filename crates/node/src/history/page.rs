//! Collects one page of a job's events, from runs that it is offered in order.

use mortarmq_admin_api::JobState;
use mortarmq_calls::{EventId, JobEvent};
use mortarmq_shard::ledger::LedgerError;
use mortarmq_types::CommitIndex;
use serde_json::value::RawValue;

/// Consecutive events that come from one event of the ledger.
pub(super) struct Run {
    pub(super) first: EventId,
    pub(super) commit_index: CommitIndex,
    pub(super) content: Content,
}

pub(super) enum Content {
    One(JobEvent),
    /// The last `count` items of a JSON list, which is parsed only for a reader that needs it.
    Values {
        step: Option<String>,
        json: String,
        skipped: u64,
        count: u64,
    },
}

pub(super) struct Page {
    after: Option<EventId>,
    /// Whether the history has the event `after`.
    has_start: bool,
    events: Vec<(EventId, JobEvent)>,
    bytes: usize,
    last_commit_index: CommitIndex,
    is_cut: bool,
}

impl Content {
    pub(super) const fn count(&self) -> u64 {
        if let Self::Values { count, .. } = self { *count } else { 1 }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            Self::Values { json, .. } | Self::One(JobEvent::Progress { json }) => EVENT_BYTES + json.len(),
            Self::One(_) => EVENT_BYTES,
        }
    }
}

impl Page {
    pub(super) fn new(after: Option<EventId>) -> Self {
        let (has_start, last_commit_index) = (after.is_none(), CommitIndex::ZERO);
        Self { after, has_start, events: Vec::new(), bytes: 0, last_commit_index, is_cut: false }
    }

    pub(super) fn offer(&mut self, run: &Run) -> Result<(), LedgerError> {
        let numbers = run.first.number..run.first.number + run.content.count();
        let mut from = numbers.start;
        if let Some(after) = self.after {
            self.has_start |= numbers.contains(&after.number) && after.at_ms == run.first.at_ms;
            from = from.max(after.number.saturating_add(1));
        }
        if from >= numbers.end || !self.has_start || self.is_cut {
            return Ok(());
        }

        match &run.content {
            Content::One(event) => self.add(run, from, event.clone(), run.content.memory_bytes()),
            Content::Values { step, json, skipped, .. } => {
                let values: Vec<&RawValue> = serde_json::from_str(json).map_err(|_| LedgerError::TooShort)?;
                let unseen = values.into_iter().skip((skipped + from - numbers.start) as usize);
                for (number, value) in (from..numbers.end).zip(unseen) {
                    let bytes = EVENT_BYTES + step.as_ref().map_or(0, String::len) + value.get().len();
                    self.add(run, number, JobEvent::Output { step: step.clone(), json: value.get().to_owned() }, bytes);
                    if self.is_cut {
                        break;
                    }
                }
            }
        }
        Ok(())
    }

    /// The events, and whether they reach to the end of the history. Returns `None` if that lacks the event `after`.
    pub(super) fn finish(self) -> Option<(Vec<(EventId, JobEvent)>, bool)> {
        let Self { mut events, is_cut, has_start, .. } = self;

        // A reader stops at an end, so the death of a job that has been retried since is only a state.
        let superseded = events.len().saturating_sub((!is_cut).into());
        for (_, event) in &mut events[..superseded] {
            if let JobEvent::End(state) = event {
                *event = JobEvent::State(state.clone());
            }
        }
        has_start.then_some((events, !is_cut))
    }

    fn add(&mut self, run: &Run, number: u64, event: JobEvent, bytes: usize) {
        // The ledger records a postponement, or the drop of a job after its last run, as a release and then the new state.
        if run.commit_index == self.last_commit_index && matches!(event, JobEvent::State(_) | JobEvent::End(_)) {
            self.events.pop_if(|(_, last)| *last == JobEvent::State(JobState::Pending));
        }

        if self.bytes >= PAGE_BYTES || self.events.len() == EVENTS_MAX {
            self.is_cut = true;
            return;
        }
        self.events.push((EventId { number, ..run.first }, event));
        self.bytes += bytes;
        self.last_commit_index = run.commit_index;
    }
}

/// A page ends with the event that reaches this size. Many readers can wait for one job, and each gets its own copy.
const PAGE_BYTES: usize = 1 << 20;
const EVENTS_MAX: usize = 10_000;
/// The size of an event besides its texts, in memory or as JSON.
const EVENT_BYTES: usize = 96;
