//! Lists and closes the [cancels of parents](mortarmq_shard::parents) that no node has finished.

use mortarmq_calls::{Failure, JobAddress, OpenCancel};
use mortarmq_delivery::JobState;
use mortarmq_shard::parents::Parent;
use mortarmq_shard::{Command, State};
use mortarmq_types::Cause;

use crate::admin::operations::unknown_group;
use crate::write::waiter::{Change, Job};

/// The first open cancels of each topic, so that the many of one topic hold up no other.
pub(crate) fn open(state: &State) -> Vec<OpenCancel> {
    let mut found = Vec::new();
    for (id, topic) in &state.topics {
        for (&Parent { group, partition, seq }, terms) in topic.parents.open_cancels().take(LISTED_PER_TOPIC) {
            let group = Some(state.groups[&group].name.clone());
            let job = JobAddress { topic: topic.name.clone(), group, partition, seq, incarnation: Some(*id) };
            found.push(OpenCancel { job, terms: terms.clone() });
        }
    }
    found
}

pub(super) fn is_open(state: &State, job: &Job) -> bool {
    job.group(state)
        .is_some_and(|group| state.has_open_cancel(Parent { group, partition: job.partition, seq: job.seq }))
}

/// A waiting job has an entry from its first delivery on.
pub(super) fn has_never_run(state: &State, job: &Job, found: JobState) -> bool {
    let own = job.group(state).map(|group| &state.groups[&group].partitions[job.partition.index()]);
    matches!(found, JobState::Ready | JobState::Delayed)
        && own.and_then(|own| own.lease_of(job.seq)).is_none_or(|entry| entry.cause == Cause::First)
}

/// Builds the command that closes the cancel of a job.
pub(crate) fn close(state: &State, job: &JobAddress) -> Result<(Command, Change), Failure> {
    let found = Job::resolve(state, job)?;
    let group = found.group(state).ok_or_else(|| unknown_group(&job.topic, &found.group))?;
    Ok((Command::CloseCancel(Parent { group, partition: job.partition, seq: job.seq }), Change::Other))
}

/// As many as a node runs at once.
const LISTED_PER_TOPIC: usize = 256;
