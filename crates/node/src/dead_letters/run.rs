//! The state of one redrive or purge: its selection, its counts and its rate limit. `redrives.rs` lists the invariants.

use std::collections::{BTreeSet, VecDeque};

use mortarmq_admin_api::{DeadLetterAction, DeadLetterCounts, DeadLetterRun};
use mortarmq_calls::{DeadLetterOperation, Failure};
use mortarmq_shard::command::{DeadLetter, DropDead, Redrive, RedriveFromStep, Rewind};
use mortarmq_shard::{Command, DeadLetterCode, State};
use mortarmq_types::{MonotonicTime, Partition, Position, Seq, TopicIncarnation, mutant};
use mortarmq_wire::ErrorCode;

use super::downstream::Downstream;
use crate::envelope::ParsedDeadLetter;

/// One redrive or purge.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) operation: DeadLetterOperation,
    pub(super) purpose: Purpose,
    /// The source topic and its dead-letter topic.
    pub(super) topic: TopicIncarnation,
    pub(super) dead_letters: TopicIncarnation,
    /// Ranges still to be read.
    pub(super) ranges: VecDeque<SeqRange>,
    /// Dead letters waiting to be proposed.
    pub(super) found: VecDeque<Found>,
    pub(super) is_reading: bool,
    /// The dead letters of the command in flight.
    pub(super) proposed: Vec<Found>,
    pub(super) downstream: Downstream,
    /// Whether it waits for capacity. It stops doing so once a wait has reached the request's limit.
    pub(super) may_wait: bool,
    /// When the current wait for capacity began.
    pub(super) waiting_since: Option<MonotonicTime>,
    pub(super) view: DeadLetterCounts,
    /// The time up to which the rate limit is used up, in microseconds of this node's clock.
    pub(super) paced_until_us: u64,
    pub(super) position: Option<Position>,
}

/// The request behind a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// An operator's redrive or purge, which can be long.
    Operator,
    /// The purge of one job, or its retry, possibly from a step.
    Single(Option<Rewind>),
}

/// A contiguous range of dead letters.
#[derive(Clone, Copy, Debug)]
pub(super) struct SeqRange {
    pub(super) partition: Partition,
    pub(super) from: Seq,
    pub(super) to: Seq,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Found {
    pub(super) partition: Partition,
    pub(super) seq: Seq,
    /// The fields that a redrive needs; `None` in a purge.
    pub(super) dead_letter: Option<DeadLetter>,
}

impl Run {
    /// Adds the progress so far to the error that stops this run.
    pub(super) fn stopped(&self, failure: Failure) -> Failure {
        // A refusal would promise that nothing changed, and would let the whole run be retried.
        let has_effect = self.position.is_some() && failure.code != ErrorCode::UnknownTopic;
        Failure {
            outcome: if has_effect { mortarmq_wire::Outcome::Unknown } else { failure.outcome },
            message: format!(
                "{}; {} dead letters were already processed, which is not undone",
                failure.message, self.view.done
            ),
            ..failure
        }
    }

    /// Groups the requested sequences into ranges, and refuses those that cannot exist.
    pub(super) fn select_sequences(&mut self, partition: Partition, last_seq: Seq) {
        let named: BTreeSet<Seq> = self.operation.sequences.iter().copied().collect();
        for seq in named {
            if seq == Seq::ZERO || seq > last_seq {
                refuse(&mut self.view, DeadLetterCode::Unknown);
                continue;
            }
            match self.ranges.back_mut().filter(|range| range.to == seq) {
                Some(range) => range.to = seq.next(),
                None => self.ranges.push_back(SeqRange { partition, from: seq, to: seq.next() }),
            }
        }
    }

    /// Whether the request's limit has been reached.
    pub(super) fn is_full(&self) -> bool {
        self.operation.limit.is_some_and(|limit| self.view.matched >= limit)
    }

    /// Counts missing dead letters as refused, but only if they were requested by sequence.
    pub(super) fn count_missing(&mut self, range: std::ops::Range<Seq>) {
        if !self.operation.sequences.is_empty() {
            (0..range.end.above(range.start)).for_each(|_| refuse(&mut self.view, DeadLetterCode::Unknown));
        }
    }

    /// Queues a dead letter if it matches the request. An unreadable one has no `reason`, and can be purged but not redriven.
    pub(super) fn enqueue_if_matching(&mut self, partition: Partition, seq: Seq, open: Option<ParsedDeadLetter>) {
        let wanted = self.operation.reason.as_deref();
        let is_other = match &open {
            Some(open) => wanted.is_some_and(|wanted| open.reason != wanted),
            None => wanted.is_some() && self.operation.action == DeadLetterAction::Purge,
        };
        if is_other {
            return;
        }
        let dead_letter = open.and_then(|open| open.dead_letter);
        match self.operation.action {
            DeadLetterAction::Purge => self.found.push_back(Found { partition, seq, dead_letter: None }),
            DeadLetterAction::Redrive if dead_letter.is_none() => {
                return refuse(&mut self.view, DeadLetterCode::Unreadable);
            }
            DeadLetterAction::Redrive => self.found.push_back(Found { partition, seq, dead_letter }),
        }
        self.view.matched += 1;
        mutant!(RedriveMiscounted, self.view.matched += 1);
    }

