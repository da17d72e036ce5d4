//! OK: a success response with the result of a request.

use bytes::BytesMut;
use mortarmq_types::Position;

use crate::decode::Reader;
use crate::encode::SizedFrame;
use crate::faults::DecodeError;
use crate::op::Op;

/// The envelope of an OK response. A client decodes this first, then decodes `result` according to `request_op`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OkAnswer<'a> {
    /// The op of the request.
    pub request_op: Op,
    /// The undecoded result.
    pub result: &'a [u8],
}

impl<'a> OkAnswer<'a> {
    /// Decodes the payload.
    ///
    /// # Errors
    /// Fails if the payload is truncated or `request_op` is unknown.
    #[inline]
    pub fn decode(payload: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let number = reader.u8("request_op")?;
        let request_op = Op::from_number(number).ok_or(DecodeError::UnknownOp { number })?;
        Ok(Self { request_op, result: reader.bytes32("result")? })
    }
}

/// The OK result of ACK, NACK, HEARTBEAT and CONTROL_ACK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PositionOk {
    /// The log position that the response is based on.
    pub position: Position,
}

impl PositionOk {
    /// Decodes the result.
    ///
    /// # Errors
    /// Fails if the result is truncated.
    pub fn decode(result: &[u8]) -> Result<Self, DecodeError> {
        Ok(Self { position: Reader::new(result).position()? })
    }

    /// Appends the complete OK frame for `request_op` to `out`.
    #[inline]
    pub fn encode(&self, request_op: Op, out: &mut BytesMut) {
        SizedFrame::ok(out, request_op, 16).position(self.position).finish();
    }
}
