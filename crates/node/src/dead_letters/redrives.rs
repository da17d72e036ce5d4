//! Redrives and purges of dead letters. An operator lists sequences or gives a filter; the node reads the dead letters page by
//! page and proposes commands for them at the requested rate.
//!
//! A run can be long and may be interrupted at any point. Finished work stays done and the rest remain dead letters, so the same
//! request can be retried. A topic has one run at a time, apart from those of single jobs, and a run has one command in the log at
//! a time. Apply revalidates each
//! dead letter, which may have changed between the read and the command.
//!
//! # Invariants
//! 1. A run has at most one read and at most one command in flight.
//! 2. Every entry in `found` or `proposed` is counted as matched, and not yet as done or refused.

use std::collections::{BTreeMap, VecDeque};

use mortarmq_admin_api::{DeadLetterAction, DeadLetterCounts, DeadLetterProgress};
use mortarmq_calls::refusal::{back_pressure, check_partition, failure, unknown, unknown_topic};
use mortarmq_calls::{DeadLetterOperation, Failure, JobAddress, QueryResponse};
use mortarmq_shard::command::Rewind;
use mortarmq_shard::dead_letter::DEAD_LETTER_GROUP;
use mortarmq_shard::exchange::MATCH_STEPS_MAX;
use mortarmq_shard::state::ready::Volume;
use mortarmq_shard::{DeadLetterCode, Outcome, State};
use mortarmq_types::{MonotonicTime, Partition, Position, Seq, TopicIncarnation};
use mortarmq_wire::ErrorCode;

use crate::api::config::Now;
use crate::api::output::{ReadJob, ReadResult};
use crate::base::Base;
use crate::dead_letters::downstream::Downstream;
use crate::dead_letters::run::{DEAD_LETTERS_PER_COMMAND, Purpose, Run, SeqRange, count, refuse};
use crate::engine::Engine;
use crate::envelope::parse_dead_letter;
use crate::write::waiter::WaiterKind;

/// The runs in progress, by query number.
#[derive(Debug, Default)]
pub(crate) struct Redrives {
    runs: BTreeMap<u64, Run>,
    reads: BTreeMap<u64, u64>,
}

impl Redrives {
    /// The earliest time at which a run's rate limit allows a command, or its wait for capacity ends.
    pub(crate) fn next_wake(&self) -> Option<MonotonicTime> {
        self.runs.values().filter_map(Run::next_wake).min()
    }

    /// Stops a run whose requester has gone.
    pub(crate) fn forget(&mut self, query: u64) {
        self.runs.remove(&query);
    }

    pub(crate) fn is_reading(&self, ticket: u64) -> bool {
        self.reads.contains_key(&ticket)
    }

    /// Starts a run that an operator has requested.
    pub(crate) fn begin_run(&mut self, base: &mut Base, query: u64, operation: &DeadLetterOperation) {
        self.begin(base, query, operation, Purpose::Operator);
    }

    /// Starts the redrive or purge of one job's dead letter.
    pub(crate) fn begin_single(
        &mut self,
        base: &mut Base,
        query: u64,
        job: JobAddress,
        (dead_letter, action): (Seq, DeadLetterAction),
        rewind: Option<Rewind>,
    ) {
        let operation = DeadLetterOperation {
            topic: job.topic,
            action,
            partition: Some(job.partition),
            sequences: vec![dead_letter],
            reason: None,
            criteria: Box::default(),
            limit: None,
            rate: None,
            wait_ms: Some(0),
            dry_run: false,
        };
        self.begin(base, query, &operation, Purpose::Single(rewind));
    }

    fn begin(&mut self, base: &mut Base, query: u64, operation: &DeadLetterOperation, purpose: Purpose) {
        match self.new_run(base.state(), operation, purpose) {
            Ok(Some(run)) => _ = self.runs.insert(query, run),
            Ok(None) => {
                let mut view = DeadLetterCounts::default();
                operation.sequences.iter().for_each(|_| refuse(&mut view, DeadLetterCode::Unknown));
                base.reply(query, Ok(QueryResponse::DeadLetterCounts(view)));
            }
            Err(failure) => base.reply(query, Err(failure)),
        }
    }

