//! Dispatches received frames.

use amq_protocol::protocol::connection::{AMQPMethod as Method, UpdateSecretOk};
use amq_protocol::protocol::{AMQPClass, channel};
use mortarmq_types::MonotonicTime;

use super::content::{CHANNEL_CLOSE_OK, Progress, take_adjacent, unexpected};
use super::handshake::Step;
use super::{Account, Connection, Stage};
use crate::Exception;
use crate::channel::{Channel, MethodId};
use crate::frame::{Frame, FrameError, Kind, Publish, parse_method, split};

impl<A: Account> Connection<A> {
    /// Takes received bytes, and returns how many it has used. The driver presents the rest again, after the next read and after
    /// [`Self::handle_login`].
    pub fn handle_input(&mut self, now: MonotonicTime, input: &[u8]) -> usize {
        self.now = now;
        self.heartbeats.handle_received(now);

        let mut rest = input;
        while !rest.is_empty() && self.take_next(&mut rest) {}
        input.len() - rest.len()
    }

    /// Reports that the driver has paused reading, so that the silence does not count against the client.
    pub const fn handle_not_reading(&mut self, now: MonotonicTime) {
        self.heartbeats.handle_received(now);
    }

    /// Returns `false` if the rest of the input has to wait.
    fn take_next(&mut self, input: &mut &[u8]) -> bool {
        match self.stage {
            Stage::Handshake(Step::ProtocolHeader) => self.take_protocol_header(input),
            Stage::Handshake(Step::Login) => false,
            Stage::Handshake(_) | Stage::Open | Stage::Stopping | Stage::AwaitingClient => self.take_frame(input),
            Stage::Draining | Stage::Flushing | Stage::Disconnected => {
                *input = &[];
                true
            }
        }
    }

    fn take_frame(&mut self, input: &mut &[u8]) -> bool {
        match split(input, self.terms.frame_max) {
            Ok(None) => return false,
            Ok(Some(frame)) => {
                *input = &input[frame.size()..];
                if let Err(exception) = self.handle_frame(&frame, input) {
                    let (class, method) = frame.method_ids();
                    self.fail(&exception, MethodId { class, method });
                }
            }
            Err(error) => {
                self.close(&error.into());
                // Without the frame boundaries, a close-ok could not be recognized.
                self.flush_and_disconnect();
            }
        }
        true
    }

    /// Handles a frame, and may take the content of a publish from the `rest` of the input.
    fn handle_frame(&mut self, frame: &Frame<'_>, rest: &mut &[u8]) -> Result<(), Exception> {
        if matches!(self.stage, Stage::Stopping | Stage::AwaitingClient) {
            self.handle_late_frame(frame);
            return Ok(());
        }

        match (frame.kind, frame.channel) {
            (Kind::Heartbeat, 0) if frame.payload.is_empty() => Ok(()),
            (Kind::Heartbeat, 0) => Err(Exception::frame_error("a heartbeat must be empty")),
            (Kind::Heartbeat, _) => Err(Exception::unexpected_frame("heartbeats belong on channel 0")),
            (Kind::Method, 0) => self.handle_connection_method(parse_method(frame.payload)?),
            (Kind::Header | Kind::Body, 0) => Err(unexpected(frame, "a method")),
            _ if self.stage != Stage::Open => {
                Err(Exception::channel_error("send connection.open before using a channel"))
            }
            (Kind::Method, _) => self.handle_channel_method(frame, rest),
            (Kind::Header | Kind::Body, _) => self.handle_content(frame),
        }
    }

    fn handle_connection_method(&mut self, method: AMQPClass) -> Result<(), Exception> {
        match (method, self.stage) {
            (AMQPClass::Connection(Method::Close(_)), _) => {
                self.handle_close();
                Ok(())
            }
            (AMQPClass::Connection(method), Stage::Handshake(step)) => self.handle_handshake(step, method),
            // The method renews a secret that expires, which no password or token does.
            (AMQPClass::Connection(Method::UpdateSecret(_)), _) => {
                self.send(Method::UpdateSecretOk(UpdateSecretOk {}));
                Ok(())
            }
            _ => Err(Exception::channel_error("unexpected method on channel 0; open a channel for it")),
        }
    }

    fn handle_channel_method(&mut self, frame: &Frame<'_>, rest: &mut &[u8]) -> Result<(), Exception> {
        let number = frame.channel;
        self.assembler.handle_method(frame)?;

        match frame.method_ids() {
            Publish::IDS => self.handle_publish(number, Publish::parse(frame.payload)?, rest)?,
            // Both sides closed the channel at the same time.
            CHANNEL_CLOSE_OK if !self.channels.contains(number) => {}
            _ => match parse_method(frame.payload)? {
                AMQPClass::Channel(channel::AMQPMethod::Open(_)) => self.open_channel(number)?,
                method => self.channel(number)?.handle_method(method),
            },
        }
        Ok(())
    }

    fn handle_publish(&mut self, number: u16, publish: Publish<'_>, rest: &mut &[u8]) -> Result<(), Exception> {
        let content = take_adjacent(rest, number, self.terms.frame_max);
        let channel = self.channel(number)?;

        match content {
            Some((properties, body)) => channel.handle_publish(&Publish { properties, body, ..publish }),
            None => self.assembler.begin(number, &publish),
        }
        Ok(())
    }

    fn handle_content(&mut self, frame: &Frame<'_>) -> Result<(), Exception> {
        match self.assembler.handle_content(frame)? {
            Progress::Pending => {}
            Progress::Complete(message) => self.channel(frame.channel)?.handle_publish(&message.as_publish()),
            Progress::TooLarge(exception) => self.channel(frame.channel)?.handle_error(exception, MethodId::PUBLISH),
        }
        Ok(())
    }

    fn open_channel(&mut self, number: u16) -> Result<(), Exception> {
        let limit = self.terms.channel_max;
        if number > limit {
            return Err(Exception::channel_error(format_args!(
                "channel {number} exceeds channel_max ({limit}); close unused channels, or open another connection"
            )));
        }

        // The close-ok that frees the number may have arrived in the same read.
        self.channels.advance(number, self.now, &mut self.writer, |_, _| false);
        self.take_outputs(number);
        if self.channels.contains(number) {
            return Err(Exception::channel_error(format_args!("channel {number} is already open")));
        }

        if self.stage == Stage::Open {
            self.add_channel(number);
            self.writer.method(number, &AMQPClass::Channel(channel::AMQPMethod::OpenOk(channel::OpenOk {})));
        }
        Ok(())
    }

    fn channel(&mut self, number: u16) -> Result<&mut Channel<A::Upstream>, Exception> {
        let not_open =
            || Exception::channel_error(format_args!("expected 'channel.open': channel {number} is not open"));
        self.channels.wake(number).ok_or_else(not_open)
    }
}

impl From<FrameError> for Exception {
    fn from(error: FrameError) -> Self {
        if matches!(error, FrameError::Unsupported(_)) {
            Self::not_implemented(error)
        } else {
            Self::frame_error(error)
        }
    }
}
