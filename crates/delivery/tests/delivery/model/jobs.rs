//! Cancel, reschedule, postpone and save in the naive model, and the histories that use them.

use mortarmq_delivery::{Delay, DropReason, GroupPartition, GroupRules, JobState, Refused, Settle};
use mortarmq_types::{Cause, KeyHash, Mutant, Seq, TopicTime, mutants};
use proptest::prelude::{Just, Strategy, any};
use proptest::prop_oneof;
use proptest::test_runner::Config;

use super::naive::{Message, Model, Status};
use super::{Command, Known, Pair, Twist, command, run_histories};

/// The changes to one message since it was enqueued.
#[derive(Default)]
pub(crate) struct Job {
    /// The message's new due time, until that has passed.
    pub(crate) due: Option<u64>,
    pub(crate) was_deferred: bool,
    /// Whether the message does not count toward `max_passed_over`.
    pub(crate) is_exempt: bool,
    /// Whether the message joins its key's order only when it is due.
    is_outside: bool,
}

impl Message {
    /// The key in whose order the message is.
    pub(crate) fn key(&self) -> KeyHash {
        if self.job.is_outside { KeyHash::NONE } else { self.fact.key_hash }
    }
}

impl Model {
    pub(crate) fn limited_entries(&self, rules: &GroupRules) -> u32 {
        let count = |is_counted: fn(&Message) -> bool| {
            self.entries().into_iter().filter(|seq| is_counted(self.message(*seq))).count() as u32
        };
        let retries = count(|message| matches!(message.status, Status::Scheduled(_)));
        count(|message| !message.job.is_exempt).saturating_sub(retries.min(rules.exempt_retries))
    }

    /// The due time and sequence of each deferred message, earliest first.
    pub(crate) fn deferred(&self) -> Vec<(u64, u64)> {
        let owed = (1..).zip(&self.messages).filter(|(_, message)| message.is_owed());
        let mut all: Vec<_> = owed.filter_map(|(seq, message)| Some((message.job.due?, seq))).collect();
        all.sort_unstable();
        all
    }

    pub(crate) fn delayed_until(&self, seq: u64, now: u64) -> Option<u64> {
        let message = self.message(seq);
        if message.job.was_deferred || self.is_offered(seq) {
            return message.job.due;
        }
        message.due.filter(|due| *due > now)
    }

    /// Offers the message at the position, which is not due.
    pub(crate) fn pass_deferred(&mut self, seq: u64, due: u64) {
        self.offer(seq);
        let job = &mut self.message_mut(seq).job;
        job.is_outside |= !job.was_deferred;
        self.defer(seq, due);
    }

    pub(crate) fn postpone(&mut self, seq: u64, delay: Delay, now: u64) {
        if !self.message(seq).is_owed() {
            return;
        }

        if self.may_defer(seq, delay) {
            self.defer(seq, now + delay.ms);
        } else {
            self.message_mut(seq).status = Status::Scheduled(now + delay.ms);
            self.message_mut(seq).behind = 0;
        }
    }

    pub(crate) fn end_deferrals(&mut self, now: u64, budget: &mut u32, rules: &GroupRules) {
        for (due, seq) in self.deferred() {
            if due <= now && *budget > 0 && self.reposition.is_none() {
                *budget -= 1;
                self.end_deferral(seq, rules);
            }
        }
    }

    fn job(&self, seq: u64, now: u64) -> (JobState, Option<u64>) {
        let is_purged = self
            .reposition
            .is_some_and(|reposition| reposition.reason == Some(DropReason::Purge) && seq < reposition.to);
        match (self.message(seq).status, self.delayed_until(seq, now)) {
            (status, _) if status.is_settled() || is_purged || seq < self.start => (JobState::Settled, None),
            (Status::Leased, _) if self.message(seq).deliveries.last().unwrap().is_canceled => {
                (JobState::Canceled, None)
            }
            (Status::Leased, _) => (JobState::Leased, None),
            (Status::Held, _) => (JobState::Unreadable, None),
            (Status::Scheduled(due), _) => (JobState::Retrying, Some(due)),
            (_, Some(due)) => (JobState::Delayed, Some(due.max(now))),
            (_, None) => (JobState::Ready, None),
        }
    }

    fn change(&mut self, seq: u64, delay: Option<Delay>, rules: &GroupRules, now: u64) -> Result<(), Refused> {
        match (self.job(seq, now).0, delay) {
            _ if self.reposition.is_some() => return Err(Refused::Repositioning),
            (JobState::Leased, _) => return Err(Refused::Leased),
            (JobState::Canceled | JobState::Settled, _) => return Err(Refused::Settled),
            (_, None) => self.cancel(seq),
            (state, Some(Delay { ms: 0, .. })) if state != JobState::Delayed => {
                if self.is_offered(seq) {
                    self.message_mut(seq).status = Status::Waiting;
                    self.message_mut(seq).behind = 0;
                }
            }
            (_, Some(delay)) if !self.may_defer(seq, delay) => return Err(Refused::Full),
            (_, Some(delay)) => self.reschedule(seq, delay.ms, rules, now),
        }
        Ok(())
    }

