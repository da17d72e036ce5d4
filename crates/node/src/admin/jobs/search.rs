//! The event loop's part of a search: it chooses what the next step reads, and selects the hits by the state of their jobs.

use std::collections::BTreeMap;
use std::sync::Arc;

use mortarmq_admin_api::{ErrorGroup, ErrorText, JobCount, JobState, Skipped};
use mortarmq_calls::refusal::{check_partition, unknown_topic};
use mortarmq_calls::{
    Failure, JobAddress, Search, SearchCursor, SearchGoal, SearchMatch, SearchScope, SearchStart, SearchStep,
};
use mortarmq_delivery::{DropReason, JobState as DeliveryState};
use mortarmq_shard::dead_letter::DEAD_LETTER_GROUP;
use mortarmq_shard::ledger::LedgerKind;
use mortarmq_shard::state::PartitionState;
use mortarmq_shard::{LedgerEffect, State, Topic};
use mortarmq_types::{GroupId, Partition, Seq, TopicIncarnation};
use mortarmq_wire::ErrorCode;

use super::{has_dead_letter, view};
use crate::admin::Admin;
use crate::admin::queries::Requester;
use crate::api::output::{ReadJob, ReadResult};
use crate::api::views::trace::message_id;
use crate::base::Base;
use crate::engine::Engine;
use crate::search::errors::ErrorLine;
use crate::search::{End, Hit, Scanned, SearchRead, end_of};
use crate::write::waiter::Job;

/// A step that waits for its read.
#[derive(Debug)]
pub(crate) struct PendingSearch {
    requester: Requester,
    name: String,
    /// The group of the jobs; `None` in a search for dead letters.
    group: Option<String>,
    states: Vec<JobState>,
    goal: SearchGoal,
    /// The start of the step.
    cursor: SearchCursor,
    /// The jobs that have ended since then. The read may have missed those events, but the state shows them as settled.
    late_ends: BTreeMap<(Partition, Seq), End>,
}

impl Admin {
    /// Starts a step, and responds after its read, or at once if nothing is left.
    pub(crate) fn search(&mut self, engine: &mut Engine, requester: Requester, search: &Search) -> Result<(), Failure> {
        let state = engine.base.state();
        let mut pending = PendingSearch::new(state, requester, search)?;
        let id = pending.cursor.topic;

        if pending.cursor.dead_letters.is_empty() && !pending.reads_messages() {
            let Some(cursor) = pending.at_dead_letters(state) else {
                pending.respond(&mut engine.base, Ok(SearchStep::default()));
                return Ok(());
            };
            pending.cursor = cursor;
        }

        let dead_letters = state.dead_letters_of(id).filter(|_| !pending.cursor.dead_letters.is_empty());
        let ranges = pending.ends().iter().zip(&state.topics[&dead_letters.unwrap_or(id)].partitions).enumerate();
        let range = |(index, (end, stored)): (usize, (&Seq, &Arc<PartitionState>))| {
            pending.lowest(state, dead_letters, index).max(stored.kept.first_seq)..stored.last_seq.next().min(*end)
        };

        let read = SearchRead {
            topic: id,
            group: pending.group_id(state).unwrap_or(GroupId::ZERO),
            dead_letters,
            ranges: ranges.map(range).collect(),
            criteria: search.criteria.clone(),
            needs_ends: pending.wants(|state| !is_unfinished(state)),
            has_redriven: (0..state.topics[&id].partitions.len()).any(|index| pending.has_redriven(state, index)),
            groups_errors: search.goal == SearchGoal::Count { groups_errors: true },
            wanted: match search.goal {
                SearchGoal::List { limit, .. } if pending.states.is_empty() => limit,
                SearchGoal::List { .. } | SearchGoal::Count { .. } => usize::MAX,
            },
        };
        let ticket = engine.read(engine.base.segments.last_ticket(), ReadJob::Search(read.into()));
        self.searches.insert(ticket, pending);
        Ok(())
    }
}

