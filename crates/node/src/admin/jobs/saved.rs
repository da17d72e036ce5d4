//! The values that a job has saved, which only the ledger has.

use mortarmq_calls::{Failure, JobAddress, SavedValues};
use mortarmq_wire::ErrorCode;

use crate::admin::Admin;
use crate::admin::queries::{PendingRead, Requester, ResponseKind};
use crate::api::output::ReadJob;
use crate::engine::Engine;
use crate::history::SavedRead;
use crate::write::waiter::Job;

impl Admin {
    /// Starts the read of a job's values. It follows the write of everything that has been applied, so it sees each confirmed save.
    pub(crate) fn begin_saved(
        &mut self,
        engine: &mut Engine,
        requester: Requester,
        address: &JobAddress,
        name: Option<String>,
        max_bytes: Option<u64>,
    ) -> Result<(), Failure> {
        let state = engine.base.state();
        let job = Job::resolve(state, address)?;
        job.status(state, engine.base.time())?;

        let has_size_limit = state.retention(&state.topics[&job.topic]).bytes > 0;
        let read =
            SavedRead { job: job.key(state), name, max_bytes, has_size_limit, histories: self.histories.clone() };
        let ticket = engine.read(engine.base.segments.last_ticket(), ReadJob::Saved(read));

        let Job { topic, topic_name, partition, seq, .. } = job;
        let kind = ResponseKind::Saved(seq);
        self.reading.insert(ticket, PendingRead { requester, topic, name: topic_name, partition, kind });
        Ok(())
    }
}

/// Ledger files are not trimmed in order, but only a size limit, which takes the oldest first, removes one while its message is retained.
pub(in crate::admin) fn saved_response(
    engine: &Engine,
    reading: &PendingRead,
    mut saved: SavedValues,
) -> Result<SavedValues, Failure> {
    let (ResponseKind::Saved(seq), Some(topic)) = (reading.kind, engine.base.state().topics.get(&reading.topic)) else {
        return Err(Failure::new(ErrorCode::UnknownJob, "the topic of this job has been deleted"));
    };

    if engine.base.state().past_retention(reading.topic, reading.partition, engine.base.time())(seq) {
        saved.values.clear();
        saved.is_complete = false;
    }

    saved.is_complete &= seq >= topic.partitions[reading.partition.index()].kept.first_seq;
    Ok(saved)
}
