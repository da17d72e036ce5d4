//! Encodes the node's responses as frames.

use bytes::BytesMut;
use mortarmq_calls::refusal::settle_code;
use mortarmq_calls::{Delivery, Failure, MetadataView, Reply, Response};
use mortarmq_service::contents::{stored_body, without_blind_copies};
use mortarmq_shard::{MessageLocation, Notice, Published, SettleCode};
use mortarmq_types::{MonotonicTime, Position, TopicIncarnation};
use mortarmq_wire::frame::{MAX_BATCH_ITEMS, WIRE_VERSION};
use mortarmq_wire::ops::{
    ConnectOk, CreditOk, DeclareOk, ErrorAnswer, IdentifyOk, ItemCode, Message, MetadataNode, MetadataOk,
    MetadataTopic, NoticeKind, PingOk, PositionOk, PublishBatchOk, PublishOk, PullOk, RecordOk, SettleOk, SubscribeOk,
    TopicState, TransactionOk,
};
use mortarmq_wire::{EncodeError, ErrorCode, List, Op, Outcome, RecordBody};

use crate::intake::NO_OP;
use crate::outstanding::Awaited;
use crate::session::Session;

/// Whether the connection stays open after a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AfterResponse {
    /// The connection stays open.
    KeepOpen,
    /// The connection closes once the response is written.
    Close,
}

/// Appends the response to the oldest outstanding request.
pub(crate) fn write_reply(session: &mut Session, reply: Reply, out: &mut BytesMut) -> AfterResponse {
    let request @ Awaited { op, .. } = session.outstanding.pop();
    let position = reply.position;
    let failure = match reply.result {
        Ok(response) => match write_response(session, request, position, response, out) {
            Ok(()) => {
                count(session, op, None);
                return AfterResponse::KeepOpen;
            }
            Err(failure) => failure,
        },
        Err(failure) => failure,
    };
    count(session, op, Some(failure.code));
    write_failure(op, 0, position, &failure, out);
    if failure.code.closes() { AfterResponse::Close } else { AfterResponse::KeepOpen }
}

/// The frame that tells a client why its connection is closed. It answers no request.
#[must_use]
pub fn refusal_frame(code: ErrorCode, text: &str) -> BytesMut {
    let mut frame = BytesMut::new();
    ErrorAnswer::new(code, NO_OP, text.as_bytes()).encode(&mut frame);
    frame
}

/// Appends the last frame to a consumer whose subscriptions cannot continue on this node.
pub(crate) fn write_isolated(out: &mut BytesMut) {
    let text = "this connection has lost the leader; reconnect to any node and resume the session";
    // A client may take it for the response to a request in flight (failure rule 6).
    let failure = Failure { outcome: Outcome::Unknown, ..Failure::new(ErrorCode::ReadOnlyDegraded, text) };
    write_failure(NO_OP, 0, Position::default(), &failure, out);
}

/// Appends the response to a pull.
pub(crate) fn write_pull_end(
    session: &mut Session,
    subscription: u16,
    position: Position,
    result: &Result<u16, Failure>,
    out: &mut BytesMut,
) {
    session.outstanding.pop_pull();
    session.api.process.count_request(Op::Pull, result.as_ref().err().map(|failure| failure.code));
    match result {
        Ok(message_count) => {
            PullOk { subscription_id: subscription, message_count: *message_count, position }.encode(out);
        }
        Err(failure) => write_failure(Op::Pull.number(), subscription, position, failure, out),
    }
}

