//! A client with three queues of its own. It fails messages in the first, whose dead letters go to the second, and starts move
//! tasks that take them back or on to the third.
//!
//! A move stores a message again as a new one. A history cannot express that, so these queues are left out of it and
//! `move_tasks/checks.rs` checks them.

mod checks;

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_node::{
    AdminOperation, Call, CallResponse, CatalogChange, Failure, Receive, Received, Settings, Settlement,
};
use mortarmq_shard::record::{NewRecord, Record};
use mortarmq_shard::{
    EndMoveTask, IdempotencyKey, LeaseStyle, MoveTask, MoveTaskStatus, Profile, PublishExtras, PublishRun,
    PublishRunBuilder, Published, RecordSizes, Setting, SettleKind, StartMoveTask,
};
use mortarmq_types::{Partition, ProducerId, ProducerSeq, Seq, TopicIncarnation};
use mortarmq_util::Rng;

use super::operator::changes::settings;
use super::value::{body_of, hash_of, read_value, value_of};
use crate::world::{Caller, Event, Retry, Window, World};

/// The client's state.
pub(crate) struct MoveTaskClient {
    rng: Rng,
    /// Each queue's incarnation, once it exists.
    topics: [Option<TopicIncarnation>; 3],
    /// Whether a receive is in flight, per queue.
    is_receiving: [bool; 3],
    last_message: u64,
    /// The unconfirmed messages that are not in flight.
    unsent: BTreeSet<u64>,
    /// Where each confirmed message was first stored.
    confirmed: BTreeMap<u64, (Partition, Seq)>,
    /// The queue and position at which each message's ack was confirmed.
    acked: BTreeMap<u64, (usize, Partition, Seq)>,
}

/// A call of this client.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MoveTaskCall {
    Publish { message: u64, call_us: u64 },
    Receive { queue: usize },
    Ack { message: u64, place: (usize, Partition, Seq) },
}

impl MoveTaskClient {
    pub(crate) fn new(rng: Rng) -> Self {
        let (unsent, confirmed, acked) = Default::default();
        Self { rng, topics: [None; 3], is_receiving: [false; 3], last_message: 0, unsent, confirmed, acked }
    }
}

impl World {
    /// Makes the client's next calls. Whatever fails is tried again by a later step.
    pub(crate) fn move_task_client_acts(&mut self) {
        let pause_us = if self.is_healing { 20_000 } else { self.settings.work_ms * 1000 / STEPS };
        let at_us = self.now_us + self.move_tasks.rng.between(pause_us / 2, pause_us * 3 / 2);
        self.at(at_us, Event::MoveTaskClient);
        if self.calls.are_paused {
            return;
        }
        (0..QUEUES.len()).for_each(|queue| self.find_queue(queue));
        let Some(source) = self.move_tasks.topics[SOURCE] else { return };
        if !self.is_healing && self.move_tasks.unsent.len() < 20 && self.move_tasks.rng.coin() {
            self.move_tasks.last_message += 1;
            self.move_tasks.unsent.insert(self.move_tasks.last_message);
        }
        let mut messages = std::mem::take(&mut self.move_tasks.unsent);
        if !self.is_healing && self.move_tasks.rng.one_in(20) {
            // It is recent, so its key is still known.
            messages.extend(self.move_tasks.confirmed.last_key_value().map(|(message, _)| *message));
        }
        for message in messages {
            let caller = Caller::MoveTaskClient(MoveTaskCall::Publish { message, call_us: self.now_us });
            self.call(caller, Call::Publish(job_publish(source, message)));
        }
        // At the end, a task must finish by itself, and not because its messages are consumed.
        let reads_dead = if self.is_healing { self.running_move().is_none() } else { self.move_tasks.rng.one_in(30) };
        for (queue, is_read) in [(SOURCE, true), (DEAD, reads_dead), (DESTINATION, self.move_tasks.rng.one_in(4))] {
            self.receive_jobs(queue, is_read);
        }
        if !self.is_healing {
            self.operate_queues(source);
        }
    }

