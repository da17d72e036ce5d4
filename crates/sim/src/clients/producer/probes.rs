//! Publishes that misuse sequence numbers, or reuse an idempotency key with other content. None may be stored (P3).

use mortarmq_node::{Call, ErrorCode, Reply, Request, Response};
use mortarmq_shard::{IdempotencyKey, PublishExtras, Published, Rule};
use mortarmq_types::{ProducerId, TopicIncarnation};

use super::{Expect, Identity};
use crate::clients::is_transient;
use crate::clients::value::filler;
use crate::world::{Caller, Client, World};

impl World {
    /// Sends such a publish, based on the latest confirmed message.
    pub(super) fn probe_publish(&mut self, number: usize, topic: TopicIncarnation) {
        let rule = Rule::RepeatsCompareContent;
        let compares = self.main_node().is_some_and(|node| node.shard().state().has(rule));
        let producer = &mut self.producers[number];
        producer.compared_from = producer.compared_from.or(compares.then_some(self.last_message + 1));
        let Some(last) = producer.confirmed.back() else { return };
        let id = producer.id();

        let mut extras = PublishExtras::default();
        let (id, seq, expected) = match (producer.identity, producer.rng.below(3)) {
            (Identity::Numbered, 0) => (id, last.seq, Err(ErrorCode::ProducerSeqInvalid)),
            (Identity::Numbered, 1) => (id, last.seq + 100_000, Err(ErrorCode::SeqGap)),
            (Identity::Numbered, _) => (u64::MAX - id, 2, Err(ErrorCode::SeqExpired)),
            // The key of a long run may have expired.
            (Identity::Keyed, _) if self.now_us < 60_000_000 => {
                extras.idempotency_key = Some(IdempotencyKey::of(format!("m{}", last.message).as_bytes()));
                if self.settings.apply_version < rule.version().into() {
                    (0, 0, Ok(Published { deduplicated: true, ..last.published }))
                } else if producer.compared_from.is_some_and(|first| first <= last.message) {
                    (0, 0, Err(ErrorCode::JobConflict))
                } else {
                    return;
                }
            }
            (Identity::Keyed | Identity::Plain, _) => return,
        };

        let run = filler(topic, producer.requested, ProducerId::new(id), seq, extras);
        if let Some(connection) = producer.connection {
            producer.expects.push_back(Expect::Probed(expected));
            self.send(connection, vec![Request::Publish(run)]);
        } else {
            let id = self.call(Caller::Client(Client::Producer(number)), Call::Publish(run));
            self.producers[number].calls.get_or_insert_default().insert(id, Expect::Probed(expected));
        }
    }

    pub(super) fn publish_probed(&mut self, expected: Result<Published, ErrorCode>, reply: &Reply) {
        match &reply.result {
            Ok(Response::Published(found)) if expected == Ok(*found) => {}
            Err(failure) if expected == Err(failure.code) && failure.code == ErrorCode::JobConflict => {
                self.tally.reach("key of other content rejected")
            }
            Err(failure) if expected == Err(failure.code) => self.tally.reach("misused sequence number rejected"),
            Err(failure) if is_transient(failure) => {}
            other => self.fail(format!("P3: a publish should get {expected:?}, but got {other:?}")),
        }
    }

    /// Checks that the publishes of a connection take effect in the order of their requests (P10).
    pub(super) fn check_publish_order(&mut self, number: usize, reply: &Reply) {
        if let Ok(Response::Published(_) | Response::PublishedBatch(_)) = reply.result {
            let commit = reply.position.commit_index;
            let before = std::mem::replace(&mut self.producers[number].last_commit, commit);
            if commit <= before {
                self.fail(format!("P10: a connection's publishes have the commit indexes {before} and then {commit}"));
            }
        }
    }
}
