//! Model of canceling, rescheduling and postponing one message.

use mortarmq_delivery::{DropReason, JobState};
use mortarmq_shard::ledger::LedgerKind;
use mortarmq_shard::{ChangeJob, Command, JobAction, JobCode, Outcome, Refusal, SettleKind};
use mortarmq_types::{Cause, GroupId, TopicIncarnation, TopicTime};

use super::ends::Failure;
use super::{LedgerRow, Message, Model, Obligation, Open, Seen, Stands, Verdict, allowed};

/// The changes to a message since it was enqueued.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Job {
    /// Its new due time, until that has passed.
    pub(crate) due: Option<u64>,
    /// The time from which retention counts, if it was deferred.
    pub(super) ages_from: Option<u64>,
    /// Whether it does not count toward `max_passed_over`.
    pub(super) is_exempt: bool,
    /// Whether it joins its key's order only when it is due.
    pub(super) is_outside: bool,
}

/// A message of a group: the group, the partition and the sequence.
type Place = (GroupId, usize, u64);

pub(super) fn is_job_command(command: &Command) -> bool {
    match command {
        Command::Settle(settle) => settle.items.iter().any(|item| matches!(item.kind, SettleKind::Postpone { .. })),
        _ => matches!(command, Command::ChangeJob(_)),
    }
}

impl Open {
    /// Whether it is in its key's order.
    pub(crate) fn is_queued(&self) -> bool {
        self.offered && !self.job.is_outside
    }

    pub(super) fn delayed_until(&self, message: Message, now: u64) -> Option<u64> {
        if self.offered || self.job.ages_from.is_some() {
            return self.job.due;
        }
        (message.due > now).then_some(message.due)
    }

    pub(super) fn defer(&mut self, due: u64) {
        self.job.due = Some(due);
        self.job.ages_from = Some(due);

        if self.offered {
            self.stands = Stands::Deferred;
            self.job.is_exempt = true;
            self.packed = false;
        }
    }
}

impl Obligation {
    /// Counts the entries that `max_passed_over` limits.
    pub(crate) fn limited_entries(&self) -> u64 {
        self.unsettled().filter(|(_, open)| open.offered && !open.packed && !open.job.is_exempt).count() as u64
    }

    /// Whether a delayed message's original due time no longer matters to the group.
    pub(super) fn ignores_delay(&self, seq: u64) -> bool {
        let is_changed =
            self.pairs[&seq].is_withdrawn && self.open(seq).is_none_or(|open| open.job.ages_from.is_some());
        seq < self.skipped_below || is_changed
    }
}

impl Model {
    pub(super) fn change_job(&mut self, change: &ChangeJob, seen: &Seen<'_>) -> Verdict {
        let result = self.find_job(change).and_then(|place| Ok((place, self.change_found(place, change)?)));
        let (place, expected_code) = match result {
            Ok(changed) => changed,
            Err(refusal) => return seen.expect(&Outcome::Refused(refusal)),
        };

        let Outcome::Job { code, status } = *seen.outcome else { return Err(format!("expected {expected_code:?}")) };
        let expected = self.status(place);
        allowed!(code == expected_code, "expected {expected_code:?}");
        allowed!((status.state, status.attempts) == (expected.0, expected.2), "P4, P6: expected {expected:?}");
        allowed!(status.state == JobState::Retrying || status.due == expected.1, "P4: expected {expected:?}");
        Ok(())
    }

    pub(super) fn postpone(&mut self, place @ (id, number, seq): Place, delay_ms: u64) {
        self.fail(id, number, seq, Failure::Postponed, "");

        let due = self.time + delay_ms;
        let may_defer = self.may_defer(place);
        let Some(open) = &mut self.pair_mut(id, number, seq).open else { return };
        if may_defer {
            open.defer(due);
        } else {
            open.stands = Stands::Scheduled { earliest: due, latest: due };
        }

        self.told.push(LedgerRow::new(id, number, LedgerKind::Postponed, seq, 0));
        self.reach("job postponed");
    }

    pub(super) fn end_deferral(&mut self, (id, number, seq): Place) {
        let now = self.time;
        let open = self.pair_mut(id, number, seq).open.as_mut().expect("it is deferred");
        let due = open.job.due.take().expect("it is deferred");
        open.job.ages_from = Some(now);
        open.job.is_outside = false;

        if open.offered {
            open.due = if open.cause == Cause::First { due } else { 0 };
            self.retry(id, number, seq);
        }
        self.reach("deferral ended");
    }

    /// The first deferred message that a retention of `ms` must keep, and the first that it may keep.
    pub(super) fn kept_by_deferrals(&self, topic: TopicIncarnation, number: usize, ms: u64) -> (u64, u64) {
        let messages = &self.topics[&topic].partitions[number];
        let groups = self.groups.values().filter(|group| group.topic == topic);

        let mut must_keep = u64::MAX;
        let mut may_keep = u64::MAX;
        for (seq, open) in groups.flat_map(|group| group.partitions[number].unsettled()) {
            if let Some(start) = open.job.ages_from
                && start + ms > self.time
                && seq >= messages.kept_from
                && open.source.is_none()
            {
                may_keep = may_keep.min(seq);
                if !messages.get(seq).has_expired(start.max(self.time)) {
                    must_keep = must_keep.min(seq);
                }
            }
        }
        (must_keep, may_keep)
    }

