//! Members and settles across failovers, deletions and closes.

use super::*;

#[test]
fn p6_close_ok_waits_for_a_repeated_ack() {
    let mut rig = Rig::new();
    rig.consume(&[7, 8]);
    rig.ack(1);
    rig.close();
    assert_eq!(rig.requests(), "Ack 7, Credit 0, Nack 8");

    rig.reply([UNKNOWN, DONE, settled(SettleCode::Done)]);
    rig.wait_for_deadline();
    assert_eq!(rig.requests(), "Ack 7", "a leave would release the message");

    rig.reply([settled(SettleCode::Again)]);
    rig.reply([UNKNOWN]);
    rig.wait_for_deadline();
    assert_eq!(rig.requests(), "Leave(Release), Leave(Release)");
    assert_eq!(rig.frames(), "");

    rig.reply([DONE]);
    assert_eq!(rig.frames(), "CloseOk");
    assert_eq!(rig.outputs(), "Closed");
}

#[test]
fn ack_of_a_canceled_job_keeps_the_connection() {
    let mut rig = Rig::new();
    rig.consume(&[7]);
    rig.ack(1);
    rig.basic(Basic::Qos(basic::Qos::default()));

    rig.reply([settled(SettleCode::Canceled)]);
    assert_eq!(rig.frames(), "QosOk");
}

#[test]
fn p6_no_reply_follows_an_unconfirmed_ack() {
    for answer in [UNKNOWN, settled(SettleCode::Stale), settled(SettleCode::Unknown)] {
        let mut rig = Rig::new();
        rig.consume(&[7]);
        rig.ack(1);
        rig.basic(Basic::Qos(basic::Qos::default()));
        rig.close();

        rig.wait(TIMEOUT_MS);
        rig.reply([answer]);
        rig.wait(60_000);
        assert_eq!(rig.frames(), "");
        assert_eq!(rig.outputs(), "320, Closed");
    }
}

#[test]
fn a_join_and_a_change_of_credit_are_repeated() {
    let mut rig = Rig::new();
    rig.begin_consume(false);
    rig.basic(Basic::Qos(basic::Qos { prefetch_count: 3, global: true }));

    for answer in [UNKNOWN, Err(ErrorCode::Backpressure), joined(), NO_LEADER] {
        rig.reply([answer]);
        rig.wait(TIMEOUT_MS - 1000);
    }
    assert_eq!(rig.requests(), "Join 1, Join 1, Join 1, Credit 3, Credit 3");
    assert_eq!(rig.frames(), "ConsumeOk");

    rig.reply([DONE]);
    assert_eq!(rig.frames(), "QosOk");
}

#[test]
fn a_repeated_pull_answers_one_get() {
    let end = |result| PipelineEvent::PullEnded { subscription: 1, position: Position::default(), result };
    let mut rig = Rig::new();
    rig.basic(Basic::Get(basic::Get { queue: "q".into(), no_ack: true }));
    rig.find_queue();
    rig.reply([joined()]);

    rig.deliver(&[7]);
    rig.event(end(Err(Failure::new(ErrorCode::ReadOnlyDegraded, ""))));
    rig.wait_for_deadline();
    rig.deliver(&[8]);
    rig.event(end(Ok(1)));
    rig.reply([Ok(Response::Ready(0)), settled(SettleCode::Done)]);
    assert_eq!(rig.requests(), "Join 1, Pull, CountReady, Pull, Release 8");
    assert_eq!(rig.frames(), "GetOk");

    rig.wait(0);
    rig.wait_for_deadline();
    rig.reply([settled(SettleCode::Done)]);
    rig.wait_for_deadline();
    rig.wait_for_deadline();
    assert_eq!(rig.requests(), "Ack 7, Heartbeat, Leave(Release)", "an unused member leaves");
}

/// A channel that has answered one get, with the delivery 7.
fn after_a_get(no_ack: bool) -> Rig {
    let mut rig = Rig::new();
    rig.basic(get(no_ack));
    rig.find_queue();
    rig.reply([joined()]);
    rig.deliver(&[7]);
    rig.event(pull_end(1));
    rig.reply([Ok(Response::Ready(1))]);
    assert_eq!(rig.frames(), "GetOk");

    rig.requests();
    rig.wait(0);
    rig
}

fn get(no_ack: bool) -> Basic {
    Basic::Get(basic::Get { queue: "q".into(), no_ack })
}

fn pull_end(count: u16) -> PipelineEvent {
    PipelineEvent::PullEnded { subscription: 1, position: Position::default(), result: Ok(count) }
}

#[test]
fn a_get_shares_the_commit_of_the_last_ack() {
    for no_ack in [false, true] {
        let mut rig = after_a_get(no_ack);
        if !no_ack {
            rig.ack(1);
        }
        assert_eq!(rig.requests(), "");

        rig.basic(get(no_ack));
        assert_eq!(rig.requests(), "Ack 7, Pull");
    }
}

