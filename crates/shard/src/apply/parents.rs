//! The changes to [parents](crate::parents): a start of children, a wait, its `Wake`, a cancel, and the end of the parent.

use std::ops::Range;

use mortarmq_types::{DeliveryId, GroupId, Mutant, Partition, Seq, mutant};

use super::{change_job, publish, settle};
use crate::command::{CancelTree, JobAction, PublishBatch, Settle, SettleItem, SettleKind, StartStep, Wake};
use crate::effect::Effect;
use crate::ledger::{LedgerKind, SaveEvent, SavedValue, StartedChildren};
use crate::outcome::{JobCode, Outcome, Refusal, SettleCode};
use crate::parents::{CancelTerms, JobRun, Parent, RUNS_MAX, WAIT, remove_range};
use crate::state::State;

/// Stores children, and saves their positions under the live lease that `item` names.
pub(super) fn start(
    state: &mut State,
    group: GroupId,
    item: &SettleItem,
    step: &StartStep,
    batch: PublishBatch,
    effects: &mut Vec<Effect>,
) -> Result<Outcome, Refusal> {
    let parent = Parent { group, partition: item.partition, seq: item.first_seq };
    let own_topic = state.groups[&group].topic;
    let parents = &state.topics[&own_topic].parents;

    let mut last = parents.last_starts.get(&parent);
    mutant!(StartRepeated, last = None);
    if last.is_some_and(|(delivery, number)| *delivery == item.first_delivery && *number >= step.number) {
        return Ok(Outcome::Settled(vec![SettleCode::Again]));
    }
    // The cancel has already visited this job's children, and would miss the new ones.
    if state.groups[&group].partitions[item.partition.index()].is_canceled_after_run(parent.seq) {
        return Err(Refusal::LeaseGone { item: 0, are_all_acked: false, is_committed: Some(false) });
    }
    if !parents.has_room(batch.records.len()) {
        return Err(Refusal::CatalogQuota {
            what: "groups of children of one task's unfinished jobs",
            limit: RUNS_MAX,
        });
    }
    publish::check_room(state, &batch)?;

    let topic = batch.topic;
    state.ties.tie([own_topic, topic]);
    let stored = publish::store_all(state, batch, effects);

    let jobs = stored.iter().map(|child| (child.partition, child.seq)).collect();
    let json = StartedChildren { digest: &step.digest, topic, jobs }.encode();
    let value = SavedValue { number: step.number, name: &step.name, json: &json }.encode();
    let save =
        SettleItem { kind: SettleKind::Save { values: value.into_iter().collect(), is_advanced: false }, ..*item };
    settle::apply(state, Settle { group, items: vec![save] }, effects);

    let runs = JobRun::covering(stored.iter().map(|child| (topic, child.partition, child.seq)).collect());
    let parents = state.parents_mut(group);
    parents.last_starts.insert(parent, (item.first_delivery, step.number));
    parents.set_step(parent, step.name.clone(), runs.into());
    Ok(Outcome::PublishedBatch(stored))
}

/// Lets go of the children of the steps that a save has dropped.
pub(super) fn drop_steps(state: &mut State, parent: Parent, delivery: DeliveryId, details: &[String]) {
    let Some(parents) = state.parents_of(parent.group).filter(|parents| !parents.is_empty()) else { return };
    let last_start = parents.last_starts.get(&parent).copied();

    for detail in details {
        // The network can delay a copy of the save until a later start has used one of the names again.
        if let Some(SaveEvent::Drop { number, prefix }) = SaveEvent::decode(detail)
            && last_start.is_none_or(|start| start <= (delivery, number))
        {
            state.parents_mut(parent.group).drop_steps(parent, prefix);
        }
    }
}

/// The delay of a wait. One that does not fit into the table gets no wake, so its job must check by itself.
pub(super) fn delay_of_wait(state: &State, group: GroupId, delay_ms: u64, jobs: &[JobRun]) -> u64 {
    if has_room(state, group, jobs) { delay_ms } else { delay_ms.min(CHECK_INTERVAL_MS) }
}

/// Records that a job which this delivery has just postponed waits for others.
pub(super) fn begin_wait(state: &mut State, parent: Parent, delivery: DeliveryId, jobs: &[JobRun]) {
    if has_room(state, parent.group, jobs) && !Mutant::WaitForgotten.is_on() {
        let parents = state.parents_mut(parent.group);
        parents.waiting.insert(parent, delivery);
        parents.set_step(parent, WAIT.to_owned(), jobs.into());
    }
}

