//! The ways in which a connection ends.

use amq_protocol::protocol::AMQPClass;
use amq_protocol::protocol::connection::{AMQPMethod as Method, CLASS_ID, Close, CloseOk};
use mortarmq_types::MonotonicTime;

use super::content::Assembler;
use super::{Account, Connection, Stage};
use crate::Exception;
use crate::channel::{Ending, MethodId};
use crate::frame::{Frame, Writer};

impl<A: Account> Connection<A> {
    /// Sends `connection.close`, unless the last frame has already been sent.
    pub fn close(&mut self, exception: &Exception) {
        self.fail(exception, MethodId::default());
    }

    /// Reports that the node is shutting down. Publishes in flight are confirmed before the connection closes.
    pub fn handle_stop(&mut self, now: MonotonicTime) {
        if matches!(self.stage, Stage::Handshake(_) | Stage::Open) {
            self.end_channels(Ending::Closed);
            self.stage = Stage::Stopping;
        }
        if matches!(self.stage, Stage::Draining | Stage::Stopping) {
            self.stage_deadline = Some(now.after_ms(STOP_MS));
        }

        self.now = now;
        self.client_wait_ms = CLIENT_MS;
        self.extend_closing();
    }

    /// Reports that the socket has ended or failed.
    pub fn handle_lost(&mut self) {
        if self.needs_socket() {
            self.end_channels(Ending::Lost);
            self.stage = Stage::Disconnected;
            self.stage_deadline = None;
        }
    }

    /// Handles the client's `connection.close`.
    pub(super) fn handle_close(&mut self) {
        if self.stage == Stage::Open {
            self.client_wait_ms = BUSY_CLIENT_MS;
        }
        self.end_channels(Ending::Closed);
        self.stage = Stage::Draining;
    }

    /// As [`Self::close`], naming the method that failed.
    pub(super) fn fail(&mut self, exception: &Exception, method: MethodId) {
        if matches!(self.stage, Stage::AwaitingClient | Stage::Flushing | Stage::Disconnected) {
            return;
        }
        if self.stage != Stage::Stopping {
            tracing::warn!(from = %self.config.client.address, reason = ?exception.text, "closing an AMQP connection");
        }

        self.end_channels(Ending::Forced);
        self.send(close_method(exception, method));
        self.await_client();
    }

    fn await_client(&mut self) {
        self.stage = Stage::AwaitingClient;
        self.stage_deadline = None;
    }

    /// Discards a frame that arrives after the broker has decided to close. A `connection.close` gets no reply, which would
    /// confirm the acks that were discarded before it.
    pub(super) fn handle_late_frame(&mut self, frame: &Frame<'_>) {
        let is_last = matches!(frame.method_ids(), (CLASS_ID, Close::METHOD_ID | CloseOk::METHOD_ID));
        if is_last && self.stage == Stage::AwaitingClient {
            self.flush_and_disconnect();
        }
    }

    pub(super) fn flush_and_disconnect(&mut self) {
        self.stage = Stage::Flushing;
        self.extend_closing();
    }

    /// Restarts the wait for the client to read the last frames, or to respond to them.
    pub(super) fn extend_closing(&mut self) {
        if matches!(self.stage, Stage::AwaitingClient | Stage::Flushing) {
            let wait_ms = if self.writer.unwritten().is_empty() {
                self.client_wait_ms
            } else {
                self.client_wait_ms.max(FLUSH_MS)
            };
            self.stage_deadline = Some(self.now.after_ms(wait_ms));
        }
    }

    pub(super) fn continue_closing(&mut self) {
        if self.channels.is_empty() {
            match self.stage {
                Stage::Draining => {
                    // Some clients report an error if the socket ends before their caller has seen the reply.
                    self.send(Method::CloseOk(CloseOk {}));
                    self.await_client();
                }
                Stage::Stopping => self.close(&shutdown()),
                Stage::Flushing if self.writer.unwritten().is_empty() => self.handle_lost(),
                Stage::Handshake(_) | Stage::Open | Stage::AwaitingClient | Stage::Flushing | Stage::Disconnected => {}
            }
        }

        if self.stage_deadline.is_none() {
            self.extend_closing();
        }
    }

    pub(super) fn handle_stage_timeout(&mut self) {
        if matches!(self.stage, Stage::Draining | Stage::Stopping) {
            self.close(&shutdown());
        } else {
            self.handle_lost();
        }
    }

    fn end_channels(&mut self, ending: Ending) {
        self.assembler = Assembler::default();
        self.channels.close(ending);
    }
}

/// The `connection.close` for a client that is turned away before its handshake.
#[must_use]
pub fn refusal_frame(text: &str) -> Vec<u8> {
    let mut writer = Writer::default();
    writer.method(0, &AMQPClass::Connection(close_method(&Exception::not_allowed(text), MethodId::default())));
    writer.unwritten().to_vec()
}

fn close_method(exception: &Exception, MethodId { class, method }: MethodId) -> Method {
    Method::Close(Close {
        reply_code: exception.code,
        reply_text: exception.reply_text(),
        class_id: class,
        method_id: method,
    })
}

fn shutdown() -> Exception {
    Exception::connection_forced("broker shutdown; reconnect to another node, or when this one is back")
}

/// Enough for a transfer of leadership. With the next two, it fits into the 10 s that a shutdown waits for connections.
const STOP_MS: u64 = 3000;
const FLUSH_MS: u64 = 5000;
pub(super) const CLIENT_MS: u64 = 1000;
/// As in RabbitMQ. amqplib sends its `connection.close` ahead of the frames that it has queued, and fails if it cannot write them.
const BUSY_CLIENT_MS: u64 = 30_000;