/// Appends a MSG frame with the remaining lease time.
///
/// # Panics
/// If the record's body does not parse: only parsed bodies are stored, and the checksum was verified.
pub(crate) fn write_message(
    handle: u16,
    (subscription, ownership_epoch): (u16, u64),
    delivery: &Delivery,
    now: MonotonicTime,
    out: &mut BytesMut,
) {
    let record = &delivery.record;
    let mut body = stored_body(record);
    let visible = without_blind_copies(&body);
    if let Some(bytes) = &visible {
        (body, _) = RecordBody::parse_stored(bytes, true).expect("it is a valid body with fewer headers");
    }

    let message = Message {
        subscription_id: subscription,
        topic_id: handle,
        partition: delivery.partition,
        seq: delivery.seq,
        delivery_id: delivery.delivery_id,
        attempt: delivery.attempt,
        ownership_epoch,
        producer_id: record.producer_id,
        producer_seq: record.producer_seq,
        body,
        cause: delivery.cause,
        previous_delivery_id: delivery.previous,
        lease_ms: u32::try_from(delivery.lease_until.since_ms(now)).unwrap_or(u32::MAX),
        published_at: delivery.published_at,
        position: delivery.position,
    };
    message.encode(out);
}

/// Appends a NOTICE frame.
pub(crate) fn write_notice(session: &mut Session, subscription_id: u16, notice: &Notice, out: &mut BytesMut) {
    let Notice { member: member_id, partition, ownership_epoch, membership_epoch, assignment_epoch, .. } = *notice;
    let Some(subscription) = session.subscriptions.get(&subscription_id) else { return };
    let topic_id = session.handles.handle_of(subscription.topic).expect("SUB referred to the topic by its handle");
    let kind = match notice.kind {
        mortarmq_shard::NoticeKind::Assign => NoticeKind::Assign,
        mortarmq_shard::NoticeKind::Revoke => NoticeKind::Revoke,
    };
    let notice_id = kind.notice_id(ownership_epoch);
    mortarmq_wire::ops::Notice {
        notice_id,
        kind,
        subscription_id,
        membership_epoch,
        assignment_epoch,
        ownership_epoch,
        topic_id,
        partition,
        member_id,
    }
    .encode(out);
}

fn write_response(
    session: &mut Session,
    Awaited { op, acks, id_topic }: Awaited,
    position: Position,
    response: Response,
    out: &mut BytesMut,
) -> Result<(), Failure> {
    match response {
        Response::Published(published) => {
            if published.deduplicated {
                session.api.process.count_publish(1, 0);
            }
            write_published(session, id_topic, published, position, out);
        }
        Response::PublishedBatch(records) => return write_batch(acks, &records, position, out),
        Response::Settled(codes) => return write_settled(op, &codes, position, out),
        Response::Pong if op == Op::Connect.number() => return write_connected(session, out),
        Response::Pong if session.wants_cluster_id => {
            IdentifyOk { cluster_id: session.api.config.cluster_id }.encode(out)
        }
        Response::Pong => PingOk.encode(out),
        Response::Declared { topic, partitions, existed, .. } => {
            let topic_id = handle_of(session, topic)?;
            DeclareOk { topic_id, partition_count: partitions, existed, incarnation: topic, position }.encode(out);
        }
        Response::Deleted { existed } => {
            let incarnation = TopicIncarnation::ZERO;
            DeclareOk { topic_id: 0, partition_count: 0, existed, incarnation, position }.encode(out);
        }
        Response::Metadata(view) => return write_metadata(session, &view, position, out),
        Response::Subscribed { subscription, member, secret, epochs: (membership_epoch, assignment_epoch), .. } => {
            session.handle_subscribed(subscription, member);
            let (subscription_id, member_id) = (subscription, member);
            SubscribeOk { subscription_id, member_id, membership_epoch, assignment_epoch, secret, position }
                .encode(out);
        }
        Response::Credit(granted) => {
            let response = CreditOk {
                granted_count: granted.window_messages,
                granted_bytes: granted.window_bytes,
                outstanding_count: granted.held_messages,
                outstanding_bytes: granted.held_bytes,
                credit_epoch: granted.credit_epoch,
                position,
            };
            response.encode(out);
        }
        Response::AlreadyAcked { .. } => unreachable!("only a call gets this response"),
        Response::Joined { .. } | Response::Ready(_) => unreachable!("the wire protocol has no roles"),
        Response::Routed(_) | Response::Committed(_) => unreachable!("the wire protocol has no routes"),
        Response::Heartbeat if op == Op::ControlAck.number() => PositionOk { position }.encode(Op::ControlAck, out),
        Response::Heartbeat => PositionOk { position }.encode(Op::Heartbeat, out),
    }
    Ok(())
}