impl PendingSearch {
    fn new(state: &State, requester: Requester, search: &Search) -> Result<Self, Failure> {
        search.criteria.check().map_err(|text| Failure::new(ErrorCode::MalformedPayload, text))?;
        let name = search.topic.clone();
        let (id, topic) = state.topic_by_name(&name).ok_or_else(|| unknown_topic(&name))?;

        let (group, states) = match &search.scope {
            SearchScope::Jobs { group, states } => {
                let (topic, group) = (name.clone(), group.clone());
                let first = JobAddress { topic, group, partition: Partition::ZERO, seq: Seq::FIRST, incarnation: None };
                (Some(Job::resolve(state, &first)?.group), states.clone())
            }
            SearchScope::DeadLetters => (None, vec![JobState::Dead]),
        };

        let cursor = match search.from {
            SearchStart::At(ref cursor) if cursor.topic == id => cursor.clone(),
            SearchStart::At(_) => {
                return Err(Failure::new(ErrorCode::UnknownTopic, "the topic was deleted during the search"));
            }
            SearchStart::Newest { partition, to_inclusive } => {
                partition.map_or(Ok(()), |partition| check_partition(topic, partition))?;
                let limit = Seq::new(to_inclusive.map_or(u64::MAX, |seq| seq.get().saturating_add(1)));
                let end = |(index, end): (usize, Seq)| match partition {
                    Some(only) if only.index() != index => Seq::ZERO,
                    Some(_) | None => end.min(limit),
                };
                SearchCursor {
                    topic: id,
                    messages: ends_of(topic).enumerate().map(end).collect(),
                    dead_letters: vec![],
                }
            }
        };
        Ok(Self { requester, name, group, states, goal: search.goal, cursor, late_ends: BTreeMap::new() })
    }

    /// Notes an event that was applied during the read.
    pub(in crate::admin) fn note_event(
        &mut self,
        state: &State,
        LedgerEffect { topic, partition, event, .. }: &LedgerEffect,
    ) {
        let is_own_group = |name: &String| state.groups.get(&event.group).is_some_and(|group| group.name == *name);
        if *topic != self.cursor.topic || !event.kind.is_end() || !self.group.as_ref().is_some_and(is_own_group) {
            return;
        }

        let end = end_of(event);
        let seqs = (0..event.count.into()).map(|offset| event.first_seq.plus(offset));
        self.late_ends.extend(seqs.take(LATE_ENDS_MAX - self.late_ends.len()).map(|seq| ((*partition, seq), end)));
    }

    /// Responds with the hits whose jobs are in a wanted state.
    pub(in crate::admin) fn finish(self, base: &mut Base, result: ReadResult) {
        let ReadResult::Search(scanned) = result else { unreachable!("a search reports its failures in its hits") };
        let step = match base.state().topics.contains_key(&self.cursor.topic) {
            true => Ok(self.select(base, *scanned)),
            false => Err(unknown_topic(&self.name)),
        };
        self.respond(base, step);
    }

    fn respond(&self, base: &mut Base, step: Result<SearchStep, Failure>) {
        let Requester { query_id, position, freshness } = self.requester;
        base.reply_with(query_id, position, freshness, step.map(|step| Box::new(step).into()));
    }