#[test]
fn p6_a_get_is_not_answered_before_the_ack_that_it_joined() {
    let mut rig = after_a_get(false);
    rig.ack(1);
    rig.basic(get(false));
    rig.reply([UNKNOWN]);
    rig.event(pull_end(0));
    rig.wait_for_deadline();
    assert_eq!((rig.requests(), rig.frames()), ("Ack 7, Pull, Ack 7".to_owned(), String::new()));

    rig.reply([settled(SettleCode::Again)]);
    assert_eq!(rig.frames(), "GetEmpty");
}

#[test]
fn the_ack_of_a_get_waits_for_nothing_else() {
    let endings: [fn(&mut Rig); 4] =
        [|rig| rig.wait(2), |rig| rig.basic(Basic::Qos(basic::Qos::default())), Rig::close, Rig::lose_socket];
    for end in endings {
        let mut rig = after_a_get(false);
        rig.ack(1);
        end(&mut rig);
        assert_eq!(rig.requests(), "Ack 7");
    }
}

#[test]
fn a_lost_socket_releases_only_what_was_never_written() {
    let mut rig = Rig::new();
    rig.consume(&[7, 8]);
    rig.deliver(&[9]);

    rig.channel.handle_method(AMQPClass::Basic(Basic::Ack(basic::Ack { delivery_tag: 1, multiple: false })));
    rig.lose_socket();
    rig.reply([DONE, settled(SettleCode::Done)]);
    assert_eq!(rig.requests(), "Credit 0, Ack 7, Release 9, Leave(Lost)");
}

#[test]
fn a_no_ack_delivery_is_acked_once_it_is_written() {
    let mut rig = Rig::new();
    rig.begin_consume(true);
    rig.reply([joined()]);
    rig.deliver(&[7]);
    rig.wait(1);
    assert_eq!(rig.requests(), "Join 1");
    assert!(rig.channel.awaits_writer());

    assert_eq!(rig.frames(), "ConsumeOk, Deliver");
    rig.wait(0);
    assert_eq!(rig.requests(), "Ack 7");
}

#[test]
fn rule_7_a_late_delivery_is_released() {
    let mut rig = Rig::new();
    rig.consume(&[]);
    rig.writer.content(2, &[0, 0], &vec![0; 1 << 20]);
    rig.deliver(&[7]);
    assert_eq!(rig.frames(), "", "the writer was full");

    rig.wait(SEND_WITHIN_MS);
    assert_eq!(rig.frames() + &rig.requests(), "Release 7");
}

#[test]
fn acks_on_a_deleted_queue_succeed() {
    let mut rig = Rig::new();
    rig.consume(&[7, 8]);
    rig.ack(1);
    rig.reply([Err(ErrorCode::UnknownMember)]);
    rig.event(PipelineEvent::Deleted(1));

    rig.channel.handle_method(AMQPClass::Basic(Basic::Ack(basic::Ack { delivery_tag: 2, multiple: false })));
    rig.basic(Basic::Qos(basic::Qos::default()));
    assert_eq!(rig.frames(), "Cancel, QosOk");
    assert!(rig.channel.members.is_empty());
}

#[test]
fn a_lost_session_closes_the_connection() {
    for event in [PipelineEvent::Ended(1), PipelineEvent::Isolated] {
        let mut rig = Rig::new();
        rig.consume(&[7]);

        rig.event(event);
        assert_eq!(rig.outputs(), "320, Closed");
    }
}

#[test]
fn a_long_timeout_extends_the_lease_until_it_passes() {
    const HOUR_MS: u64 = 3_600_000;
    let mut rig = Rig::with(ChannelConfig { consumer_timeout_ms: 13 * HOUR_MS, ..ChannelConfig::default() });
    rig.consume(&[7]);

    for _ in 0..3 {
        rig.wait(4 * HOUR_MS);
        assert_eq!(rig.requests(), "Heartbeat, ExtendFor 7");
        rig.reply([DONE, settled(SettleCode::Done)]);
    }

    rig.wait(HOUR_MS);
    rig.reply([DONE, DONE, settled(SettleCode::Done)]);
    rig.reply([DONE]);
    assert_eq!(rig.requests(), "Credit 0, Heartbeat, Nack 7, Leave(Release)");
    assert_eq!(rig.frames(), "Close 406");
}

#[test]
#[ignore = "slow"]
fn subscription_ids_are_reused_unless_they_hold_a_delivery() {
    let cancel = || Basic::Cancel(basic::Cancel { consumer_tag: "c".into(), nowait: true });
    let mut rig = Rig::new();
    rig.consume(&[7]);
    rig.basic(cancel());
    rig.reply([DONE]);

    for _ in 0..u16::MAX {
        rig.consume(&[]);
        rig.basic(cancel());
        rig.reply([DONE]);
    }
    assert_eq!(rig.channel.upstream.last_subscription, 2);

    rig.ack(1);
    rig.reply([settled(SettleCode::Done)]);
    rig.reply([DONE]);
    assert!(rig.channel.members.is_empty());
}
