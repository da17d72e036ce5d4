//! CONNECT: the handshake that opens every connection, with the protocol version and access token.

use bytes::BytesMut;
use mortarmq_types::NodeId;

use crate::decode::Reader;
use crate::encode::FrameWriter;
use crate::faults::{DecodeError, EncodeError};
use crate::frame::WIRE_VERSION;
use crate::op::Op;

/// The request. Its version must be [`WIRE_VERSION`]; any other is rejected before the remaining fields are read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Connect<'a> {
    /// The access token; empty if the server does not require one.
    pub token: &'a [u8],
    /// The client's name, used only in logs. At most 255 bytes; need not be UTF-8.
    pub client_name: &'a [u8],
    /// Whether the result of each PUB is to have the job id.
    pub wants_job_ids: bool,
}

impl<'a> Connect<'a> {
    /// Decodes the payload.
    ///
    /// # Errors
    /// Fails if the version is unsupported (checked first), a field is missing, or `client_flags` is not 0.
    pub fn decode(payload: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let version = reader.u8("protocol_version")?;
        if version != WIRE_VERSION {
            return Err(DecodeError::UnsupportedVersion { found: version });
        }
        reader.flags("client_flags", 0)?;
        let token = reader.bytes16("token")?;
        reader.u32("reserved")?;
        let client_name = reader.bytes8("client_name")?;
        Ok(Self { token, client_name, wants_job_ids: reader.rest().starts_with(JOB_IDS) })
    }

    /// Appends the complete frame to `out`.
    ///
    /// # Errors
    /// Fails if the token exceeds 65535 bytes or the name exceeds 255; `out` is unchanged.
    pub fn encode(&self, out: &mut BytesMut) -> Result<(), EncodeError> {
        let mut writer = FrameWriter::frame(out, Op::Connect);
        writer.u8(WIRE_VERSION);
        writer.u16(0);
        writer.bytes16("token size in bytes", self.token);
        writer.u32(0);
        writer.bytes8("client_name size in bytes", self.client_name);
        if self.wants_job_ids {
            writer.raw(JOB_IDS);
        }
        writer.finish()
    }
}

/// Omits the token, because debug output ends up in logs.
impl std::fmt::Debug for Connect<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Connect")
            .field("token_bytes", &self.token.len())
            .field("client_name", &self.client_name.escape_ascii().to_string())
            .field("wants_job_ids", &self.wants_job_ids)
            .finish()
    }
}

/// The OK result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectOk<'a> {
    /// The ID of the responding node.
    pub node_id: NodeId,
    /// The server's protocol version.
    pub wire_version: u8,
    /// The server's software version, for display.
    pub server_version: &'a [u8],
}

impl<'a> ConnectOk<'a> {
    /// Decodes the result.
    ///
    /// # Errors
    /// Fails if the result is truncated.
    pub fn decode(result: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(result);
        Ok(Self {
            node_id: NodeId::new(reader.u16("node_id")?),
            wire_version: reader.u8("wire_version")?,
            server_version: reader.bytes8("server_version")?,
        })
    }

    /// Appends the complete OK frame to `out`.
    ///
    /// # Errors
    /// Fails if `server_version` exceeds 255 bytes; `out` is unchanged.
    pub fn encode(&self, out: &mut BytesMut) -> Result<(), EncodeError> {
        let mut writer = FrameWriter::ok(out, Op::Connect);
        writer.u16(self.node_id.get());
        writer.u8(self.wire_version);
        writer.bytes8("server_version size in bytes", self.server_version);
        writer.finish()
    }
}

/// A node of 0.5.0 ignores it, whereas it would refuse a flag.
const JOB_IDS: &[u8] = b"job_ids";

#[cfg(test)]
mod tests {
    use super::Connect;
    use crate::errors::ErrorCode;
    use crate::faults::DecodeError;

    #[test]
    fn version_is_checked_before_anything_behind_it_is_read() {
        assert_eq!(Connect::decode(&[2]), Err(DecodeError::UnsupportedVersion { found: 2 }));
        assert_eq!(Connect::decode(&[1]).map_err(DecodeError::code), Err(ErrorCode::MalformedPayload));
        let text = DecodeError::UnsupportedVersion { found: 2 }.to_string();
        assert!(text.contains("version 1") && text.contains("requested 2"), "{text}");
    }

    #[test]
    fn reserved_is_ignored_and_client_flags_are_not() {
        let payload = [1, 0, 0, 0, 1, b't', 9, 9, 9, 9, 0];
        assert_eq!(Connect::decode(&payload), Ok(Connect { token: b"t", client_name: b"", wants_job_ids: false }));
        let flagged = [1, 0, 1, 0, 1, b't', 0, 0, 0, 0, 0];
        assert_eq!(Connect::decode(&flagged).map_err(DecodeError::code), Err(ErrorCode::MalformedPayload));
    }

    #[test]
    fn printing_a_connect_does_not_print_its_token() {
        let text = format!("{:?}", Connect { token: b"s3cret", client_name: b"app", wants_job_ids: false });
        assert!(text.contains("app") && !text.contains("s3cret"), "{text}");
    }
}
