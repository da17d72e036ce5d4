//! The saved values, signals and events of a job, which only the ledger has.

use mortarmq_calls::{Failure, JobAddress, QueryResponse, SignalsClosed};
use mortarmq_delivery::JobState;
use mortarmq_wire::ErrorCode;

use super::waiters::Awaited;
use crate::admin::Admin;
use crate::admin::queries::Requester;
use crate::api::output::{ReadJob, ReadResult};
use crate::base::{Base, Freshness};
use crate::engine::Engine;
use crate::history::{HistoryRead, JobKey, Selection, events_gone};
use crate::write::waiter::Job;

/// A query that waits for a read of a job's history.
#[derive(Debug)]
pub(crate) struct PendingHistory {
    requester: Requester,
    job: JobKey,
    /// Whether the job was settled when the query arrived.
    is_settled: bool,
    /// Whether the query is also among the waiters, and so takes no empty page of events.
    is_waiting: bool,
}

impl Admin {
    /// Starts a read. It follows the write of everything that has been applied, so it sees each confirmed save and signal.
    pub(crate) fn read_history(
        &mut self,
        engine: &mut Engine,
        requester: Requester,
        address: &JobAddress,
        selection: Selection,
    ) -> Result<(), Failure> {
        let state = engine.base.state();
        let job = Job::resolve(state, address)?;
        let status = job.status(state, engine.base.time())?;
        let (key, group) = (job.key(state), job.group(state));

        // The wait begins before the read, because an event can be applied while that runs.
        let is_waiting =
            matches!(selection, Selection::Events { waits: true, .. }) && requester.freshness == Freshness::Confirmed;
        if is_waiting && let Selection::Events { after, .. } = selection {
            self.waiters.add(requester.query_id, address, &job, group, Awaited::Event { after });
        }

        // A purge settles its messages at once, but records their ends over several commits.
        let is_repositioning =
            group.is_some_and(|id| state.groups[&id].partitions[job.partition.index()].is_repositioning());
        let is_settled = status.state == JobState::Settled && !is_repositioning;
        let read = HistoryRead {
            job: key,
            selection,
            is_settled,
            has_size_limit: state.retention(&state.topics[&job.topic]).bytes > 0,
            histories: self.histories.clone(),
        };
        let ticket = engine.read(engine.base.segments.last_ticket(), ReadJob::History(read));
        self.history_reads.insert(ticket, PendingHistory { requester, job: key, is_settled, is_waiting });
        Ok(())
    }

    /// Responds, unless the query waits and has nothing to show yet. It may have been woken meanwhile, so the caller serves those.
    pub(in crate::admin) fn handle_history_read(
        &mut self,
        base: &mut Base,
        pending: PendingHistory,
        result: ReadResult,
    ) {
        let response = match result {
            ReadResult::History(response) => response.and_then(|response| within_retention(base, &pending, response)),
            ReadResult::Failed(text) => Err(Failure::new(ErrorCode::Internal, text)),
            other => unreachable!("a read of a history ends in History or Failed, not {other:?}"),
        };

        let Requester { query_id, position, freshness } = pending.requester;
        let is_empty =
            matches!(&response, Ok(QueryResponse::Events(page)) if page.events.is_empty() && !page.has_ended);
        if pending.is_waiting && is_empty {
            self.waiters.end_read(query_id);
        } else if !pending.is_waiting || self.waiters.forget(query_id) {
            base.reply_with(query_id, position, freshness, response);
        }
    }
}

/// Ledger files are not trimmed in order, but only a size limit, which takes the oldest first, removes one while its message is retained.
fn within_retention(
    base: &Base,
    pending: &PendingHistory,
    mut response: QueryResponse,
) -> Result<QueryResponse, Failure> {
    let JobKey { topic, partition, seq, .. } = pending.job;
    let Some(found) = base.state().topics.get(&topic) else {
        return Err(Failure::new(ErrorCode::UnknownJob, "the topic of this job has been deleted"));
    };
    let kept = &found.partitions[partition.index()].kept;
    let has_aged = base.state().past_retention(topic, partition, base.time())(seq);
    let is_over = has_aged || (pending.is_settled && seq < kept.history_from);

    if let QueryResponse::Saved(saved) = &mut response {
        if has_aged {
            (saved.values, saved.before) = (Vec::new(), None);
        }
        saved.is_complete &= !has_aged && seq >= kept.first_seq;
    } else if let QueryResponse::Signals(signals) = &mut response {
        if is_over {
            signals.signals.clear();
            signals.closed = Some(SignalsClosed::Ended);
        }
    } else if is_over {
        return Err(events_gone());
    }
    Ok(response)
}
