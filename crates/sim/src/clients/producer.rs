//! Simulated producers of three kinds: with a producer id and sequence numbers, with idempotency keys, and with neither. A
//! publish with an unknown outcome is retried where that is safe.

mod calls;
mod probes;
mod records;
mod responses;

use std::collections::{BTreeMap, VecDeque};

use mortarmq_history::Outcome;
use mortarmq_node::{ErrorCode, Reply, Request, Response};
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{IdempotencyKey, PublishExtras, PublishRun, PublishRunBuilder, Published, RecordSizes, Times};
use mortarmq_types::{CommitIndex, ConnectionId, Partition, ProducerId, ProducerSeq, TopicIncarnation};
use mortarmq_util::Rng;

use super::value::{body_with, value_of};
use crate::topics::TopicPlan;
use crate::world::{Client, Event, ToClient, World};

/// The mechanism that makes a retry safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    /// A producer id and sequence numbers.
    Numbered,
    /// An idempotency key per message.
    Keyed,
    /// None: retries are unsafe.
    Plain,
}

/// A producer.
pub(crate) struct Producer {
    pub(crate) number: usize,
    topic: usize,
    pub(crate) identity: Identity,
    /// Incremented when the producer restarts its stream, which gives it a new producer id.
    generation: u64,
    connection: Option<ConnectionId>,
    /// Its calls in flight, by id, if it uses calls instead of a connection.
    pub(crate) calls: Option<BTreeMap<u64, Expect>>,
    incarnation: Option<TopicIncarnation>,
    /// The topic incarnation that the sequence numbers belong to.
    confirmed_of: Option<TopicIncarnation>,
    expects: VecDeque<Expect>,
    /// Messages without a final outcome, in sequence order.
    open: VecDeque<Sent>,
    last_seq: u64,
    /// Recently confirmed messages: sequence number, message, key and position.
    confirmed: VecDeque<Confirmed>,
    /// The first message that is known to be stored under [`mortarmq_shard::Rule::RepeatsCompareContent`].
    compared_from: Option<u64>,
    retry_is_planned: bool,
    /// The partition that its requests name. Its messages have keys only if that is [`Partition::ANY`].
    pub(crate) requested: Partition,
    /// The commit index of the last response on a connection.
    last_commit: CommitIndex,
    rng: Rng,
}

/// A message in flight.
#[derive(Clone, Debug)]
struct Sent {
    message: u64,
    seq: u64,
    key: u64,
    times: Times,
    /// When it was first sent, and in which run of the node.
    call: Option<u64>,
    first_life: u64,
    is_asked: bool,
    /// Whether an attempt had no response or an unknown outcome.
    may_be_stored: bool,
}

#[derive(Clone, Debug)]
struct Confirmed {
    message: u64,
    seq: u64,
    key: u64,
    times: Times,
    published: Published,
}

#[derive(Debug)]
pub(crate) enum Expect {
    Declared,
    /// Messages of one command.
    Published(Vec<u64>),
    /// A previously confirmed message that was republished, and the call time.
    Repeated(u64, u64),
    /// A publish that must not be stored, and its right result.
    Probed(Result<Published, ErrorCode>),
}

