//! Decodes received bytes into requests: every complete frame of a read, in order.

use std::task::{Poll, ready};
use std::time::Instant;

use bytes::{Buf, BytesMut};
use mortarmq_calls::Failure;
use mortarmq_wire::{DecodeError, ErrorCode, Op, Request, Split, split_frame};

use crate::requests::{self, consume, publish, settle};
use crate::session::{Session, Stage};

/// The result of decoding the receive buffer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Decoded {
    /// The number of complete frames.
    pub(crate) frames: usize,
    /// The total length of the trailing partial frame; 0 if there is none.
    pub(crate) pending_bytes: usize,
    /// Whether input was left undecoded because too many requests are outstanding, or a publish is being validated.
    pub(crate) is_held: bool,
}

/// Consumes complete frames from `input` until too many requests are outstanding. Appends unordered responses to `out`.
pub(crate) fn decode_frames(session: &mut Session, input: &mut BytesMut, out: &mut BytesMut, now: Instant) -> Decoded {
    session.outstanding.handle_read(now);
    let mut decoded = Decoded::default();
    let mut at = 0;
    while !matches!(session.stage, Stage::Ending | Stage::Rejected) {
        if !session.pipeline.has_room() {
            decoded.is_held = at < input.len();
            break;
        }
        match split_frame(&input[at..]) {
            Ok(Split::Frame { op, payload, consumed }) => {
                match handle_frame(session, op, payload, out) {
                    Poll::Pending => continue,
                    Poll::Ready(Ok(())) => {}
                    Poll::Ready(Err(failure)) => session.refuse(op, failure),
                }
                at += consumed;
                decoded.frames += 1;
            }
            Ok(Split::Incomplete { needed }) => {
                let begun = &input[at..];
                decoded.pending_bytes = if begun.is_empty() { 0 } else { begun.len() + needed };
                match begun.get(OP_AT) {
                    Some(op) if session.stage == Stage::BeforeConnect && decoded.pending_bytes > EARLY_FRAME_BYTES => {
                        refuse_large(session, *op, decoded.pending_bytes);
                    }
                    Some(_) | None => break,
                }
            }
            Err(error) => session.refuse(NO_OP, Failure::new(error.code(), error.to_string())),
        }
    }
    input.advance(at);
    decoded
}

/// Rejects an oversized frame from an unauthenticated client as soon as its header arrives, so that such clients cannot
/// use up the receive budget (failure rule 9).
fn refuse_large(session: &mut Session, op: u8, frame_bytes: usize) {
    let failure = match Op::from_number(op) {
        None => failure_of(DecodeError::UnknownOp { number: op }),
        Some(op) if !op.allowed_before_connect() => not_authenticated(),
        Some(_) => {
            let text = format!(
                "a frame of {frame_bytes} bytes exceeds the limit of {EARLY_FRAME_BYTES} that applies until CONNECT \
                 succeeds; send CONNECT first"
            );
            Failure::new(ErrorCode::BadLength, text)
        }
    };
    session.refuse(op, failure);
}

fn not_authenticated() -> Failure {
    Failure::new(ErrorCode::NotAuthenticated, "send CONNECT first")
}

/// The op reported in an error when no op was read.
pub(crate) const NO_OP: u8 = 0;
/// The offset of the op in a frame.
const OP_AT: usize = 4;
/// The largest CONNECT takes 65,806 bytes; a newer client may add something to it.
const EARLY_FRAME_BYTES: usize = 66 << 10;

/// Adds a frame's request to the pipeline. `Pending` means that the frame must be presented again.
fn handle_frame(session: &mut Session, op: u8, payload: &[u8], out: &mut BytesMut) -> Poll<Result<(), Failure>> {
    if session.stage == Stage::BeforeConnect && Op::from_number(op).is_some_and(|op| !op.allowed_before_connect()) {
        return Poll::Ready(Err(not_authenticated()));
    }

    match Request::decode(op, payload).map_err(failure_of)? {
        Request::Publish(publish) => {
            ready!(publish::one(session, &publish))?;
            if session.wants_job_ids {
                session.outstanding.push_for_id(op, publish.topic_id);
                return Poll::Ready(Ok(()));
            }
        }
        Request::PublishBatch(batch) => ready!(publish::batch(session, &batch))?,
        Request::Settle(settle) => settle::many(session, &settle),
        Request::Ack(ack) => settle::ack(session, &ack)?,
        Request::Nack(nack) => settle::nack(session, &nack)?,
        Request::Credit(credit) => consume::credit(session, &credit),
        Request::Heartbeat(heartbeat) => consume::heartbeat(session, &heartbeat)?,
        Request::Subscribe(subscribe) => consume::subscribe(session, &subscribe)?,
        Request::Declare(declare) if declare.delete => session.pipeline.delete(declare.topic)?,
        Request::Declare(declare) => {
            session.pipeline.declare(declare.topic, declare.partition_count, declare.options)?;
        }
        Request::Metadata(metadata) => requests::metadata(session, &metadata)?,
        Request::Ping(_) => session.pipeline.ping(),
        Request::Identify(_) => {
            session.wants_cluster_id = true;
            session.pipeline.ping();
        }
        // These add themselves to the outstanding requests.
        Request::Transaction(transaction) => return publish::transaction(session, &transaction),
        Request::ControlAck(ack) => return consume::control_ack(session, &ack).into(),
        // These may take no slot in the order of responses.
        Request::Connect(connect) => return requests::connect(session, &connect).into(),
        Request::Pull(pull) => {
            consume::pull(session, &pull, out);
            return Poll::Ready(Ok(()));
        }
        Request::ClientError => return Poll::Ready(Ok(())),
    }

    session.outstanding.push(op, 0);
    Poll::Ready(Ok(()))
}

