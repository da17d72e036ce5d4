//! The history of the shared queue. AMQP shows its clients no sequences, delivery ids or log positions, so it has none.

use std::collections::BTreeMap;

use mortarmq_history::{
    Deliver, End, Nack, NackTo, Operate, OperateKind, Order, Outcome, PathInfo, Publish, Record, Run, Settle, VERSION,
    write_line,
};

use super::QUEUE;
use crate::clients::value::value_of;
use crate::history::CheckableHistory;

/// The records of all AMQP clients.
#[derive(Default)]
pub(super) struct Records {
    pub(super) now_ns: u64,
    /// The client that published each message.
    pub(super) publishers: BTreeMap<u64, String>,
    lines: Vec<u8>,
}

/// A publish or settle whose outcome is open.
#[derive(Clone, Copy)]
pub(super) struct Sent {
    pub(super) message: u64,
    call: u64,
}

impl Records {
    pub(super) fn new_message(&mut self, client: &str) -> Sent {
        let message = self.publishers.len() as u64 + 1;
        self.publishers.insert(message, client.to_owned());
        self.sent(message)
    }

    pub(super) const fn sent(&self, message: u64) -> Sent {
        Sent { message, call: self.now_ns }
    }

    pub(super) fn publish(&mut self, client: &str, sent: Sent, outcome: Outcome) {
        let Settle { client, msg, call, ret, .. } = self.settle(client, sent, outcome);
        self.write(&Record::Publish(Publish {
            client,
            topic: QUEUE.into(),
            msg,
            call,
            ret,
            outcome,
            key: None,
            partition: None,
            seq: None,
            producer_id: None,
            producer_seq: None,
            delay_ms: None,
            dedup: None,
            hash: None,
            commit: None,
            epoch: None,
            txn: None,
        }));
    }

    /// Records a delivery, and returns its message.
    pub(super) fn deliver(&mut self, client: &str, call: u64, body: &[u8]) -> Result<u64, String> {
        let number = str::from_utf8(body).ok().and_then(|text| text.split_once(' ')?.0.parse().ok());
        let message = number.filter(|message| value_of(*message) == body).ok_or("P11: a body has changed")?;

        let Settle { client, path, msg, ret, .. } = self.settle(client, self.sent(message), Outcome::Ok);
        self.write(&Record::Deliver(Deliver {
            client,
            path,
            msg,
            call,
            ret,
            key: None,
            partition: None,
            seq: None,
            delivery_id: None,
            attempt: None,
            cause: None,
            prev: None,
            lease_ms: None,
            hash: None,
            commit: None,
            epoch: None,
            origin: None,
            txn: None,
            priority: None,
        }));
        Ok(message)
    }

    pub(super) fn ack(&mut self, client: &str, sent: Sent, outcome: Outcome) {
        self.write(&Record::Ack(self.settle(client, sent, outcome)));
    }

    pub(super) fn nack(&mut self, client: &str, sent: Sent) {
        self.write(&Record::Nack(Nack { settle: self.settle(client, sent, Outcome::Unknown), to: NackTo::Retry }));
    }

    /// Records that a client's session has ended at some time after `call`.
    pub(super) fn leave(&mut self, client: &str, call: u64) {
        self.write(&Record::Operate(Operate {
            client: Some(client.into()),
            kind: OperateKind::Leave,
            path: PATH.into(),
            msg: None,
            call,
            ret: None,
            outcome: Outcome::Unknown,
            commit: None,
            epoch: None,
            action: None,
        }));
    }

    /// Completes the history, once the queue is empty.
    pub(super) fn close(&mut self) -> CheckableHistory {
        let path = PathInfo { path: PATH.into(), topic: QUEUE.into(), order: Some(Order::None), ..PathInfo::default() };

        let mut bytes = Vec::new();
        write_line(&mut bytes, &Record::Run(Run { v: VERSION, run: None, lease_ms: None, paths: vec![path] }));
        bytes.append(&mut self.lines);
        write_line(&mut bytes, &Record::End(End { at: self.now_ns + 1, drained: true, balance: Vec::new() }));
        CheckableHistory { name: "the AMQP queue".to_owned(), bytes }
    }

    fn settle<'a>(&self, client: &'a str, Sent { message, call }: Sent, outcome: Outcome) -> Settle<'a> {
        Settle {
            client: Some(client.into()),
            path: PATH.into(),
            msg: message.to_string().into(),
            call,
            ret: (outcome != Outcome::Unknown).then_some(self.now_ns),
            outcome,
            delivery_id: None,
            commit: None,
            epoch: None,
            txn: None,
            visibility: None,
        }
    }

    fn write(&mut self, record: &Record<'_>) {
        write_line(&mut self.lines, record);
    }
}

const PATH: &str = "amqp/default";
