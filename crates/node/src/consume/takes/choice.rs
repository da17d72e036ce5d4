//! Receives among several topics. Such a receive leases from one group, so that its worker never gets more than it has asked for.
//!
//! Before a batch closes, the receive tries the groups that may have messages: first those of which its worker holds the fewest,
//! and among equals the one whose last turn is oldest. If none gives it a command, it waits in the queues of all, and the first
//! with a message wins. After a command that leases nothing, it chooses again, and puts that group last: one that gets
//! delayed messages with every batch would otherwise always be tried first.
//!
//! # Invariants
//! 1. A receive has at most one command in flight that can lease new messages.
//! 2. It tries a group again only if that was woken since its last try, so an estimate that is too high cannot fill the log.

use std::collections::VecDeque;

use mortarmq_calls::refusal::failure;
use mortarmq_calls::{Candidate, Delivery, Failure, JobDetails, Needs, Receive, Received};
use mortarmq_delivery::Order;
use mortarmq_shard::dead_letter::ON_DEAD_GROUP;
use mortarmq_shard::{Command, Group, LeaseStyle, Outcome, Refusal, Rule, Setting, State};
use mortarmq_types::{GroupId, Mutant, Partition, TopicIncarnation};

use super::waits::{QueueKey, Wait};
use super::{creation, must_log_poll, take};
use crate::api::config::Now;
use crate::api::views::dead_letters::dead_job;
use crate::base::Base;
use crate::consume::Consumers;
use crate::consume::scheduler::supply::has_supply;
use crate::engine::Engine;
use crate::write::waiter::WaiterKind;

/// Under these settings, messages that wait in a worker would start in a burst, keep leases from idle workers, or miss a successor.
const START_LIMITS: [Setting; 5] =
    [Setting::RateLimit, Setting::MaxLeases, Setting::MaxLeasesPerKey, Setting::KeyIntervalMs, Setting::KeepLatest];

/// A kill of a worker costs each message that waits there an attempt. With fewer than these, a few kills could use them up.
const AHEAD_ATTEMPTS_MIN: u32 = 10;

/// The topics of a receive.
#[derive(Debug, Default)]
pub(super) struct Choice {
    options: Vec<Alternative>,
    /// The topic of each command in flight that prepares the receive, in order.
    preparing: VecDeque<Candidate>,
    skipped: Vec<(TopicIncarnation, Failure)>,
}

/// A group that a receive can lease from.
#[derive(Clone, Copy, Debug)]
struct Alternative {
    candidate: Candidate,
    group: GroupId,
    /// The number of times that the group had been woken when the receive last tried it.
    tried_at: Option<u64>,
    /// The number of its tries so far, none of which has leased a message.
    tries: u32,
}

impl Alternative {
    const fn new(candidate: Candidate, group: GroupId) -> Self {
        Self { candidate, group, tried_at: None, tries: 0 }
    }
}

impl Choice {
    pub(super) fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.options.iter().map(|option| option.group)
    }

    pub(super) fn remove(&mut self, group: GroupId) {
        self.options.retain(|option| option.group != group);
    }

    fn candidate_of(&self, group: GroupId) -> Option<Candidate> {
        self.options.iter().find(|option| option.group == group).map(|option| option.candidate)
    }

    fn skip(&mut self, topic: TopicIncarnation, refusal: &Refusal) {
        self.options.retain(|option| option.candidate.topic != topic);
        self.skipped.push((topic, failure(refusal)));
    }

    /// Adds a topic's group, or else the reason why it is skipped. Returns a command that must precede the choice, if any.
    fn add(
        &mut self,
        base: &Base,
        receive: &Receive,
        candidate: Candidate,
        must_log: impl Fn(GroupId) -> bool,
    ) -> Option<Command> {
        let (state, id) = (base.state(), candidate.topic);
        let is_here = !state.is_sharded() || !base.is_misplaced(&Needs::id(id), &[]);
        let Some(topic) = state.topics.get(&id).filter(|_| is_here) else {
            self.skipped.push((id, failure(&Refusal::UnknownTopic)));
            return None;
        };
        let is_on_dead = topic.holds_dead_letters() && !receive.is_one_group;
        let Some(&group) = topic.groups.get(if is_on_dead { ON_DEAD_GROUP } else { &receive.group.name }) else {
            // Only a declaration creates that group of a dead-letter topic, so that one also deletes it.
            return (!is_on_dead).then(|| creation(state, id, topic, receive));
        };
        if let Err(refusal) = state.check_take(group) {
            self.skipped.push((id, failure(&refusal)));
            return None;
        }

        self.options.push(Alternative::new(candidate, group));
        must_log(group).then(|| take(receive, group, 0, None))
    }
}