    fn select(&self, base: &Base, mut scanned: Scanned) -> SearchStep {
        let state = base.state();
        let past_retention: Vec<_> = (0..scanned.ends.len())
            .map(|index| state.past_retention(self.cursor.topic, Partition::from_index(index), base.time()))
            .collect();

        let mut step = SearchStep::default();
        let mut errors = Vec::new();
        let (mut taken, mut bytes) = (0, 0);
        for hit in &mut scanned.hits {
            if matches!(self.goal, SearchGoal::List { limit, max_bytes } if step.found.len() >= limit || bytes >= max_bytes)
            {
                break;
            }
            taken += 1;

            let found = match self.cursor.dead_letters.is_empty() {
                true => self.state_of_message(base, hit, &past_retention[hit.partition.index()]),
                false => self.state_of_dead_letter(base, hit),
            };
            let Some(found) = found else { continue };
            if let Some(reason) = hit.doubt {
                let skipped = Skipped { topic: Some(self.name.clone()), count: Some(1), reason: reason.to_owned() };
                if self.wants(|state| *state == found || (found == JobState::Ended && !is_unfinished(state))) {
                    Skipped::merge(&mut step.count.skipped, [skipped]);
                }
            } else if self.wants(|state| *state == found) {
                count(&mut step.count, hit, &found);
                errors.extend(hit.error_line.take().filter(|_| found != JobState::Done).map(group_of_one));
                if let SearchGoal::List { .. } = self.goal {
                    bytes += hit.bytes;
                    step.found.push(self.describe(state, hit, &found));
                }
            }
        }
        scanned.keep_first(taken);

        step.count.add_errors(errors);
        step.count.searched =
            self.ends().iter().zip(&scanned.ends).map(|(from, to)| from.above(*to)).fold(0, u64::saturating_add);
        step.next = self.next_cursor(state, scanned);
        step
    }

    /// The state of a message's job; `None` if it must not be found.
    fn state_of_message(&self, base: &Base, hit: &Hit, is_past_retention: impl Fn(Seq) -> bool) -> Option<JobState> {
        let (state, topic) = (base.state(), self.cursor.topic);
        let found = match state.job(topic, self.group.as_deref()?, hit.partition, hit.seq, base.time()) {
            Ok(status) if status.state != DeliveryState::Settled => return Some(view::api_state(status.state)),
            Ok(_) => match self.late_ends.get(&(hit.partition, hit.seq)).copied().or(hit.end) {
                Some((LedgerKind::Acked, _)) => JobState::Done,
                Some((LedgerKind::Dropped(DropReason::Canceled), _)) => JobState::Canceled,
                Some((_, Some(seq))) if has_dead_letter(base, topic, hit.partition, seq) => {
                    return Some(JobState::Dead);
                }
                Some(_) => JobState::Dropped,
                None => JobState::Ended,
            },
            Err(_) => JobState::NotOwed,
        };
        (!is_past_retention(hit.seq)).then_some(found)
    }

    /// The state of a dead letter's job; `None` unless the dead letter stands for a job that the search has not passed.
    fn state_of_dead_letter(&self, base: &Base, hit: &Hit) -> Option<JobState> {
        let (state, topic) = (base.state(), self.cursor.topic);
        let Hit { partition, seq, job: (origin, group), .. } = *hit;
        let is_unsettled = has_dead_letter(base, topic, partition, seq);

        // An unreadable dead letter names no job.
        if group == GroupId::ZERO {
            return is_unsettled.then_some(JobState::Dead);
        }
        if origin >= *self.cursor.messages.get(partition.index())? {
            return None;
        }
        let Some(name) = &self.group else { return is_unsettled.then_some(JobState::Dead) };
        // A retained message has had its own turn, at which its own time has counted.
        let is_retained = origin >= state.topics[&topic].partitions[partition.index()].kept.first_seq;
        if self.group_id(state) != Some(group) || (is_retained && self.reads_messages()) {
            return None;
        }

        if state.groups[&group].partitions[partition.index()].source_of(origin) == Some(seq) {
            return Some(view::api_state(state.job(topic, name, partition, origin, base.time()).ok()?.state));
        }
        is_unsettled.then_some(JobState::Dead)
    }

    fn describe(&self, state: &State, hit: &Hit, found: &JobState) -> SearchMatch {
        let Hit { partition, bytes, .. } = *hit;
        let (topic, group, incarnation) = (self.name.clone(), self.group.clone(), Some(self.cursor.topic));
        let seq = if group.is_some() { hit.job.0 } else { hit.seq };

        let is_owed = *found != JobState::NotOwed;
        let unowed_id = if is_owed { None } else { message_id(state, self.cursor.topic, partition, seq) };
        SearchMatch { address: JobAddress { topic, group, partition, seq, incarnation }, unowed_id, is_owed, bytes }
    }

