//! Streaming decoder from WebSocket bytes to wire protocol bytes.

use std::io::Cursor;

use bytes::{Buf, BytesMut};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Control, Data, OpCode};

use super::fault::WebFault;

/// The decoder's state.
#[derive(Debug, Default)]
pub(super) struct Incoming {
    part: Option<PartialFrame>,
    /// The message being received.
    message: Option<Progress>,
    ping: Option<Vec<u8>>,
    is_closed: bool,
    fault: Option<WebFault>,
}

/// A partially received WebSocket frame.
#[derive(Debug)]
struct PartialFrame {
    mask: [u8; 4],
    /// The payload bytes received so far, modulo the mask length.
    at: usize,
    left: u64,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    Data { is_last: bool },
    Control { op: Control, payload: Vec<u8> },
}

/// The bytes received of a message, and the length prefix of its wire protocol frame.
#[derive(Debug, Default)]
struct Progress {
    length: [u8; 4],
    bytes: u64,
}

impl Progress {
    fn add(&mut self, bytes: &[u8]) {
        let from = usize::try_from(self.bytes).unwrap_or(usize::MAX).min(self.length.len());
        for (position, byte) in self.length[from..].iter_mut().zip(bytes) {
            *position = *byte;
        }
        self.bytes += bytes.len() as u64;
    }

    /// The message's expected size if it holds exactly one frame; `None` until the length prefix has arrived.
    fn frame_bytes(&self) -> Option<u64> {
        (self.bytes >= 4).then(|| 4 + u64::from(u32::from_be_bytes(self.length)))
    }
}

impl Incoming {
    pub(super) fn fault(&self) -> Option<WebFault> {
        self.fault
    }

    /// Whether the peer has sent a Close frame.
    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Takes the payload of the latest unanswered ping.
    pub(super) fn take_ping(&mut self) -> Option<Vec<u8>> {
        self.ping.take()
    }

    /// Consumes `raw`, except for a partial header, and appends the wire protocol bytes to `into`. Input after a fault or a
    /// Close frame is discarded.
    pub(super) fn decode(&mut self, raw: &mut BytesMut, into: &mut BytesMut) {
        while self.fault.is_none() && !self.is_closed {
            let moved = match &self.part {
                None => self.decode_header(raw),
                Some(_) => self.decode_payload(raw, into),
            };
            match moved {
                Ok(true) => {}
                Ok(false) => return,
                Err(fault) => self.fault = Some(fault),
            }
        }
        raw.clear();
    }

    /// Parses the next frame header. Returns `false` if it is incomplete.
    fn decode_header(&mut self, raw: &mut BytesMut) -> Result<bool, WebFault> {
        let mut cursor = Cursor::new(&raw[..]);
        let parsed = FrameHeader::parse(&mut cursor).map_err(|_| WebFault::Protocol("invalid frame header"))?;
        let Some((header, left)) = parsed else { return Ok(false) };
        let bytes = usize::try_from(cursor.position()).expect("inside the buffer");
        raw.advance(bytes);
        if header.rsv1 || header.rsv2 || header.rsv3 {
            return Err(WebFault::Protocol("a reserved bit is set, but no extension was negotiated"));
        }
        let Some(mask) = header.mask else {
            return Err(WebFault::Protocol("a client frame is not masked"));
        };
        let is_last = header.is_final;
        let kind = match header.opcode {
            OpCode::Data(Data::Text) => return Err(WebFault::Text),
            OpCode::Data(Data::Binary) if self.message.is_none() => {
                self.message = Some(Progress::default());
                Kind::Data { is_last }
            }
            OpCode::Data(Data::Continue) if self.message.is_some() => Kind::Data { is_last },
            OpCode::Control(op) if is_last && left <= CONTROL_BYTES_MAX => Kind::Control { op, payload: Vec::new() },
            OpCode::Control(_) => return Err(WebFault::Protocol("a control frame is too long or fragmented")),
            OpCode::Data(_) => return Err(WebFault::Protocol("message fragments are out of order")),
        };
        self.part = Some(PartialFrame { mask, at: 0, left, kind });
        Ok(true)
    }

    /// Consumes the payload of the current WebSocket frame. Returns whether it is complete.
    fn decode_payload(&mut self, raw: &mut BytesMut, into: &mut BytesMut) -> Result<bool, WebFault> {
        let part = self.part.as_mut().expect("the caller checked that a part is in progress");
        let bytes = usize::try_from(part.left).unwrap_or(usize::MAX).min(raw.len());
        for (number, byte) in raw[..bytes].iter_mut().enumerate() {
            *byte ^= part.mask[(part.at + number) % part.mask.len()];
        }
        match &mut part.kind {
            Kind::Control { payload, .. } => payload.extend_from_slice(&raw[..bytes]),
            Kind::Data { .. } => {
                let progress = self.message.as_mut().expect("the message's header was parsed");
                progress.add(&raw[..bytes]);
                // Bytes after the end of the wire protocol frame are not passed on.
                let surplus = progress.frame_bytes().map_or(0, |whole| progress.bytes.saturating_sub(whole));
                let surplus = usize::try_from(surplus).unwrap_or(usize::MAX).min(bytes);
                into.extend_from_slice(&raw[..bytes - surplus]);
                if surplus > 0 {
                    return Err(WebFault::NotOneFrame);
                }
            }
        }
        raw.advance(bytes);
        part.at = (part.at + bytes) % part.mask.len();
        part.left -= bytes as u64;
        if part.left > 0 {
            return Ok(false);
        }
        let Some(PartialFrame { kind, .. }) = self.part.take() else { return Ok(false) };
        self.end_part(kind)?;
        Ok(true)
    }

    fn end_part(&mut self, kind: Kind) -> Result<(), WebFault> {
        match kind {
            Kind::Data { is_last: false } | Kind::Control { op: Control::Pong | Control::Reserved(_), .. } => Ok(()),
            Kind::Data { is_last: true } => {
                let message = self.message.take().expect("the message's header was parsed");
                let is_whole = message.frame_bytes() == Some(message.bytes);
                if is_whole { Ok(()) } else { Err(WebFault::NotOneFrame) }
            }
            Kind::Control { op: Control::Ping, payload } => {
                self.ping = Some(payload);
                Ok(())
            }
            Kind::Control { op: Control::Close, .. } => {
                self.is_closed = true;
                Ok(())
            }
        }
    }
}

/// # Source
/// RFC 6455, 5.5.
const CONTROL_BYTES_MAX: u64 = 125;