fn failure_of(error: DecodeError) -> Failure {
    Failure::new(error.code(), error.to_string())
}

#[cfg(test)]
mod tests {
    use mortarmq_calls::{Response, SingleSettle};
    use mortarmq_service::pipeline::PullTerms;
    use mortarmq_shard::SettleKind;
    use mortarmq_types::{DeliveryId, Partition, Seq, TopicIncarnation};
    use mortarmq_wire::List;
    use mortarmq_wire::ops::{Metadata, Ping, StartPolicy, Subscribe};

    use super::*;
    use crate::testing::session;

    fn decode(session: &mut Session, input: &mut BytesMut) -> Decoded {
        decode_frames(session, input, &mut BytesMut::new(), Instant::now())
    }

    #[test]
    fn rule_9_open_requests_are_limited() {
        let (mut session, node) = session();
        let mut input = BytesMut::new();
        for _ in 0..3000 {
            Ping.encode(&mut input);
        }

        let first = decode(&mut session, &mut input);
        assert_eq!((first.frames, first.is_held), (1024, true));
        assert_eq!(decode(&mut session, &mut input).frames, 0);

        node.reply(&mut session, Response::Pong);
        assert_eq!(decode(&mut session, &mut input).frames, 1);

        node.reply(&mut session, Response::Pong);
        session.pipeline.pull(1, PullTerms { max_messages: 1, max_bytes: 0, min_bytes: 0, wait_ms: 0 });
        assert!(!session.pipeline.has_room(), "a pull is a request too");
    }

    #[test]
    fn rule_9_open_bytes_are_limited() {
        let (mut session, _node) = session();

        for has_room in [true, false] {
            let kind = SettleKind::DeadLetter { error: "e".repeat(4 << 20) };
            let settle =
                SingleSettle { partition: Partition::ZERO, seq: Seq::FIRST, delivery_id: DeliveryId::ZERO, kind };
            session.pipeline.settle(1, vec![settle]);
            assert_eq!(session.pipeline.has_room(), has_room);
        }
    }

    #[test]
    fn rule_9_one_large_response_at_a_time() {
        let (mut session, node) = session();
        let mut input = BytesMut::new();
        for _ in 0..2 {
            Metadata { topics: List::default() }.encode(&mut input).expect("it fits");
        }
        input.extend_from_slice(&[0, 0]);

        for _ in 0..2 {
            assert_eq!(decode(&mut session, &mut input), Decoded { frames: 1, pending_bytes: 0, is_held: true });
            node.reply(&mut session, Response::Pong);
        }
        assert_eq!(decode(&mut session, &mut input), Decoded { frames: 0, pending_bytes: 4, is_held: false });
    }

    #[test]
    fn rule_9_subscriptions_are_limited() {
        let (mut session, node) = session();
        let topic = TopicIncarnation::new(1);
        session.pipeline.declare("orders", 1, b"").expect("allowed");
        session.outstanding.push(Op::Declare.number(), 0);
        node.reply(&mut session, Response::Declared { topic, name: "orders".into(), partitions: 1, existed: true });

        let subscribe = Subscribe {
            group: "g",
            topic_id: 1,
            start: StartPolicy::Earliest,
            credit_count: 0,
            credit_bytes: 0,
            is_shared: true,
            options: b"",
        };
        for _ in 0..65_535 {
            consume::subscribe(&mut session, &subscribe).expect("within the limit");
        }
        assert_eq!(consume::subscribe(&mut session, &subscribe).unwrap_err().code, ErrorCode::GroupAssignmentLimit);
    }
}