    fn next_cursor(&self, state: &State, Scanned { ends, has_more, .. }: Scanned) -> Option<SearchCursor> {
        if !self.cursor.dead_letters.is_empty() {
            return has_more.then(|| SearchCursor { dead_letters: ends, ..self.cursor.clone() });
        }

        let next = if has_more { self.cursor.clone() } else { self.at_dead_letters(state)? };
        Some(SearchCursor { messages: ends, ..next })
    }

    /// The cursor at the newest dead letters, if any of them can stand for a wanted job.
    fn at_dead_letters(&self, state: &State) -> Option<SearchCursor> {
        let topic = &state.topics[&state.dead_letters_of(self.cursor.topic)?];
        let is_needed = self.wants(|state| *state == JobState::Dead || is_unfinished(state));
        is_needed.then(|| SearchCursor { dead_letters: ends_of(topic).collect(), ..self.cursor.clone() })
    }

    /// A sequence of one partition below which no record stands for a wanted job.
    fn lowest(&self, state: &State, dead_letters: Option<TopicIncarnation>, index: usize) -> Seq {
        let Some(dead_letters) = dead_letters else {
            return if self.wants(|state| !is_unfinished(state)) { Seq::ZERO } else { self.floor(state, index) };
        };
        if self.has_redriven(state, index) {
            return Seq::ZERO;
        }

        let topic = &state.topics[&dead_letters];
        topic.partitions[index].settled_below(&state.groups[&topic.groups[DEAD_LETTER_GROUP]].partitions[index])
    }

    /// A sequence of one partition below which every job is settled.
    fn floor(&self, state: &State, index: usize) -> Seq {
        let Some(group) = self.group_id(state) else { return Seq::ZERO };
        let own = &state.groups[&group].partitions[index];
        let settled_below = state.topics[&self.cursor.topic].partitions[index].settled_below(own);
        own.sources().next().map_or(settled_below, |(redriven, _)| redriven.min(settled_below))
    }

    /// Whether a settled dead letter of one partition can stand for a job, because it may hold the only copy of its message.
    fn has_redriven(&self, state: &State, index: usize) -> bool {
        let has_any = |id| state.groups[&id].partitions[index].sources().next().is_some();
        self.reads_messages() && self.group_id(state).is_some_and(has_any)
    }

    fn ends(&self) -> &[Seq] {
        if self.cursor.dead_letters.is_empty() { &self.cursor.messages } else { &self.cursor.dead_letters }
    }

    fn reads_messages(&self) -> bool {
        self.wants(|state| *state != JobState::Dead)
    }

    fn wants(&self, is_such: impl Fn(&JobState) -> bool) -> bool {
        self.states.is_empty() || self.states.iter().any(is_such)
    }

    fn group_id(&self, state: &State) -> Option<GroupId> {
        state.topics[&self.cursor.topic].groups.get(self.group.as_ref()?).copied()
    }
}

fn count(count: &mut JobCount, hit: &Hit, state: &JobState) {
    count.count += 1;
    count.newest_at_ms = count.newest_at_ms.max(Some(hit.stored_at.get()));
    match count.states.get_mut(state.as_ref()) {
        Some(known) => *known += 1,
        None => _ = count.states.insert(state.to_string(), 1),
    }
}

fn group_of_one(ErrorLine { text, group }: ErrorLine) -> ErrorGroup {
    ErrorGroup { group, count: 1, texts: vec![ErrorText { text, count: 1 }], more_texts: false }
}

const fn is_unfinished(state: &JobState) -> bool {
    matches!(
        state,
        JobState::Pending | JobState::Delayed | JobState::Retrying | JobState::Running | JobState::Unreadable
    )
}

fn ends_of(topic: &Topic) -> impl Iterator<Item = Seq> {
    topic.partitions.iter().map(|stored| stored.last_seq.next())
}

/// Far more jobs than end during a read, unless a purge takes them all. The others are then found as `ended`.
const LATE_ENDS_MAX: usize = 16_384;
