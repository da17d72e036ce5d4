//! Joins the frames of a publish: its method, its header and the parts of its body. Channels may interleave theirs.

use std::collections::BTreeMap;

use amq_protocol::protocol::{basic, channel};

use crate::Exception;
use crate::frame::{ContentHeader, Frame, Kind, Publish, split};

/// The publishes that have partly arrived, by channel. An announced size allocates nothing.
#[derive(Default)]
pub(super) struct Assembler {
    messages: BTreeMap<u16, Message>,
    /// The sum over `messages`.
    incomplete: Incomplete,
}

/// The size of input that has partly arrived.
#[derive(Clone, Copy, Default)]
pub(crate) struct Incomplete {
    pub(crate) received_bytes: usize,
    pub(crate) missing_bytes: usize,
    /// Whether it is more than one message, so that its size can still grow.
    pub(crate) is_divided: bool,
}

/// The result of a content frame.
pub(super) enum Progress {
    Pending,
    Complete(Message),
    /// The channel must close. The body is skipped.
    TooLarge(Exception),
}

pub(super) struct Message {
    exchange: String,
    routing_key: String,
    is_mandatory: bool,
    /// The properties, followed by the body.
    content: Vec<u8>,
    body_start: usize,
    missing_bytes: usize,
    next: Next,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    Header,
    Body,
    SkippedBody,
}

impl Assembler {
    pub(super) fn incomplete(&self) -> Incomplete {
        Incomplete { is_divided: self.messages.len() > 1, ..self.incomplete }
    }

    /// Checks that a method does not interrupt a publish.
    pub(super) fn handle_method(&mut self, frame: &Frame<'_>) -> Result<(), Exception> {
        let Some(message) = self.remove(frame.channel) else { return Ok(()) };

        // A client may abandon a publish when the broker closes its channel.
        if message.next == Next::SkippedBody || frame.method_ids() == CHANNEL_CLOSE_OK {
            return Ok(());
        }
        Err(unexpected(frame, "the content of basic.publish"))
    }

    /// Starts a publish whose content follows.
    pub(super) fn begin(&mut self, channel: u16, publish: &Publish<'_>) {
        let message = Message {
            exchange: publish.exchange.to_owned(),
            routing_key: publish.routing_key.to_owned(),
            is_mandatory: publish.is_mandatory,
            content: Vec::new(),
            body_start: 0,
            missing_bytes: 0,
            next: Next::Header,
        };
        self.insert(channel, message);
    }

    /// Adds a header or body frame. An error closes the connection.
    pub(super) fn handle_content(&mut self, frame: &Frame<'_>) -> Result<Progress, Exception> {
        if self.incomplete.received_bytes > INCOMPLETE_BYTES_MAX {
            return Err(Exception::resource_error(format_args!(
                "incomplete messages exceed {INCOMPLETE_BYTES_MAX} bytes; publish large ones on fewer channels at a time"
            )));
        }

        let mut message = self.remove(frame.channel).ok_or_else(|| unexpected(frame, "a method"))?;
        let mut progress = Progress::Pending;
        match (message.next, frame.kind) {
            (Next::Header, Kind::Header) => progress = message.add_header(frame)?,
            (Next::Header, _) => return Err(unexpected(frame, "a content header")),
            (Next::Body, Kind::Body) => message.add_body(frame.payload)?,
            (Next::Body, _) => return Err(unexpected(frame, "a content body")),
            (Next::SkippedBody, _) => {}
        }

        if message.next == Next::Body && message.missing_bytes == 0 {
            return Ok(Progress::Complete(message));
        }
        self.insert(frame.channel, message);
        Ok(progress)
    }

    pub(super) fn remove(&mut self, channel: u16) -> Option<Message> {
        let message = self.messages.remove(&channel)?;
        self.incomplete.received_bytes -= message.content.len();
        self.incomplete.missing_bytes -= message.missing_bytes;
        Some(message)
    }

    fn insert(&mut self, channel: u16, message: Message) {
        self.incomplete.received_bytes += message.content.len();
        self.incomplete.missing_bytes += message.missing_bytes;
        self.messages.insert(channel, message);
    }
}

impl Message {
    pub(super) fn as_publish(&self) -> Publish<'_> {
        let (properties, body) = self.content.split_at(self.body_start);
        Publish {
            exchange: &self.exchange,
            routing_key: &self.routing_key,
            is_mandatory: self.is_mandatory,
            properties,
            body,
        }
    }

    fn add_header(&mut self, frame: &Frame<'_>) -> Result<Progress, Exception> {
        let ContentHeader { class, body_bytes, properties } = ContentHeader::parse(frame.payload)?;
        if class != basic::CLASS_ID {
            return Err(unexpected(frame, "a content header of the class basic"));
        }
        if body_bytes > BODY_BYTES_MAX as u64 {
            self.next = Next::SkippedBody;
            return Ok(Progress::TooLarge(Exception::precondition_failed(format_args!(
                "message size {body_bytes} is larger than max size {BODY_BYTES_MAX}; split it, or store the body elsewhere"
            ))));
        }

        self.content.extend_from_slice(properties);
        self.body_start = properties.len();
        self.missing_bytes = body_bytes as usize;
        self.next = Next::Body;
        Ok(Progress::Pending)
    }

    fn add_body(&mut self, part: &[u8]) -> Result<(), Exception> {
        let too_long = || Exception::frame_error("the body is longer than its content header announced");
        self.missing_bytes = self.missing_bytes.checked_sub(part.len()).ok_or_else(too_long)?;
        self.content.extend_from_slice(part);
        Ok(())
    }
}

/// Takes the properties and body from the start of `input` without a copy, in the usual case that two frames there hold them.
pub(super) fn take_adjacent<'a>(input: &mut &'a [u8], channel: u16, frame_max: u32) -> Option<(&'a [u8], &'a [u8])> {
    let mut rest = *input;
    let mut take = |kind| {
        let frame = split(rest, frame_max).ok()??;
        rest = &rest[frame.size()..];
        (frame.kind == kind && frame.channel == channel).then_some(frame.payload)
    };

    let header = ContentHeader::parse(take(Kind::Header)?).ok()?;
    let body = if header.body_bytes == 0 { &[] } else { take(Kind::Body)? };
    if header.class != basic::CLASS_ID || header.body_bytes != body.len() as u64 {
        return None;
    }

    *input = rest;
    Some((header.properties, body))
}

pub(super) fn unexpected(frame: &Frame<'_>, expected: &str) -> Exception {
    Exception::unexpected_frame(format_args!(
        "expected {expected} on channel {}; check that threads do not share a channel",
        frame.channel
    ))
}

pub(super) const CHANNEL_CLOSE_OK: (u16, u16) = (channel::CLASS_ID, channel::CloseOk::METHOD_ID);
/// No topic stores a larger message. The exact limit is checked when the message is routed.
pub(crate) const BODY_BYTES_MAX: usize = mortarmq_wire::frame::MAX_FRAME_LEN;
/// One connection can take at most half of the default receive budget.
const INCOMPLETE_BYTES_MAX: usize = 8 * BODY_BYTES_MAX;
