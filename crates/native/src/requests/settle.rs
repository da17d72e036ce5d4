//! SETTLE, ACK and NACK, which all map to the same request.

use std::time::UNIX_EPOCH;

use mortarmq_calls::{Failure, SingleSettle};
use mortarmq_shard::SettleKind;
use mortarmq_types::WallTime;
use mortarmq_wire::ErrorCode;
use mortarmq_wire::ops::{Ack, DeliveryRef, Nack, NackReason, Settle, SettleItem, SettleKind as WireKind};

use crate::session::Session;

/// SETTLE.
pub(crate) fn many(session: &mut Session, settle: &Settle<'_>) {
    let settles = items(session, settle);
    session.pipeline.settle(settle.subscription_id, settles);
}

/// ACK, or PROGRESS.
pub(crate) fn ack(session: &mut Session, ack: &Ack) -> Result<(), Failure> {
    let kind = if ack.is_progress { SettleKind::Extend } else { SettleKind::Ack };
    one(session, &ack.delivery, kind)
}

/// NACK.
pub(crate) fn nack(session: &mut Session, nack: &Nack<'_>) -> Result<(), Failure> {
    let kind = match nack.reason {
        NackReason::Retry => SettleKind::Nack { delay_ms: nack.delay_ms, error: error_text(nack.error_text) },
        NackReason::Release => SettleKind::Release,
        NackReason::DeadLetter => SettleKind::DeadLetter { error: error_text(nack.error_text) },
    };
    one(session, &nack.delivery, kind)
}

fn one(session: &mut Session, delivery: &DeliveryRef, kind: SettleKind) -> Result<(), Failure> {
    // The node knows only the subscription's topic, so the client's topic handle is checked here.
    let known = session.subscriptions.get(&delivery.subscription_id);
    if known.is_some_and(|known| session.handles.topic(delivery.topic_id) != Some(known.topic)) {
        let text = "topic_id does not match the delivery; use the topic_id from the MSG frame";
        return Err(Failure::new(ErrorCode::UnknownDelivery, text));
    }
    let single =
        SingleSettle { partition: delivery.partition, seq: delivery.seq, delivery_id: delivery.delivery_id, kind };

    time_acks(session, std::slice::from_ref(&single));
    session.pipeline.settle(delivery.subscription_id, vec![single]);
    Ok(())
}

/// Translates the items of a SETTLE or TXN.
pub(super) fn items(session: &mut Session, settle: &Settle<'_>) -> Vec<SingleSettle> {
    let settles: Vec<_> = settle.items.iter().map(|item| single(&item)).collect();
    time_acks(session, &settles);
    settles
}

fn time_acks(session: &mut Session, settles: &[SingleSettle]) {
    if session.ack_latency.is_empty() {
        return;
    }

    let now = WallTime::new(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis().try_into().unwrap_or(u64::MAX));
    for settle in settles.iter().filter(|settle| settle.kind == SettleKind::Ack) {
        if let Some(took) = session.ack_latency.handle_acked(settle.delivery_id, now) {
            session.api.process.count_ack(took);
        }
    }
}

fn single(item: &SettleItem<'_>) -> SingleSettle {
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
