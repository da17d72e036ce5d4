//! A connection's output buffer.

use amq_protocol::protocol::basic::AMQPMethod as Basic;
use amq_protocol::protocol::{AMQPClass, basic, channel, connection, gen_class, queue};
use bytes::{Buf, BufMut, BytesMut};

use super::{FRAME_END, FRAME_MAX, Kind, OVERHEAD_BYTES, PREFIX_BYTES, PROTOCOL_HEADER};

/// Encodes frames, and keeps them until the socket accepts them.
#[derive(Debug)]
pub struct Writer {
    bytes: BytesMut,
    written: u64,
    frame_max: u32,
    /// Whether a large message has grown the buffer. `BytesMut::capacity` cannot tell, because it omits the written part.
    is_large: bool,
}

/// The arguments of `basic.deliver`.
#[derive(Clone, Copy, Debug)]
pub struct Deliver<'a> {
    pub consumer_tag: &'a str,
    pub delivery_tag: u64,
    pub is_redelivered: bool,
    pub exchange: &'a str,
    pub routing_key: &'a str,
}

impl Writer {
    /// Appends a method.
    ///
    /// # Panics
    /// If a method that only clients send has NUL in a name.
    pub fn method(&mut self, channel: u16, method: &AMQPClass) {
        self.frame(Kind::Method, channel, |out| {
            out.put_u16(method.get_amqp_class_id());
            out.put_u16(method.get_amqp_method_id());
            put_arguments(out, method);
        });
    }

    /// Appends a `basic.deliver`.
    pub fn deliver(&mut self, channel: u16, deliver: &Deliver<'_>) {
        self.frame(Kind::Method, channel, |out| {
            out.put_u16(basic::CLASS_ID);
            out.put_u16(basic::Deliver::METHOD_ID);
            put_short_string(out, deliver.consumer_tag);
            out.put_u64(deliver.delivery_tag);
            out.put_u8(deliver.is_redelivered.into());
            put_short_string(out, deliver.exchange);
            put_short_string(out, deliver.routing_key);
        });
    }

    /// Appends the content that follows a method. `properties` begins with the property flags.
    pub fn content(&mut self, channel: u16, properties: &[u8], body: &[u8]) {
        self.content_with(channel, body, |out| out.extend_from_slice(properties));
    }

    /// As [`Self::content`], with a function that appends the properties.
    pub fn content_with(&mut self, channel: u16, body: &[u8], properties: impl FnOnce(&mut BytesMut)) {
        self.frame(Kind::Header, channel, |out| {
            out.put_u16(basic::CLASS_ID);
            out.put_u16(0);
            out.put_u64(body.len() as u64);
            properties(out);
        });

        let parts = body.chunks(self.frame_max as usize - OVERHEAD_BYTES);
        self.bytes.reserve(body.len() + parts.len() * OVERHEAD_BYTES);
        for part in parts {
            self.frame(Kind::Body, channel, |out| out.extend_from_slice(part));
        }
    }

    /// Appends a heartbeat.
    pub fn heartbeat(&mut self) {
        self.frame(Kind::Heartbeat, 0, |_| {});
    }

    /// Appends the protocol header.
    pub fn protocol_header(&mut self) {
        self.bytes.extend_from_slice(PROTOCOL_HEADER);
    }

    /// Sets the size at which bodies are split, which must be at least [`FRAME_MIN`](super::FRAME_MIN).
    pub const fn set_frame_max(&mut self, frame_max: u32) {
        self.frame_max = frame_max;
    }