    /// Validates the request and plans the run; `None` if the topic has no dead letters.
    fn new_run(
        &self,
        state: &State,
        operation: &DeadLetterOperation,
        purpose: Purpose,
    ) -> Result<Option<Run>, Failure> {
        let (topic, found) = state.topic_by_name(&operation.topic).ok_or_else(|| unknown_topic(&operation.topic))?;
        if let Some(partition) = operation.partition {
            check_partition(found, partition)?;
        }
        let count = found.partitions.len();
        if !operation.sequences.is_empty() && operation.partition.is_none() && count > 1 {
            let text =
                format!("topic {:?} has {count} partitions: specify the partition of the sequences", operation.topic);
            return Err(Failure::new(ErrorCode::UnknownPartition, text));
        }
        operation.criteria.check().map_err(|text| Failure::new(ErrorCode::MalformedPayload, text))?;
        if purpose == Purpose::Operator {
            self.check_turn(topic)?;
        }

        let Some(dead_letters) = state.dead_letters_of(topic) else { return Ok(None) };
        let mut run = Run {
            operation: operation.clone(),
            purpose,
            topic,
            dead_letters,
            ranges: VecDeque::new(),
            found: VecDeque::new(),
            is_reading: false,
            proposed: Vec::new(),
            downstream: Downstream::default(),
            may_wait: operation.wait_ms != Some(0),
            waiting_since: None,
            view: DeadLetterCounts::default(),
            paced_until_us: 0,
            position: None,
        };
        let topic = &state.topics[&dead_letters];
        let group = &state.groups[&topic.groups[DEAD_LETTER_GROUP]];
        if operation.sequences.is_empty() {
            let only = |number: &usize| operation.partition.is_none_or(|partition| partition.index() == *number);
            run.ranges = (0..count)
                .filter(only)
                .map(|number| {
                    let found = &topic.partitions[number];
                    let from = found.floor(&group.partitions[number]);
                    SeqRange { partition: Partition::from_index(number), from, to: found.last_seq.next() }
                })
                .collect();
        } else {
            let partition = operation.partition.unwrap_or(Partition::ZERO);
            run.select_sequences(partition, topic.partitions[partition.index()].last_seq);
        }
        Ok(Some(run))
    }

    /// Checks the limits on the runs of operators. That of one job is brief, and its origin limits how many it sends.
    fn check_turn(&self, topic: TopicIncarnation) -> Result<(), Failure> {
        let text = if self.operator_runs().any(|run| run.topic == topic) {
            "a redrive or purge of this topic's dead letters is in progress; nothing was changed: retry when it finishes"
                .to_owned()
        } else if self.operator_runs().count() >= RUNS_MAX {
            format!(
                "{RUNS_MAX} dead-letter redrives or purges are in progress; nothing was changed: retry when one finishes"
            )
        } else {
            return Ok(());
        };
        Err(Failure { retry_after_ms: BUSY_RETRY_AFTER_MS, ..back_pressure(&text) })
    }

    fn operator_runs(&self) -> impl Iterator<Item = &Run> {
        self.runs.values().filter(|run| run.purpose == Purpose::Operator)
    }

    /// The messages that wait for room in a queue.
    pub(crate) fn wanted_room(&self, state: &State) -> impl Iterator<Item = (TopicIncarnation, Volume)> {
        self.runs.values().filter_map(|run| run.wanted_room(state))
    }

