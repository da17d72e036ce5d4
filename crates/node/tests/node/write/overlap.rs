//! A single node proposes a large batch before it applies the previous one, unless something depends on that one's result.

use mortarmq_node::{OVERLAP_BYTES, Output, Request};
use mortarmq_storage::MemoryDisk;
use std::assert_matches;

use crate::support::{CONNECTION, Rig, RigOptions, publish, run_of, subscribe};

/// A node that is writing a message for a consumer with this window, and has collected a large batch for another topic.
fn writing(window: u16) -> Rig {
    let mut rig = Rig::start(&MemoryDisk::new(), RigOptions::default()).unwrap();
    rig.connect(CONNECTION);
    let orders = rig.declare("orders", 1).unwrap();
    let busy = rig.declare("busy", 1).unwrap();
    rig.request(CONNECTION, vec![subscribe(orders, "billing", 1, 70, window)]).unwrap();

    rig.slow = true;
    rig.request(CONNECTION, vec![publish(orders, 9, 1..2, b"")]).unwrap();
    rig.request(CONNECTION, vec![Request::Publish(run_of(busy, 9, 1, &[7; OVERLAP_BYTES], b""))]).unwrap();
    rig
}

/// Ends the write, and returns whether the next one begins before anything is applied.
fn overlaps(mut rig: Rig) -> bool {
    let applied = rig.node.position();
    assert!(rig.finish_journal().unwrap());

    matches!(rig.node.poll_output(rig.now), Some(Output::Journal { .. })) && rig.node.position() == applied
}

#[test]
fn large_batch_waits_only_for_leases_in_flight() {
    assert!(overlaps(writing(0)));
    assert!(!overlaps(writing(1)));
}

#[test]
fn pull_finds_the_message_that_was_published_before_it() {
    let mut rig = writing(0);
    let pull = Request::Pull { subscription: 1, max_messages: 1, max_bytes: 0, min_bytes: 0, wait_ms: 0 };
    rig.request(CONNECTION, vec![pull]).unwrap();

    rig.finish_journal().unwrap();
    rig.pump().unwrap();
    rig.advance(1).unwrap();
    rig.catch_up().unwrap();
    assert_matches!(rig.pulls[..], [(_, _, Ok(1))], "{:?}", rig.pulls);
}
