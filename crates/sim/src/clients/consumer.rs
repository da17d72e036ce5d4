//! Simulated push and pull consumers. They ack, nack, renew, release, forget deliveries, ack late and ack twice; they also lose
//! connections, resume, leave and crash.

mod calls;
mod checks;
mod choice;
mod ends;
mod join;
mod ownership;
mod probes;
mod pulls;
mod records;
mod settles;
mod transactions;
mod visibility;

use std::collections::{BTreeMap, VecDeque};

use mortarmq_history::Outcome;
use mortarmq_node::{Reply, Request};
use mortarmq_shard::Setting;
use mortarmq_types::{ConnectionId, LeaseTime, MemberId, Partition, Seq, TopicIncarnation};
use mortarmq_util::Rng;

use crate::world::{Client, Event, ToClient, World};

/// A consumer.
pub(crate) struct Consumer {
    pub(crate) number: usize,
    pub(crate) topic: usize,
    /// The consumer's group; `None` for a dead-letter consumer.
    pub(crate) group: Option<usize>,
    connection: Option<ConnectionId>,
    /// Its calls, if it uses them instead of a connection. It is then no member of its group.
    pub(crate) calls: Option<calls::InFlight>,
    incarnation: Option<TopicIncarnation>,
    /// Counts memberships. A history treats each as a separate consumer.
    member_number: u64,
    member: Option<Member>,
    is_joined: bool,
    expects: VecDeque<Expect>,
    /// Held deliveries, by id.
    held: BTreeMap<u64, Held>,
    /// Planned actions, by token.
    plans: BTreeMap<u64, (u64, What)>,
    last_token: u64,
    pull: Option<pulls::Pull>,
    /// The era in which the member joined, unless it has resumed or a pull has timed out since.
    joined_era: Option<u64>,
    /// The connection on which it has opened a second subscription.
    second_on: Option<ConnectionId>,
    /// Pulls by former members whose responses are still outstanding.
    forgotten_pulls: u64,
    /// Acks without a response, to be resent.
    unanswered: Vec<u64>,
    /// Transactions without a response, to be repeated.
    open_transactions: Vec<transactions::Transaction>,
    partitions: ownership::Partitions,
    /// Send time of the last request that got a response. The session was alive then.
    heard_ns: u64,
    next_heartbeat_us: u64,
    /// Send time of the join request.
    joined_call_ns: u64,
    /// The member that the join request creates or resumes.
    requested_member: MemberId,
    expected: checks::Expectations,
    timeouts: visibility::Timeouts,
    rng: Rng,
}

/// The credentials for resuming a session on another connection.
#[derive(Clone, Copy, Debug)]
struct Member {
    id: MemberId,
    secret: u64,
    topic: TopicIncarnation,
}

/// A delivery.
#[derive(Clone, Debug)]
struct Held {
    topic: TopicIncarnation,
    message: String,
    partition: Partition,
    seq: Seq,
    life: u64,
    was_retried: bool,
    received_us: u64,
    /// The end of the lease, in node uptime; `None` if it may end earlier.
    served_until_us: Option<u64>,
}

/// A consumer's action on a delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
enum What {
    Ack,
    AckLate,
    AckTwice,
    Nack { delay_ms: u64 },
    Dead,
    Release,
    Postpone { delay_ms: u64 },
    Extend,
    ExtendFor { lease_ms: u32 },
    AckMessage,
    AckHidden,
    Hide { for_ms: u32 },
}

#[derive(Debug)]
enum Expect {
    Found,
    Joined { is_resume: bool },
    Settled(Vec<PendingSettle>),
    Transacted(transactions::Transaction),
    Confirmed,
    Probed(probes::Probe),
    Heartbeat { call: u64 },
    Left { call: u64 },
}

impl Expect {
    /// Whether the response is to a request of a member, as opposed to a join or leave.
    const fn is_of_a_member(&self) -> bool {
        matches!(
            self,
            Self::Settled(_) | Self::Transacted(_) | Self::Confirmed | Self::Probed(_) | Self::Heartbeat { .. }
        )
    }
}

