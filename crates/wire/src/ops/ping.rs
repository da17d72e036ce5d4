//! PING: a keepalive, allowed before CONNECT.

use bytes::BytesMut;

use crate::encode::SizedFrame;
use crate::faults::DecodeError;
use crate::op::Op;

/// The request. It has no payload; any bytes that a newer peer adds are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ping;

impl Ping {
    /// Appends the complete frame to `out`.
    pub fn encode(&self, out: &mut BytesMut) {
        SizedFrame::new(out, Op::Ping, 0).finish();
    }
}

/// The OK result. It is empty and has no log position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PingOk;

impl PingOk {
    /// Appends the complete OK frame to `out`.
    pub fn encode(&self, out: &mut BytesMut) {
        SizedFrame::ok(out, Op::Ping, 0).finish();
    }
}

/// A PING that asks for the cluster's id. It needs no token, so a client can identify a broker before it sends one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identify;

impl Identify {
    /// The payload that distinguishes it from a keepalive.
    pub(super) const PAYLOAD: &[u8] = b"cluster_id";

    /// Appends the complete frame to `out`.
    pub fn encode(&self, out: &mut BytesMut) {
        SizedFrame::new(out, Op::Ping, Self::PAYLOAD.len()).raw(Self::PAYLOAD).finish();
    }
}

/// The OK result of [`Identify`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdentifyOk {
    /// The id that all nodes of the cluster share.
    pub cluster_id: [u8; 16],
}

impl IdentifyOk {
    /// Decodes the result.
    ///
    /// # Errors
    /// Fails if the result is shorter than an id.
    pub fn decode(result: &[u8]) -> Result<Self, DecodeError> {
        let truncated = DecodeError::Truncated { field: "cluster_id", needed: 16, found: result.len() };
        Ok(Self { cluster_id: *result.first_chunk().ok_or(truncated)? })
    }

    /// Appends the complete OK frame to `out`.
    pub fn encode(&self, out: &mut BytesMut) {
        SizedFrame::ok(out, Op::Ping, self.cluster_id.len()).raw(&self.cluster_id).finish();
    }
}

#[cfg(test)]
mod tests {
    use super::{BytesMut, Identify, IdentifyOk};

    #[test]
    fn identify_golden_bytes() {
        let mut out = BytesMut::new();
        Identify.encode(&mut out);
        assert_eq!(&out.split()[..], b"\0\0\0\x0b\x07cluster_id");

        let result = IdentifyOk { cluster_id: *b"abcdefghijklmnop" };
        result.encode(&mut out);
        assert_eq!(&out[..], b"\0\0\0\x16\x09\x07\0\0\0\x10abcdefghijklmnop");
        assert_eq!(IdentifyOk::decode(&out[10..]), Ok(result));
        assert!(IdentifyOk::decode(b"").is_err());
    }
}
