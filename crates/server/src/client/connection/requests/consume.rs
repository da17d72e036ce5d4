//! SUB, CREDIT, PULL, HEARTBEAT and CONTROL_ACK.

use bytes::BytesMut;
use mortarmq_node::{Failure, Request, Subscribe as NodeSubscribe};
use mortarmq_service::access::Action;
use mortarmq_shard::{NoticeKind, StartPolicy};
use mortarmq_types::MemberId;
use mortarmq_wire::ops::{
    ControlAck, Credit, CreditMode, ErrorAnswer, Heartbeat, HeartbeatState, NoticeKind as WireNotice, Pull,
    StartPolicy as WireStart, Subscribe,
};
use mortarmq_wire::{ErrorCode, Op};

use super::topic_of;
use super::topics::options_text;
use crate::client::connection::session::{Session, Subscription};
use crate::host::random;

/// Handles SUB. The subscription id is assigned here, so that requests pipelined after it can use it.
pub(crate) fn subscribe(session: &mut Session, frame_bytes: usize, subscribe: &Subscribe<'_>) {
    match join(session, subscribe) {
        Ok(join) => session.enqueue(Op::Subscribe.number(), frame_bytes, Request::Subscribe(join)),
        Err(failure) => session.refuse(Op::Subscribe.number(), frame_bytes, failure),
    }
}

fn join(session: &mut Session, subscribe: &Subscribe<'_>) -> Result<NodeSubscribe, Failure> {
    let topic = topic_of(session, subscribe.topic_id)?;
    session.check_topic(Action::Consume, topic)?;
    let options = options_text(subscribe.options)?;
    let (member, secret) = (MemberId::new(random::bits_63()?), random::bits_63()?);
    let Some(subscription) = session.handles.next_subscription() else {
        let text = "this connection has used all 65535 subscription ids; open a new connection";
        return Err(Failure::new(ErrorCode::GroupAssignmentLimit, text));
    };
    session.subscriptions.insert(subscription, Subscription { topic, member: None });
    Ok(NodeSubscribe {
        topic,
        group: subscribe.group.to_owned(),
        is_exclusive: !subscribe.is_shared,
        start: match subscribe.start {
            WireStart::Earliest => StartPolicy::Earliest,
            WireStart::Latest => StartPolicy::Latest,
            // The sequence numbers are in the options, which the node parses.
            WireStart::FromSequence => StartPolicy::At(Vec::new()),
        },
        credit_messages: subscribe.credit_count,
        credit_bytes: subscribe.credit_bytes,
        options,
        subscription,
        member,
        secret,
    })
}

/// CREDIT.
pub(crate) fn credit(session: &mut Session, frame_bytes: usize, credit: &Credit) {
    let request = Request::Credit {
        subscription: credit.subscription_id,
        add: credit.mode == CreditMode::Add,
        messages: credit.credit_count,
        bytes: credit.credit_bytes,
    };
    session.enqueue(Op::Credit.number(), frame_bytes, request);
}

/// Handles PULL. Its response is unordered, so a rejection is written at once.
pub(crate) fn pull(session: &mut Session, pull: &Pull<'_>, out: &mut BytesMut) {
    if let Err(failure) = check_member(session, pull.subscription_id, pull.member_id) {
        let mut response = ErrorAnswer::new(failure.code, Op::Pull.number(), failure.message.as_bytes());
        response.subscription_id = pull.subscription_id;
        session.metrics.count_request(Op::Pull, Some(failure.code));
        return response.encode(out);
    }
    session.enqueue_unordered(Request::Pull {
        subscription: pull.subscription_id,
        max_messages: pull.max_msgs,
        max_bytes: pull.max_bytes,
        min_bytes: pull.min_bytes,
        wait_ms: pull.wait_ms.min(session.identity.poll_max_wait_ms),
    });
}

/// HEARTBEAT.
pub(crate) fn heartbeat(session: &mut Session, frame_bytes: usize, heartbeat: &Heartbeat) {
    let op = Op::Heartbeat.number();
    if let Err(failure) = check_member(session, heartbeat.subscription_id, heartbeat.member_id) {
        return session.refuse(op, frame_bytes, failure);
    }
    let request =
        Request::Heartbeat { subscription: heartbeat.subscription_id, leave: heartbeat.state == HeartbeatState::Leave };
    session.enqueue(op, frame_bytes, request);
}

/// Handles CONTROL_ACK. The ownership epoch identifies the notice. The group's epochs change with other members' notices too.
pub(crate) fn control_ack(session: &mut Session, frame_bytes: usize, ack: &ControlAck) {
    let (op, ControlAck { subscription_id: subscription, ownership_epoch, .. }) = (Op::ControlAck.number(), *ack);
    if ack.notice_id != ack.kind.notice_id(ownership_epoch) {
        let text = "notice_id does not match ownership_epoch and notice_kind; copy all three from the NOTICE";
        return session.refuse(op, frame_bytes, Failure::new(ErrorCode::StaleGeneration, text));
    }
    let kind = match ack.kind {
        WireNotice::Assign => NoticeKind::Assign,
        WireNotice::Revoke => NoticeKind::Revoke,
    };
    session.enqueue(op, frame_bytes, Request::ConfirmNotice { subscription, kind, ownership_epoch });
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

#[cfg(test)]
mod tests {

    use mortarmq_node::Request;
    use mortarmq_types::{NodeId, TopicIncarnation};
    use mortarmq_wire::ErrorCode;
    use mortarmq_wire::ops::{StartPolicy, Subscribe};

    use super::subscribe;
    use crate::client::connection::session::{Identity, Session};

    #[test]
    fn rule_9_a_connection_has_at_most_65535_subscriptions() {
        let client_address = ([127, 0, 0, 1], 7188).into();
        let identity = Identity {
            node_id: NodeId::new(0),
            client_address,
            peers: Default::default(),
            poll_max_wait_ms: 0,
            cluster_id: [0; 16],
        };
        let mut session = Session::for_tests(identity);
        session.permissions = session.queue.access().rights_of(b"");
        let topic_id = session.handle_of(TopicIncarnation::new(1), "orders").expect("the first");
        let (credit_count, credit_bytes) = (0, Subscribe::GROUP_CREDIT_BYTES);
        let wanted = Subscribe {
            group: "g",
            topic_id,
            start: StartPolicy::Earliest,
            credit_count,
            credit_bytes,
            is_shared: true,
            options: b"",
        };
        let mut refused = Vec::new();
        for number in 1..=65_536_u32 {
            subscribe(&mut session, 0, &wanted);
            if let Some(Request::Refused(failure)) = session.take_requests().pop() {
                refused.push((number, failure.code));
            }
        }
        assert_eq!(refused, [(65_536, ErrorCode::GroupAssignmentLimit)]);
    }
}