/// Counts a response in the metrics. Unknown ops are not counted.
fn count(session: &Session, op: u8, code: Option<ErrorCode>) {
    if let Some(op) = Op::from_number(op) {
        session.api.process.count_request(op, code);
    }
}

fn write_published(session: &Session, id_topic: u16, published: Published, position: Position, out: &mut BytesMut) {
    let Published { partition, seq, deduplicated } = published;
    let ok = PublishOk { seq, position, deduplicated, partition };

    let id_of = |topic| session.pipeline.job_id(MessageLocation { topic, partition, seq });
    match session.handles.topic(id_topic).and_then(id_of) {
        Some(id) => ok.encode_with_job_id(id.to_be_bytes(), out),
        None => ok.encode(out),
    }
}

/// Appends the response to a TXN, or to a PUB_BATCH if there are no acks.
fn write_batch(acks: usize, records: &[Published], position: Position, out: &mut BytesMut) -> Result<(), Failure> {
    let records: Vec<RecordOk> = records
        .iter()
        .map(|record| RecordOk { partition: record.partition, seq: record.seq, deduplicated: record.deduplicated })
        .collect();
    let batch = PublishBatchOk { records: List::from(&records[..]), position };
    static CODES: [ItemCode; MAX_BATCH_ITEMS] = [ItemCode::OK; MAX_BATCH_ITEMS];
    let encoded = if acks == 0 {
        batch.encode(out)
    } else {
        TransactionOk { codes: List::from(&CODES[..acks]), batch }.encode(out)
    };
    encoded.map_err(oversized)
}

/// SETTLE returns a code per delivery. For ACK and NACK, the single code is the response.
fn write_settled(op: u8, codes: &[SettleCode], position: Position, out: &mut BytesMut) -> Result<(), Failure> {
    if op == Op::Settle.number() {
        let code = |code: &SettleCode| settle_code(*code).map_or(ItemCode::OK, ItemCode::from);
        let codes: Vec<ItemCode> = codes.iter().map(code).collect();
        return SettleOk { codes: List::from(&codes[..]), position }.encode(out).map_err(oversized);
    }
    assert_eq!(codes.len(), 1, "ACK and NACK settle exactly one delivery");
    match settle_code(codes[0]) {
        Some(code) => return Err(Failure::new(code, format!("{}; {}", code.meaning(), code.remedy()))),
        None if op == Op::Ack.number() => PositionOk { position }.encode(Op::Ack, out),
        None => PositionOk { position }.encode(Op::Nack, out),
    }
    Ok(())
}

fn write_connected(session: &Session, out: &mut BytesMut) -> Result<(), Failure> {
    let server_version = env!("CARGO_PKG_VERSION").as_bytes();
    ConnectOk { node_id: session.api.config.node_id, wire_version: WIRE_VERSION, server_version }
        .encode(out)
        .map_err(oversized)
}

