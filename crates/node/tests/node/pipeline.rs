//! Goal: a pipeline follows the rules of docs/internals/pipelines.md that seeds rarely reach. Method: play the node's part by hand.

use bytes::{Bytes, BytesMut};
use mortarmq_node::{
    CreditGranted, Delivery, ErrorCode, Failure, FromConnection, MemberAction, MemberRequest, NewQueue, Outcome, Reply,
    Request, Response, StreamEnd, StreamInput, Subscribe, ToConnection, Unsent,
};
use mortarmq_pipeline::{Pipeline, PipelineEvent, ResendBudget};
use mortarmq_shard::record::{NewRecord, open_record, write_record};
use mortarmq_shard::{NoticeKind, PublishRun, StartPolicy};
use mortarmq_types::{
    Attempt, Cause, CommitIndex, DeliveryId, MemberId, MonotonicTime, Partition, Position, ProducerId, ProducerSeq,
    Seq, ShardId, TopicIncarnation, WallTime,
};
use std::assert_matches;

const HEARTBEAT: Request = Request::Heartbeat { subscription: 1, leave: false };
const SETTLE: Request = Request::Settle { subscription: 1, items: Vec::new() };
const PULL: Request = Request::Pull { subscription: 1, max_messages: 9, max_bytes: 0, min_bytes: 1, wait_ms: 500 };

fn subscribed(resumable: Option<Vec<DeliveryId>>) -> Pipeline {
    let member = MemberId::new(7);
    let subscribe = Subscribe {
        topic: TopicIncarnation::new(1),
        group: "g".to_owned(),
        is_exclusive: false,
        start: StartPolicy::Earliest,
        credit_messages: 1,
        credit_bytes: 1,
        options: String::new(),
        subscription: 1,
        member,
        secret: 8,
    };

    // The heartbeat reaches the leader before the SUB is committed, which must not end the subscription.
    let mut pipeline = Pipeline::default();
    pipeline.submit(vec![Request::Subscribe(subscribe), HEARTBEAT]);
    reply(&mut pipeline, Ok(Response::Subscribed { subscription: 1, member, secret: 8, epochs: (0, 0), resumable }));
    reply(&mut pipeline, Err(Failure::new(ErrorCode::UnknownMember, "")));
    pipeline
}

fn reply(pipeline: &mut Pipeline, result: Result<Response, Failure>) {
    pipeline.handle(ShardId::ZERO, ToConnection::Replies(vec![Reply { position: Position::default(), result }]));
}

fn end_pull(pipeline: &mut Pipeline, result: Result<u16, Failure>) {
    pipeline.handle(ShardId::ZERO, ToConnection::PullEnded { subscription: 1, position: Position::default(), result });
}

fn deliver(pipeline: &mut Pipeline, delivery: Delivery) {
    let deliveries = ToConnection::Deliveries { subscription: 1, ownership_epoch: 0, messages: vec![delivery] };
    pipeline.handle(ShardId::ZERO, deliveries);
}

/// Discards the output so far, and breaks the stream. `admitted` leaves out the two requests of [`subscribed`].
fn break_after(pipeline: &mut Pipeline, admitted: u64) {
    sent(pipeline);
    events(pipeline);
    pipeline.handle(
        ShardId::ZERO,
        ToConnection::Broken(Box::new(StreamEnd { admitted: admitted + 2, ..StreamEnd::default() })),
    );
}

fn sent(pipeline: &mut Pipeline) -> Vec<Request> {
    let inputs = std::iter::from_fn(|| pipeline.poll_input());
    inputs
        .flat_map(|input| {
            if let FromConnection::Stream(_, StreamInput::Requests(requests)) = input { requests } else { Vec::new() }
        })
        .collect()
}

fn events(pipeline: &mut Pipeline) -> Vec<PipelineEvent> {
    std::iter::from_fn(|| pipeline.poll_event()).collect()
}

fn release(pipeline: &mut Pipeline) {
    pipeline.release(1, vec![Unsent { partition: Partition::ZERO, seq: Seq::FIRST, delivery_id: DeliveryId::new(1) }]);
}