/// A settle that is waiting for its response.
#[derive(Clone, Debug)]
struct PendingSettle {
    delivery_id: u64,
    held: Held,
    what: What,
    call: u64,
    /// A lease time that is not after the call.
    lease_time: LeaseTime,
    handle: visibility::Handle,
    /// The attempt of a transaction that it is part of.
    txn: Option<String>,
}

impl Consumer {
    pub(crate) fn new(number: usize, topic: usize, group: Option<usize>, rng: Rng) -> Self {
        Self {
            number,
            topic,
            group,
            connection: None,
            calls: None,
            incarnation: None,
            member_number: 1,
            member: None,
            is_joined: false,
            expects: VecDeque::new(),
            held: BTreeMap::new(),
            plans: BTreeMap::new(),
            last_token: CONFIRM,
            pull: None,
            joined_era: None,
            second_on: None,
            forgotten_pulls: 0,
            unanswered: Vec::new(),
            open_transactions: Vec::new(),
            partitions: ownership::Partitions::default(),
            heard_ns: 0,
            next_heartbeat_us: 0,
            joined_call_ns: 0,
            requested_member: MemberId::new(0),
            expected: checks::Expectations::default(),
            timeouts: visibility::Timeouts::default(),
            rng,
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.plans.is_empty() && self.expects.iter().all(|expect| matches!(expect, Expect::Heartbeat { .. }))
    }

    /// Describes the consumer's unfinished work.
    pub(crate) fn what_is_open(&self) -> String {
        let waits: Vec<&Expect> =
            self.expects.iter().filter(|expect| !matches!(expect, Expect::Heartbeat { .. })).collect();
        format!(
            "consumer {} (joined: {}) is waiting for {waits:?} and has planned {:?}",
            self.number, self.is_joined, self.plans
        )
    }

    /// Whether the consumer is waiting for a response.
    pub(crate) fn waits(&self) -> bool {
        !self.expects.is_empty()
    }

    pub(crate) fn connection(&self) -> Option<ConnectionId> {
        self.connection
    }

    /// Whether a scheduled action settles a delivery.
    pub(crate) fn is_settle(&self, token: u64) -> bool {
        self.plans.contains_key(&token)
    }

    fn name(&self) -> String {
        format!("c{}.{}", self.number, self.member_number)
    }

    fn plan(&mut self, delivery_id: u64, what: What) -> u64 {
        self.last_token += 1;
        self.plans.insert(self.last_token, (delivery_id, what));
        self.last_token
    }
}

impl World {
    pub(crate) fn consumer_lost(&mut self, number: usize) {
        self.forget_partitions(number);
        let consumer = &mut self.consumers[number];
        let topic = consumer.incarnation.take();
        consumer.connection = None;
        consumer.is_joined = false;
        consumer.pull = None;
        consumer.forgotten_pulls = 0;
        for expect in std::mem::take(&mut consumer.expects) {
            match expect {
                Expect::Settled(said) => {
                    for said in said {
                        self.record_settle(number, &said, None, Outcome::Unknown, None);
                        let consumer = &mut self.consumers[number];
                        if said.what == What::Ack || said.what == What::AckTwice || said.what == What::AckLate {
                            consumer.unanswered.push(said.delivery_id);
                            consumer.held.insert(said.delivery_id, Held { was_retried: true, ..said.held });
                        }
                    }
                }
                Expect::Left { call } => {
                    self.record_left(number, call, None);
                    self.be_another(number);
                }
                // The join may have succeeded, and leased messages that never arrived.
                Expect::Joined { is_resume: false } => self.joined_in_vain(number, topic),
                Expect::Transacted(transaction) => self.transaction_lost(number, transaction),
                Expect::Found
                | Expect::Joined { is_resume: true }
                | Expect::Heartbeat { .. }
                | Expect::Confirmed
                | Expect::Probed(_) => {}
            }
        }
    }

