//! AMQP producers, which publish bursts with confirms. They never resend, so only the broker can store a message twice.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use amq_protocol::frame::AMQPFrame;
use amq_protocol::protocol::{AMQPClass, basic, confirm};
use mortarmq_client::Recording;
use mortarmq_history::{Outcome, Publish, Record};
use mortarmq_util::Rng;

use super::AmqpWorkload;
use super::connection::{Connection, Ended, REPLY_TIMEOUT};
use crate::workload::{Draft, Phase, Result, hash_of};

/// A producer, for the duration of one connection.
struct Producer<'a> {
    amqp: &'a AmqpWorkload,
    name: String,
    /// By their number on the channel.
    unconfirmed: BTreeMap<u64, Sent>,
}

struct Sent {
    draft: Draft,
    call_ns: u64,
    called: Instant,
}

/// Publishes until the load phase ends. Each connection goes to the next node.
pub(super) async fn run(amqp: AmqpWorkload, number: usize, mut rng: Rng) -> Result {
    let mut node = number;
    while amqp.workload.phase() == Phase::Load {
        let name = format!("amqp-producer-{number}-{node}");
        let mut producer = Producer { amqp: &amqp, name, unconfirmed: BTreeMap::new() };
        let result = producer.publish(node, &mut rng).await;
        producer.record(0..=u64::MAX, Outcome::Unknown);

        if let Err(ended) = result {
            ended.back_off(&producer.name).await?;
        }
        node += 1;
    }
    Ok(())
}

impl Producer<'_> {
    /// Publishes until it drops the socket at random, or until the load phase has ended and nothing is unconfirmed.
    async fn publish(&mut self, node: usize, rng: &mut Rng) -> Result<(), Ended> {
        let mut connection = Connection::open(self.amqp, node).await?;
        connection.call(AMQPClass::Confirm(confirm::AMQPMethod::Select(confirm::Select::default()))).await?;

        let mut tag = 0;
        while self.amqp.workload.phase() == Phase::Load || !self.unconfirmed.is_empty() {
            if self.amqp.workload.phase() == Phase::Load && self.unconfirmed.len() < UNCONFIRMED_MAX {
                for _ in 0..rng.between(1, 4) {
                    tag += 1;
                    let draft = Draft::new(format!("{}-{tag}", self.name), rng.below(MAX_FILLER_BYTES) as usize);
                    let sent = Sent { draft, call_ns: Recording::now_ns(), called: Instant::now() };
                    let sent = self.unconfirmed.entry(tag).or_insert(sent);
                    connection.publish(&self.amqp.workload.topic, &sent.draft.value).await?;
                }
                if rng.one_in(BURSTS_PER_CONNECTION) {
                    return Ok(());
                }
            }

            let deadline = Instant::now() + BETWEEN_BURSTS;
            while let Some(frame) = connection.read_until(deadline).await? {
                self.handle_confirm(&frame)?;
            }
            if self.unconfirmed.values().any(|sent| sent.called.elapsed() > REPLY_TIMEOUT) {
                return Err(Ended::timed_out());
            }
        }
        Ok(())
    }

    fn handle_confirm(&mut self, frame: &AMQPFrame) -> Result<(), Ended> {
        let (tag, is_multiple, outcome) = match frame {
            AMQPFrame::Method(_, AMQPClass::Basic(basic::AMQPMethod::Ack(ack))) => {
                (ack.delivery_tag, ack.multiple, Outcome::Ok)
            }
            AMQPFrame::Method(_, AMQPClass::Basic(basic::AMQPMethod::Nack(nack))) => {
                (nack.delivery_tag, nack.multiple, Outcome::Refused)
            }
            _ => return Err(Ended::unexpected(frame)),
        };
        if !self.unconfirmed.contains_key(&tag) {
            return Err(Ended::unexpected(frame));
        }

        self.record(if is_multiple { 0..=tag } else { tag..=tag }, outcome);
        Ok(())
    }

    fn record(&mut self, tags: RangeInclusive<u64>, outcome: Outcome) {
        for (_, Sent { draft, call_ns, called }) in self.unconfirmed.extract_if(tags, |_, _| true) {
            self.amqp.history.record(&Record::Publish(Publish {
                client: Some(self.name.as_str().into()),
                topic: self.amqp.workload.topic.as_ref().into(),
                msg: draft.id.as_str().into(),
                key: None,
                call: call_ns,
                ret: (outcome != Outcome::Unknown).then(Recording::now_ns),
                outcome,
                partition: None,
                seq: None,
                producer_id: None,
                producer_seq: None,
                delay_ms: None,
                dedup: None,
                hash: Some(hash_of(&draft.value).into()),
                commit: None,
                epoch: None,
                txn: None,
            }));
            if outcome == Outcome::Ok {
                self.amqp.tally.record_confirm(&draft.id, called);
            }
        }
    }
}

/// Gives a few hundred publishes per second in total.
const BETWEEN_BURSTS: Duration = Duration::from_millis(30);
/// On average. Most connections see a whole failover.
const BURSTS_PER_CONNECTION: u64 = 150;
const UNCONFIRMED_MAX: usize = 16;
/// Makes the journal grow fast enough to cause checkpoints and roll-overs.
const MAX_FILLER_BYTES: u64 = 2_000;
