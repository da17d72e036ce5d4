//! The planted bug [`Mutant::DedupBeforeCommit`]: deduplicates against the state that the proposed batches would produce, so
//! a retry of an uncommitted publish is reported as stored. Only the `mutants` feature compiles this code.
//!
//! [`Mutant::DedupBeforeCommit`]: mortarmq_types::Mutant::DedupBeforeCommit

use bytes::Bytes;
use mortarmq_shard::{BatchBuilder, BatchTime, Outcome, PublishRun};
use mortarmq_types::ConnectionId;

use crate::api::reply::Response;
use crate::node::Node;

impl Node {
    /// Applies a proposed batch to the staged state, before it commits.
    pub(crate) fn stage(&mut self, data: &Bytes) {
        let mut staged = self.proposer_mut().staged.take().unwrap_or_else(|| Box::new(self.shard.clone()));
        // A decoding error is reported when the batch commits.
        let _ = staged.apply(data.clone(), self.replica.epoch());
        self.proposer_mut().staged = Some(staged);
    }

    /// Responds to a run of publishes if all are duplicates in the staged state. Returns whether they were.
    pub(crate) fn respond_from_staged(&mut self, connection: ConnectionId, slot: u64, run: &PublishRun) -> bool {
        let proposer = &self.leader_state().proposer;
        let Some(staged) = proposer.staged.as_ref().filter(|_| proposer.has_proposed()) else { return false };
        let (mut trial, mut builder) = (staged.clone(), BatchBuilder::default());
        builder.add_run(run);
        let timestamp = BatchTime { time: trial.state().time, ..BatchTime::default() };
        let Ok(applied) = trial.apply(builder.close(timestamp), self.replica.epoch()) else { return false };
        let mut responses = Vec::with_capacity(applied.outcomes.len());
        for outcome in applied.outcomes {
            match outcome {
                Outcome::Published(published) if published.deduplicated => {
                    responses.push(Response::Published(published))
                }
                Outcome::PublishedBatch(all) if all.iter().all(|published| published.deduplicated) => {
                    responses.push(Response::PublishedBatch(all));
                }
                _ => return false,
            }
        }
        for (reply_slot, response) in (slot..).zip(responses) {
            self.respond(connection, reply_slot, Ok(response));
        }
        true
    }
}
