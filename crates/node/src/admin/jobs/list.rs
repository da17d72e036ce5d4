//! Finds the jobs of a group that are in one state. Only the expiry of a backlog needs a disk read.

use mortarmq_calls::{Failure, JobAddress, JobFilter, JobPositions, QueryResponse};
use mortarmq_delivery::{DropReason, GroupPartition, JobState as DeliveryState, JobStatus, MessageIndex as _};
use mortarmq_shard::dead_letter::DEAD_LETTER_GROUP;
use mortarmq_shard::state::PartitionState;
use mortarmq_types::{Partition, Seq, TopicTime};

use crate::admin::Admin;
use crate::admin::queries::Requester;
use crate::api::output::{ReadJob, ReadResult};
use crate::base::Base;
use crate::engine::Engine;
use crate::write::waiter::Job;

/// A list of pending jobs that waits for the index entries that show which of them have expired.
#[derive(Debug)]
pub(crate) struct PendingList {
    requester: Requester,
    search: Search,
}

/// The search of one query.
#[derive(Debug)]
struct Search {
    list: JobPositions,
    limit: usize,
    now: TopicTime,
    /// The listed jobs whose expiry is only on disk, ascending. One read of [`STEPS_MAX`] index entries covers them.
    unchecked: Vec<(Partition, Seq)>,
}

impl Admin {
    /// The positions of up to `limit` jobs, from that of `first` on. Returns `None` to respond after a read.
    pub(crate) fn list_jobs(
        &mut self,
        engine: &mut Engine,
        requester: Requester,
        first: &JobAddress,
        filter: JobFilter,
        limit: usize,
    ) -> Result<Option<QueryResponse>, Failure> {
        let state = engine.base.state();
        let job = Job::resolve(state, first)?;
        let mut search = Search {
            list: JobPositions { topic: job.topic, group: job.group.clone(), found: Vec::new(), next: None },
            limit,
            now: state.now_at(&state.topics[&job.topic], engine.base.time()).cluster,
            unchecked: Vec::new(),
        };
        search.run(&engine.base, &job, filter);

        let Some(&(partition, from)) = search.unchecked.first() else {
            return Ok(Some(QueryResponse::JobPositions(search.list)));
        };
        let read = ReadJob::Index { topic: job.topic, partition, from, max: STEPS_MAX };
        let ticket = engine.read(engine.base.segments.last_ticket(), read);
        self.lists.insert(ticket, PendingList { requester, search });
        Ok(None)
    }

    /// Completes the list that waits for a read, or else returns the result.
    pub(crate) fn handle_list_read(&mut self, base: &mut Base, ticket: u64, result: ReadResult) -> Option<ReadResult> {
        let Some(pending) = self.lists.remove(&ticket) else { return Some(result) };
        pending.finish(base, &result);
        None
    }
}

impl PendingList {
    /// Responds without the expired jobs. A job whose index entry is unreadable stays, because it will be delivered.
    fn finish(self, base: &mut Base, result: &ReadResult) {
        let Search { mut list, limit, now, unchecked } = self.search;
        if let ReadResult::Index(entries) = result {
            list.found.retain(|&(partition, seq)| {
                let Ok(index) = entries.binary_search_by_key(&seq, |entry| entry.seq) else { return true };
                let has_expired = (1..=now.get()).contains(&entries[index].expires_at_ms);
                !has_expired || unchecked.binary_search(&(partition, seq)).is_err()
            });
        }
        list.next = list.found.get(limit).copied().or(list.next);
        list.found.truncate(limit);

        let Requester { query_id, position, freshness } = self.requester;
        base.reply_with(query_id, position, freshness, Ok(QueryResponse::JobPositions(list)));
    }
}