impl Producer {
    pub(crate) fn new(number: usize, topic: usize, rng: Rng) -> Self {
        let identity = match number % 4 {
            2 => Identity::Keyed,
            3 => Identity::Plain,
            _ => Identity::Numbered,
        };
        Self {
            number,
            topic,
            identity,
            generation: 1,
            connection: None,
            calls: None,
            incarnation: None,
            confirmed_of: None,
            expects: VecDeque::new(),
            open: VecDeque::new(),
            last_seq: 0,
            confirmed: VecDeque::new(),
            compared_from: None,
            retry_is_planned: false,
            requested: Partition::ANY,
            last_commit: CommitIndex::ZERO,
            rng,
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.open.is_empty() && self.expects.is_empty() && self.calls_in_flight() == 0
    }

    pub(crate) fn open_count(&self) -> usize {
        self.open.len()
    }

    /// Whether the producer is waiting for a response.
    pub(crate) fn waits(&self) -> bool {
        !self.expects.is_empty()
    }

    pub(crate) fn connection(&self) -> Option<ConnectionId> {
        self.connection
    }

    fn id(&self) -> u64 {
        match self.identity {
            Identity::Numbered => 1000 * self.generation + self.number as u64 + 1,
            Identity::Keyed | Identity::Plain => 0,
        }
    }

    /// Builds a publish, with one command per message or a single batch.
    fn run(&self, topic: TopicIncarnation, sent: &[Sent], is_batch: bool, plan: &TopicPlan) -> PublishRun {
        let mut run = PublishRunBuilder::default();
        let parts: Vec<_> = sent
            .iter()
            .map(|sent| {
                let value = value_of(sent.message);
                let key = key_bytes(sent.key);
                let header = plan.uniqueness_header(sent.message).map(|name| (name.as_bytes(), plan.name.as_bytes()));
                let header_bytes = header.map_or(0, |(name, topic)| name.len() + topic.len());
                let body = body_with(&key, header, &value);
                (key, body, header_bytes, value.len(), sent)
            })
            .collect();
        let producer_id = ProducerId::new(self.id());
        let records: Vec<_> = parts
            .iter()
            .map(|(key, body, header_bytes, value_bytes, sent)| {
                let producer_seq = ProducerSeq::new(if self.id() == 0 { 0 } else { sent.seq });
                let record = NewRecord { producer_id, producer_seq, key, has_headers: *header_bytes > 0, body };
                let value_bytes = u32::try_from(*value_bytes).expect("small");
                let payload_bytes = value_bytes + u32::try_from(key.len() + header_bytes).expect("small");
                let idempotency_key = (self.identity == Identity::Keyed)
                    .then(|| IdempotencyKey::of(format!("m{}", sent.message).as_bytes()));
                let partition = self.partition_of(sent, plan);
                (
                    RecordSizes { payload_bytes, value_bytes },
                    record,
                    PublishExtras { times: sent.times, idempotency_key, partition, ..PublishExtras::default() },
                )
            })
            .collect();
        if is_batch {
            run.add_asked_batch(topic, self.requested, producer_id, records.into_iter());
        } else {
            for (sizes, record, asked) in records {
                run.add_asked(topic, self.requested, sizes, &record, asked);
            }
        }
        run.take().expect("at least one message")
    }
}

impl World {
    /// Publishes new messages, unless too many are unconfirmed.
    pub(crate) fn publish(&mut self, number: usize, count: u64, key: u64, times: Times, is_batch: bool) {
        let Some(producer) = self.producers.get_mut(number) else { return };
        if producer.open.len() > OPEN_MAX {
            return;
        }

        let key = if producer.requested == Partition::ANY { key } else { 0 };
        for _ in 0..count.clamp(1, 200) {
            self.last_message += 1;
            self.originals.keys.insert(self.last_message, key_bytes(key));
            producer.last_seq += 1;
            producer.open.push_back(Sent {
                message: self.last_message,
                seq: producer.last_seq,
                key,
                times,
                call: None,
                first_life: 0,
                is_asked: false,
                may_be_stored: false,
            });
        }
        self.send_open(number, is_batch);
    }

    /// Sends all open messages that are not in flight, unless a retry is pending.
    fn send_open(&mut self, number: usize, is_batch: bool) {
        if self.waits_for_groups(self.producers[number].topic) {
            return self.plan_retry(number);
        }
        let producer = &self.producers[number];
        if producer.retry_is_planned {
            return;
        }
        if producer.calls.is_some() {
            return self.call_open(number, is_batch);
        }
        let (Some(connection), Some(topic)) = (producer.connection, producer.incarnation) else { return };
        let all = self.take_unsent(number, usize::MAX);
        if all.is_empty() {
            return;
        }
        // Retried messages may be interleaved with ones in flight, and a batch needs consecutive sequence numbers.
        let is_batch = is_batch && all.array_windows().all(|[this, next]| this.seq + 1 == next.seq);
        let producer = &mut self.producers[number];
        let request = Request::Publish(producer.run(topic, &all, is_batch, self.topics.get(producer.topic)));
        if is_batch {
            producer.expects.push_back(Expect::Published(all.iter().map(|sent| sent.message).collect()));
        } else {
            producer.expects.extend(all.iter().map(|sent| Expect::Published(vec![sent.message])));
        }
        self.send(connection, vec![request]);
    }

