//! AMQP consumers, which ack, requeue and reject messages in a random order, and drop their sockets.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use amq_protocol::frame::AMQPFrame;
use amq_protocol::protocol::{AMQPClass, basic};
use mortarmq_client::Recording;
use mortarmq_history::{Deliver, Nack, NackTo, Operate, OperateKind, Outcome, Record, Settle};
use mortarmq_util::Rng;

use super::AmqpWorkload;
use super::connection::{Connection, Ended, REPLY_TIMEOUT};
use crate::workload::{Phase, Result, hash_of, id_of};

/// A consumer, for the duration of one connection.
struct Consumer<'a> {
    amqp: &'a AmqpWorkload,
    name: String,
    /// When each unused credit was granted. A delivery's lease cannot have begun before the oldest.
    credits_ns: VecDeque<u64>,
    /// The delivery tag and id of each unsettled message.
    held: Vec<(u64, String)>,
    /// The unconfirmed acks, in the order in which they were sent.
    acks: Vec<Settle<'static>>,
}

/// Consumes until the workload ends. Each connection goes to the next node.
pub(super) async fn run(amqp: AmqpWorkload, number: usize, mut rng: Rng) -> Result {
    let mut node = number;
    while amqp.workload.phase() < Phase::End {
        let name = format!("amqp-consumer-{number}-{node}");
        let began_ns = Recording::now_ns();
        let credits_ns = vec![began_ns; PREFETCH.into()].into();
        let mut consumer = Consumer { amqp: &amqp, name, credits_ns, held: Vec::new(), acks: Vec::new() };
        let result = consumer.consume(node, &mut rng).await;
        consumer.record_end(began_ns);

        if let Err(ended) = result {
            ended.back_off(&consumer.name).await?;
        }
        node += 1;
    }
    Ok(())
}

impl Consumer<'_> {
    /// Consumes until it drops the socket, at random or when the workload ends.
    async fn consume(&mut self, node: usize, rng: &mut Rng) -> Result<(), Ended> {
        let qos = AMQPClass::Basic(basic::AMQPMethod::Qos(basic::Qos { prefetch_count: PREFETCH, global: false }));
        let consume = basic::Consume { queue: self.amqp.workload.topic.as_ref().into(), ..Default::default() };
        let mut connection = Connection::open(self.amqp, node).await?;
        connection.call(qos.clone()).await?;
        connection.call(AMQPClass::Basic(basic::AMQPMethod::Consume(consume))).await?;

        let mut tag = 0;
        let mut body = Vec::new();
        let mut body_size = 0;
        // While a `basic.qos` awaits its reply: the number of acks that precede it, and when it was sent.
        let mut barrier: Option<(usize, Instant)> = None;
        while self.amqp.workload.phase() < Phase::End {
            match connection.read_until(Instant::now() + BETWEEN_SETTLES).await? {
                None => {}
                Some(AMQPFrame::Header(.., header)) => body_size = header.body_size,
                Some(AMQPFrame::Method(_, AMQPClass::Basic(basic::AMQPMethod::Deliver(deliver)))) => {
                    tag = deliver.delivery_tag;
                }
                Some(AMQPFrame::Body(_, part)) => {
                    body.extend(part);
                    if body.len() as u64 >= body_size {
                        self.record_delivery(tag, &std::mem::take(&mut body)).map_err(Ended::Broken)?;
                    }
                }
                Some(AMQPFrame::Method(_, AMQPClass::Basic(basic::AMQPMethod::QosOk(_)))) => {
                    self.confirm_acks(barrier.take().map_or(0, |(count, _)| count));
                }
                Some(frame) => return Err(Ended::unexpected(&frame)),
            }

            while !self.held.is_empty() && rng.one_in(3) {
                connection.send(AMQPClass::Basic(self.settle_one(rng))).await?;
                if self.amqp.workload.phase() == Phase::Load && rng.one_in(SETTLES_PER_CONNECTION) {
                    return Ok(());
                }
            }

            if barrier.is_none() && !self.acks.is_empty() {
                barrier = Some((self.acks.len(), Instant::now()));
                connection.send(qos.clone()).await?;
            }
            if barrier.is_some_and(|(_, sent)| sent.elapsed() > REPLY_TIMEOUT) {
                return Err(Ended::timed_out());
            }
        }
        Ok(())
    }

    /// Chooses a held message and how to settle it. Returns the method to send.
    fn settle_one(&mut self, rng: &mut Rng) -> basic::AMQPMethod {
        let (delivery_tag, id) = self.held.swap_remove(rng.below(self.held.len() as u64) as usize);
        let settle = Settle {
            client: Some(self.name.clone().into()),
            path: self.amqp.path().into(),
            msg: id.into(),
            delivery_id: None,
            call: Recording::now_ns(),
            ret: None,
            outcome: Outcome::Unknown,
            commit: None,
            epoch: None,
            txn: None,
            visibility: None,
        };
        self.credits_ns.push_back(settle.call);

        if self.amqp.workload.phase() > Phase::Load || rng.percent(90) {
            self.acks.push(settle);
            return basic::AMQPMethod::Ack(basic::Ack { delivery_tag, multiple: false });
        }

        // P6 lets a later reply confirm only an ack, so this stays `unknown`.
        let requeue = rng.percent(80);
        let to = if requeue { NackTo::Retry } else { NackTo::Dead };
        self.amqp.history.record(&Record::Nack(Nack { settle, to }));
        basic::AMQPMethod::Reject(basic::Reject { delivery_tag, requeue })
    }

    fn confirm_acks(&mut self, count: usize) {
        for ack in self.acks.drain(..count) {
            self.amqp.tally.record_ack(&ack.path, &ack.msg);
            let ret = Some(Recording::now_ns());
            self.amqp.history.record(&Record::Ack(Settle { ret, outcome: Outcome::Ok, ..ack }));
        }
    }

    fn record_delivery(&mut self, tag: u64, body: &[u8]) -> Result<(), String> {
        let id = id_of(body).ok_or("a message has no id")?;
        let call = self.credits_ns.pop_front().ok_or("a delivery exceeds the prefetch limit")?;
        let path = self.amqp.path();

        self.amqp.history.record(&Record::Deliver(Deliver {
            client: Some(self.name.as_str().into()),
            path: path.as_str().into(),
            msg: id.as_str().into(),
            key: None,
            call,
            ret: Some(Recording::now_ns()),
            partition: None,
            seq: None,
            delivery_id: None,
            attempt: None,
            cause: None,
            prev: None,
            lease_ms: None,
            hash: Some(hash_of(body).into()),
            commit: None,
            epoch: None,
            origin: None,
            txn: None,
            priority: None,
        }));
        self.amqp.tally.record_arrival(&path, &id);
        self.held.push((tag, id));
        Ok(())
    }

    /// Records the unconfirmed acks as `unknown`, and that the session ended at some time after `began_ns`.
    fn record_end(&mut self, began_ns: u64) {
        for ack in self.acks.drain(..) {
            self.amqp.history.record(&Record::Ack(ack));
        }

        self.amqp.history.record(&Record::Operate(Operate {
            client: Some(self.name.as_str().into()),
            kind: OperateKind::Leave,
            path: self.amqp.path().into(),
            msg: None,
            call: began_ns,
            ret: None,
            outcome: Outcome::Unknown,
            commit: None,
            epoch: None,
            action: None,
        }));
    }
}

const PREFETCH: u16 = 16;
/// The longest wait for a frame before the consumer may settle again.
const BETWEEN_SETTLES: Duration = Duration::from_millis(10);
/// On average. Most connections see a whole failover.
const SETTLES_PER_CONNECTION: u64 = 300;
