//! Decodes received bytes into node requests: every complete frame of a read, in order.

use std::time::Instant;

use bytes::{Buf, BytesMut};
use mortarmq_node::{Failure, Request};
use mortarmq_wire::ops::{ControlAck, Identify, Transaction};
use mortarmq_wire::{DecodeError, ErrorCode, Op, Split, split_frame};

use super::requests;
use super::session::{Session, Stage};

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
    session.has_schemas = session.queue.catalog().has_schemas();
    let mut decoded = Decoded::default();
    let mut at = 0;
    while !matches!(session.stage, Stage::Ending | Stage::Rejected) {
        if session.outstanding.is_full() || session.validation.is_running() {
            decoded.is_held = at < input.len();
            break;
        }
        match split_frame(&input[at..]) {
            Ok(Split::Frame { op, payload, consumed }) => {
                handle_frame(session, op, payload, consumed, out);
                if !session.validation.is_running() {
                    at += consumed;
                    decoded.frames += 1;
                }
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
            Err(error) => session.refuse(NO_OP, 0, Failure::new(error.code(), error.to_string())),
        }
    }
    input.advance(at);
    decoded
}

/// Rejects an oversized frame from an unauthenticated client as soon as its header arrives, so that such clients cannot
/// use up the receive budget (failure rule 9).
fn refuse_large(session: &mut Session, op: u8, frame_bytes: usize) {
    let failure = match Op::from_number(op) {
        None => failure_of(&DecodeError::UnknownOp { number: op }),
        Some(op) if !op.allowed_before_connect() => not_authenticated(),
        Some(_) => {
            let text = format!(
                "a frame of {frame_bytes} bytes exceeds the limit of {EARLY_FRAME_BYTES} that applies until CONNECT \
                 succeeds; send CONNECT first"
            );
            Failure::new(ErrorCode::BadLength, text)
        }
    };
    session.refuse(op, 0, failure);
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

fn handle_frame(session: &mut Session, op: u8, payload: &[u8], frame_bytes: usize, out: &mut BytesMut) {
    let is_early = session.stage == Stage::BeforeConnect;
    if is_early && Op::from_number(op).is_some_and(|op| !op.allowed_before_connect()) {
        return session.refuse(op, frame_bytes, not_authenticated());
    }
    if let Err(error) = handle_request(session, op, payload, frame_bytes, out) {
        session.refuse(op, frame_bytes, failure_of(&error));
    }
}

fn handle_request(
    session: &mut Session,
    op: u8,
    payload: &[u8],
    frame_bytes: usize,
    out: &mut BytesMut,
) -> Result<(), DecodeError> {
    use mortarmq_wire::Request as Wire;
    if op == Op::Transaction.number() {
        return Transaction::decode(payload).map(|both| requests::publish::transaction(session, frame_bytes, &both));
    }
    if op == Op::ControlAck.number() {
        return ControlAck::decode(payload).map(|ack| requests::consume::control_ack(session, frame_bytes, &ack));
    }
    match Wire::decode(op, payload)? {
        Wire::Publish(publish) => requests::publish::one(session, frame_bytes, &publish),
        Wire::PublishBatch(batch) => requests::publish::batch(session, frame_bytes, &batch),
        Wire::Settle(settle) => requests::settle::many(session, frame_bytes, &settle),
        Wire::Ack(ack) => requests::settle::ack(session, frame_bytes, &ack),
        Wire::Nack(nack) => requests::settle::nack(session, frame_bytes, &nack),
        Wire::Credit(credit) => requests::consume::credit(session, frame_bytes, &credit),
        Wire::Pull(pull) => requests::consume::pull(session, &pull, out),
        Wire::Heartbeat(heartbeat) => requests::consume::heartbeat(session, frame_bytes, &heartbeat),
        Wire::Subscribe(subscribe) => requests::consume::subscribe(session, frame_bytes, &subscribe),
        Wire::Declare(declare) => requests::topics::declare(session, frame_bytes, &declare),
        Wire::Metadata(metadata) => requests::topics::metadata(session, frame_bytes, &metadata),
        Wire::Ping(_) => {
            session.wants_cluster_id |= payload == Identify::PAYLOAD;
            session.enqueue(op, frame_bytes, Request::Ping);
        }
        Wire::Connect(connect) => requests::connect(session, frame_bytes, &connect),
        Wire::ClientError => {}
    }
    Ok(())
}

pub(super) fn failure_of(error: &DecodeError) -> Failure {
    Failure::new(error.code(), error.to_string())
}

#[cfg(test)]
mod tests {
    use super::{Decoded, decode_frames};
    use crate::client::connection::session::{Identity, Session};
    use bytes::BytesMut;
    use mortarmq_types::NodeId;
    use mortarmq_wire::List;
    use mortarmq_wire::ops::{Connect, Metadata, Ping};
    use std::time::Instant;

    fn connected_session() -> Session {
        let client_address = ([127, 0, 0, 1], 7188).into();
        let identity = Identity {
            node_id: NodeId::new(0),
            client_address,
            peers: Default::default(),
            poll_max_wait_ms: 0,
            cluster_id: [0; 16],
        };
        let mut session = Session::for_tests(identity);
        let mut input = BytesMut::new();
        Connect { token: b"", client_name: b"" }.encode(&mut input).expect("it fits");
        assert_eq!(decode(&mut session, &mut input).frames, 1);
        session.outstanding.pop();
        session
    }

    fn decode(session: &mut Session, input: &mut BytesMut) -> Decoded {
        decode_frames(session, input, &mut BytesMut::new(), Instant::now())
    }

    #[test]
    fn rule_9_one_read_brings_no_more_requests_than_may_be_open() {
        let (mut session, mut input) = (connected_session(), BytesMut::new());
        for _ in 0..3000 {
            Ping.encode(&mut input);
        }
        let first = decode(&mut session, &mut input);
        assert_eq!((first.frames, first.is_held), (1024, true));
        assert_eq!(decode(&mut session, &mut input).frames, 0);
        session.outstanding.pop();
        assert_eq!(decode(&mut session, &mut input).frames, 1);
    }

    #[test]
    fn rule_9_one_large_response_at_a_time() {
        let (mut session, mut input) = (connected_session(), BytesMut::new());
        for _ in 0..2 {
            Metadata { topics: List::default() }.encode(&mut input).expect("it fits");
        }
        input.extend_from_slice(&[0, 0]);
        assert_eq!(decode(&mut session, &mut input), Decoded { frames: 1, is_held: true, ..Decoded::default() });
        session.outstanding.pop();
        assert_eq!(decode(&mut session, &mut input), Decoded { frames: 1, is_held: true, ..Decoded::default() });
        session.outstanding.pop();
        let rest = decode(&mut session, &mut input);
        assert_eq!((rest.frames, rest.pending_bytes, rest.is_held), (0, 4, false));
    }
}
