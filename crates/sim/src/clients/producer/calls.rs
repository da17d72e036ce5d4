//! A producer that uses calls: each publish is one command, sent through any node.

use std::collections::BTreeMap;

use mortarmq_node::{Call, CallResponse, ErrorCode, Failure, Outcome, Reply, Response};
use mortarmq_shard::Setting;
use mortarmq_shard::command::ITEMS_MAX;
use mortarmq_types::{Partition, TopicIncarnation};

use super::{Expect, Identity, Producer, Sent};
use crate::topics::TopicPlan;
use crate::world::{Caller, Client, Replied, World};

impl Producer {
    pub(super) fn calls_in_flight(&self) -> usize {
        self.calls.as_ref().map_or(0, BTreeMap::len)
    }

    /// The partition that a message asks for. It is the same in every attempt.
    pub(super) fn partition_of(&self, sent: &Sent, plan: &TopicPlan) -> Option<Partition> {
        if plan.has_priorities {
            let priority = u16::try_from(sent.message / 3 % u64::from(plan.partitions)).expect("few");
            return (priority > 0).then(|| Partition::new(priority));
        }

        // A topic that is re-created after it has grown has the default number of partitions.
        let partitions = u64::from(plan.partitions).min(Setting::Partitions.default_value());
        let index = usize::try_from(sent.message / 3 % partitions).expect("few");
        (self.calls.is_some() && sent.key == 0 && sent.message.is_multiple_of(3)).then(|| Partition::from_index(index))
    }
}

impl World {
    /// Sends open messages in as many calls as the producer may have in flight.
    pub(super) fn call_open(&mut self, number: usize, is_batch: bool) {
        let producer = &self.producers[number];
        let current = self.topics.get(producer.topic).current;
        if producer.calls_in_flight() > 0 && producer.incarnation != current {
            // Their replies belong to the old incarnation's history.
            return;
        }
        let Some(topic) = current else { return self.plan_retry(number) };
        self.producers[number].incarnation = current;
        self.begin_anew_if_other(number, topic);
        // Calls can overtake each other, which would leave gaps in the sequence numbers.
        let most = if self.producers[number].identity == Identity::Numbered { 1 } else { CALLS_MAX };
        while self.producers[number].calls_in_flight() < most {
            let all = self.take_unsent(number, if is_batch { ITEMS_MAX } else { 1 });
            if all.is_empty() {
                return;
            }
            self.call_publish(number, topic, &all, Expect::Published(all.iter().map(|sent| sent.message).collect()));
        }
    }

    pub(super) fn call_publish(&mut self, number: usize, topic: TopicIncarnation, all: &[Sent], expect: Expect) {
        let producer = &self.producers[number];
        let run = producer.run(topic, all, true, self.topics.get(producer.topic));
        let id = self.call(Caller::Client(Client::Producer(number)), Call::Publish(run));
        self.producers[number].calls.get_or_insert_default().insert(id, expect);
    }

    /// Handles the reply to a publish as the equivalent response on a connection.
    pub(crate) fn producer_replied(&mut self, number: usize, Replied { id, reply, may_be_retried, .. }: Replied) {
        let producer = &mut self.producers[number];
        let expect = producer.calls.as_mut().and_then(|calls| calls.remove(&id)).expect("a call has one reply");
        let result = match reply.result {
            Ok(CallResponse::Published(all)) if all.len() == 1 => Ok(Response::Published(all[0])),
            Ok(CallResponse::Published(all)) => Ok(Response::PublishedBatch(all)),
            Ok(other) => return self.fail(format!("unexpected response to a publish: {other:?}")),
            // There is no connection to leave. The producer waits and retries, as it does under back-pressure.
            Err(failure) if is_unavailable(&failure) => Err(Failure { code: ErrorCode::Backpressure, ..failure }),
            Err(failure) => Err(failure),
        };
        let (is_ok, reply) = (result.is_ok(), Reply { position: reply.position, result });
        match expect {
            Expect::Probed(expected) => self.publish_probed(expected, &reply),
            Expect::Published(messages) => {
                let of_call = producer.open.iter_mut().filter(|sent| messages.contains(&sent.message));
                of_call.for_each(|sent| sent.may_be_stored |= may_be_retried && is_ok);
                self.producer_published(number, &messages, reply);
            }
            Expect::Repeated(message, call) => self.producer_repeated(number, message, call, reply),
            Expect::Declared => unreachable!("a producer that uses calls declares nothing"),
        }
        if is_ok {
            let is_batch = self.producers[number].rng.one_in(4);
            self.send_open(number, is_batch);
        } else {
            self.plan_retry(number);
        }
    }
}

/// Whether a call was rejected because it reached no node, or no leader that takes calls.
fn is_unavailable(failure: &Failure) -> bool {
    let codes = [
        ErrorCode::QuorumLost,
        ErrorCode::ReadOnlyDegraded,
        ErrorCode::InSyncReplicasNotEnough,
        ErrorCode::UpgradeRequired,
    ];
    failure.outcome == Outcome::Refused && codes.contains(&failure.code)
}

/// The most calls in flight of a producer without sequence numbers.
const CALLS_MAX: usize = 4;
