//! Tests of settle batching: whole and half windows, retries after a disconnect, and the order of settles other than acks.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use mortarmq_types::{DeliveryId, Partition, Seq};
use mortarmq_wire::ops::SettleKind;
use tokio::time::Instant;

use super::{Item, MessageId, Settles};
use crate::engine::effects::Effects;
use crate::engine::overlap;

const WINDOW: usize = 256;

fn in_halves() -> Settles {
    Settles { overlap: overlap::tests::on(), ..Settles::default() }
}

fn ask(settles: &mut Settles, kind: SettleKind, numbers: Range<u64>) {
    for number in numbers {
        settles.push(Item {
            kind,
            message: MessageId { partition: Partition::new(0), seq: Seq::new(number) },
            delivery_id: DeliveryId::new(number),
            ownership_epoch: 0,
            delay_ms: 0,
            error_text: Bytes::new(),
            lease_ms: 0,
            msg: None,
            call_ns: 0,
            is_repeat: false,
            is_uncertain: false,
            reply: None,
        });
    }
}

/// Sends a frame if one is due, and returns its number of items.
fn send(settles: &mut Settles) -> Option<usize> {
    settles.wants_to_send().then(|| {
        settles.send(1, WINDOW, Instant::now(), &mut BytesMut::new()).expect("it fits");
        settles.in_flight.back().expect("it is in flight").len()
    })
}

fn numbers(items: &[Item]) -> Vec<u64> {
    items.iter().map(|item| item.delivery_id.get()).collect()
}

/// Two halves in flight: 128 to 256, and 256 to 384.
fn staggered() -> Settles {
    let mut settles = in_halves();
    ask(&mut settles, SettleKind::Ack, 0..256);
    assert_eq!([send(&mut settles), send(&mut settles)], [Some(128), None], "the second half does not follow at once");
    assert_eq!(numbers(&settles.take_frame()), Vec::from_iter(0..128));
    assert_eq!(send(&mut settles), Some(128));
    ask(&mut settles, SettleKind::Ack, 256..384);
    assert_eq!(send(&mut settles), Some(128), "the first half's successor does not wait for the second's answer");
    settles
}

#[test]
fn a_whole_window_leaves_in_one_frame_and_nothing_beside_it() {
    let mut settles = Settles::default();
    ask(&mut settles, SettleKind::Ack, 0..256);
    assert_eq!(send(&mut settles), Some(256));
    ask(&mut settles, SettleKind::Ack, 256..512);
    assert_eq!(send(&mut settles), None);
}

#[test]
fn halves_take_turns_and_no_third_frame_joins_them() {
    let mut settles = staggered();
    ask(&mut settles, SettleKind::Ack, 384..512);
    assert_eq!(send(&mut settles), None);
    assert_eq!(numbers(&settles.take_frame()), Vec::from_iter(128..256), "answers keep the order");
}

#[test]
fn p6_both_halves_are_repeated_after_a_cut_and_both_are_told_of_an_end() {
    let mut settles = staggered();
    assert_eq!(settles.delivery_ids().count(), 256, "a resume names both");
    settles.disconnected(&mut Effects::default());
    assert!(settles.in_flight.is_empty() && settles.queue.iter().all(|item| item.is_repeat));
    assert_eq!(numbers(&settles.take_all()), Vec::from_iter(128..384));
    assert_eq!(numbers(&staggered().take_all()), Vec::from_iter(128..384));
}

#[test]
fn nothing_passes_or_is_passed_by_a_settle_that_is_no_ack() {
    for kind in [SettleKind::Nack, SettleKind::Release, SettleKind::DeadLetter, SettleKind::Progress] {
        let mut settles = staggered();
        settles.take_frame();
        ask(&mut settles, kind, 384..448);
        assert_eq!(send(&mut settles), None, "{kind:?} behind acks");
        settles.take_frame();
        assert_eq!(send(&mut settles), Some(64));
        let refused = settles.take_frame();
        settles.put_back(refused.into_iter());
        assert_eq!(send(&mut settles), Some(64));
        ask(&mut settles, SettleKind::Ack, 448..512);
        assert_eq!(send(&mut settles), None, "acks behind {kind:?}, also when that is repeated");
        settles.take_frame();
        assert!(settles.are_in_halves(), "{kind:?} is answered");
    }
}
