//! Reads frames in place.

use amq_protocol::protocol::{AMQPClass, basic, parse_class};

use super::{FRAME_END, Kind, OVERHEAD_BYTES, PREFIX_BYTES};

/// A complete frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// Its type.
    pub kind: Kind,
    /// Its channel; 0 is the connection.
    pub channel: u16,
    /// Its contents.
    pub payload: &'a [u8],
}

/// A `basic.publish` with its content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Publish<'a> {
    /// The exchange, as the client names it.
    pub exchange: &'a str,
    pub routing_key: &'a str,
    /// Whether the client wants the message back if it has no route.
    pub is_mandatory: bool,
    /// The property flags and properties, not validated yet.
    pub properties: &'a [u8],
    pub body: &'a [u8],
}

/// The payload of a content header frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContentHeader<'a> {
    /// The class of the method that it follows.
    pub class: u16,
    /// The total size of the body frames that follow.
    pub body_bytes: u64,
    /// The property flags and properties, not validated yet.
    pub properties: &'a [u8],
}

/// A frame that the broker cannot use. It closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The first byte is no frame type.
    #[error("unknown frame type {0}; check that threads do not share the connection without a lock")]
    UnknownKind(u8),
    /// The payload exceeds the connection's limit.
    #[error("a frame of {bytes} bytes exceeds frame_max ({limit}); send smaller headers and arguments")]
    TooLarge {
        /// The announced size.
        bytes: u32,
        limit: u32,
    },
    /// The end marker is wrong.
    #[error("a frame does not end with 0xCE; check that threads do not share the connection without a lock")]
    BadEnd,
    /// A method cannot be decoded.
    #[error("unknown or malformed method; names must be UTF-8, and tables at most 64 levels deep")]
    BadMethod,
    /// A content header is too short.
    #[error("truncated content header")]
    BadHeader,
    /// A method sets a field that the broker does not implement, and that the decoded form has no place for.
    #[error("{0}")]
    Unsupported(&'static str),
}

impl Frame<'_> {
    /// Its size on the wire.
    #[must_use]
    pub const fn size(&self) -> usize {
        self.payload.len() + OVERHEAD_BYTES
    }

    /// The ids of its class and method, or zeros if it has none.
    #[must_use]
    pub fn method_ids(&self) -> (u16, u16) {
        if self.kind == Kind::Method { Fields(self.payload).ids().unwrap_or_default() } else { (0, 0) }
    }
}

impl<'a> Publish<'a> {
    /// The ids of its class and method.
    pub const IDS: (u16, u16) = (basic::CLASS_ID, basic::Publish::METHOD_ID);

    /// Decodes the payload of the method frame, and leaves the content empty.
    ///
    /// # Errors
    /// If it is malformed, or sets `immediate`.
    pub fn parse(payload: &'a [u8]) -> Result<Self, FrameError> {
        let mut fields = Fields(payload);
        let _ids_and_ticket = fields.array::<6>()?;
        let exchange = fields.short_string()?;
        let routing_key = fields.short_string()?;
        let flags = fields.last_byte()?;

        if flags & 2 != 0 {
            return Err(FrameError::Unsupported("immediate=true; publish with an expiration of 0 instead"));
        }
        Ok(Self { exchange, routing_key, is_mandatory: flags & 1 != 0, ..Self::default() })
    }
}

impl<'a> ContentHeader<'a> {
    /// Decodes the payload of a header frame.
    ///
    /// # Errors
    /// If it is truncated.
    pub fn parse(payload: &'a [u8]) -> Result<Self, FrameError> {
        let (fixed, properties) = payload.split_first_chunk::<12>().ok_or(FrameError::BadHeader)?;
        let [class_high, class_low, _, _, size @ ..] = *fixed;

        Ok(Self {
            class: u16::from_be_bytes([class_high, class_low]),
            body_bytes: u64::from_be_bytes(size),
            properties,
        })
    }
}

/// Returns the first frame of `input`, or `None` if it is incomplete.
///
/// # Errors
/// A wrong type or size is reported without waiting for the payload. No later frame can be found after an error.
pub fn split(input: &[u8], frame_max: u32) -> Result<Option<Frame<'_>>, FrameError> {
    let Some((prefix, rest)) = input.split_first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
    let [kind, channel_high, channel_low, length @ ..] = *prefix;
    let kind = match kind {
        1 => Kind::Method,
        2 => Kind::Header,
        3 => Kind::Body,
        8 => Kind::Heartbeat,
        other => return Err(FrameError::UnknownKind(other)),
    };

    // Like RabbitMQ, tolerate clients that apply the limit to the payload instead of the frame.
    let bytes = u32::from_be_bytes(length);
    if bytes > frame_max {
        return Err(FrameError::TooLarge { bytes, limit: frame_max });
    }

    match rest.split_at_checked(bytes as usize) {
        Some((payload, [FRAME_END, ..])) => {
            Ok(Some(Frame { kind, channel: u16::from_be_bytes([channel_high, channel_low]), payload }))
        }
        Some((_, [_, ..])) => Err(FrameError::BadEnd),
        Some((_, [])) | None => Ok(None),
    }
}

/// The size of the payload that the first frame of `input` announces, once that has arrived.
pub(crate) fn announced_bytes(input: &[u8]) -> Option<u32> {
    let [_, _, _, length @ ..] = *input.first_chunk::<PREFIX_BYTES>()?;
    Some(u32::from_be_bytes(length))
}

/// Decodes the payload of a method frame.
///
/// # Errors
/// If it is malformed, or sets `prefetch_size`, which `amq-protocol` would discard.
pub fn parse_method(payload: &[u8]) -> Result<AMQPClass, FrameError> {
    let mut fields = Fields(payload);

    match fields.ids()? {
        (basic::CLASS_ID, basic::Ack::METHOD_ID) => {
            let delivery_tag = u64::from_be_bytes(fields.array()?);
            let multiple = fields.last_byte()? & 1 != 0;
            Ok(AMQPClass::Basic(basic::AMQPMethod::Ack(basic::Ack { delivery_tag, multiple })))
        }
        (basic::CLASS_ID, basic::Qos::METHOD_ID) if fields.array()? != [0; 4] => {
            Err(FrameError::Unsupported("prefetch_size other than 0; limit deliveries with prefetch_count"))
        }
        _ => match parse_class(payload) {
            Ok(([], method)) => Ok(method),
            Ok(_) | Err(_) => Err(FrameError::BadMethod),
        },
    }
}

/// The unread fields of a method.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], FrameError> {
        let (first, rest) = self.0.split_first_chunk().ok_or(FrameError::BadMethod)?;
        self.0 = rest;
        Ok(*first)
    }

    fn ids(&mut self) -> Result<(u16, u16), FrameError> {
        Ok((u16::from_be_bytes(self.array()?), u16::from_be_bytes(self.array()?)))
    }

    fn short_string(&mut self) -> Result<&'a str, FrameError> {
        let [length] = self.array()?;
        let bytes = self.0.split_off(..usize::from(length)).ok_or(FrameError::BadMethod)?;
        str::from_utf8(bytes).map_err(|_| FrameError::BadMethod)
    }

    fn last_byte(self) -> Result<u8, FrameError> {
        if let [byte] = self.0 { Ok(*byte) } else { Err(FrameError::BadMethod) }
    }
}
