//! SUB, CREDIT, PULL, HEARTBEAT and CONTROL_ACK.

use bytes::BytesMut;
use mortarmq_calls::Failure;
use mortarmq_service::pipeline::{self, Join, PullTerms};
use mortarmq_shard::{NoticeKind, StartPolicy};
use mortarmq_types::MemberId;
use mortarmq_wire::ops::{
    ControlAck, Credit, CreditMode, ErrorAnswer, Heartbeat, HeartbeatState, NoticeKind as WireNotice, Pull,
    StartPolicy as WireStart, Subscribe,
};
use mortarmq_wire::{ErrorCode, Op};

use super::topic_of;
use crate::session::{Session, Subscription};

/// SUB.
#[deny(clippy::wildcard_enum_match_arm, reason = "a new start policy needs an arm")]
pub(crate) fn subscribe(session: &mut Session, subscribe: &Subscribe<'_>) -> Result<(), Failure> {
    let topic = topic_of(session, subscribe.topic_id)?;
    let start = match subscribe.start {
        WireStart::Earliest => StartPolicy::Earliest,
        WireStart::Latest => StartPolicy::Latest,
        // The sequence numbers are in the options, which the node parses.
        WireStart::FromSequence => StartPolicy::At(Vec::new()),
        _ => unreachable!("every start policy has an arm"),
    };
    let join = Join { group: subscribe.group, is_exclusive: !subscribe.is_shared, start, options: subscribe.options };
    let credit = pipeline::Credit { messages: subscribe.credit_count, bytes: subscribe.credit_bytes };

    let subscription = session.pipeline.subscribe(topic, join, credit)?;
    session.subscriptions.insert(subscription, Subscription { topic, group: subscribe.group.into(), member: None });
    Ok(())
}

/// CREDIT.
pub(crate) fn credit(session: &mut Session, credit: &Credit) {
    let window = pipeline::Credit { messages: credit.credit_count, bytes: credit.credit_bytes };
    match credit.mode {
        CreditMode::Set => session.pipeline.set_credit(credit.subscription_id, window),
        CreditMode::Add => session.pipeline.add_credit(credit.subscription_id, window),
    }
}

/// Handles PULL. Its response is unordered, so a rejection is written at once.
pub(crate) fn pull(session: &mut Session, pull: &Pull<'_>, out: &mut BytesMut) {
    if let Err(failure) = check_member(session, pull.subscription_id, pull.member_id) {
        let mut response = ErrorAnswer::new(failure.code, Op::Pull.number(), failure.message.as_bytes());
        response.subscription_id = pull.subscription_id;
        session.api.process.count_request(Op::Pull, Some(failure.code));
        return response.encode(out);
    }

    let terms = PullTerms {
        max_messages: pull.max_msgs,
        max_bytes: pull.max_bytes,
        min_bytes: pull.min_bytes,
        wait_ms: pull.wait_ms.min(session.api.config.poll_max_wait_ms),
    };
    session.pipeline.pull(pull.subscription_id, terms);
    session.outstanding.push_pull();
}

/// HEARTBEAT.
pub(crate) fn heartbeat(session: &mut Session, heartbeat: &Heartbeat) -> Result<(), Failure> {
    check_member(session, heartbeat.subscription_id, heartbeat.member_id)?;

    match heartbeat.state {
        HeartbeatState::Active => session.pipeline.heartbeat(heartbeat.subscription_id),
        HeartbeatState::Leave => {
            session.pipeline.leave(heartbeat.subscription_id);
            session.unlist(heartbeat.subscription_id);
        }
    }
    Ok(())
}

/// Handles CONTROL_ACK. The ownership epoch identifies the notice. The group's epochs change with other members' notices too.
pub(crate) fn control_ack(session: &mut Session, ack: &ControlAck) -> Result<(), Failure> {
    if ack.notice_id != ack.kind.notice_id(ack.ownership_epoch) {
        let text = "notice_id does not match ownership_epoch and notice_kind; copy all three from the NOTICE";
        return Err(Failure::new(ErrorCode::StaleGeneration, text));
    }
    let kind = match ack.kind {
        WireNotice::Assign => NoticeKind::Assign,
        WireNotice::Revoke => NoticeKind::Revoke,
    };
    session.pipeline.confirm_notice(ack.subscription_id, kind, ack.ownership_epoch);
    session.outstanding.push(Op::ControlAck.number(), 0);
    Ok(())
}

/// Rejects a member id that does not belong to the subscription.
fn check_member(session: &Session, subscription: u16, named: MemberId) -> Result<(), Failure> {
    let member = session.subscriptions.get(&subscription).and_then(|known| known.member);
    match member {
        Some(member) if member != named => {
            let text = "member_id does not match this subscription; use the one from the SUB response";
            Err(Failure::new(ErrorCode::UnknownMember, text))
        }
        // The node validates unknown and ended subscriptions.
        Some(_) | None => Ok(()),
    }
}
