//! Saves a value with each extend, and another under each lease that a redelivery has ended. Then it reads the job's values through
//! any node: every confirmed save is among them, and no stale one.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_node::{Call, CallResponse, Delivery, GroupName, Query, QueryResponse, Receipt, Settlement, SingleSettle};
use mortarmq_shard::SettleKind;
use mortarmq_shard::ledger::SavedValue;
use mortarmq_types::{DeliveryId, TopicIncarnation};

use super::results::Job;
use crate::world::{Caller, Replied, World};

/// The saves of a run. The name of a value is the id of its delivery.
#[derive(Default)]
pub(crate) struct Saves {
    jobs: BTreeMap<Job, Known>,
    /// The job of each check, and the saves that were confirmed before it began.
    checks: Vec<(Job, BTreeSet<String>)>,
}

#[derive(Debug, Default)]
struct Known {
    latest: Option<(DeliveryId, Receipt)>,
    sent: BTreeSet<String>,
    confirmed: BTreeSet<String>,
}

impl World {
    /// Turns an extend into a save.
    pub(super) fn add_save(&mut self, consumer: usize, topic: TopicIncarnation, settle: &mut SingleSettle) {
        let job = self.job_of(consumer, topic, settle.partition, settle.seq);
        let Some(job) = job.filter(|_| settle.kind == SettleKind::Extend && self.may_save()) else { return };

        let name = settle.delivery_id.to_string();
        settle.kind = save(&name);
        self.saves.jobs.entry(job).or_default().sent.insert(name);
    }

    pub(super) fn confirm_save(&mut self, consumer: usize, topic: TopicIncarnation, extend: &SingleSettle) {
        let job = self.job_of(consumer, topic, extend.partition, extend.seq);
        let Some(known) = job.and_then(|job| self.saves.jobs.get_mut(&job)) else { return };

        known.confirmed.extend(known.sent.get(&extend.delivery_id.to_string()).cloned());
    }

    /// Starts a check if a delivery follows another of its job.
    pub(super) fn consider_saves(&mut self, consumer: usize, delivery: &Delivery) {
        let job = self.job_of(consumer, delivery.topic, delivery.partition, delivery.seq);
        let Some(job) = job.filter(|_| self.may_save() && !self.is_healing) else { return };

        let group = GroupName { topic: job.incarnation, name: self.address_of(job).group.unwrap_or_default() };
        let known = self.saves.jobs.entry(job).or_default();
        let earlier = known.latest.replace((delivery.delivery_id, group.receipt(delivery)));

        if let Some((_, receipt)) = earlier.filter(|(id, _)| *id < delivery.delivery_id) {
            let check = self.begin_check(job);
            self.call(
                Caller::Save { check },
                Call::Settle { group, items: vec![(receipt, save("stale"))], renewer: None },
            );
        }
    }

    /// Checks the values of a job whose ack is confirmed, if it has saved any.
    pub(super) fn check_saves(&mut self, job: Job) {
        if self.saves.jobs.get(&job).is_some_and(|known| !known.confirmed.is_empty()) && !self.is_healing {
            let check = self.begin_check(job);
            self.read_values(check);
        }
    }

    /// Takes the reply to the stale save of a check, or to its read.
    pub(crate) fn save_replied(&mut self, check: usize, replied: &Replied) {
        let (job, confirmed) = self.saves.checks[check].clone();
        match &replied.reply.result {
            Ok(CallResponse::Settled(results)) if matches!(results[..], [Settlement::Done | Settlement::Retried]) => {
                self.fail(format!("P5: a save under an ended lease of {job:?} was confirmed"));
            }
            Ok(CallResponse::Settled(_)) if !self.is_healing => self.read_values(check),
            Ok(CallResponse::Query(response)) if !replied.reply.is_stale => {
                let QueryResponse::Saved(saved) = &**response else {
                    return self.fail(format!("unexpected response to the read of {job:?}: {response:?}"));
                };

                let names = BTreeSet::from_iter(saved.values.iter().map(|(name, _)| name.clone()));
                if !names.is_subset(&self.saves.jobs[&job].sent) {
                    return self.fail(format!("P5: {job:?} has a value that no live lease has saved: {names:?}"));
                }
                if saved.is_complete && !confirmed.is_empty() && !self.operator.may_move(job.topic, 0) {
                    self.tally.reach("saved value read");
                    if !confirmed.is_subset(&names) {
                        self.fail(format!("P1: {job:?} has the values {names:?}, but {confirmed:?} were confirmed"));
                    }
                }
            }
            Ok(_) | Err(_) => {}
        }
    }

    fn begin_check(&mut self, job: Job) -> usize {
        self.saves.checks.push((job, self.saves.jobs[&job].confirmed.clone()));
        self.saves.checks.len() - 1
    }

    fn read_values(&mut self, check: usize) {
        let job = self.address_of(self.saves.checks[check].0);
        self.call(Caller::Save { check }, Call::Query(Query::Saved { job, name: None, max_bytes: None, before: None }));
    }

    fn may_save(&self) -> bool {
        self.newest_state().is_some_and(|state| !state.is_outdated())
    }
}

fn save(name: &str) -> SettleKind {
    SettleKind::Save {
        values: vec![SavedValue { number: 0, name, json: "null" }.encode().expect("the name is valid")],
        is_advanced: false,
    }
}
