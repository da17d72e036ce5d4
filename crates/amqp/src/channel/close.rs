//! The end of a channel. Whatever the cause, it first finishes the work that it has accepted and lets its members leave.

use amq_protocol::protocol::{AMQPClass, channel};
use mortarmq_types::{MonotonicTime, Mutant};

use super::{Channel, Frames, MethodId, Output, Upstream};
use crate::Exception;

/// How a channel's connection ends. A later variant can follow an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ending {
    /// The client sent `connection.close`.
    Closed,
    /// The broker closes it, so the channel writes nothing more.
    Forced,
    /// The socket is lost.
    Lost,
}

#[derive(Default)]
pub(super) struct Closing {
    pub(super) stage: Stage,
    pub(super) ending: Option<Ending>,
    /// Whether the client's `channel.close` awaits its reply.
    pub(super) is_requested: bool,
    /// Whether the client has confirmed the broker's `channel.close`.
    pub(super) is_confirmed: bool,
    /// When a channel without a client abandons its work.
    pub(super) give_up_at: Option<MonotonicTime>,
    /// Whether an error has made the channel discard an ack or a reject.
    pub(super) has_discarded_settle: bool,
    error: Option<(Exception, MethodId)>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// It runs the client's inputs.
    #[default]
    Running,
    /// It waits for its publishes and members.
    Draining,
    /// It has sent `channel.close`.
    Reported,
    Closed,
}

impl Closing {
    pub(super) fn is_muted(&self) -> bool {
        self.ending >= Some(Ending::Forced)
    }
}

impl<U: Upstream> Channel<U> {
    /// Reports the end of the connection. The queued inputs still run, so the driver continues until [`Output::Closed`].
    pub fn close(&mut self, ending: Ending) {
        self.closing.ending = self.closing.ending.max(Some(ending));
    }

    pub(super) fn is_running(&self) -> bool {
        self.closing.stage == Stage::Running
    }

    pub(super) fn accepts_input(&self) -> bool {
        self.is_running() && !self.closing.is_requested && self.closing.ending.is_none()
    }

    /// Discards the remaining inputs, and closes the channel or the connection.
    pub(super) fn fail(&mut self, exception: Exception, method: MethodId) {
        self.closing.has_discarded_settle |= std::mem::take(&mut self.inbox).has_settle();
        self.closing.stage = self.closing.stage.max(Stage::Draining);

        if !exception.closes_connection() {
            self.closing.error.get_or_insert((exception, method));
        } else if !self.closing.is_muted() {
            self.outputs.push_back(Output::CloseConnection { exception, method });
            self.close(Ending::Forced);
        }
    }

    /// Closes the connection without waiting for the leader. The members end with their sessions.
    pub(super) fn abort(&mut self, exception: Exception) {
        self.fail(exception, MethodId::default());
        self.closing.give_up_at = Some(self.now);
    }

    /// Starts to drain once the inputs before a close have run.
    pub(super) fn drain(&mut self, frames: &Frames<'_>) {
        if self.accepts_input() {
            return;
        }

        if self.is_running() && self.inbox.front().is_none() && self.step.is_none() && self.lookup.is_none() {
            self.closing.stage = Stage::Draining;
        }
        if self.closing.stage == Stage::Draining {
            self.transaction = None;
            self.stop_consuming(frames.writer.written());
        }
        if self.closing.is_muted() {
            self.closing.give_up_at.get_or_insert(self.now.after_ms(self.config.publish_timeout_ms + LINGER_MS));
        }
    }

    /// Exchanges `channel.close` and its reply once the channel has drained.
    pub(super) fn finish_closing(&mut self, frames: &mut Frames<'_>) {
        if self.closing.give_up_at.is_some_and(|due| due <= self.now) {
            return self.end();
        }
        if self.is_running() || !self.is_drained() {
            return;
        }

        frames.is_muted = self.closing.is_muted();
        if let Some((exception, method)) = self.closing.error.take() {
            frames.method(&AMQPClass::Channel(channel::AMQPMethod::Close(channel::Close {
                reply_code: exception.code,
                reply_text: exception.reply_text(),
                class_id: method.class,
                method_id: method.method,
            })));
            self.closing.stage = Stage::Reported;
        }
        if std::mem::take(&mut self.closing.is_requested) {
            frames.method(&AMQPClass::Channel(channel::AMQPMethod::CloseOk(channel::CloseOk {})));
        }

        if self.closing.stage == Stage::Draining || self.closing.is_confirmed || self.closing.ending.is_some() {
            self.end();
        }
    }

    fn is_drained(&self) -> bool {
        if Mutant::CloseBeforeAck.is_on() && !self.closing.is_muted() {
            return self.publisher.is_idle() && self.lookup.is_none();
        }
        self.publisher.is_idle() && self.lookup.is_none() && self.members.is_empty()
    }

    fn end(&mut self) {
        // P6: a client that closes its connection ignores the channel's error, and would take `close-ok` for a confirmation.
        if self.closing.has_discarded_settle
            && !self.closing.is_confirmed
            && self.closing.ending == Some(Ending::Closed)
        {
            let text = format!("an error on channel {} discarded acks; those messages are requeued", self.number);
            self.fail(Exception::connection_forced(text), MethodId::default());
        }

        self.publisher.finish(&self.config.producers);
        self.closing.stage = Stage::Closed;
        self.outputs.push_back(Output::Closed);
    }
}

/// The time, beyond that for a failover, in which a channel without a client must commit what it holds.
const LINGER_MS: u64 = 10_000;
