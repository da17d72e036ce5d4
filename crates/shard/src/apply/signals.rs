//! `SignalJob`, and the wait for a signal. The value goes to the ledger, so the state only makes sure that its job runs and looks there.

use mortarmq_delivery::Refused;
use mortarmq_types::{DeliveryId, mutant};

use super::record::record;
use super::{change_job, parents};
use crate::command::SignalJob;
use crate::effect::Effect;
use crate::ledger::LedgerKind;
use crate::outcome::{Outcome, Refusal};
use crate::parents::{Parent, SignalRace};
use crate::state::State;

/// Only the ledger knows whether a settled job is dead, and so may yet use the signal. Its reader ignores one that came after the end.
pub(super) fn apply(state: &mut State, signal: &SignalJob, effects: &mut Vec<Effect>) -> Result<Outcome, Refusal> {
    let SignalJob { topic, ref group, partition, seq, ref detail } = *signal;
    state.job(topic, group, partition, seq, state.time)?;
    let job = Parent { group: change_job::group_or_queue(state, topic, group)?, partition, seq };

    match begin(state, job) {
        Ok(()) | Err(Refused::Settled) => {}
        Err(Refused::Full) => return Err(change_job::deferrals_full(state, partition)),
        Err(Refused::Repositioning) => return Err(Refusal::RepositionInProgress),
        Err(refused @ (Refused::Leased | Refused::Unsettled | Refused::Unknown)) => {
            unreachable!("any job can begin unless it has ended, but got {refused:?}")
        }
    }

    let detail = String::from_utf8_lossy(detail);
    let happened = change_job::without_delivery(LedgerKind::Signaled, seq, &detail);
    record(state, job.group, partition, [happened].into_iter(), effects);
    notify(state, job, effects);
    effects.push(Effect::GroupProgressed(job.group));
    Ok(Outcome::Done)
}

/// Whether a signal has come during a delivery, whose wait must then end at once.
pub(super) fn has_arrived(state: &State, job: Parent, delivery: DeliveryId) -> bool {
    mutant!(SignalMissed, return false);
    state.parents_of(job.group).is_some_and(|it| it.signals.get(&job) == Some(&SignalRace::Arrived(delivery)))
}

/// Records that a job which this delivery has just postponed waits for a signal.
pub(super) fn begin_wait(state: &mut State, job: Parent, delivery: DeliveryId) {
    state.parents_mut(job.group).signals.insert(job, SignalRace::Awaited(delivery));
}

fn begin(state: &mut State, Parent { group: id, partition, seq }: Parent) -> Result<(), Refused> {
    let limit = change_job::delay(state, 0);
    let now = state.group_now(id);
    let number = partition.index();
    let rules = state.rules(&state.groups[&id], number);
    let index = state.topics[&state.groups[&id].topic].partitions[number].facts();

    let own = state.groups.get_mut(&id).expect("looked up by the caller").partitions.make(number);
    own.begin_job(seq, limit, &rules, &index, now)?;
    state.retime(id, partition);
    Ok(())
}

/// Wakes a job that waits for a signal, or tells its lease that it must not begin to.
fn notify(state: &mut State, job: Parent, effects: &mut Vec<Effect>) {
    let entry = state.groups[&job.group].partitions[job.partition.index()].lease_of(job.seq);
    let signals = &mut state.parents_mut(job.group).signals;

    if let Some(lease) = entry.and_then(|entry| entry.lease()) {
        signals.insert(job, SignalRace::Arrived(lease.delivery_id));
    } else if let Some(SignalRace::Awaited(delivery)) = signals.remove(&job) {
        parents::end_delay(state, job, delivery, effects);
    }
}
