//! The planted bug [`Mutant::DedupBeforeCommit`]: deduplicates against the state that the proposed batches would produce, so
//! a retry of an uncommitted publish is reported as stored. Only the `mutants` feature compiles this code.
//!
//! [`Mutant::DedupBeforeCommit`]: mortarmq_types::Mutant::DedupBeforeCommit

use bytes::Bytes;
use mortarmq_shard::{BatchBuilder, BatchTime, Outcome, PublishRun};

use crate::api::reply::Response;
use crate::base::Base;
use crate::write::proposer::Proposer;

impl Proposer {
    /// Applies a proposed batch to the staged state, before it commits.
    pub(crate) fn stage(&mut self, base: &Base, data: &Bytes) {
        let staged = self.staged.get_or_insert_with(|| Box::new(base.shard.clone()));
        // A decoding error is reported when the batch commits.
        let _ = staged.apply(data.clone(), base.replica.epoch());
    }

    /// The responses to a run of publishes, if all are duplicates in the staged state.
    pub(crate) fn staged_duplicates(&self, base: &Base, run: &PublishRun) -> Option<Vec<Response>> {
        if !self.has_proposed() {
            return None;
        }

        let mut trial = self.staged.clone()?;
        let mut builder = BatchBuilder::default();
        builder.add_run(run);
        let timestamp = BatchTime { time: trial.state().time, ..BatchTime::default() };
        let applied = trial.apply(builder.close(timestamp), base.replica.epoch()).ok()?;
        let mut responses = Vec::with_capacity(applied.outcomes.len());
        for outcome in applied.outcomes {
            match outcome {
                Outcome::Published(published) if published.deduplicated => {
                    responses.push(Response::Published(published))
                }
                Outcome::PublishedBatch(all) if all.iter().all(|published| published.deduplicated) => {
                    responses.push(Response::PublishedBatch(all));
                }
                _ => return None,
            }
        }
        Some(responses)
    }
}
