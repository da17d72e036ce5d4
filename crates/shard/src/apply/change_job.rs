//! `ChangeJob`: cancels or reschedules one message in one group. Other groups and links are unaffected.

use mortarmq_delivery::{Delay, DropReason, JobStatus, MARKS_MAX, Now, Refused};
use mortarmq_types::{Attempt, ClusterTime, DeliveryId, GroupId, MemberId, Partition, Seq, TopicIncarnation};

use super::record::{Happened, record};
use super::{capacity, drop_dead, queue};
use crate::command::{ChangeJob, JobAction};
use crate::effect::Effect;
use crate::ledger::LedgerKind;
use crate::outcome::{JobCode, Outcome, Refusal};
use crate::parents::Parent;
use crate::queue::QUEUE_GROUP;
use crate::rule::Rule;
use crate::settings::SettingsPatch;
use crate::state::State;

impl State {
    /// The status of one message in one group. A missing group `default` counts as if it had just been created.
    ///
    /// # Errors
    /// If the topic, the partition or the group does not exist, or the message was never enqueued for the group.
    pub fn job(
        &self,
        topic: TopicIncarnation,
        group: &str,
        partition: Partition,
        seq: Seq,
        time: ClusterTime,
    ) -> Result<JobStatus, Refusal> {
        let topic = self.topics.get(&topic).ok_or(Refusal::UnknownTopic)?;
        let Some(stored) = topic.partitions.get(partition.index()) else {
            let partitions = u16::try_from(topic.partitions.len()).unwrap_or(u16::MAX);
            return Err(Refusal::UnknownPartition { requested: partition, partitions });
        };

        let own = match topic.groups.get(group) {
            Some(id) => &self.groups[id].partitions[partition.index()],
            None if group == QUEUE_GROUP => &stored.future_queue(),
            None => return Err(Refusal::UnknownGroup),
        };
        if seq < own.start() || seq > stored.last_seq {
            return Err(Refusal::UnknownJob);
        }

        Ok(own.job(seq, &stored.facts(), Now { lease: self.now(topic).lease, ..self.now_at(topic, time) }))
    }
}

pub(super) fn apply(state: &mut State, change: &ChangeJob, effects: &mut Vec<Effect>) -> Result<Outcome, Refusal> {
    let status = |state: &State| state.job(change.topic, &change.group, change.partition, change.seq, state.time);
    let before = status(state)?;
    let id = group_or_queue(state, change.topic, &change.group)?;
    if state.groups[&id].partitions[change.partition.index()].remembers_request(change.request_id) {
        return Ok(Outcome::Job { code: JobCode::Again, status: before });
    }

    let job = Parent { group: id, partition: change.partition, seq: change.seq };
    if change.action == JobAction::CancelAfterRun && super::parents::stands_in(state, job) {
        return Ok(Outcome::Job { code: JobCode::Conflict, status: before });
    }
    match change_message(state, job, change.action, change.request_id, effects) {
        Ok(()) => Ok(Outcome::Job { code: JobCode::Done, status: status(state)? }),
        Err(Refused::Leased | Refused::Settled | Refused::Unsettled) => {
            Ok(Outcome::Job { code: JobCode::Conflict, status: before })
        }
        Err(Refused::Unknown) => Err(Refusal::UnknownJob),
        Err(Refused::Repositioning) => Err(Refusal::RepositionInProgress),
        Err(Refused::Full) => Err(reached_limit(state, change)),
    }
}

/// The group of a job that has a [status](State::job). If it is missing, it is `default`, and is created.
pub(super) fn group_or_queue(state: &mut State, topic: TopicIncarnation, name: &str) -> Result<GroupId, Refusal> {
    if !state.topics[&topic].groups.contains_key(name) {
        queue::add_queue(state, topic, SettingsPatch::default())?;
    }
    Ok(state.topics[&topic].groups[name])
}

/// A request to defer a message, under the limits that apply now.
pub(super) fn delay(state: &mut State, ms: u64) -> Delay {
    capacity::make(state, 1);
    let deferrals_max = if state.has_room() { state.defaults().max_delayed_per_partition } else { 0 };
    Delay { ms, deferrals_max, is_always_retained: state.has(Rule::PostponedJobsAreRetained) }
}

/// The ledger's text for a new due time.
pub(super) fn due_in(delay_ms: u64) -> String {
    format!("due in {delay_ms} ms")
}

/// The ledger entry for an event that belongs to no delivery, such as a new due time.
pub(super) const fn without_delivery(kind: LedgerKind, seq: Seq, detail: &str) -> Happened<'_> {
    let none = DeliveryId::ZERO;
    Happened { kind, seq, delivery_id: none, attempt: Attempt::ZERO, member: MemberId::ZERO, previous: none, detail }
}

/// Changes a job of a group and a partition that exist.
pub(super) fn change_message(
    state: &mut State,
    Parent { group: id, partition, seq }: Parent,
    action: JobAction,
    request_id: u64,
    effects: &mut Vec<Effect>,
) -> Result<(), Refused> {
    let delay = match action {
        JobAction::Cancel | JobAction::CancelRunning | JobAction::CancelAfterRun => None,
        JobAction::Reschedule { delay_ms } => Some(delay(state, delay_ms)),
    };
    let detail = delay.map(|delay| due_in(delay.ms)).unwrap_or_default();

    let records_cancel = state.has(Rule::RunningCancelIsRecorded);
    let now = state.group_now(id);
    let number = partition.index();
    let rules = state.rules(&state.groups[&id], number);
    let index = state.topics[&state.groups[&id].topic].partitions[number].facts();
    let own = state.groups.get_mut(&id).expect("looked up by the caller").partitions.make(number);

    let happened = if let Some(delay) = delay {
        own.reschedule(seq, delay, &rules, &index, now)?;
        Some(without_delivery(LedgerKind::Rescheduled, seq, &detail))
    } else if action == JobAction::CancelRunning && own.cancel_leased(seq) {
        records_cancel.then_some(without_delivery(LedgerKind::Canceled, seq, ""))
    } else if action == JobAction::CancelAfterRun && own.cancel_after_run(seq) {
        None
    } else {
        let previous = own.cancel(seq, &index, now)?;
        Some(drop_dead::happened(seq, previous, DropReason::Canceled, ""))
    };
    own.remember_request(request_id);

    state.retime(id, partition);
    record(state, id, partition, happened.into_iter(), effects);
    effects.push(Effect::GroupProgressed(id));
    Ok(())
}

fn reached_limit(state: &State, change: &ChangeJob) -> Refusal {
    match change.action {
        JobAction::Cancel | JobAction::CancelRunning | JobAction::CancelAfterRun => {
            Refusal::CatalogQuota { what: "canceled jobs in a group's backlog, per partition", limit: MARKS_MAX }
        }
        JobAction::Reschedule { .. } => deferrals_full(state, change.partition),
    }
}

pub(super) fn deferrals_full(state: &State, partition: Partition) -> Refusal {
    let defaults = state.defaults();
    if state.has_room() {
        Refusal::DelayedFull { partition, limit: defaults.max_delayed_per_partition }
    } else {
        Refusal::DelayQuota { limit: defaults.state_entries_max }
    }
}