    pub(crate) fn consumer_receives(&mut self, number: usize, message: ToClient) {
        match message {
            ToClient::Replies(replies) => {
                for reply in replies {
                    let Some(expect) = self.consumers[number].expects.pop_front() else {
                        return self.fail(format!("consumer {number} received an unsolicited response: {reply:?}"));
                    };
                    self.consumer_told(number, expect, reply);
                }
            }
            ToClient::Delivery { subscription: probes::SECOND, delivery, .. } => self.delivered_late(&delivery),
            ToClient::Delivery { delivery, lease_ms, served_until_us, .. } => {
                self.count_delivery(number, &delivery);
                self.delivered(number, &delivery, lease_ms, served_until_us);
            }
            ToClient::Notice(notice) => self.noticed(number, notice),
            ToClient::PullEnded { .. } if self.consumers[number].forgotten_pulls > 0 => {
                self.consumers[number].forgotten_pulls -= 1;
            }
            ToClient::PullEnded { result } => {
                self.end_pull(number, &result);
                if let Err(failure) = &result
                    && let Some(()) = self.leave_if_not_served(number, failure)
                {
                    return;
                }
                let at_us = self.now_us + self.consumers[number].rng.delay(100, 5_000);
                self.at(at_us, Event::Act { client: Client::Consumer(number), token: PULL });
            }
        }
    }

    fn consumer_told(&mut self, number: usize, expect: Expect, reply: Reply) {
        match expect {
            Expect::Found => self.consumer_found(number, reply),
            Expect::Joined { is_resume } => self.consumer_joined(number, is_resume, reply),
            Expect::Settled(said) => self.settled(number, said, reply),
            Expect::Transacted(transaction) => self.transacted(number, transaction, reply, false),
            Expect::Probed(probe) => self.probed(number, probe, &reply),
            Expect::Confirmed => self.revocation_confirmed(number, &reply),
            Expect::Heartbeat { call } => {
                if reply.result.is_ok() {
                    self.consumers[number].heard_ns = call;
                    self.check_pull_deadline(number, call / 1000);
                    self.probe(number);
                }
                if let Err(failure) = &reply.result {
                    self.leave_if_not_served(number, failure);
                }
            }
            Expect::Left { call } => self.left(number, call, reply.result.is_ok().then_some(reply.position)),
        }
    }

    /// Sends a heartbeat and schedules the next. Only one chain of heartbeats runs at a time.
    fn heartbeat(&mut self, number: usize) {
        let (now_us, now_ns, every_us) = (self.now_us, self.now_ns(), self.heartbeat_us(number));
        let consumer = &mut self.consumers[number];
        let (true, Some(connection)) = (consumer.is_joined, consumer.connection) else { return };
        if now_us < consumer.next_heartbeat_us {
            return;
        }
        consumer.next_heartbeat_us = now_us + every_us;
        self.at(now_us + every_us, Event::Act { client: Client::Consumer(number), token: HEARTBEAT });
        let consumer = &mut self.consumers[number];
        consumer.expects.push_back(Expect::Heartbeat { call: now_ns });
        self.send(connection, vec![Request::Heartbeat { subscription: SUBSCRIPTION, leave: false }]);
    }

    fn heartbeat_us(&self, number: usize) -> u64 {
        self.session_ms(number) * 1000 / 3
    }

    /// Returns the consumer's session timeout. The dead-letter group uses the default.
    fn session_ms(&self, number: usize) -> u64 {
        let consumer = &self.consumers[number];
        consumer.group.map_or_else(
            || Setting::SessionMs.default_value(),
            |group| self.topics.get(consumer.topic).groups[group].session_ms,
        )
    }

    pub(crate) fn consumer_acts(&mut self, number: usize, token: u64) {
        match token {
            FIND => {
                let consumer = &self.consumers[number];
                let waits = consumer.expects.iter().any(|expect| !matches!(expect, Expect::Heartbeat { .. }));
                if !consumer.is_joined && !waits {
                    self.find_topic(number);
                } else if !consumer.is_joined && consumer.expects.iter().all(Expect::is_of_a_member) {
                    // Retry here, because responses to a former member do not trigger another lookup.
                    self.find_later(number);
                    self.tally.reach("session ended with settles in flight");
                }
            }
            PULL if self.consumers[number].calls.is_some() => self.poll(number),
            PULL => self.pull(number),
            HEARTBEAT => self.heartbeat(number),
            CONFIRM => self.confirm_revocation(number),
            _ => self.carry_out(number, token),
        }
    }
}

/// The subscription to the consumer's own group.
const SUBSCRIPTION: u16 = 1;
const FIND: u64 = 1;
const PULL: u64 = 2;
const HEARTBEAT: u64 = 3;
const CONFIRM: u64 = 4;