    /// Advances every run: reads the next page and proposes as much as capacity and the rate limit allow.
    pub(crate) fn advance_runs(&mut self, engine: &mut Engine, now: Now) {
        let queries: Vec<u64> = self.runs.keys().copied().collect();
        for query in queries {
            self.read_dead_letters(engine, query);
            let run = self.runs.get_mut(&query);
            let command = run.and_then(|run| run.next_command(engine.base.state(), now.monotonic));
            if let Some(command) = command {
                engine.writes.add_command(&command, WaiterKind::Redrive { query });
            }
            self.finish_run(&mut engine.base, query);
        }
    }

    fn read_dead_letters(&mut self, engine: &mut Engine, query: u64) {
        let Some(run) = self.runs.get_mut(&query) else { return };
        run.ranges.retain(|range| range.from < range.to);
        if run.is_reading || run.is_full() || run.found.len() >= DEAD_LETTERS_PER_COMMAND {
            return;
        }
        let Some(&SeqRange { partition, from, to }) = run.ranges.front() else { return };
        run.is_reading = true;
        let topic = run.dead_letters;
        let to = to.min(from.plus(DEAD_LETTERS_PER_COMMAND as u64));
        let job = if run.operation.criteria.is_empty() {
            ReadJob::records(topic, partition, from..to, PAGE_BYTES)
        } else {
            let criteria = run.operation.criteria.clone();
            let max_bytes = PAGE_BYTES as usize;
            ReadJob::Matching {
                source: run.topic,
                dead_letters: topic,
                partition,
                range: from..to,
                max_bytes,
                criteria,
            }
        };
        // Dead letters are copies, so they are readable only after the segment writer has built them.
        let ticket = engine.read(engine.reads.recent().needed_ticket(topic, partition), job);
        self.reads.insert(ticket, query);
    }

    /// Handles a page of dead letters that has been read.
    pub(crate) fn handle_read(&mut self, base: &mut Base, ticket: u64, result: ReadResult) {
        let Some(query) = self.reads.remove(&ticket) else { return };
        let Some(run) = self.runs.get_mut(&query) else { return };
        assert!(std::mem::take(&mut run.is_reading), "invariant 1: a read ended that the run did not start");
        let Some(&SeqRange { partition, from, to }) = run.ranges.front() else { return };
        let end = to.min(from.plus(DEAD_LETTERS_PER_COMMAND as u64));
        let state = base.state();
        let group = state
            .topics
            .get(&run.dead_letters)
            .and_then(|topic| state.groups.get(topic.groups.get(DEAD_LETTER_GROUP)?));
        let Some(group) = group.map(|group| &group.partitions[partition.index()]) else {
            let failure = Failure::new(ErrorCode::UnknownTopic, "the topic was deleted during the operation");
            return self.end_run(base, query, failure);
        };
        let mut next = from;
        let is_named = !run.operation.sequences.is_empty();
        let (result, matches) = match result {
            ReadResult::Matching { records, matches } => (ReadResult::Records(records), matches),
            other => (other, Vec::new()),
        };
        let takes_all = run.operation.criteria.is_empty();
        let is_selected =
            |seq| (is_named || group.owes(seq, None)) && (takes_all || matches.binary_search(&seq).is_ok());
        match result {
            ReadResult::Records(records) => {
                // Reads are limited by bytes, so only an empty result means that the rest of the range is missing.
                let is_empty = records.is_empty();
                let mut steps = MATCH_STEPS_MAX;
                for stored in records {
                    if run.is_full() {
                        break;
                    }
                    run.count_missing(next..stored.seq);
                    next = stored.seq.next();
                    if is_selected(stored.seq) {
                        let parsed = parse_dead_letter(stored.seq, &stored.record).ok();
                        run.enqueue_if_matching(partition, stored.seq, parsed);
                        run.note_targets(state, stored.seq, &stored.record, &mut steps);
                    }
                }
                if is_empty {
                    run.count_missing(from..end);
                    next = end;
                }
            }
            ReadResult::Failed(_) => {
                // The first record is corrupt; the following ones may be intact.
                if is_selected(from) {
                    run.enqueue_if_matching(partition, from, None);
                }
                next = from.next();
            }
            ReadResult::Index(_)
            | ReadResult::Trace { .. }
            | ReadResult::History(_)
            | ReadResult::Search(_)
            | ReadResult::Matching { .. }
            | ReadResult::Since(_)
            | ReadResult::Keys(_)
            | ReadResult::File(_)
            | ReadResult::Piece(_)
            | ReadResult::Done
            | ReadResult::Range(_) => {
                return self.end_run(base, query, Failure::new(ErrorCode::Internal, "unexpected kind of read result"));
            }
        }
        if let Some(range) = run.ranges.front_mut() {
            range.from = next;
        }
        self.check_dry_run(base.state(), query);
    }