    /// Marks at most `most` open messages as in flight, and returns them.
    fn take_unsent(&mut self, number: usize, most: usize) -> Vec<Sent> {
        let (now_ns, life) = (self.now_ns(), self.era());
        let mut all = Vec::new();
        for sent in self.producers[number].open.iter_mut().filter(|sent| !sent.is_asked).take(most) {
            sent.is_asked = true;
            sent.call = Some(now_ns);
            if sent.first_life == 0 {
                sent.first_life = life + 1;
                if sent.times.delay_ms > 0 {
                    self.not_before.insert(sent.message, self.now_us + sent.times.delay_ms * 1000);
                }
            }
            all.push(sent.clone());
        }
        self.tally.operations += all.len() as u64;
        all
    }

    /// Republishes a confirmed message. The response must match the original (P3).
    pub(crate) fn repeat(&mut self, number: usize) {
        let now_ns = self.now_ns();
        let Some(producer) = self.producers.get_mut(number) else { return };
        let Some(topic) = producer.incarnation else { return };
        if self.settings.probes > 0 && !producer.rng.one_in(3) {
            return self.probe_publish(number, topic);
        }
        if producer.identity != Identity::Numbered || producer.confirmed.is_empty() {
            return;
        }
        let place = usize::try_from(producer.rng.below(producer.confirmed.len() as u64)).expect("few");
        let Confirmed { message, seq, key, times, .. } = producer.confirmed[place].clone();
        let sent =
            Sent { message, seq, key, times, call: Some(now_ns), first_life: 0, is_asked: true, may_be_stored: true };
        self.tally.operations += 1;
        let Some(connection) = producer.connection else {
            return self.call_publish(number, topic, &[sent], Expect::Repeated(message, now_ns));
        };
        let request = Request::Publish(producer.run(topic, &[sent], false, self.topics.get(producer.topic)));
        producer.expects.push_back(Expect::Repeated(message, now_ns));
        self.send(connection, vec![request]);
    }

    pub(crate) fn connect_producer(&mut self, number: usize) {
        if self.producers[number].connection.is_some() || self.producers[number].calls.is_some() {
            return;
        }
        let client = Client::Producer(number);
        let Some(connection) = self.open_link(client) else {
            let at_us = self.now_us + self.net.delay(10_000, 60_000);
            return self.at(at_us, Event::Connect { client });
        };
        let producer = &mut self.producers[number];
        producer.connection = Some(connection);
        self.declare_for_producer(number);
    }

    fn declare_for_producer(&mut self, number: usize) {
        let producer = &mut self.producers[number];
        let Some(connection) = producer.connection else { return };
        if self.is_scripted {
            // Without a lookup, its publishes also reach nodes that have no leader.
            producer.incarnation = self.topics.get(producer.topic).current;
            producer.confirmed_of = producer.incarnation;
            return self.send_open(number, false);
        }

        producer.incarnation = None;
        producer.expects.push_back(Expect::Declared);
        let request = self.topics.declare(producer.topic);
        self.send(connection, vec![request]);
    }

    pub(crate) fn producer_lost(&mut self, number: usize) {
        let producer = &mut self.producers[number];
        producer.connection = None;
        producer.incarnation = None;
        producer.retry_is_planned = false;
        let mut repeated = Vec::new();
        for expect in std::mem::take(&mut producer.expects) {
            if let Expect::Repeated(message, call) = expect {
                repeated.push((message, call));
            }
        }
        let mut unanswered = Vec::new();
        for sent in producer.open.iter_mut().filter(|sent| sent.is_asked) {
            sent.is_asked = false;
            sent.may_be_stored = true;
            unanswered.push(sent.clone());
            // A retry is a new call, and its response may reflect this attempt.
            sent.call = None;
        }
        for (message, call) in repeated {
            self.record_repeated(number, message, call, None);
        }
        for sent in unanswered {
            self.tally.reach("publish unanswered");
            self.record_publish(number, &sent, None, Outcome::Unknown);
        }
        if self.producers[number].identity == Identity::Plain {
            // This producer cannot retry safely.
            self.producers[number].open.retain(|sent| !sent.may_be_stored);
        }
    }