    /// Learns a queue's incarnation, or creates it. The second and third are missing for a while.
    fn find_queue(&mut self, queue: usize) {
        if self.move_tasks.topics[queue].is_some() {
            return;
        }
        self.move_tasks.topics[queue] =
            self.newest_state().and_then(|state| Some(state.topic_by_name(QUEUES[queue])?.0));
        let rng = &mut self.move_tasks.rng;
        if self.move_tasks.topics[queue].is_some() || !rng.one_in(if self.is_healing { 2 } else { [2, 40, 100][queue] })
        {
            return;
        }
        let max_attempts = if queue == SOURCE { MAX_ATTEMPTS } else { 0 };
        let dead_letter_topic = (queue == SOURCE).then(|| QUEUES[DEAD].to_owned());
        let change = CatalogChange::CreateTopic {
            name: QUEUES[queue].to_owned(),
            settings: settings([(Setting::Partitions, rng.between(1, 3))]),
            queue: settings([(Setting::MaxAttempts, max_attempts.into()), (Setting::Order, rng.below(2))]),
            omits_queue: false,
            owner: None,
            schema: None,
            link: None,
            profile: Some(Box::new(Profile { dead_letter_topic, has_strict_keys: true, ..Profile::default() })),
            is_routed: false,
        };
        self.change_catalog(change);
    }

    pub(super) fn change_catalog(&mut self, change: CatalogChange) {
        self.call(Caller::Nobody, Call::Admin(AdminOperation::Catalog(change)));
    }

    fn receive_jobs(&mut self, queue: usize, is_read: bool) {
        let Some(topic) = self.move_tasks.topics[queue].filter(|_| is_read && !self.move_tasks.is_receiving[queue])
        else {
            return;
        };
        self.move_tasks.is_receiving[queue] = true;
        let receive = Receive {
            max_messages: if queue == DEAD && !self.is_healing { 2 } else { 10 },
            lease_ms: Some(if self.is_healing { 5_000 } else { *self.move_tasks.rng.pick(&[0, 100, 500]) }),
            style: LeaseStyle::Visibility,
            ..self.plain_receive(topic)
        };
        self.call(Caller::MoveTaskClient(MoveTaskCall::Receive { queue }), Call::Receive(receive));
    }

    /// Sometimes starts or cancels a task, or changes the name of the dead-letter topic to or from one that does not exist.
    fn operate_queues(&mut self, source: TopicIncarnation) {
        let running = self.running_move().map(|task| task.id);
        let listing = self.newest_state().and_then(|state| state.catalog.topic(QUEUES[SOURCE]));
        let (Some(topic), Some(profile)) =
            (self.move_tasks.topics[DEAD], listing.map(|found| (*found.profile).clone()))
        else {
            return;
        };
        let is_named = profile.dead_letter_topic.as_deref() == Some(QUEUES[DEAD]);
        let rng = &mut self.move_tasks.rng;
        let change = if rng.one_in(if is_named { 300 } else { 30 }) {
            let dead_letter_topic = Some(if is_named { "missing" } else { QUEUES[DEAD] }.to_owned());
            let profile = Some(Box::new(Profile { dead_letter_topic, ..profile }));
            CatalogChange::ChangeTopic {
                topic: source,
                settings: Settings::new(),
                queue: Settings::new(),
                schema: None,
                profile,
            }
        } else if let Some(task) = running.filter(|_| rng.one_in(200)) {
            CatalogChange::EndMoveTask(EndMoveTask { topic, task, status: MoveTaskStatus::Canceled })
        } else if rng.one_in(40) {
            let destination = rng.coin().then(|| QUEUES[DESTINATION].to_owned());
            CatalogChange::StartMoveTask(StartMoveTask {
                topic,
                destination,
                rate: *rng.pick(&[None, None, Some(5), Some(50)]),
            })
        } else {
            return;
        };
        self.change_catalog(change);
    }

    fn running_move(&self) -> Option<&MoveTask> {
        self.newest_state()?.move_tasks.running_of(self.move_tasks.topics[DEAD]?)
    }

    /// Handles the reply to a call of this client.
    pub(crate) fn move_task_client_replied(&mut self, call: MoveTaskCall, result: Result<CallResponse, Failure>) {
        if let MoveTaskCall::Receive { queue } = call {
            self.move_tasks.is_receiving[queue] = false;
        }
        match (call, result) {
            (MoveTaskCall::Publish { message, .. }, Err(_)) => {
                self.move_tasks.unsent.extend((!self.move_tasks.confirmed.contains_key(&message)).then_some(message));
            }
            (_, Err(_)) => {}
            (MoveTaskCall::Publish { message, call_us }, Ok(CallResponse::Published(all))) => {
                self.job_confirmed(message, all[0], call_us)
            }
            (MoveTaskCall::Receive { queue }, Ok(CallResponse::Received(received))) => {
                self.settle_jobs(queue, &received)
            }
            (MoveTaskCall::Ack { message, place }, Ok(CallResponse::Settled(results))) => {
                let is_acked = matches!(results[0], Settlement::Done | Settlement::Retried | Settlement::Duplicate);
                if is_acked && *self.move_tasks.acked.entry(message).or_insert(place) != place {
                    self.fail(format!("P4: job {message} was acked at two positions"));
                }
            }
            (call, Ok(other)) => self.fail(format!("unexpected response to {call:?}: {other:?}")),
        }
    }