    fn cancel(&mut self, seq: u64) {
        let is_offered = self.is_offered(seq);
        self.dropped.push(DropReason::Canceled);

        let message = self.message_mut(seq);
        message.is_withdrawn = true;
        message.status = Status::Dropped;
        if !std::mem::take(&mut message.packed) && is_offered {
            self.unpack_next(seq);
        }

        if !is_offered && seq >= self.position {
            for _ in 0..16 {
                if self.is_skipped(self.position) {
                    self.offer(self.position);
                }
            }
        }
    }

    fn reschedule(&mut self, seq: u64, delay_ms: u64, rules: &GroupRules, now: u64) {
        let is_delayed = self.delayed_until(seq, now).is_some();
        let is_passed = seq < self.position;
        let is_replayed = !is_passed && seq < self.replay_end;

        let message = self.message_mut(seq);
        message.is_withdrawn = true;
        message.job.is_outside |= is_delayed && !message.job.was_deferred;
        if message.status == Status::Delayed {
            message.job.is_outside |= is_passed;
            message.status = if is_replayed { Status::ToReplay } else { Status::Waiting };
        }

        self.defer(seq, now + delay_ms);
        if delay_ms == 0 {
            self.end_deferral(seq, &GroupRules { queue_end: None, ..*rules });
        }
    }

    fn may_defer(&self, seq: u64, delay: Delay) -> bool {
        let count = self.messages.iter().filter(|message| message.is_owed() && message.job.was_deferred).count();
        (count as u64) < delay.deferrals_max || self.message(seq).job.was_deferred
    }

    fn defer(&mut self, seq: u64, due: u64) {
        let is_offered = self.is_offered(seq);
        let message = self.message_mut(seq);
        message.job.due = Some(due);
        message.job.was_deferred = true;

        if is_offered {
            message.status = Status::Deferred;
            message.job.is_exempt = true;
            message.packed = false;
            message.behind = 0;
        }
    }

    fn end_deferral(&mut self, seq: u64, rules: &GroupRules) {
        let message = self.message_mut(seq);
        let due = message.job.due.take().unwrap();
        message.job.is_outside = false;

        if message.status == Status::Deferred {
            message.late = if message.cause == Cause::First { due } else { 0 };
            self.retry(seq, rules);
        }
    }
}

impl Pair<'_> {
    /// Reschedules a message, or cancels it if there is no delay.
    pub(super) fn change_job(&mut self, which: u64, delay: Option<Delay>) {
        let Some(seq) = which.checked_rem(self.model.last_seq()).map(|index| index + 1) else { return };
        let message = self.model.message(seq);
        let place = match message.status {
            _ if message.packed => "packed",
            Status::Waiting if message.behind > 0 => "requeued",
            Status::Waiting if seq >= self.model.replay_end => "backlog",
            Status::Delayed if seq < self.model.position => "skipped",
            Status::Delayed => "delayed",
            Status::Scheduled(_) => "retry",
            Status::Deferred => "deferred",
            Status::ToReplay => "replayed",
            _ => "offered",
        };

        let index = Known { model: &self.model, to: 0 };
        let result = match delay {
            Some(delay) => self.real.reschedule(Seq::new(seq), delay, &self.rules, &index, self.now()),
            None => self.real.cancel(Seq::new(seq), &index, self.now()).map(|_| ()),
        };
        assert_eq!(result, self.model.change(seq, delay, &self.rules, self.cluster_ms), "message {seq}");

        self.saw(match (result, delay) {
            (Err(refused), _) => format!("job {refused:?}"),
            (Ok(()), None) => format!("cancel {place}"),
            (Ok(()), Some(_)) => format!("reschedule {place}"),
        });
    }

    /// Cancels the message of one of the latest deliveries, if it is leased.
    pub(super) fn cancel_leased(&mut self, which: usize) {
        let Some(&(seq, _)) = self.deliveries.iter().rev().nth(which) else { return };
        let is_leased = self.model.job(seq, self.cluster_ms).0 == JobState::Leased && self.model.reposition.is_none();
        assert_eq!(self.real.cancel_leased(Seq::new(seq)), is_leased, "message {seq}");

        if is_leased {
            self.model.message_mut(seq).deliveries.last_mut().unwrap().is_canceled = true;
            self.saw("cancel leased".to_owned());
        }
    }

    /// Cancels the message of one of the latest deliveries after its run, if it is leased.
    pub(super) fn cancel_after_run(&mut self, which: usize) {
        let Some(&(seq, _)) = self.deliveries.iter().rev().nth(which) else { return };
        let is_leased = self.model.job(seq, self.cluster_ms).0 == JobState::Leased && self.model.reposition.is_none();
        assert_eq!(self.real.cancel_after_run(Seq::new(seq)), is_leased, "message {seq}");

        if is_leased {
            assert!(self.real.is_canceled_after_run(Seq::new(seq)), "message {seq}");
            self.model.message_mut(seq).deliveries.last_mut().unwrap().is_last_run = true;
            self.saw("cancel after run".to_owned());
        }
    }

    pub(super) fn save(&mut self, which: usize, is_advanced: bool) {
        // Isolated leases are too rare to be drawn by chance.
        let isolated = self.real.leases().position(|(seq, _)| self.model.message(seq.get()).alone);
        let is_advanced = is_advanced || (isolated.is_some() && !which.is_multiple_of(4));
        let Some(seq) = save(&mut self.real, isolated.unwrap_or(which), is_advanced) else { return };
        let message = self.model.message_mut(seq.get());
        message.deliveries.last_mut().unwrap().has_saved = true;

        if is_advanced {
            let case = if message.alone { "step ends isolation" } else { "step" };
            message.attempt = 1;
            message.given_back = 0;
            message.alone = false;
            self.saw(case.to_owned());
        }
    }

    pub(super) fn compare_jobs(&self) {
        let index = Known { model: &self.model, to: 0 };
        for seq in 1..=self.model.last_seq() {
            let status = self.real.job(Seq::new(seq), &index, self.now());
            let found = (status.state, status.due.map(TopicTime::get));
            assert_eq!(found, self.model.job(seq, self.cluster_ms), "the status of job {seq}");
        }

        let deferred = self.model.deferred();
        assert_eq!(self.real.deferred(), deferred.len() as u64);
        assert_eq!(self.real.next_deferred().map(|at| (at.due.get(), at.seq.get())), deferred.first().copied());
        assert_eq!(self.real.limited_entries(&self.rules), u64::from(self.model.limited_entries(&self.rules)));
    }
}

