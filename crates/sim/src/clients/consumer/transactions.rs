//! Acks that a consumer sends as transactions, on its connection or as calls. Some are invalid on purpose, and those with an unknown
//! outcome are repeated or followed by a plain ack. The checker judges each attempt as one transaction.

use std::borrow::Cow;

use mortarmq_history::{Outcome, Publish, Record};
use mortarmq_node::{Call, ErrorCode, Failure, Reply, Request, Response, SingleSettle, Source, fold};
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{PublishRun, PublishRunBuilder, Published, SettleCode};
use mortarmq_types::{Partition, Position, ProducerId, ProducerSeq, TopicIncarnation};

use super::{Expect, PendingSettle, SUBSCRIPTION, What};
use crate::clients::value::{body_of, hash_of, value_of};
use crate::world::{Caller, Client, Event, World};

/// An attempt of a transaction.
#[derive(Clone, Debug)]
pub(super) struct Transaction {
    acks: Vec<PendingSettle>,
    topic: TopicIncarnation,
    messages: Vec<u64>,
    /// A partition that does not exist, in a transaction that must be refused.
    partition: Partition,
    /// Whether an earlier attempt had an unknown outcome.
    is_repeat: bool,
}

impl Transaction {
    /// Each transaction has a producer of its own, so that a refusal leaves no gap for later ones.
    fn producer(&self) -> ProducerId {
        ProducerId::new(FIRST_PRODUCER + self.messages[0])
    }

    fn run(&self) -> PublishRun {
        let values: Vec<_> = self.messages.iter().map(|message| value_of(*message)).collect();
        let bodies: Vec<_> = values.iter().map(|value| body_of(&[], value)).collect();
        let records = values.iter().zip(&bodies).enumerate().map(|(place, (value, body))| {
            let (size, producer_seq) = (u32::try_from(value.len()).expect("small"), ProducerSeq::new(place as u64 + 1));
            (size, size, NewRecord { producer_id: self.producer(), producer_seq, key: &[], has_headers: false, body })
        });
        let mut run = PublishRunBuilder::default();
        run.add_batch(self.topic, self.partition, self.producer(), records);
        run.take().expect("one batch")
    }
}

impl World {
    /// Sometimes sends acks as a transaction, and otherwise returns them.
    pub(super) fn try_transaction(&mut self, number: usize, acks: Vec<PendingSettle>) -> Option<Vec<PendingSettle>> {
        let are_acks = acks.iter().all(|ack| matches!(ack.what, What::Ack | What::AckLate));
        let (percent, parents) = (self.settings.transactions_percent, self.topics.parents());
        let consumer = &mut self.consumers[number];
        if percent == 0 || self.is_healing || !are_acks || consumer.group.is_none() || !consumer.rng.percent(percent) {
            return Some(acks);
        }
        let (target, count) = (consumer.rng.below(parents as u64) as usize, consumer.rng.between(1, 2));
        let partition = if consumer.rng.one_in(10) { Partition::new(999) } else { Partition::ANY };
        let Some(topic) = self.topics.get(target).current.filter(|_| !self.waits_for_groups(target)) else {
            return Some(acks);
        };
        let messages = (1..=count).map(|place| self.last_message + place).collect();
        self.last_message += count;
        self.attempt(number, Transaction { acks, topic, messages, partition, is_repeat: false });
        None
    }

    fn attempt(&mut self, number: usize, mut transaction: Transaction) {
        let (call, first) = (self.now_ns(), transaction.messages[0]);
        transaction.acks.iter_mut().for_each(|ack| (ack.call, ack.txn) = (call, Some(format!("{first}.{call}"))));
        let (singles, run) = (transaction.acks.iter().map(PendingSettle::single), transaction.run());
        if let Some(connection) = self.consumers[number].connection {
            let request = Request::Transaction { source: Source::Subscription(SUBSCRIPTION), acks: fold(singles), run };
            self.consumers[number].expects.push_back(Expect::Transacted(transaction));
            return self.send(connection, vec![request]);
        }
        let (group, items) =
            self.receipts(number, transaction.acks[0].held.topic, singles.collect::<Vec<SingleSettle>>());
        let call = Call::Transaction {
            group,
            acks: items.into_iter().map(|(receipt, _)| receipt).collect(),
            run,
            result: None,
            start: None,
        };
        let id = self.call(Caller::Client(Client::Consumer(number)), call);
        self.consumers[number].calls.get_or_insert_default().transactions.insert(id, transaction);
    }

    /// Repeats the transactions whose outcome is unknown, once the consumer can send again.
    pub(super) fn repeat_transactions(&mut self, number: usize) {
        for transaction in std::mem::take(&mut self.consumers[number].open_transactions) {
            self.attempt(number, Transaction { is_repeat: true, ..transaction });
        }
    }