    fn job_confirmed(&mut self, message: u64, published: Published, call_us: u64) {
        if let (Some(topic), false) = (self.move_tasks.topics[SOURCE], published.deduplicated) {
            self.retries.keep(Window::StrictKey, call_us, Retry::Publish(job_publish(topic, message), published));
        }

        let place = (published.partition, published.seq);
        self.tally.reach_times("strict key deduplicated", u64::from(published.deduplicated));
        if *self.move_tasks.confirmed.entry(message).or_insert(place) != place {
            self.fail(format!("P3: job {message} was stored twice under one strict key"));
        }
    }

    /// Acks each message, returns it to its queue, or lets its timeout expire. Most messages of the first queue fail.
    fn settle_jobs(&mut self, queue: usize, received: &Received) {
        for delivery in &received.messages {
            let Some(message) = job_of(&delivery.record) else {
                return self.fail(format!("P11: a job has the wrong key or value: {delivery:?}"));
            };
            let is_over_limit = queue == SOURCE && delivery.attempt.get() > MAX_ATTEMPTS;
            self.tally.reach_times("message kept for a missing dead-letter topic", u64::from(is_over_limit));
            let (caller, kind) = if self.is_healing || self.move_tasks.rng.one_in(if queue == SOURCE { 5 } else { 2 }) {
                let place = (queue, delivery.partition, delivery.seq);
                (Caller::MoveTaskClient(MoveTaskCall::Ack { message, place }), SettleKind::AckHidden)
            } else if self.move_tasks.rng.one_in(5) {
                continue;
            } else {
                (Caller::Nobody, SettleKind::Hide { for_ms: 0 })
            };
            let items = vec![(received.group.receipt(delivery), kind)];
            self.call(caller, Call::Settle { group: received.group.clone(), items, renewer: None });
        }
    }

    /// Describes the client's unfinished work.
    pub(crate) fn open_moves(&self) -> impl Iterator<Item = String> {
        let unconfirmed = self.move_tasks.last_message - self.move_tasks.confirmed.len() as u64;
        let task = self.running_move().map(|task| format!("a move task is still running: {task:?}"));
        task.into_iter().chain((unconfirmed > 0).then(|| format!("{unconfirmed} jobs are unconfirmed")))
    }

    /// Counts a rare state if a move task is running.
    pub(crate) fn reach_with_move(&mut self, what: &'static str) {
        self.tally.reach_times(what, u64::from(self.running_move().is_some()));
    }
}

fn job_publish(topic: TopicIncarnation, message: u64) -> PublishRun {
    let (key, value) = (key_of(message), value_of(message));
    let body = body_of(key.as_bytes(), &value);
    let (producer_id, producer_seq) = (ProducerId::ZERO, ProducerSeq::ZERO);
    let record = NewRecord { producer_id, producer_seq, key: key.as_bytes(), has_headers: false, body: &body };
    let [payload_bytes, value_bytes] =
        [key.len() + value.len(), value.len()].map(|size| u32::try_from(size).expect("small"));
    let idempotency_key = Some(IdempotencyKey::of(&message.to_le_bytes()));
    let extras = PublishExtras { idempotency_key, ..PublishExtras::default() };
    let mut run = PublishRunBuilder::default();
    run.add_asked(topic, Partition::ANY, RecordSizes { payload_bytes, value_bytes }, &record, extras);
    run.take().expect("one message")
}

/// The key of a message; empty for none.
fn key_of(message: u64) -> String {
    if message.is_multiple_of(4) { String::new() } else { format!("job-{}", message % 23) }
}

/// The message in a record, if its key and value are intact.
fn job_of(record: &Record) -> Option<u64> {
    let found = read_value(record)?;
    let message = found.message.parse().ok()?;
    let is_intact = found.hash == hash_of(&value_of(message)) && found.key.unwrap_or_default() == key_of(message);
    is_intact.then_some(message)
}

/// The names of the queues.
const QUEUES: [&str; 3] = ["jobs", "jobs-failed", "jobs-moved"];
const SOURCE: usize = 0;
const DEAD: usize = 1;
const DESTINATION: usize = 2;
/// The attempt limit of the first queue.
const MAX_ATTEMPTS: u32 = 2;
/// The approximate number of steps in the workload.
const STEPS: u64 = 500;