fn delivery(id: u64, send_before_ms: u64) -> Delivery {
    let record = NewRecord {
        producer_id: ProducerId::ZERO,
        producer_seq: ProducerSeq::ZERO,
        key: &[],
        has_headers: false,
        body: &[0; 8],
    };
    let mut bytes = BytesMut::new();
    write_record(&mut bytes, &record);

    Delivery {
        topic: TopicIncarnation::new(1),
        partition: Partition::ZERO,
        seq: Seq::new(id),
        delivery_id: DeliveryId::new(id),
        attempt: Attempt::ZERO,
        cause: Cause::First,
        previous: DeliveryId::ZERO,
        lease_until: MonotonicTime::new(2000),
        send_before: MonotonicTime::new(send_before_ms),
        published_at: WallTime::ZERO,
        position: Position { commit_index: CommitIndex::new(5), ..Position::default() },
        first_received: 0,
        record: open_record(&bytes.freeze()).unwrap(),
        salt: None,
    }
}

#[test]
fn deletion_is_reported_once_after_join() {
    let deleted = || Failure::new(ErrorCode::UnknownTopic, "");
    let action = MemberAction::Lock(NewQueue::default());
    let lock = MemberRequest { topic: "t".to_owned(), subscription: 1, member: MemberId::new(7), secret: 8, action };

    for moment in ["before the reply", "after the reply", "during a failover"] {
        let mut pipeline = Pipeline::default();
        pipeline.submit(vec![Request::Member(Box::new(lock.clone()))]);
        if moment == "before the reply" {
            end_pull(&mut pipeline, Err(deleted()));
        }
        reply(&mut pipeline, Ok(Response::Joined { topic: TopicIncarnation::new(1), session_ms: 1000 }));

        if moment == "after the reply" {
            end_pull(&mut pipeline, Err(deleted()));
        } else if moment == "during a failover" {
            pipeline.handle(
                ShardId::ZERO,
                ToConnection::Broken(Box::new(StreamEnd { admitted: 1, ..StreamEnd::default() })),
            );
            reply(&mut pipeline, Err(deleted()));
        }
        assert!(
            matches!(events(&mut pipeline)[..], [PipelineEvent::Replies(_), PipelineEvent::Deleted(1)]),
            "{moment}"
        );
    }
}

#[test]
fn p2_only_sent_writes_become_unknown() {
    let mut pipeline = subscribed(Some(Vec::new()));
    release(&mut pipeline);
    pipeline.submit(vec![HEARTBEAT, SETTLE, SETTLE]);

    break_after(&mut pipeline, 3);
    assert_matches!(sent(&mut pipeline)[..], [Request::Resume(_)]);

    reply(&mut pipeline, Ok(Response::Heartbeat));
    let again = sent(&mut pipeline);
    let [Request::Settle { .. }, Request::Heartbeat { .. }, Request::Refused(lost), Request::Settle { .. }] =
        &again[..]
    else {
        panic!("{again:?}");
    };
    assert_eq!((lost.code, lost.outcome), (ErrorCode::QuorumLost, Outcome::Unknown));

    reply(&mut pipeline, Err(Failure::new(ErrorCode::InSyncReplicasNotEnough, "")));
    assert!(
        matches!(pipeline.poll_input(), Some(FromConnection::Stream(_, StreamInput::Unsent { .. }))),
        "a refused release is not dropped"
    );
    assert!(events(&mut pipeline).is_empty(), "the client sent neither the resume nor the release");
}

#[test]
fn resume_has_confirmed_credit() {
    let mut pipeline = subscribed(Some(Vec::new()));
    let credit = |add| Request::Credit { subscription: 1, add, messages: 5, bytes: u32::MAX };
    let granted =
        CreditGranted { window_messages: 5, window_bytes: 99, held_messages: 0, held_bytes: 0, credit_epoch: 1 };
    pipeline.submit(vec![credit(false), credit(true)]);
    reply(&mut pipeline, Ok(Response::Credit(granted)));

    break_after(&mut pipeline, 2);
    let Some(Request::Resume(resume)) = sent(&mut pipeline).pop() else { panic!("no resume") };
    assert_eq!((resume.credit_messages, resume.credit_bytes, resume.credit_epoch), (5, u32::MAX, 1));

    reply(&mut pipeline, Ok(Response::Heartbeat));
    assert_matches!(sent(&mut pipeline)[..], [Request::Credit { add: true, .. }]);
}