impl Wait {
    /// The most messages of its next command. A worker that chooses among topics starts all of them at once, so it must not get two
    /// of one key.
    pub(super) fn max_messages(&self, state: &State) -> u32 {
        let slots = self.receive.max_messages;
        let Some((choice, group)) = self.choice.as_ref().zip(state.groups.get(&self.queue.0)) else { return slots };
        if self.receive.style != LeaseStyle::Heads && group.settings.rules().order != Order::None {
            return slots.min(1);
        }

        let ahead = choice.candidate_of(self.queue.0).map_or(0, |candidate| candidate.ahead);
        // A receive without slots has been abandoned, and only collects its leases.
        if slots > 0 && ahead > 0 && may_lease_ahead(state, group) { slots.saturating_add(ahead) } else { slots }
    }

    /// Completes the reply to a receive among several topics.
    pub(super) fn describe_choice(self, state: &State, received: &mut Received) {
        let Some(choice) = self.choice else { return };
        received.skipped = choice.skipped;

        let Some((first, group)) = received.messages.first().zip(state.groups.get(&self.queue.0)) else { return };
        received.group.name.clone_from(&group.name);
        received.is_isolated = group.partitions[first.partition.index()].holds_alone(self.receive.holder);

        let topic = &state.topics[&group.topic];
        received.limit = start_limit(state, group).map(|setting| setting.key().to_owned());

        let rules = group.settings.rules();
        let is_dead_letter = topic.holds_dead_letters();
        let details = |delivery: &Delivery| JobDetails {
            retry_delay_ms: rules.retry_delay_ms(delivery.attempt, delivery.seq, delivery.delivery_id),
            dead_job: is_dead_letter.then(|| dead_job(state, group.topic, &delivery.record).into()),
        };
        received.details = received.messages.iter().map(details).collect();
    }
}

/// A setting that the group's messages would defeat if they waited in a worker.
fn start_limit(state: &State, group: &Group) -> Option<Setting> {
    let limit = START_LIMITS.into_iter().find(|setting| group.settings.get(*setting) != 0);
    limit.or(state.topics[&group.topic].has_priorities().then_some(Setting::MaxPriority))
}

fn may_lease_ahead(state: &State, group: &Group) -> bool {
    let rules = group.settings.rules();
    let has_few_attempts = (1..AHEAD_ATTEMPTS_MIN).contains(&rules.max_attempts);
    rules.order == Order::None && !has_few_attempts && start_limit(state, group).is_none()
}

impl Consumers {
    /// Parks a receive among several topics. A retry first sends a command to each group, to collect the leases of earlier attempts.
    pub(super) fn admit_choice(
        &mut self,
        engine: &mut Engine,
        now: Now,
        slot: u64,
        mut receive: Receive,
        is_retry: bool,
    ) {
        // An earlier attempt that still waits could lease from another group than this one does.
        for earlier in self.takes().of_holder(receive.holder).collect::<Vec<_>>() {
            self.abandon_take(engine, earlier);
        }

        if engine.base.state().has(Rule::WorkersTakeHeads) {
            receive.style = LeaseStyle::Heads;
        }
        let collects = is_retry && !Mutant::ChoiceForgetsLeases.is_on();
        let mut choice = Choice::default();
        for candidate in std::mem::take(&mut receive.among) {
            let must_log = |group| collects || must_log_poll(&engine.base, now, group, receive.wait_ms);
            if let Some(command) = choice.add(&engine.base, &receive, candidate, must_log) {
                choice.preparing.push_back(candidate);
                engine.writes.add_command(&command, WaiterKind::Take { slot });
            }
        }

        let is_prepared = choice.preparing.is_empty();
        self.add_wait(now, slot, receive, (GroupId::default(), Partition::ANY));
        self.takes_mut().waits.entry(slot).and_modify(|wait| wait.choice = Some(choice));
        if is_prepared {
            self.takes_mut().requeue(slot);
        }
    }