    fn find_job(&mut self, change: &ChangeJob) -> Result<Place, Refusal> {
        let topic = self.topics.get(&change.topic).ok_or(Refusal::UnknownTopic)?;
        let number = change.partition.index();
        let seq = change.seq.get();
        let Some(messages) = topic.partitions.get(number) else {
            let partitions = topic.partitions.len() as u16;
            return Err(Refusal::UnknownPartition { requested: change.partition, partitions });
        };

        if change.group == "default" && self.group_of(change.topic, "default").is_none() {
            if !(messages.kept_from..=messages.last()).contains(&seq) {
                return Err(Refusal::UnknownJob);
            }
            self.add_queue(change.topic, |_| None);
            self.reach("job changed before its queue exists");
        }

        let id = self.group_of(change.topic, &change.group).ok_or(Refusal::UnknownGroup)?;
        match self.groups[&id].partitions[number].pairs.get(&seq) {
            Some(pair) if pair.open.is_some() || !pair.past.is_empty() => Ok((id, number, seq)),
            _ => Err(Refusal::UnknownJob),
        }
    }

    fn change_found(&mut self, place @ (id, number, seq): Place, change: &ChangeJob) -> Result<JobCode, Refusal> {
        if change.request_id != 0 && self.job_requests.contains(&(id, number, change.request_id)) {
            self.reach("job change repeated");
            return Ok(JobCode::Again);
        }
        let (state, ..) = self.status(place);
        if matches!(state, JobState::Leased | JobState::Settled) {
            self.reach("job that is leased or settled");
            return Ok(JobCode::Conflict);
        }

        let open = self.groups[&id].partitions[number].open(seq).expect("it is unsettled");
        self.reach(match state {
            _ if open.source.is_some() => "redriven job changed",
            JobState::Retrying if open.first_received != 0 => "hidden job changed",
            JobState::Delayed => "delayed job changed",
            _ => "job changed",
        });

        match change.action {
            JobAction::Cancel => self.take_out(id, number, seq, DropReason::Canceled),
            JobAction::CancelRunning | JobAction::CancelAfterRun => {
                unreachable!("the model of a partition covers these")
            }
            JobAction::Reschedule { delay_ms } => {
                let is_delayed = state == JobState::Delayed;
                if (is_delayed || delay_ms > 0) && !self.may_defer(place) {
                    let limit = self.defaults().max_delayed_per_partition;
                    return Err(Refusal::DelayedFull { partition: change.partition, limit });
                }
                self.reschedule(place, delay_ms, is_delayed);
            }
        }

        self.pair_mut(id, number, seq).is_withdrawn |= state == JobState::Delayed;
        self.job_requests.insert((id, number, change.request_id));
        Ok(JobCode::Done)
    }

    fn reschedule(&mut self, place @ (id, number, seq): Place, delay_ms: u64, is_delayed: bool) {
        self.told.push(LedgerRow::new(id, number, LedgerKind::Rescheduled, seq, 0));
        let due = self.time + delay_ms;
        let is_passed = seq < self.groups[&id].partitions[number].position;

        let open = self.pair_mut(id, number, seq).open.as_mut().expect("it is unsettled");
        if is_delayed || delay_ms > 0 {
            open.job.is_outside |= (is_delayed && open.job.ages_from.is_none()) || (is_passed && !open.offered);
            open.offered |= is_passed;
            open.defer(due);
        }
        if delay_ms > 0 {
            return;
        }

        if is_delayed {
            self.end_deferral(place);
        }
        let open = self.pair_mut(id, number, seq).open.as_mut().expect("it is unsettled");
        open.stands = Stands::Waiting;
        open.behind = 0;
    }

    fn may_defer(&self, (id, number, seq): Place) -> bool {
        let unsettled = self.groups[&id].partitions[number].unsettled();
        let deferred: Vec<u64> =
            unsettled.filter(|(_, open)| open.job.ages_from.is_some()).map(|(seq, _)| seq).collect();
        (deferred.len() as u64) < self.defaults().max_delayed_per_partition || deferred.contains(&seq)
    }

    /// A message's state, its due time if it is delayed, and its attempts.
    fn status(&self, (id, number, seq): Place) -> (JobState, Option<TopicTime>, u32) {
        let Some(open) = self.groups[&id].partitions[number].open(seq) else { return (JobState::Settled, None, 0) };
        let due = open.delayed_until(self.topic_of(id).partitions[number].get(seq), self.time);

        let state = match open.stands {
            Stands::Leased(_) => return (JobState::Leased, None, open.attempt),
            Stands::Held => JobState::Unreadable,
            Stands::Scheduled { .. } => JobState::Retrying,
            Stands::Waiting if due.is_none() => JobState::Ready,
            Stands::Waiting | Stands::Deferred => JobState::Delayed,
        };
        (state, due.map(TopicTime::new), open.attempt - 1)
    }
}
