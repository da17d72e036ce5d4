//! SETTLE, ACK and NACK, which all map to the same node request.

use mortarmq_node::{Failure, Request, SingleSettle, fold};
use mortarmq_shard::SettleKind;
use mortarmq_wire::ops::{Ack, DeliveryRef, Nack, NackReason, Settle, SettleItem, SettleKind as WireKind};
use mortarmq_wire::{ErrorCode, Op};

use crate::client::connection::session::Session;
use crate::runtime::clock::NodeClock;

/// SETTLE.
pub(crate) fn many(session: &mut Session, frame_bytes: usize, settle: &Settle<'_>) {
    let op = Op::Settle.number();
    let singles = settle.items.iter().map(|item| single(&item)).collect();
    enqueue(session, op, frame_bytes, settle.subscription_id, singles);
}

/// ACK, or PROGRESS.
pub(crate) fn ack(session: &mut Session, frame_bytes: usize, ack: &Ack) {
    let kind = if ack.is_progress { SettleKind::Extend } else { SettleKind::Ack };
    one(session, Op::Ack, frame_bytes, &ack.delivery, kind);
}

/// NACK.
pub(crate) fn nack(session: &mut Session, frame_bytes: usize, nack: &Nack<'_>) {
    let kind = match nack.reason {
        NackReason::Retry => SettleKind::Nack { delay_ms: nack.delay_ms, error: error_text(nack.error_text) },
        NackReason::Release => SettleKind::Release,
        NackReason::DeadLetter => SettleKind::DeadLetter { error: error_text(nack.error_text) },
    };
    one(session, Op::Nack, frame_bytes, &nack.delivery, kind);
}

fn one(session: &mut Session, op: Op, frame_bytes: usize, delivery: &DeliveryRef, kind: SettleKind) {
    // The node knows only the subscription's topic, so the client's topic handle is checked here.
    let known = session.subscriptions.get(&delivery.subscription_id);
    if known.is_some_and(|known| session.handles.topic(delivery.topic_id) != Some(known.topic)) {
        let text = "topic_id does not match the delivery; use the topic_id from the MSG frame";
        return session.refuse(op.number(), frame_bytes, Failure::new(ErrorCode::UnknownDelivery, text));
    }
    let single =
        SingleSettle { partition: delivery.partition, seq: delivery.seq, delivery_id: delivery.delivery_id, kind };
    enqueue(session, op.number(), frame_bytes, delivery.subscription_id, vec![single]);
}

fn enqueue(session: &mut Session, op: u8, frame_bytes: usize, subscription: u16, singles: Vec<SingleSettle>) {
    let items = items_of(session, singles);
    session.enqueue(op, frame_bytes, Request::Settle { subscription, items });
}

/// Merges settles into runs, and records the latency of the acks.
pub(super) fn items_of(session: &mut Session, singles: Vec<SingleSettle>) -> Vec<mortarmq_shard::SettleItem> {
    if !session.ack_latency.is_empty() {
        let now = NodeClock.now().wall;
        for single in singles.iter().filter(|single| single.kind == SettleKind::Ack) {
            if let Some(took) = session.ack_latency.handle_acked(single.delivery_id, now) {
                session.metrics.count_ack(took);
            }
        }
    }
    fold(singles)
}

pub(super) fn single(item: &SettleItem<'_>) -> SingleSettle {
    let kind = match item.kind {
        WireKind::Ack => SettleKind::Ack,
        WireKind::Nack => SettleKind::Nack { delay_ms: item.delay_ms, error: error_text(item.error_text) },
        WireKind::Progress => SettleKind::Extend,
        WireKind::Release => SettleKind::Release,
        WireKind::DeadLetter => SettleKind::DeadLetter { error: error_text(item.error_text) },
    };
    SingleSettle { partition: item.partition, seq: item.seq, delivery_id: item.delivery_id, kind }
}

/// Decodes a consumer's error text lossily, so that it is kept even if it is not valid UTF-8.
fn error_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
