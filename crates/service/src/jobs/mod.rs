//! The operations on jobs: `ids` finds one, `wait` waits for its end, `successors` follows a superseded one,
//! `change` cancels, reschedules, retries or purges it, `list` pages
//! through many, `of_tasks` through those of all tasks, `search` finds them by their contents, and `message` reads their payloads. For steps, `saved` reads a job's values,
//! `progress` sums them up, `start` stores its children, `children` and `open_cancels` cancel them, and `wake` ends its wait for other jobs.
//! `signals` sends it values, and `events` follows its output.

mod change;
mod children;
mod events;
mod ids;
mod list;
mod message;
mod of_tasks;
mod open_cancels;
mod progress;
mod saved;
mod search;
mod signals;
mod start;
mod successors;
mod wait;
mod wake;

use std::collections::BTreeSet;

use futures_util::future::join_all;
use mortarmq_admin_api::{JobState, JobView};
use mortarmq_calls::{Failure, JobAddress, JobResponse, QueryReply, queries};
use mortarmq_shard::Catalog;
use mortarmq_types::{Partition, Seq};

pub use self::children::TreeCancel;
pub use self::list::{JobList, JobSelection, ListedJob};
pub use self::of_tasks::{JobCursor, TaskChoice, TaskJobSelection, TaskJobs};
pub use self::progress::Progress;
pub use self::search::{Among, JobSearch, SearchPosition, Searched};
pub use self::signals::SignalOutcome;
pub use self::start::RunningJob;
pub(crate) use self::successors::Successors;
pub(crate) use self::wake::WATCHED_JOBS_MAX;
pub use self::wake::{Postponed, Wake};
use crate::access::Action;
use crate::access::login::Caller;
use crate::messages::Stored;
use crate::queue::{Queue, no_majority};
pub(crate) use children::TREE_CHANGES_MAX;

/// The jobs that one request works on concurrently. They share their commits, and leave slots for other requests.
pub const JOBS_AT_ONCE: usize = 16;

impl Queue {
    /// Whether each message of a publish was deduplicated to a canceled job, which will never run. The publish has succeeded, so a
    /// job whose state cannot be read counts as not canceled.
    pub async fn find_canceled(&self, stored: &Stored) -> Vec<bool> {
        let repeats = stored.messages.iter().filter(|message| message.deduplicated);
        let jobs: Vec<_> = repeats.map(|message| (message.partition, message.seq)).collect();
        let Some(first) = jobs.first() else { return Vec::new() };

        let query = queries::MaybeCanceled { of: address(stored, *first), jobs };
        let candidates = self.run_query(query).await.result.map(|list| list.found).unwrap_or_default();

        let mut canceled = BTreeSet::new();
        'search: for chunk in candidates.chunks(JOBS_AT_ONCE) {
            let replies = join_all(chunk.iter().map(|at| self.run_query(queries::Job { job: address(stored, *at) })));
            for (at, reply) in chunk.iter().zip(replies.await) {
                // Further queries would wait as long, only to fail too.
                let Ok(job) = reply.result else { break 'search };
                if job.view.state == JobState::Canceled {
                    canceled.insert(*at);
                }
            }
        }
        stored.messages.iter().map(|message| canceled.contains(&(message.partition, message.seq))).collect()
    }
}

/// Admits a caller to what is meant for whoever enqueued a job. A producer proves that with the id, because positions can be guessed.
fn require_producer_or_reader(caller: &Caller, job: &JobAddress) -> Result<(), Failure> {
    if job.is_from_id() && caller.rights.may(Action::Produce, &job.topic) {
        return Ok(());
    }
    caller.require(Action::Read, &job.topic)
}

/// The response to a query that a further step relies on.
pub(crate) fn confirmed<R>(reply: QueryReply<R>) -> Result<R, Failure> {
    if reply.is_stale { Err(no_majority()) } else { reply.result }
}

fn address(stored: &Stored, (partition, seq): (Partition, Seq)) -> JobAddress {
    JobAddress { topic: stored.topic_name.clone(), group: None, partition, seq, incarnation: Some(stored.topic) }
}

/// Removes the parts of a job that the caller may not read. An error often quotes the message. A result is meant for its producer, who
/// proves that with the id, so a position must reveal neither.
pub(crate) fn hide_texts(caller: &Caller, catalog: &Catalog, job: &mut JobResponse, has_id: bool) {
    job.view.worker.take_if(|_| !caller.manages(catalog, &job.view.topic));
    if caller.rights.may(Action::Read, &job.view.topic) {
        return;
    }

    job.view.last_error = None;
    if !(has_id && caller.rights.may(Action::Produce, &job.view.topic)) {
        job.result = None;
    }
    if !has_id {
        hide_ids(&mut job.view);
    }
}

fn hide_ids(view: &mut JobView) {
    view.id = None;
    view.superseded_by.iter_mut().for_each(|successor| successor.id = None);
}
