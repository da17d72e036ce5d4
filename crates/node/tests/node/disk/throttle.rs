//! Failure rule 9: a producer that outruns the segment writer is slowed, and refused only if the writer stalls.

use mortarmq_node::{ErrorCode, Reply, Request};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::TopicIncarnation;

use crate::support::{CONNECTION, Rig, RigOptions, run_of};

/// A node whose segment writer has a backlog of three messages, which is over half of its limit.
fn lagging() -> (Rig, TopicIncarnation) {
    let options = RigOptions { unwritten_bytes_max: 1 << 20, ..RigOptions::default() };
    let mut rig = Rig::start(&MemoryDisk::new(), options).expect("a fresh disk");
    rig.connect(CONNECTION);
    let topic = rig.declare("orders", 1).expect("no crash");
    rig.slow = true;
    for number in 1..=3 {
        assert!(send(&mut rig, topic, number, LARGE).is_some_and(is_confirmed), "no delay below half of the limit");
    }
    (rig, topic)
}

fn send(rig: &mut Rig, topic: TopicIncarnation, number: u64, bytes: usize) -> Option<Reply> {
    let request = Request::Publish(run_of(topic, 9, number, &vec![7; bytes], b""));
    rig.node.handle_requests(rig.now, CONNECTION, vec![request]);
    reply_after(rig, 0)
}

/// Lets time pass and the journal write, but not the segment writer.
fn reply_after(rig: &mut Rig, ms: u64) -> Option<Reply> {
    rig.advance(ms).and_then(|()| rig.pump()).expect("no crash");
    rig.finish_journal().and_then(|_| rig.pump()).expect("no crash");
    rig.replies.remove(&CONNECTION)?.pop()
}

fn is_confirmed(reply: Reply) -> bool {
    reply.result.is_ok()
}

#[test]
fn rule_9_a_large_batch_waits_until_the_segment_writer_catches_up_and_a_small_one_does_not() {
    let (mut rig, topic) = lagging();
    assert!(send(&mut rig, topic, 4, 100).is_some_and(is_confirmed));
    assert!(send(&mut rig, topic, 5, LARGE).is_none());
    rig.catch_up().expect("no crash");
    assert!(reply_after(&mut rig, 0).is_some_and(is_confirmed));
}

#[test]
fn rule_9_a_stalled_segment_writer_delays_each_batch_for_a_bounded_time_until_publishes_are_refused() {
    let (mut rig, topic) = lagging();
    for number in 4..=6 {
        assert!(send(&mut rig, topic, number, LARGE).is_none());
        assert_eq!(rig.node.next_wake(), Some(rig.now.monotonic.after_ms(12)));
        assert!(reply_after(&mut rig, 11).is_none());
        assert!(reply_after(&mut rig, 1).is_some_and(is_confirmed));
    }
    let refusal = send(&mut rig, topic, 7, LARGE).and_then(|reply| reply.result.err());
    assert_eq!(refusal.map(|failure| failure.code), Some(ErrorCode::Backpressure));
}

const LARGE: usize = 192 << 10;