    /// Handles the response to a transaction. A node may have retried a call if `may_be_retried` is set.
    pub(super) fn transacted(&mut self, number: usize, transaction: Transaction, reply: Reply, may_be_retried: bool) {
        let stored = match reply.result {
            Ok(Response::PublishedBatch(stored)) if stored.len() == transaction.messages.len() => stored,
            Ok(Response::Settled(_)) => {
                let failure = Failure::new(ErrorCode::StaleOwner, "already acked");
                return self.transaction_failed(number, transaction, &failure);
            }
            Ok(other) => return self.fail(format!("unexpected response to a transaction: {other:?}")),
            Err(failure) => return self.transaction_failed(number, transaction, &failure),
        };
        if stored[0].deduplicated {
            self.tally.reach("transaction repeated");
            if !transaction.is_repeat && !may_be_retried {
                return self.fail(format!("P3: {transaction:?} was sent once but reported as a duplicate"));
            }
            // The node's first attempt took effect at an earlier position than the reply's.
            if may_be_retried {
                self.record_transaction(number, &transaction, Outcome::Unknown);
            }
        }
        self.tally.reach("transaction committed");
        self.record_outputs(number, &transaction, Outcome::Ok, Some((&stored, reply.position)));
        let codes = vec![SettleCode::Done; transaction.acks.len()];
        self.settled(
            number,
            transaction.acks,
            Reply { position: reply.position, result: Ok(Response::Settled(codes)) },
        );
    }

    fn transaction_failed(&mut self, number: usize, transaction: Transaction, failure: &Failure) {
        let is_unknown = failure.outcome == mortarmq_node::Outcome::Unknown;
        self.record_transaction(number, &transaction, if is_unknown { Outcome::Unknown } else { Outcome::Refused });
        self.tally
            .reach_times("transaction with a lost lease refused", u64::from(failure.code == ErrorCode::StaleOwner));
        self.tally.reach_times(
            "transaction with a bad record refused",
            u64::from(failure.code == ErrorCode::UnknownPartition),
        );
        if matches!(failure.code, ErrorCode::ProducerSeqInvalid | ErrorCode::SeqGap | ErrorCode::MalformedPayload) {
            return self.fail(format!("P3: {transaction:?} was rejected: {failure:?}"));
        }
        if self.consumers[number].calls.is_none() {
            self.leave_if_not_served(number, failure);
        }
        // The leases go on, unless they were lost or an attempt was committed. The checks of a plain ack verify that.
        for ack in transaction.acks {
            let consumer = &mut self.consumers[number];
            if let Some(held) = consumer.held.get_mut(&ack.delivery_id) {
                held.was_retried |= is_unknown || transaction.is_repeat;
                let token = consumer.plan(ack.delivery_id, ack.what);
                self.at(self.now_us + 1000, Event::Act { client: Client::Consumer(number), token });
            }
        }
    }

    /// Handles the loss of a connection with a transaction in flight.
    pub(super) fn transaction_lost(&mut self, number: usize, mut transaction: Transaction) {
        self.record_transaction(number, &transaction, Outcome::Unknown);
        let consumer = &mut self.consumers[number];
        for ack in &mut transaction.acks {
            ack.held.was_retried = true;
            consumer.held.entry(ack.delivery_id).and_modify(|held| held.was_retried = true);
        }
        if consumer.rng.one_in(4) {
            consumer.unanswered.extend(transaction.acks.iter().map(|ack| ack.delivery_id));
        } else {
            consumer.open_transactions.push(transaction);
        }
    }

    /// Records an attempt that is not confirmed.
    pub(super) fn record_transaction(&mut self, number: usize, transaction: &Transaction, outcome: Outcome) {
        let ret = (outcome != Outcome::Unknown).then(|| self.now_ns());
        transaction.acks.iter().for_each(|ack| self.record_settle(number, ack, None, outcome, ret));
        self.record_outputs(number, transaction, outcome, None);
    }

    fn record_outputs(
        &mut self,
        number: usize,
        transaction: &Transaction,
        outcome: Outcome,
        stored: Option<(&[Published], Position)>,
    ) {
        let Some(topic) = self.topics.incarnation(transaction.topic).map(|known| known.name.clone()) else { return };
        for (place, message) in transaction.messages.iter().enumerate() {
            let published = stored.map(|(all, _)| all[place]);
            let record = Record::Publish(Publish {
                client: Some(Cow::Owned(self.consumers[number].name())),
                topic: Cow::Borrowed(&topic),
                msg: Cow::Owned(message.to_string()),
                key: None,
                call: transaction.acks[0].call,
                ret: (outcome != Outcome::Unknown).then(|| self.now_ns()),
                outcome,
                partition: published.map(|published| published.partition.get().into()),
                seq: published.map(|published| published.seq.get()),
                producer_id: Some(transaction.producer().get()),
                producer_seq: Some(place as u64 + 1),
                delay_ms: Some(0),
                dedup: published.map(|published| published.deduplicated),
                hash: Some(Cow::Owned(hash_of(&value_of(*message)))),
                commit: stored.map(|(_, position)| position.commit_index.get()),
                epoch: stored.map(|(_, position)| position.epoch.get()),
                txn: transaction.acks[0].txn.as_deref().map(Cow::Borrowed),
            });
            self.histories.record(transaction.topic, &record);
        }
    }
}

/// Above the ids of all producers.
const FIRST_PRODUCER: u64 = 1 << 40;
