//! Unusual and invalid requests that a member sends between its others. Each has one right response.

use mortarmq_node::{Delivery, ErrorCode, Reply, Request, Response, SingleSettle, Subscribe, fold};
use mortarmq_shard::{SettleCode, SettleKind, StartPolicy};
use mortarmq_types::{DeliveryId, MemberId, Partition, Position, Seq};

use super::{Expect, Member, PendingSettle, SUBSCRIPTION, What};
use crate::clients::is_transient;
use crate::topics::LATE_GROUP;
use crate::world::World;

/// A probe in flight.
#[derive(Clone, Copy, Debug)]
pub(super) enum Probe {
    Ping,
    /// A change of the credit, with the resulting window.
    Credit(u16),
    WrongSecret,
    SecondSubscription,
    RepeatedAck,
    SettleAfterAck,
    /// The settle of a delivery that never existed, or that belongs to another group.
    UnknownSettle,
    /// The first of three steps on a topic of its own, with that topic's number.
    Declare(u64),
    DeclareOtherCount(u64),
    Delete(u64),
}

impl World {
    /// Sends a random probe, if the plan has them.
    pub(super) fn probe(&mut self, number: usize) {
        let (Some(member), Some(plan)) = (self.probing_member(number), self.plan_of(number)) else { return };
        let window = plan.window;
        let group = plan.name.clone();
        let consumer = &mut self.consumers[number];

        match consumer.rng.below(8) {
            0 if window > 0 => {
                let total = *consumer.rng.pick(&[window.div_ceil(2), window]);
                let credit =
                    |add, messages| Request::Credit { subscription: SUBSCRIPTION, add, messages, bytes: u32::MAX };
                self.send_probe(number, Probe::Credit(total / 3), credit(false, total / 3));
                self.send_probe(number, Probe::Credit(total), credit(true, total - total / 3));
            }
            1 if window > 0 => self.send_pull(number),
            2 => {
                let options =
                    format!(r#"{{"resume":{{"member_id":{},"secret":{},"held":[]}}}}"#, member.id, member.secret ^ 1);
                let request = Subscribe { group, options, subscription: SECOND + 1, ..late_join(member) };
                self.send_probe(number, Probe::WrongSecret, Request::Subscribe(request));
            }
            3 if consumer.second_on != consumer.connection => self.subscribe_late(number, member),
            3 | 4 => self.settle_unknown(number),
            5 => {
                let id = consumer.rng.next_u64();
                self.send_probe(number, Probe::Declare(id), declare(id, 2));
            }
            _ => self.send_probe(number, Probe::Ping, Request::Ping),
        }
    }

    /// Notes a confirmed ack, and sometimes settles its delivery again.
    pub(super) fn note_acked(&mut self, number: usize, said: &PendingSettle, position: Position) {
        if said.what != What::Ack {
            return;
        }
        self.deliveries.note_ack(said.held.topic, said.delivery_id, Some(position.commit_index));

        // A settle is remembered for a minute, of which faults may take some.
        let is_recent = self.now_us < said.held.received_us + 5_000_000;
        let is_member = self.probing_member(number).is_some_and(|member| member.topic == said.held.topic);
        if !is_recent || !is_member {
            return;
        }

        let (probe, kind) = match self.consumers[number].rng.below(100) {
            0 => (Probe::RepeatedAck, SettleKind::Ack),
            1 => (Probe::SettleAfterAck, SettleKind::Extend),
            2 => (Probe::SettleAfterAck, SettleKind::Release),
            3 => (Probe::SettleAfterAck, SettleKind::Nack { delay_ms: 0, error: String::new() }),
            4 => (Probe::SettleAfterAck, SettleKind::DeadLetter { error: String::new() }),
            _ => return,
        };
        let items = fold([SingleSettle { kind, ..said.single() }]);
        self.send_probe(number, probe, Request::Settle { subscription: SUBSCRIPTION, items });
    }

    fn probing_member(&self, number: usize) -> Option<Member> {
        let consumer = &self.consumers[number];
        if self.settings.probes > 0 && !self.is_healing && consumer.is_joined { consumer.member } else { None }
    }

    /// Acks a delivery that the member holds through its other group, or else one that never existed.
    fn settle_unknown(&mut self, number: usize) {
        let consumer = &mut self.consumers[number];
        let (subscription, partition, seq, id) = match consumer.held.last_key_value() {
            Some((id, held)) if consumer.second_on == consumer.connection => (SECOND, held.partition, held.seq, *id),
            _ => (
                SUBSCRIPTION,
                Partition::new(*consumer.rng.pick(&[0, 1, 99])),
                Seq::new(consumer.rng.below(9)),
                1 << 40,
            ),
        };

        let items = fold([SingleSettle { partition, seq, delivery_id: DeliveryId::new(id), kind: SettleKind::Ack }]);
        self.send_probe(number, Probe::UnknownSettle, Request::Settle { subscription, items });
    }

    fn subscribe_late(&mut self, number: usize, member: Member) {
        let Some(topic) = self.newest_state().and_then(|state| state.topics.get(&member.topic)) else { return };
        let last_seqs = topic.partitions.iter().map(|partition| partition.last_seq).collect();
        self.before_late_group.entry(member.topic).or_insert(last_seqs);

        let consumer = &mut self.consumers[number];
        consumer.second_on = consumer.connection;
        let id = MemberId::new(consumer.rng.next_u64() >> 1 | 1);
        self.send_probe(number, Probe::SecondSubscription, Request::Subscribe(late_join(Member { id, ..member })));
    }

    /// Checks a delivery to a second subscription, which settles nothing.
    pub(super) fn delivered_late(&mut self, delivery: &Delivery) {
        self.tally.reach("delivery to a second subscription");

        let last_seq = self.before_late_group[&delivery.topic].get(delivery.partition.index());
        if last_seq.is_some_and(|last_seq| delivery.seq <= *last_seq) {
            self.fail(format!("a group that starts at latest received the older message {}", delivery.seq));
        }
    }

    fn send_probe(&mut self, number: usize, probe: Probe, request: Request) {
        let Some(connection) = self.consumers[number].connection else { return };

        self.consumers[number].expects.push_back(Expect::Probed(probe));
        self.send(connection, vec![request]);
    }

    pub(super) fn probed(&mut self, number: usize, probe: Probe, reply: &Reply) {
        let is_right = match (probe, &reply.result) {
            (_, Err(failure)) if is_transient(failure) || failure.code == ErrorCode::UnknownMember => {
                if matches!(probe, Probe::Credit(_)) {
                    // The window may be empty. A resume sets it again.
                    self.go_elsewhere(self.consumers[number].connection);
                }
                return;
            }
            (Probe::Ping, Ok(Response::Pong)) | (Probe::SecondSubscription, Ok(Response::Subscribed { .. })) => true,
            (Probe::Credit(window), Ok(Response::Credit(granted))) => granted.window_messages == window,
            (Probe::RepeatedAck, Ok(Response::Settled(codes))) => codes[..] == [SettleCode::Done],
            (Probe::SettleAfterAck | Probe::UnknownSettle, Ok(Response::Settled(codes))) => {
                matches!(codes[..], [SettleCode::Stale | SettleCode::Unknown])
            }
            (Probe::Declare(id), Ok(Response::Declared { partitions: 2, .. })) => {
                self.send_probe(number, Probe::DeclareOtherCount(id), declare(id, 3));
                true
            }
            (Probe::DeclareOtherCount(id), Err(failure)) => {
                self.send_probe(number, Probe::Delete(id), Request::Delete { name: topic_name(id) });
                failure.code == ErrorCode::TopicExistsMismatch
            }
            (Probe::Delete(id), Ok(Response::Deleted { .. })) => self.newest_state().is_none_or(|state| {
                state.commit_index < reply.position.commit_index || state.topic_by_name(&topic_name(id)).is_none()
            }),
            _ => false,
        };

        self.tally.reach("probe checked");
        if !is_right {
            self.fail(format!("wrong response to the probe {probe:?}: {:?}", reply.result));
        }
    }
}

fn late_join(member: Member) -> Subscribe {
    Subscribe {
        topic: member.topic,
        group: LATE_GROUP.to_owned(),
        is_exclusive: false,
        start: StartPolicy::Latest,
        credit_messages: 3,
        credit_bytes: u32::MAX,
        options: r#"{"max_attempts":0}"#.to_owned(),
        subscription: SECOND,
        member: member.id,
        secret: member.secret,
    }
}

fn declare(id: u64, partitions: u16) -> Request {
    Request::Declare { name: topic_name(id), partitions, options: String::new() }
}

fn topic_name(id: u64) -> String {
    format!("Probe.{id}")
}

/// The subscription to the late group.
pub(super) const SECOND: u16 = 2;