#[test]
fn lost_revocation_ack_is_repeated() {
    let mut pipeline = subscribed(Some(Vec::new()));
    pipeline.submit(vec![Request::ConfirmNotice { subscription: 1, kind: NoticeKind::Revoke, ownership_epoch: 1 }]);

    break_after(&mut pipeline, 1);
    reply(&mut pipeline, Ok(Response::Heartbeat));
    assert_matches!(sent(&mut pipeline)[..], [Request::Resume(_), Request::ConfirmNotice { .. }]);
}

#[test]
fn p8_resent_lease_keeps_send_deadline() {
    let mut pipeline = subscribed(Some(Vec::new()));
    pipeline.submit(vec![PULL]);
    deliver(&mut pipeline, delivery(1, 100));

    break_after(&mut pipeline, 1);
    reply(&mut pipeline, Ok(Response::Heartbeat));
    deliver(&mut pipeline, delivery(2, 900));
    end_pull(&mut pipeline, Ok(0));

    let events = events(&mut pipeline);
    let [PipelineEvent::Deliveries { messages, .. }, PipelineEvent::PullEnded { result: Ok(2), .. }] = &events[..]
    else {
        panic!("{events:?}");
    };
    assert_eq!(messages[0].send_before, MonotonicTime::new(100));
}

#[test]
fn lost_session_ends_pull_and_subscription() {
    let mut pipeline = subscribed(Some(Vec::new()));
    pipeline.submit(vec![PULL]);

    break_after(&mut pipeline, 1);
    reply(&mut pipeline, Err(Failure::new(ErrorCode::UnknownMember, "")));
    assert!(matches!(
        events(&mut pipeline)[..],
        [PipelineEvent::PullEnded { result: Err(_), .. }, PipelineEvent::Ended(1)]
    ));
}

#[test]
fn isolation_answers_everything_first() {
    for (resumable, is_isolated) in [(None, false), (Some(Vec::new()), true)] {
        let mut pipeline = subscribed(resumable);
        pipeline.submit(vec![PULL, HEARTBEAT]);

        pipeline.handle(
            ShardId::ZERO,
            ToConnection::Broken(Box::new(StreamEnd { admitted: 4, is_isolated, ..StreamEnd::default() })),
        );
        let events = events(&mut pipeline);
        assert!(matches!(
            events[2..],
            [PipelineEvent::PullEnded { .. }, PipelineEvent::Replies(_), PipelineEvent::Isolated]
        ));
        assert!(pipeline.is_idle());
    }
}

#[test]
fn rule_9_kept_payloads_share_budget() {
    let budget = ResendBudget::default();
    let publish = || {
        let commands = Bytes::from(vec![0; 40 << 20]);
        let run = PublishRun { topic: TopicIncarnation::new(1), count: 2, commands: commands.clone() };
        let mut pipeline = Pipeline::new(budget.clone());
        pipeline.submit(vec![Request::Publish(run)]);
        assert!(sent(&mut pipeline)[0].held_bytes() > commands.len());
        (pipeline, !commands.is_unique())
    };
    let (first, true) = publish() else { panic!("the budget has room") };
    let (mut second, false) = publish() else { panic!("the budget is exceeded") };

    second.handle(ShardId::ZERO, ToConnection::Broken(Box::new(StreamEnd { admitted: 0, ..StreamEnd::default() })));
    let Some(PipelineEvent::Replies(replies)) = second.poll_event() else { panic!("no refusal") };
    assert!(replies.into_iter().map(|reply| reply.result.unwrap_err().code).eq([ErrorCode::Backpressure; 2]));

    drop(first);
    assert!(publish().1);
}

#[test]
fn unconfirmed_leave_is_resumed() {
    for is_answered in [false, true] {
        let mut pipeline = subscribed(Some(Vec::new()));
        pipeline.submit(vec![Request::Heartbeat { subscription: 1, leave: true }]);
        if is_answered {
            reply(&mut pipeline, Err(Failure { outcome: Outcome::Unknown, ..Failure::new(ErrorCode::QuorumLost, "") }));
        }

        break_after(&mut pipeline, 1);
        assert_matches!(sent(&mut pipeline)[..], [Request::Resume(_)]);
    }
}