    /// The next command, if one may be proposed now. It covers dead letters of one partition.
    pub(super) fn next_command(&mut self, state: &State, now: MonotonicTime) -> Option<Command> {
        if !self.proposed.is_empty() || self.operation.dry_run {
            return None;
        }
        let partition = self.found.front()?.partition;
        let most = self.capacity(state, now).min(DEAD_LETTERS_PER_COMMAND).min(self.allowance(now));
        let count = self.found.iter().take(most).take_while(|found| found.partition == partition).count();
        if count == 0 {
            return None;
        }
        let handled = self.view.done + self.view.refused.values().sum::<u64>();
        assert!(self.found.len() as u64 + handled <= self.view.matched, "invariant 2: {:?}", self.view);
        self.proposed = self.found.drain(..count).collect();
        self.downstream.note_proposed(&self.proposed);
        let taken = self.proposed.iter();
        let topic = self.dead_letters;
        let command = match self.operation.action {
            DeadLetterAction::Redrive => {
                let letters: Vec<_> = taken.filter_map(|found| found.dead_letter).collect();
                if let (Purpose::Single(Some(rewind)), &[letter]) = (&self.purpose, letters.as_slice()) {
                    Command::RedriveFromStep(
                        RedriveFromStep { topic, partition, letter, rewind: rewind.clone() }.into(),
                    )
                } else {
                    Command::Redrive(Redrive { topic, partition, letters })
                }
            }
            DeadLetterAction::Purge => {
                let seqs = taken.map(|found| found.seq).collect();
                Command::DropDead(DropDead { topic, partition, seqs })
            }
        };
        self.consume_allowance(count);
        Some(command)
    }

    /// Counts the results of the applied command, and queues again the dead letters that must wait.
    pub(super) fn handle_codes(&mut self, state: &State, codes: Vec<DeadLetterCode>) {
        for (found, code) in std::mem::take(&mut self.proposed).into_iter().zip(codes).rev() {
            if self.is_retryable(state, &found, code) {
                self.found.push_front(found);
            } else {
                count(&mut self.view, code);
            }
        }
    }

    /// When the run needs a batch, if it is waiting for a time and not for an input.
    pub(super) fn next_wake(&self) -> Option<MonotonicTime> {
        if self.waiting_since.is_some() {
            return self.wait_deadline();
        }
        let is_paced = self.proposed.is_empty() && !self.found.is_empty();
        is_paced.then(|| MonotonicTime::new(self.paced_until_us.div_ceil(1000)))
    }

    pub(super) fn progress(&self, state: &State) -> DeadLetterRun {
        let unread: u64 = self.ranges.iter().map(|range| range.to.above(range.from)).sum();
        let allowed = self.operation.limit.map_or(u64::MAX, |limit| limit.saturating_sub(self.view.matched));
        DeadLetterRun {
            action: self.operation.action,
            counts: self.view.clone(),
            remaining: unread.min(allowed) + (self.found.len() + self.proposed.len()) as u64,
            waiting_for: self.waiting_for(state),
        }
    }

    /// Token bucket: how many dead letters are allowed now. The first is immediate; unused allowance accrues for up to 1 s.
    fn allowance(&mut self, now: MonotonicTime) -> usize {
        let Some(rate) = self.operation.rate else { return usize::MAX };
        let now_us = now.get().saturating_mul(1000);
        if now_us < self.paced_until_us {
            return 0;
        }
        self.paced_until_us = match self.paced_until_us {
            0 => now_us,
            paid => paid.max(now_us.saturating_sub(1_000_000)),
        };
        let due = (now_us - self.paced_until_us) / cost_us(rate);
        usize::try_from(due).unwrap_or(usize::MAX).saturating_add(1)
    }

    fn consume_allowance(&mut self, count: usize) {
        if let Some(rate) = self.operation.rate {
            self.paced_until_us = self.paced_until_us.saturating_add(cost_us(rate).saturating_mul(count as u64));
        }
    }
}

/// Counts the outcome for one dead letter.
pub(super) fn count(counts: &mut DeadLetterCounts, code: DeadLetterCode) {
    if code == DeadLetterCode::Done {
        counts.done += 1;
    } else {
        *counts.refused.entry(code.word().to_owned()).or_default() += 1;
    }
}

/// Counts a dead letter that matches the request but is never proposed.
pub(super) fn refuse(counts: &mut DeadLetterCounts, code: DeadLetterCode) {
    counts.matched += 1;
    count(counts, code);
}

/// Microseconds per message at `rate` messages per second.
fn cost_us(rate: u32) -> u64 {
    (1_000_000 / u64::from(rate.max(1))).max(1)
}

/// Dead letters per command and per page. Well below a command's step limit, so that a run does not stall other work.
pub(super) const DEAD_LETTERS_PER_COMMAND: usize = 256;
