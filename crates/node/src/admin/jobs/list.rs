//! Finds the jobs of a group that are in one state. Only the expiry of a backlog needs a disk read.

use mortarmq_calls::{Failure, JobAddress, JobFilter, JobPositions, QueryResponse};
use mortarmq_delivery::{DropReason, GroupPartition, JobState as DeliveryState, JobStatus, MessageIndex as _, Phase};
use mortarmq_shard::Group;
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

/// Ascending sequences.
type Source<'a> = Box<dyn Iterator<Item = Seq> + 'a>;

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
        let delay_now = state.now_at(topic, base.time()).delay;

        let mut steps = 0;
        for (index, stored) in topic.partitions.iter().enumerate().skip(first.partition.index()) {
            let partition = Partition::from_index(index);
            let own = match group {
                Some(group) => &group.partitions[index],
                None => &stored.future_queue(),
            };

            let from = if partition == first.partition { first.seq } else { Seq::FIRST };
            if from > stored.last_seq {
                continue;
            }

            for seq in candidates(stored, own, filter, from, delay_now) {
                if steps == STEPS_MAX || self.is_full_before(partition, seq) {
                    self.list.next = Some((partition, seq));
                    return;
                }
                steps += 1;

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
        let has_canceled = |group: &Group| group.partitions[partition.index()].dropped_by(DropReason::Canceled) > 0;
        state.job(job.topic, &job.group, partition, seq, base.time()).is_ok_and(|status| {
            status.state == DeliveryState::Canceled
                || (status.state == DeliveryState::Settled && group.is_some_and(has_canceled))
        })
    });
    let found = found.collect();
    Ok(QueryResponse::JobPositions(JobPositions { topic: job.topic, group: job.group, found, next: None }))
}

/// The messages from `from` on that may be in the list, ascending. `now` is delay time.
fn candidates<'a>(
    stored: &'a PartitionState,
    own: &'a GroupPartition,
    filter: JobFilter,
    from: Seq,
    now: TopicTime,
) -> impl Iterator<Item = Seq> {
    let scheduled = move || stored.schedule.from_seq(from);
    let backlog = move |from| Some(own.next_in_backlog(from));

    let sources: Vec<Source<'a>> = match filter {
        JobFilter::Running if own.in_flight() == 0 => Vec::new(),
        JobFilter::Retrying if own.scheduled() == 0 => Vec::new(),
        JobFilter::Running | JobFilter::Retrying => vec![walk(from, |from| own.next_unpacked(from))],
        JobFilter::Delayed => {
            vec![Box::new(own.deferrals(from..Seq::MAX).map(|(seq, _)| seq)), Box::new(scheduled().map(|at| at.seq))]
        }
        JobFilter::Dead => {
            vec![walk(from, |from| own.next_tracked(from)), Box::new(scheduled().map(|at| at.seq)), walk(from, backlog)]
        }
        JobFilter::Pending => pending_sources(stored, own, from, now),
    };

    let mut sources: Vec<_> = sources.into_iter().map(Iterator::peekable).collect();
    std::iter::from_fn(move || {
        let lowest = sources.iter_mut().filter_map(|source| source.peek().copied()).min()?;
        for source in &mut sources {
            source.next_if_eq(&lowest);
        }
        (lowest <= stored.last_seq).then_some(lowest)
    })
}

/// The places where a pending job can be. They leave out the jobs that are not due, of which there can be millions.
fn pending_sources<'a>(
    stored: &'a PartitionState,
    own: &'a GroupPartition,
    from: Seq,
    now: TopicTime,
) -> Vec<Source<'a>> {
    let schedule = &stored.schedule;
    let mut sources = vec![
        walk(from, |from| own.next_waiting(from)),
        walk(from, |from| own.next_packed(from)),
        walk(from, |from| Some(schedule.first_unscheduled(own.next_in_backlog(from)))),
    ];

    // A delayed message stays in the schedule after it is due. A few of those are faster to find by their due time.
    let mut due: Vec<Seq> =
        schedule.places().take_while(|at| at.due <= now).take(STEPS_MAX as usize).map(|at| at.seq).collect();
    if due.len() < STEPS_MAX as usize {
        due.sort_unstable();
        sources.push(Box::new(due.into_iter().filter(move |seq| *seq >= from)));
    } else {
        sources.push(Box::new(schedule.from_seq(from).filter(move |at| at.due <= now).map(|at| at.seq)));
    }

    // It also stays there if it was made due early.
    let rescheduled = own.deferrals(own.position().max(from)..Seq::MAX);
    sources.push(Box::new(rescheduled.filter(|(_, phase)| matches!(phase, Phase::Ended { .. })).map(|(seq, _)| seq)));
    sources
}

/// Repeats a search for the first sequence from a given one on.
fn walk<'a>(from: Seq, next: impl Fn(Seq) -> Option<Seq> + 'a) -> Source<'a> {
    Box::new(std::iter::successors(next(from), move |seq| next(seq.next())))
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
        || own.has_begun(seq)
        || index.scheduled_fact(seq).is_some()
        || index.fact(seq).is_some()
}

/// The messages that one query examines, which bounds how long it holds the event loop.
const STEPS_MAX: u32 = 2048;