    /// For a dry run, checks against the state which dead letters would be refused. Proposes nothing.
    fn check_dry_run(&mut self, state: &State, query: u64) {
        let Some(run) = self.runs.get_mut(&query).filter(|run| run.operation.dry_run) else { return };
        for found in std::mem::take(&mut run.found) {
            let code = run.code_of(state, &found);
            if let Some(code) =
                code.filter(|code| *code != DeadLetterCode::Done && !run.is_retryable(state, &found, *code))
            {
                count(&mut run.view, code);
            }
        }
    }

    /// Records the outcome of a run's applied command.
    pub(crate) fn command_applied(&mut self, base: &mut Base, query: u64, outcome: Outcome, position: Position) {
        // The requester may have gone.
        let Some(run) = self.runs.get_mut(&query) else { return };
        assert!(!run.proposed.is_empty(), "invariant 1: a command was applied that the run did not propose");
        run.position = Some(position);
        match outcome {
            Outcome::Letters(codes) => run.handle_codes(base.state(), codes),
            Outcome::Refused(refusal) => self.end_run(base, query, failure(&refusal)),
            other => unreachable!("a dead-letter command ends in result codes or Refused, not {other:?}"),
        }
    }

    /// The progress of a topic's run.
    pub(crate) fn progress(&self, state: &State, topic: TopicIncarnation) -> DeadLetterProgress {
        let run = self.operator_runs().find(|run| run.topic == topic);
        DeadLetterProgress { running: run.map(|run| run.progress(state)) }
    }

    /// Responds to a run that has nothing left to do.
    fn finish_run(&mut self, base: &mut Base, query: u64) {
        let is_done = |run: &Run| {
            let has_all = run.is_full() || run.ranges.is_empty();
            has_all && !run.is_reading && run.proposed.is_empty() && run.found.is_empty()
        };
        if !self.runs.get(&query).is_some_and(is_done) {
            return;
        }
        let run = self.runs.remove(&query).expect("looked up above");
        let position = run.position.unwrap_or_else(|| base.position());
        base.reply_at(query, position, Ok(QueryResponse::DeadLetterCounts(run.view)));
    }

    /// Stops a run with an error.
    pub(crate) fn end_run(&mut self, base: &mut Base, query: u64, failure: Failure) {
        if let Some(run) = self.runs.remove(&query) {
            base.reply(query, Err(run.stopped(failure)));
        }
    }

    /// Whether a redrive or purge of a topic's dead letters is in progress.
    pub(crate) fn is_running(&self, topic: TopicIncarnation) -> bool {
        self.runs.values().any(|run| run.topic == topic)
    }

    /// Stops the runs of a leadership that has ended.
    pub(crate) fn end_runs(self, base: &mut Base) {
        for (query, run) in self.runs {
            let failure = unknown(ErrorCode::ReadOnlyDegraded, "this node is no longer the leader; retry");
            base.reply(query, Err(run.stopped(failure)));
        }
    }
}

/// Maximum concurrent redrives and purges. Each can be long and holds a page of dead letters in memory.
const RUNS_MAX: usize = 8;
/// Approximate size of one read.
const PAGE_BYTES: u64 = 1 << 20;
/// Retry delay suggested to a request that is rejected because of other runs.
const BUSY_RETRY_AFTER_MS: u32 = 1000;