pub(super) fn wake(state: &mut State, Wake { parent, delivery }: Wake, effects: &mut Vec<Effect>) -> Outcome {
    let wait = state.parents_of(parent.group).and_then(|parents| parents.wait_of(parent));
    if wait.is_none_or(|(began, _)| began != delivery) {
        return Outcome::Done;
    }

    let own = &state.groups[&parent.group].partitions[parent.partition.index()];
    if own.is_repositioning() {
        return Outcome::Refused(Refusal::RepositionInProgress);
    }

    end_delay(state, parent, delivery, effects);
    state.parents_mut(parent.group).waiting.remove(&parent);
    Outcome::Done
}

/// Makes a job due, if it still has the delay that this delivery gave it. One that has run since, as after its timeout, may be asleep by now.
pub(super) fn end_delay(state: &mut State, job: Parent, delivery: DeliveryId, effects: &mut Vec<Effect>) {
    let entry = state.groups[&job.group].partitions[job.partition.index()].lease_of(job.seq);
    if entry.is_some_and(|entry| entry.previous == delivery) {
        // The change is refused only if the job is running or has ended.
        _ = change_job::change_message(state, job, JobAction::Reschedule { delay_ms: 0 }, 0, effects);
    }
}

/// Cancels a job. If it has begun, it may have children, so the cancel stays open until `CloseCancel`.
pub(super) fn cancel_tree(
    state: &mut State,
    CancelTree { change, caller }: CancelTree,
    effects: &mut Vec<Effect>,
) -> Result<Outcome, Refusal> {
    let parent = state.topics.get(&change.topic).and_then(|topic| {
        let parent = Parent { group: *topic.groups.get(&change.group)?, partition: change.partition, seq: change.seq };
        let own = topic.may_have(parent).then(|| &state.groups[&parent.group].partitions[parent.partition.index()])?;
        own.has_begun(parent.seq).then_some(parent)
    });

    let outcome = change_job::apply(state, &change, effects)?;
    if let (Some(parent), Outcome::Job { code: JobCode::Done, .. }) = (parent, &outcome) {
        let terms = CancelTerms { stops_running: change.action == JobAction::CancelRunning, caller };
        state.parents_mut(parent.group).cancels.insert(parent, terms);
    }
    Ok(outcome)
}

/// Follows a job that has superseded another. Only one that may be a child needs a row.
pub(super) fn note_stand_in(state: &mut State, job: Parent) {
    let group = &state.groups[&job.group];
    // The search visits every topic, and a start ties the topic of its children to that of their parent.
    let has_family = state.ties.label(group.topic).is_some() || !state.topics[&group.topic].parents.is_empty();
    let may_be_child =
        has_family && state.first_kept_for_parents(group.topic, job.partition).is_some_and(|first| first <= job.seq);
    let status = || state.job(group.topic, &group.name, job.partition, job.seq, state.time);

    if may_be_child && status().is_ok_and(|status| !status.state.has_ended()) {
        state.parents_mut(job.group).stand_ins.insert(job, ());
    }
}

/// Whether a job runs in place of another, or will if that one's lease fails or their keys prove equal.
pub(super) fn stands_in(state: &State, job: Parent) -> bool {
    state.parents_of(job.group).is_some_and(|parents| parents.stand_ins.contains_key(&job))
        || state.groups[&job.group].partitions[job.partition.index()].may_replace_earlier(job.seq)
}

pub(super) fn close_cancel(state: &mut State, parent: Parent) -> Outcome {
    if state.has_open_cancel(parent) {
        state.parents_mut(parent.group).cancels.remove(&parent);
    }
    Outcome::Done
}

/// Forgets the parents among messages that an event of this kind has settled.
pub(super) fn end(state: &mut State, group: GroupId, partition: Partition, seqs: Range<Seq>, kind: LedgerKind) {
    let [start, end] = [seqs.start, seqs.end].map(|seq| Parent { group, partition, seq });
    let named = state.parents_mut(group).remove(start..end);

    // A dead parent can be retried for as long as its own history lasts, and then reads the results again.
    if matches!(kind, LedgerKind::Dead(_)) {
        for run in named {
            let end = run.first_seq.get().saturating_add(run.count.into());
            state.restart_history(run.topic, run.partition, run.first_seq..end.into());
        }
    }
}

/// Forgets the parents of a group that is being deleted.
pub(super) fn end_group(state: &mut State, group: GroupId) {
    if state.parents_of(group).is_some_and(|parents| !parents.is_empty()) {
        let start = Parent { group, partition: Partition::ZERO, seq: Seq::ZERO };
        let all = start..Parent { group, partition: Partition::MAX, seq: Seq::MAX };
        let parents = state.parents_mut(group);
        remove_range(&mut parents.cancels, all.clone());
        parents.remove(all);
    }
}

fn has_room(state: &State, group: GroupId, jobs: &[JobRun]) -> bool {
    state.parents_of(group).is_some_and(|parents| parents.has_room(jobs.len()))
}

const CHECK_INTERVAL_MS: u64 = 60_000;