fn write_metadata(
    session: &mut Session,
    view: &MetadataView,
    position: Position,
    out: &mut BytesMut,
) -> Result<(), Failure> {
    let mut topics = Vec::with_capacity(view.topics.len());
    let mut with_priorities = Vec::new();
    for topic in &view.topics {
        if topic.has_priorities {
            with_priorities.push(topic.topic.get());
        }
        topics.push(MetadataTopic {
            topic_id: handle_of(session, topic.topic)?,
            incarnation: topic.topic,
            name: &topic.name,
            partition_count: topic.partitions,
            state: TopicState::Active,
            created_epoch: topic.created_epoch,
            leader_id: topic.leader.map_or(view.leader, |(node, _)| node),
            leader_epoch: topic.leader.map_or(view.leader_epoch, |(_, epoch)| epoch),
        });
    }

    let node_id = session.api.config.node_id;
    let own_address = session.client_address.to_string();
    let peers = session.api.process.nodes();
    let nodes = peers.iter().map(|(node_id, peer)| MetadataNode { node_id: *node_id, client_address: &peer.client });
    let alone = peers.is_empty().then_some(MetadataNode { node_id, client_address: &own_address });
    let mut nodes: Vec<_> = nodes.chain(alone).collect();
    // The order names the leader even if no topic does.
    nodes.sort_by_key(|node| (node.node_id != view.leader, node.node_id));
    let (nodes, topics) = (List::from(&nodes[..]), List::from(&topics[..]));
    MetadataOk { nodes, topics, position }.encode_with_priorities(&with_priorities, out).map_err(|error| {
        Failure::new(
            ErrorCode::TooLarge,
            format!("the response does not fit in a frame ({error}); request fewer topics"),
        )
    })
}

fn handle_of(session: &mut Session, topic: TopicIncarnation) -> Result<u16, Failure> {
    session.handles.handle_of(topic).ok_or_else(|| {
        // The outcome is unknown because a DECLARE has already been applied.
        let text = "this connection has used all 65535 topic handles; open a new connection";
        Failure { outcome: Outcome::Unknown, ..Failure::new(ErrorCode::QuotaExceeded, text) }
    })
}

fn write_failure(op: u8, subscription: u16, position: Position, failure: &Failure, out: &mut BytesMut) {
    let numbered = (failure.code == ErrorCode::Internal).then(|| log_internal_error(op, &failure.message));
    let message = numbered.as_ref().unwrap_or(&failure.message);
    let response = ErrorAnswer {
        code: failure.code.number(),
        request_op: op,
        message: message.as_bytes(),
        outcome: failure.outcome,
        retry_after_ms: failure.retry_after_ms,
        position,
        subscription_id: subscription,
    };
    response.encode(out);
}

/// Logs an internal error and returns its text. Both include the same diagnostic id, so that a report can be matched to
/// the log.
fn log_internal_error(op: u8, message: &str) -> String {
    // If the RNG fails, the entry can still be found by its time.
    let number = getrandom::u64().unwrap_or(0);
    tracing::error!(diagnostic_id = %format_args!("{number:016x}"), op, message, "request failed with INTERNAL");
    format!("{message}; diagnostic id {number:016x}, also in the node's log")
}

/// An oversized response to a valid request is a bug. The request has been applied.
fn oversized(error: EncodeError) -> Failure {
    tracing::error!(%error, "response does not fit in a frame");
    Failure::new(ErrorCode::Internal, format!("the response does not fit in a frame ({error})"))
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use mortarmq_calls::Failure;
    use mortarmq_types::Position;
    use mortarmq_wire::{ErrorCode, Op, ServerFrame, Split, split_frame};

    use super::write_failure;

    fn text_of(code: ErrorCode) -> String {
        let mut out = BytesMut::new();
        write_failure(Op::Publish.number(), 0, Position::default(), &Failure::new(code, "it is broken"), &mut out);
        let Ok(Split::Frame { op, payload, .. }) = split_frame(&out) else { panic!("a frame") };
        let Ok(ServerFrame::Error(error)) = ServerFrame::decode(op, payload) else { panic!("an ERR") };
        String::from_utf8_lossy(error.message).into_owned()
    }

    #[test]
    fn internal_errors_have_unique_numbers() {
        let numbers: Vec<String> = (0..2)
            .map(|_| {
                let text = text_of(ErrorCode::Internal);
                let number = text.strip_prefix("it is broken; diagnostic id ").expect("what happened, and the number");
                number.split(',').next().expect("it ends").to_owned()
            })
            .collect();
        assert!(
            numbers.iter().all(|number| u64::from_str_radix(number, 16).is_ok() && number.len() == 16),
            "{numbers:?}"
        );
        assert_ne!(numbers[0], numbers[1]);
        assert_eq!(text_of(ErrorCode::TooLarge), "it is broken");
    }
}
