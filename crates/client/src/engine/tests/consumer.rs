//! Transactions and revocations, in orders of frames that a real broker produces only by chance.

use std::sync::Weak;
use std::time::Duration;

use bytes::BytesMut;
use mortarmq_types::{MemberId, Partition, Position, Seq};
use mortarmq_wire::ops::{
    ErrorAnswer, ItemCode, Notice, NoticeKind, PublishBatchOk, RecordOk, SettleKind, SettleOk, SubscribeOk,
    Transaction, TransactionOk,
};
use mortarmq_wire::{ErrorCode, List, Op, Outcome, Request, Split, split_frame};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{connected, outgoing, resolve};
use crate::delivery::Delivery;
use crate::engine::dispatch::tests::message;
use crate::engine::effects::{BatchResult, Weight};
use crate::engine::subscription::Next;
use crate::engine::{Engine, Sent, Settings};
use crate::event::{Event, Ownership};
use crate::message::Message;
use crate::options::{ConsumerOptions, ProducerOptions};

/// An engine with a producer and a consumer that has joined its group.
struct Fixture {
    engine: Engine,
    now: Instant,
    producer: u32,
    consumer: u32,
}

impl Fixture {
    fn new(options: ConsumerOptions) -> Self {
        let (mut engine, now) = connected();
        let (producer, _) = engine.open_line("orders", &ProducerOptions::default(), oneshot::channel().0).unwrap();
        let settings = Settings::new("billing", ConsumerOptions { credit_messages: Some(0), ..options });
        let (consumer, _) = engine.open_subscription("orders", settings, Weak::new(), oneshot::channel().0).unwrap();

        let mut fixture = Self { engine, now, producer, consumer };
        fixture.join();
        fixture
    }

    fn join(&mut self) {
        resolve(&mut self.engine, self.now);
        self.confirm_join();
    }

    fn confirm_join(&mut self) {
        let joined = SubscribeOk {
            subscription_id: 1,
            member_id: MemberId::new(1),
            membership_epoch: 0,
            assignment_epoch: 0,
            secret: 7,
            position: Position::default(),
        };
        self.receive(|out| joined.encode(out));
    }

    fn reconnect(&mut self) {
        self.engine.disconnected();
        self.engine.connected(self.now);
        self.join();
    }

    /// Passes frames to the engine in one read.
    fn receive(&mut self, encode: impl FnOnce(&mut BytesMut)) {
        let mut frames = BytesMut::new();
        encode(&mut frames);
        self.engine.on_bytes(&mut frames, self.now).unwrap();
        std::mem::take(&mut self.engine.effects).fire();
    }

    fn refuse(&mut self, op: Op, code: ErrorCode) {
        self.receive(|out| ErrorAnswer::new(code, op.number(), b"no").encode(out));
    }

    /// Delivers a message, and sends a transaction that acks it.
    fn transact(&mut self) -> (Delivery, oneshot::Receiver<BatchResult>) {
        self.receive(|out| message(&mut BytesMut::new(), 1, 1, "", 1).encode(out));
        let Next::Event(Event::Delivery(delivery)) = self.engine.next_event(self.consumer, false) else {
            panic!("no delivery")
        };

        let (reply, result) = oneshot::channel();
        let output = [Message::of(b"output")];
        self.engine
            .transact((self.producer, self.consumer), (&output, &[&delivery]), Weight::default(), reply)
            .unwrap();
        (delivery, result)
    }

    /// Lets half of a lease pass. Heartbeats then need no response.
    fn wait_for_renewal(&mut self) {
        self.now += Duration::from_secs(4);
        self.engine.on_timer(self.now);
        self.engine.link.sent.retain(|sent| !matches!(sent, Sent::Heartbeat { .. }));
    }

    fn sent_settles(&mut self) -> Vec<SettleKind> {
        let mut frames = BytesMut::new();
        self.engine.take_turn(&mut frames);

        let mut rest = &frames[..];
        let mut kinds = Vec::new();
        while let Ok(Split::Frame { op, payload, consumed }) = split_frame(rest) {
            if let Ok(Request::Settle(settle)) = Request::decode(op, payload) {
                kinds.extend(settle.items.iter().map(|item| item.kind));
            }
            rest = &rest[consumed..];
        }
        kinds
    }

    fn notify(&mut self, kind: NoticeKind) {
        let notice = Notice {
            notice_id: kind.notice_id(OWNERSHIP.epoch),
            kind,
            subscription_id: 1,
            membership_epoch: 0,
            assignment_epoch: 0,
            ownership_epoch: OWNERSHIP.epoch,
            topic_id: 1,
            partition: OWNERSHIP.partition,
            member_id: MemberId::new(1),
        };
        self.receive(|out| notice.encode(out));
    }

    fn read_events(&mut self) {
        while let Next::Event(_) = self.engine.next_event(self.consumer, true) {}
    }
}

const OWNERSHIP: Ownership = Ownership { partition: Partition::ZERO, epoch: 1 };