/// Saves a step under one of the live leases, if there is one, and returns its message.
pub(super) fn save(real: &mut GroupPartition, which: usize, is_advanced: bool) -> Option<Seq> {
    let (seq, _) = real.leases().nth(which.checked_rem(real.in_flight() as usize)?)?;
    real.mark_begun(seq);
    if is_advanced {
        real.reset_attempts(seq);
    }
    Some(seq)
}

fn delay(ms: impl Strategy<Value = u64>) -> impl Strategy<Value = Delay> {
    (ms, prop_oneof![8 => Just(100_u64), 1 => 0_u64..3]).prop_map(|(ms, deferrals_max)| Delay {
        ms,
        deferrals_max,
        is_always_retained: false,
    })
}

pub(super) fn job_command() -> impl Strategy<Value = Command> {
    let ms = prop_oneof![2 => Just(0_u64), 3 => 1_u64..1500, 1 => Just(30_000)];
    prop_oneof![
        40 => command(),
        2 => (0_u64..1000).prop_map(|which| Command::ChangeJob { which, delay: None }),
        2 => (0_usize..6).prop_map(|which| Command::CancelLeased { which }),
        1 => (0_usize..6).prop_map(|which| Command::CancelAfterRun { which }),
        4 => (any::<usize>(), proptest::bool::weighted(0.3)).prop_map(|(which, is_advanced)| Command::Save { which, is_advanced }),
        5 => (0_u64..1000, delay(ms)).prop_map(|(which, delay)| Command::ChangeJob { which, delay: Some(delay) }),
        2 => (any::<usize>(), delay(1_u64..1500))
            .prop_map(|(which, delay)| Command::Settle { which, how: Settle::Postpone(delay), twist: Twist::None }),
    ]
}

#[test]
#[ignore = "slow"]
fn p4_jobs_match_the_model() {
    let config = Config { cases: 16_000, ..Config::default() };
    let seen = run_histories(config, job_command()).unwrap_or_else(|failure| panic!("{failure}"));

    let others = ["job Repositioning", "job Leased", "job Settled", "job Full", "postpone done", "postpone again"];
    let mut cases = Vec::from(others.map(str::to_owned));
    cases.extend(
        [
            "cancel leased",
            "cancel after run",
            "postpone Canceled(Released)",
            "nack Canceled(Nacked)",
            "step",
            "step ends isolation",
            "ack canceled",
            "extend canceled",
            "due Canceled(LeaseExpired)",
            "member Canceled(ConsumerLost)",
        ]
        .map(str::to_owned),
    );
    for place in ["packed", "requeued", "backlog", "skipped", "delayed", "retry", "deferred", "replayed", "offered"] {
        cases.extend([format!("cancel {place}"), format!("reschedule {place}")]);
    }

    cases.retain(|case| seen.get(case).is_none_or(|times| *times < 5));
    assert!(cases.is_empty(), "the histories hardly reach {cases:?}");
}

#[test]
#[ignore = "needs the planted bugs"]
fn p6_model_catches_ignored_cancel() {
    if !mutants::choose(Some(Mutant::CanceledDelivered)) {
        return;
    }
    let result = run_histories(Config { cases: 100, max_shrink_iters: 0, ..Config::default() }, job_command());
    mutants::choose(None);

    let failure = result.expect_err("the mutant is caught");
    assert!(failure.contains("the status of job"), "{failure}");
}
