//! Publishes and commits across failovers and backpressure.

use amq_protocol::protocol::{confirm, tx};

use super::*;

/// A channel in confirm mode, with a publish to each queue in flight.
fn confirming(queues: &[&str]) -> Rig {
    let mut rig = Rig::new();
    rig.send(AMQPClass::Confirm(confirm::AMQPMethod::Select(confirm::Select { nowait: true })));
    rig.publish(queues);
    rig.requests();
    rig
}

#[test]
fn confirms_are_coalesced_around_a_nack() {
    let mut rig = confirming(&["a", "b", "c", "d"]);

    rig.reply([STORED, routed(RouteResult::Unroutable), routed(RouteResult::QueueFull { topic: 1.into() }), STORED]);
    assert_eq!(rig.frames(), "Return, Ack ..2, Nack 3, Ack 4");
    assert_eq!(rig.channel.held_bytes(), 0);
}

#[test]
fn p3_resends_keep_their_order_and_numbers() {
    let mut rig = confirming(&["a", "b", "c"]);

    rig.reply([STORED, UNKNOWN]);
    rig.publish(&["d"]);
    rig.wait(100);
    assert_eq!(rig.requests(), "", "a reply is missing");

    rig.reply([STORED]);
    assert_eq!(rig.frames(), "Ack 1", "the result of c says nothing about that of b");
    rig.reply([NO_LEADER]);
    rig.wait_for_deadline();
    assert_eq!(rig.requests(), "b 1.2, b 1.2");

    rig.reply([STORED]);
    assert_eq!(rig.requests(), "c 1.3, d 1.4");
    rig.reply([STORED, STORED]);
    assert_eq!(rig.frames(), "Ack 2, Ack ..4");
}

#[test]
fn p2_an_unknown_publish_is_never_reported_as_refused() {
    for last in [UNKNOWN, NO_LEADER, DISK_FULL, Err(ErrorCode::TooLarge)] {
        let mut rig = confirming(&["a", "b"]);
        rig.reply([UNKNOWN, UNKNOWN]);
        rig.wait_for_deadline();
        rig.reply([STORED]);
        rig.close();

        rig.wait(TIMEOUT_MS);
        rig.reply([last]);
        assert_eq!(rig.frames(), "Ack 1");
        assert_eq!(rig.outputs(), "320, Closed");
    }
}

#[test]
fn a_refusal_closes_the_channel_after_the_earlier_confirms() {
    let mut rig = confirming(&["a", "b", "c"]);

    rig.reply([STORED, Err(ErrorCode::Forbidden), Err(ErrorCode::SeqGap)]);
    rig.publish(&["d"]);
    rig.close();
    assert_eq!(rig.frames(), "Ack 1, Close 403, CloseOk");
    assert_eq!(rig.requests() + &rig.outputs(), "");

    rig.send(AMQPClass::Channel(channel::AMQPMethod::CloseOk(channel::CloseOk {})));
    assert_eq!(rig.outputs(), "Closed");
}

#[test]
fn a_full_disk_holds_publishes_beyond_the_life_of_their_stream() {
    let mut rig = confirming(&["a", "b"]);
    rig.reply([STORED, DISK_FULL]);

    rig.wait(3_600_000);
    assert_eq!(rig.requests(), "b 2.1");
    rig.reply([DISK_FULL]);
    assert!(rig.channel.is_blocked());

    rig.wait_for_deadline();
    rig.reply([STORED]);
    assert!(!rig.channel.is_blocked());
    assert_eq!(rig.frames(), "Ack 1, Ack 2");
}

/// A channel whose publish `a` waited 700 s for disk space, while another shard gave `b` this answer.
fn after_a_long_wait(answer: Answer) -> Rig {
    let mut rig = confirming(&["a", "b"]);
    rig.reply([DISK_FULL, answer]);
    rig.publish(&["c"]);

    rig.wait(700_000);
    assert_eq!(rig.requests(), "a 1.1");
    rig.reply([STORED]);
    rig
}

#[test]
fn p3_a_stored_publish_is_not_resent_to_a_forgotten_stream() {
    let mut rig = after_a_long_wait(STORED);

    assert_eq!(rig.requests(), "c 1.3");
    assert_eq!(rig.frames() + &rig.outputs(), "Ack ..2");
}

#[test]
fn p3_an_unknown_publish_is_not_resent_to_a_forgotten_stream() {
    let mut rig = after_a_long_wait(UNKNOWN);

    assert_eq!(rig.requests(), "");
    assert_eq!(rig.frames(), "Ack 1");
    assert_eq!(rig.outputs(), "320, Closed");
}

#[test]
fn p3_a_long_publish_timeout_ends_before_the_stream() {
    let mut rig = confirming(&["a"]);
    rig.channel.config = Arc::new(ChannelConfig { publish_timeout_ms: 3_600_000, ..ChannelConfig::default() });

    for expected in ["a 1.1", ""] {
        rig.reply([UNKNOWN]);
        rig.wait(300_000);
        assert_eq!(rig.requests(), expected);
    }
    assert_eq!(rig.outputs(), "320, Closed");
}

#[test]
fn acks_pass_held_publishes_but_methods_wait() {
    let mut rig = Rig::new();
    rig.consume(&[7]);
    rig.publish(&["a"]);
    rig.reply([DISK_FULL]);

    rig.basic(Basic::Qos(basic::Qos::default()));
    rig.ack(1);
    assert_eq!(rig.requests(), "a 2.1, Ack 7");
    rig.reply([settled(SettleCode::Done)]);
    assert_eq!(rig.frames(), "");

    rig.wait_for_deadline();
    rig.reply([STORED]);
    assert_eq!(rig.frames(), "QosOk");
}

#[test]
fn a_lost_channel_retries_and_passes_on_only_a_resolved_stream() {
    for (last, expected) in [(STORED, "b 1.2"), (UNKNOWN, "b 9.1")] {
        let mut rig = confirming(&["a"]);
        rig.lose_socket();
        rig.reply([UNKNOWN]);
        rig.wait_for_deadline();
        assert_eq!(rig.requests(), "a 1.1");

        rig.reply([last]);
        rig.wait(20_000);
        assert_eq!(rig.frames() + &rig.outputs(), "Closed");

        let mut next = Rig::with(ChannelConfig::clone(&rig.channel.config));
        next.channel.upstream.last_id = 8;
        next.publish(&["b"]);
        assert_eq!(next.requests(), expected);
    }
}

#[test]
fn a_commit_is_repeated_unchanged() {
    let mut rig = Rig::new();
    rig.send(AMQPClass::Tx(tx::AMQPMethod::Select(tx::Select {})));
    rig.consume(&[7]);
    rig.ack(1);
    rig.publish(&["a", "b"]);
    assert_eq!(rig.requests(), "");

    rig.send(AMQPClass::Tx(tx::AMQPMethod::Commit(tx::Commit {})));
    rig.close();
    assert_eq!(rig.requests(), "Commit 1, a 2.1, b 2.2");
    rig.reply([UNKNOWN]);
    rig.wait_for_deadline();
    assert_eq!(rig.requests(), "Commit 1, a 2.1, b 2.2");

    rig.reply([Ok(Response::Committed(vec![Routed::repeat(RouteResult::Unroutable); 2]))]);
    assert_eq!(rig.frames(), "Return, Return, CommitOk");
    assert_eq!(rig.requests(), "Leave(Release)");
}