#[test]
fn p2_resent_transaction_with_a_lost_lease_is_refused() {
    let mut fixture = Fixture::new(ConsumerOptions::default());
    let (_delivery, mut result) = fixture.transact();
    let (reply, mut later) = oneshot::channel();
    fixture.engine.publish(fixture.producer, &Message::of(b"later"), Weight::default(), reply).unwrap();
    fixture.reconnect();
    outgoing(&mut fixture.engine);

    fixture.refuse(Op::Transaction, ErrorCode::StaleOwner);
    fixture.refuse(Op::Publish, ErrorCode::SeqGap);

    assert_eq!(result.try_recv().unwrap().unwrap_err().outcome(), Outcome::Refused);
    assert!(later.try_recv().is_err(), "the later publish has not failed");
    let Ok(Split::Frame { op, payload, .. }) = split_frame(&fixture.engine.link.out) else {
        panic!("nothing is resent")
    };
    let Ok(Request::Publish(resent)) = Request::decode(op, payload) else { panic!("no publish is resent") };
    assert_eq!(resent.producer_seq.get(), 1, "it no longer follows a gap");
}

#[test]
fn p2_transaction_resent_after_the_window_stays_unknown() {
    let mut fixture = Fixture::new(ConsumerOptions::default());
    let (_delivery, mut result) = fixture.transact();
    fixture.now += Duration::from_mins(11);
    fixture.reconnect();

    fixture.refuse(Op::Transaction, ErrorCode::StaleOwner);

    assert_eq!(result.try_recv().unwrap().unwrap_err().outcome(), Outcome::Unknown);
}

#[test]
fn transaction_of_a_lost_session_matches_no_lease() {
    for (is_lost, seq) in [(false, 1), (true, 0)] {
        let mut fixture = Fixture::new(ConsumerOptions::default());
        let _pending = fixture.transact();
        fixture.engine.disconnected();
        fixture.engine.connected(fixture.now);
        resolve(&mut fixture.engine, fixture.now);
        if is_lost {
            fixture.refuse(Op::Subscribe, ErrorCode::UnknownMember);
        }
        outgoing(&mut fixture.engine);

        fixture.confirm_join();

        let Ok(Split::Frame { payload, .. }) = split_frame(&fixture.engine.link.out) else {
            panic!("nothing is resent")
        };
        let resent = Transaction::decode(payload).unwrap();
        let acks: Vec<_> = resent.acks.items.iter().map(|item| (item.seq.get(), item.delivery_id.get())).collect();
        assert_eq!(acks, [(seq, 1)]);
    }
}

#[test]
fn closing_consumer_renews_its_transactions() {
    let mut fixture = Fixture::new(ConsumerOptions::default());
    drop(fixture.transact());
    fixture.engine.close_subscription(fixture.consumer, None);

    fixture.wait_for_renewal();

    assert_eq!(fixture.sent_settles(), [SettleKind::Progress]);
}

#[test]
fn closing_consumer_releases_a_failed_transaction() {
    let mut fixture = Fixture::new(ConsumerOptions::default());
    drop(fixture.transact());
    fixture.engine.close_subscription(fixture.consumer, None);

    fixture.refuse(Op::Transaction, ErrorCode::TooLarge);

    assert_eq!(fixture.sent_settles(), [SettleKind::Release]);
}

#[test]
fn renewal_behind_a_commit_loses_no_lease() {
    let mut fixture = Fixture::new(ConsumerOptions::default());
    let (delivery, mut result) = fixture.transact();
    fixture.wait_for_renewal();

    fixture.receive(|out| {
        let position = Position::default();
        let records = [RecordOk { partition: Partition::ZERO, seq: Seq::FIRST, deduplicated: false }];
        let batch = PublishBatchOk { records: List::from(&records[..]), position };
        TransactionOk { codes: List::from(&[ItemCode::OK][..]), batch }.encode(out).unwrap();
        SettleOk { codes: List::from(&[ItemCode::from(ErrorCode::StaleOwner)][..]), position }.encode(out).unwrap();
    });

    assert!(result.try_recv().unwrap().is_ok());
    assert!(!delivery.is_lost());
}

#[test]
fn repeated_revocation_waits_for_the_application() {
    let mut fixture = Fixture::new(ConsumerOptions::default().exclusive());
    fixture.notify(NoticeKind::Assign);
    fixture.notify(NoticeKind::Revoke);
    fixture.read_events();
    fixture.reconnect();
    fixture.notify(NoticeKind::Revoke);

    fixture.engine.let_go(fixture.consumer, OWNERSHIP);
    assert!(!outgoing(&mut fixture.engine).contains(&Op::ControlAck), "it has seen only the first revocation");

    fixture.read_events();
    fixture.engine.let_go(fixture.consumer, OWNERSHIP);
    assert_eq!(outgoing(&mut fixture.engine), [Op::ControlAck]);
}