impl Search {
    fn run(&mut self, base: &Base, first: &Job, filter: JobFilter) {
        let state = base.state();
        let (id, group_name) = match (filter, state.dead_letters_of(first.topic)) {
            (JobFilter::Dead, Some(dead_letters)) => (dead_letters, DEAD_LETTER_GROUP),
            (JobFilter::Dead, None) => return,
            (JobFilter::Pending | JobFilter::Delayed | JobFilter::Retrying | JobFilter::Running, _) => {
                (first.topic, first.group.as_str())
            }
        };
        let topic = &state.topics[&id];
        let group = topic.groups.get(group_name).map(|group| &state.groups[group]);

        let mut steps = 0;
        for (index, stored) in topic.partitions.iter().enumerate().skip(first.partition.index()) {
            let partition = Partition::from_index(index);
            let own = match group {
                Some(group) => &group.partitions[index],
                None => &stored.future_queue(),
            };

            let mut from = if partition == first.partition { first.seq } else { Seq::FIRST };
            while let Some(seq) = next_candidate(stored, own, filter, from) {
                if steps == STEPS_MAX || self.is_full_before(partition, seq) {
                    self.list.next = Some((partition, seq));
                    return;
                }
                steps += 1;
                from = seq.next();

                let Ok(status) = state.job(id, group_name, partition, seq, base.time()) else { continue };
                if !is_listed(filter, status, self.now) {
                    continue;
                }
                self.list.found.push((partition, seq));
                if filter == JobFilter::Pending && topic.has_ttl && !is_expiry_in_memory(stored, own, seq) {
                    self.unchecked.push((partition, seq));
                }
            }
        }
    }

    fn is_full_before(&self, partition: Partition, seq: Seq) -> bool {
        match self.unchecked.first() {
            // Any number of jobs may turn out to have expired, so the search takes all that the read covers.
            Some(&(read_partition, from)) => partition != read_partition || seq.above(from) >= STEPS_MAX.into(),
            None => self.list.found.len() >= self.limit,
        }
    }
}

/// Those of some jobs that are settled, in a partition in which the group has canceled any. Only the ledger says how each has ended.
pub(crate) fn maybe_canceled(
    base: &Base,
    of: &JobAddress,
    jobs: &[(Partition, Seq)],
) -> Result<QueryResponse, Failure> {
    let state = base.state();
    let job = Job::resolve(state, of)?;
    let group = job.group(state).map(|id| &state.groups[&id]);

    let found = jobs.iter().copied().filter(|&(partition, seq)| {
        let status = state.job(job.topic, &job.group, partition, seq, base.time());
        status.is_ok_and(|status| status.state == DeliveryState::Settled)
            && group.is_some_and(|group| group.partitions[partition.index()].dropped_by(DropReason::Canceled) > 0)
    });
    let found = found.collect();
    Ok(QueryResponse::JobPositions(JobPositions { topic: job.topic, group: job.group, found, next: None }))
}

/// The first message from `from` on that may be in the list. Only the lists of pending and dead jobs visit a backlog.
fn next_candidate(stored: &PartitionState, own: &GroupPartition, filter: JobFilter, from: Seq) -> Option<Seq> {
    let scheduled = stored.schedule.from_seq(from).next().map(|at| at.seq);
    match filter {
        JobFilter::Running if own.in_flight() == 0 => None,
        JobFilter::Retrying if own.scheduled() == 0 => None,
        JobFilter::Running | JobFilter::Retrying => own.next_unpacked(from),
        JobFilter::Delayed => {
            let deferred = own.deferrals(from..Seq::MAX).next().map(|(seq, _)| seq);
            deferred.into_iter().chain(scheduled).min()
        }
        JobFilter::Pending | JobFilter::Dead => {
            let backlog = Some(own.position().max(from)).filter(|seq| *seq <= stored.last_seq);
            // A delayed message below the position is not tracked until a consumer finds it due.
            [own.next_tracked(from), scheduled, backlog].into_iter().flatten().min()
        }
    }
}

fn is_listed(filter: JobFilter, JobStatus { state, expires_at, .. }: JobStatus, now: TopicTime) -> bool {
    match filter {
        JobFilter::Pending => state == DeliveryState::Ready && expires_at.is_none_or(|end| end > now),
        JobFilter::Delayed => state == DeliveryState::Delayed,
        JobFilter::Retrying => state == DeliveryState::Retrying,
        JobFilter::Running => state == DeliveryState::Leased,
        JobFilter::Dead => state != DeliveryState::Settled,
    }
}

/// Whether a job's status shows its expiry. A redriven job has another one than its index entry.
fn is_expiry_in_memory(stored: &PartitionState, own: &GroupPartition, seq: Seq) -> bool {
    let index = stored.facts();
    own.lease_of(seq).is_some()
        || own.source_of(seq).is_some()
        || index.scheduled_fact(seq).is_some()
        || index.fact(seq).is_some()
}

/// The messages that one query examines, which bounds how long it holds the event loop.
const STEPS_MAX: u32 = 2048;