    pub(crate) fn producer_receives(&mut self, number: usize, message: ToClient) {
        let ToClient::Replies(replies) = message else { return self.fail("a producer received a delivery".to_owned()) };
        for reply in replies {
            let Some(expect) = self.producers[number].expects.pop_front() else {
                return self.fail(format!("producer {number} received an unsolicited response: {reply:?}"));
            };
            self.check_publish_order(number, &reply);
            match expect {
                Expect::Probed(expected) => self.publish_probed(expected, &reply),
                Expect::Declared => self.producer_declared(number, reply),
                Expect::Published(messages) => self.producer_published(number, &messages, reply),
                Expect::Repeated(message, call) => self.producer_repeated(number, message, call, reply),
            }
        }
        let producer = &self.producers[number];
        let has_work = producer.incarnation.is_none() || producer.open.iter().any(|sent| !sent.is_asked);
        if producer.expects.is_empty() && has_work {
            self.plan_retry(number);
        }
    }

    fn plan_retry(&mut self, number: usize) {
        let producer = &mut self.producers[number];
        if !std::mem::replace(&mut producer.retry_is_planned, true) {
            let at_us = self.now_us + producer.rng.delay(5_000, 60_000);
            self.at(at_us, Event::Act { client: Client::Producer(number), token: RETRY });
        }
    }

    pub(crate) fn producer_acts(&mut self, number: usize, _: u64) {
        if !std::mem::replace(&mut self.producers[number].retry_is_planned, false) {
            return;
        }
        match self.producers[number].incarnation {
            _ if self.producers[number].calls.is_some() => self.send_open(number, true),
            Some(_) => self.send_open(number, false),
            None if self.producers[number].expects.is_empty() => self.declare_for_producer(number),
            None => {}
        }
    }

    fn producer_declared(&mut self, number: usize, reply: Reply) {
        let topic = self.producers[number].topic;
        match reply.result {
            Ok(Response::Declared { topic: incarnation, .. }) => {
                if self.topics.learn(topic, incarnation) {
                    self.topic_is_new(incarnation);
                }
                let current = self.topics.get(topic).current;
                let producer = &mut self.producers[number];
                producer.incarnation = Some(incarnation);
                if current != Some(incarnation) {
                    // It was deleted meanwhile.
                    producer.incarnation = None;
                    return self.plan_retry(number);
                }
                self.begin_anew_if_other(number, incarnation);
                // As one batch, the retries and the new messages overlap the window.
                self.send_open(number, self.settings.probes > 0);
            }
            Ok(other) => self.fail(format!("unexpected response to a declare: {other:?}")),
            Err(failure) => {
                self.trace.note(self.now_us, "declare refused", &[number as u64]);
                if failure.code == ErrorCode::TopicExistsMismatch && !self.topics.get(topic).may_have_grown {
                    return self.fail(format!("an identical declare was rejected: {failure:?}"));
                }
                if self.sends_elsewhere(&failure) {
                    let connection = self.producers[number].connection;
                    return self.go_elsewhere(connection);
                }
                self.plan_retry(number);
            }
        }
    }

    /// Restarts the producer stream if the topic has a new incarnation, because sequence numbers are per incarnation.
    fn begin_anew_if_other(&mut self, number: usize, incarnation: TopicIncarnation) {
        if self.producers[number].confirmed_of != Some(incarnation) {
            let gone = std::mem::take(&mut self.producers[number].open);
            let (sent, unsent): (Vec<_>, Vec<_>) = gone.into_iter().partition(|sent| sent.first_life != 0);
            debug_assert!(sent.iter().all(|sent| !sent.is_asked), "every attempt is recorded when it ends");
            let producer = &mut self.producers[number];
            producer.confirmed_of = Some(incarnation);
            producer.generation += 1;
            producer.last_seq = 0;
            producer.confirmed.clear();
            for mut sent in unsent {
                producer.last_seq += 1;
                sent.seq = producer.last_seq;
                producer.open.push_back(sent);
            }
        }
    }
}

fn key_bytes(key: u64) -> Vec<u8> {
    if key == 0 { Vec::new() } else { format!("key-{key}").into_bytes() }
}

/// A producer stops publishing when more messages than this are unconfirmed.
const OPEN_MAX: usize = 400;
/// The number of confirmed messages that a producer remembers for republishing.
const REMEMBERED: usize = 200;
const RETRY: u64 = 0;