    /// Whether further deliveries must wait.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.bytes.len() >= FULL_BYTES
    }

    /// The number of bytes ever appended.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.written + self.bytes.len() as u64
    }

    /// The number of bytes that the socket has accepted.
    #[must_use]
    pub const fn written(&self) -> u64 {
        self.written
    }

    /// The bytes to write next.
    #[must_use]
    pub fn unwritten(&self) -> &[u8] {
        &self.bytes
    }

    /// Discards bytes that the socket has accepted.
    pub fn advance(&mut self, bytes: usize) {
        self.is_large |= self.bytes.len() > 2 * FULL_BYTES;
        self.bytes.advance(bytes);
        self.written += bytes as u64;

        if self.is_large {
            self.free_if_empty();
        }
    }

    /// Frees the buffer if everything was written.
    pub fn free_if_empty(&mut self) {
        if self.bytes.is_empty() {
            self.bytes = BytesMut::new();
            self.is_large = false;
        }
    }

    fn frame(&mut self, kind: Kind, channel: u16, payload: impl FnOnce(&mut BytesMut)) {
        let [high, low] = channel.to_be_bytes();
        let prefix: [u8; PREFIX_BYTES] = [kind as u8, high, low, 0, 0, 0, 0];
        self.bytes.extend_from_slice(&prefix);

        let start = self.bytes.len();
        payload(&mut self.bytes);

        let length = u32::try_from(self.bytes.len() - start).expect("a payload is no larger than a record");
        self.bytes[start - 4..start].copy_from_slice(&length.to_be_bytes());
        self.bytes.put_u8(FRAME_END);
    }
}

impl Default for Writer {
    fn default() -> Self {
        Self { bytes: BytesMut::new(), written: 0, frame_max: FRAME_MAX, is_large: false }
    }
}

/// Encodes every method that can repeat a client's text by hand: `amq-protocol` decodes NUL in a short string, but fails to encode it.
fn put_arguments(out: &mut BytesMut, method: &AMQPClass) {
    match method {
        AMQPClass::Basic(Basic::Ack(ack)) => {
            out.put_u64(ack.delivery_tag);
            out.put_u8(ack.multiple.into());
        }
        AMQPClass::Basic(Basic::GetOk(get)) => {
            out.put_u64(get.delivery_tag);
            out.put_u8(get.redelivered.into());
            put_short_string(out, get.exchange.as_str());
            put_short_string(out, get.routing_key.as_str());
            out.put_u32(get.message_count);
        }
        AMQPClass::Basic(Basic::Return(returned)) => {
            out.put_u16(returned.reply_code);
            put_short_string(out, returned.reply_text.as_str());
            put_short_string(out, returned.exchange.as_str());
            put_short_string(out, returned.routing_key.as_str());
        }
        AMQPClass::Basic(
            Basic::ConsumeOk(basic::ConsumeOk { consumer_tag }) | Basic::CancelOk(basic::CancelOk { consumer_tag }),
        ) => put_short_string(out, consumer_tag.as_str()),
        AMQPClass::Basic(Basic::Cancel(cancel)) => {
            put_short_string(out, cancel.consumer_tag.as_str());
            out.put_u8(cancel.nowait.into());
        }
        AMQPClass::Queue(queue::AMQPMethod::DeclareOk(declared)) => {
            put_short_string(out, declared.queue.as_str());
            out.put_u32(declared.message_count);
            out.put_u32(declared.consumer_count);
        }
        AMQPClass::Channel(channel::AMQPMethod::Close(channel::Close {
            reply_code,
            reply_text,
            class_id,
            method_id,
        }))
        | AMQPClass::Connection(connection::AMQPMethod::Close(connection::Close {
            reply_code,
            reply_text,
            class_id,
            method_id,
        })) => {
            out.put_u16(*reply_code);
            put_short_string(out, reply_text.as_str());
            out.put_u16(*class_id);
            out.put_u16(*method_id);
        }
        _ => {
            let encoded = gen_class(method)(Vec::new().into()).expect("the other methods hold only the broker's text");
            out.extend_from_slice(&encoded.write[size_of::<[u16; 2]>()..]);
        }
    }
}

/// Cuts the text to fit, because other protocols can write the headers that name a route.
fn put_short_string(out: &mut BytesMut, text: &str) {
    let length = text.floor_char_boundary(u8::MAX.into());
    out.put_u8(length as u8);
    out.extend_from_slice(&text.as_bytes()[..length]);
}

/// Above this size, deliveries wait in their pipeline, which makes the leader stop leasing.
const FULL_BYTES: usize = 256 << 10;