    /// Handles an applied command that has leased nothing.
    pub(super) fn choice_applied(&mut self, engine: &mut Engine, slot: u64, outcome: &Outcome) {
        let Some(Wait { receive, queue, choice: Some(choice), .. }) = self.takes_mut().waits.get_mut(&slot) else {
            return;
        };
        let candidate = choice.preparing.pop_front().or_else(|| choice.candidate_of(queue.0));

        match (outcome, candidate) {
            (Outcome::Refused(refusal), Some(candidate)) => choice.skip(candidate.topic, refusal),
            (Outcome::GroupDeclared { group, .. }, Some(candidate)) => {
                choice.options.push(Alternative::new(candidate, *group));
                choice.preparing.push_back(candidate);
                engine.writes.add_command(&take(receive, *group, 0, None), WaiterKind::Take { slot });
            }
            _ => {}
        }

        match (choice.preparing.is_empty(), receive.max_messages) {
            (false, _) => {}
            (true, 0) => self.finish_empty(engine, slot),
            (true, _) => self.takes_mut().requeue(slot),
        }
    }

    /// Gives each receive that is choosing a command, or else parks it in all of its groups. Returns the number of commands.
    pub(in crate::consume) fn add_choices(&mut self, engine: &mut Engine) -> usize {
        let mut added = 0;
        while !engine.writes.batch().is_full()
            && let Some(&slot) = self.takes().choosing.first()
        {
            added += self.choose(engine, slot);
        }
        added
    }

    fn choose(&mut self, engine: &mut Engine, slot: u64) -> usize {
        let mut added = 0;
        for group in self.preferences(slot) {
            let Some(topic) = engine.base.state().groups.get(&group).map(|group| group.topic) else {
                self.takes_mut().leave(slot, group);
                continue;
            };
            if engine.writes.batch().published_to(topic) == 0 && !has_supply(engine, group) {
                continue;
            }

            self.takes_mut().visit(slot, (group, Partition::ANY));
            added += self.add_round(engine, group);
            if self.takes().waits[&slot].proposed.is_some() {
                return added;
            }
            self.takes_mut().unqueue(slot);
        }

        self.takes_mut().choosing.remove(&slot);
        self.takes_mut().park(slot);
        added
    }

    /// The groups that a receive may try, in order.
    fn preferences(&self, slot: u64) -> Vec<GroupId> {
        let options = self.takes().waits[&slot].choice.iter().flat_map(|choice| &choice.options);
        let ranked = options.filter_map(|option| {
            let rotation = self.rotations.get(&option.group).copied().unwrap_or_default();
            let rank = (option.tries, option.candidate.running, rotation.chosen_at, option.group);
            (option.tried_at != Some(rotation.wakes)).then_some(rank)
        });

        let mut ranked: Vec<_> = ranked.collect();
        ranked.sort_unstable();
        ranked.into_iter().map(|(.., group)| group).collect()
    }

    /// Records that a receive is about to get a command for this queue.
    pub(super) fn note_try(&mut self, slot: u64, queue: QueueKey) {
        let wakes = self.rotations.entry(queue.0).or_default().wakes;
        let wait = self.takes_mut().waits.get_mut(&slot).expect("the caller found the receive");
        wait.queue = queue;

        let mut options = wait.choice.iter_mut().flat_map(|choice| &mut choice.options);
        if let Some(option) = options.find(|option| option.group == queue.0) {
            option.tried_at = Some(wakes);
            option.tries += 1;
        }
    }

    /// Moves a group behind all others, because a receive has chosen it and got messages.
    pub(super) fn note_turn(&mut self, base: &Base, wait: &Wait) {
        if wait.choice.is_some() && base.state().groups.contains_key(&wait.queue.0) {
            self.choices += 1;
            self.rotations.entry(wait.queue.0).or_default().chosen_at = self.choices;
        }
    }
}
