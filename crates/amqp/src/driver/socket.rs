//! Moves bytes between a stream and its connection.

use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use mortarmq_service::connection::Share;
use mortarmq_transport::{Stream, TlsFault, linger};
use mortarmq_types::MonotonicTime;
use tokio::io::AsyncWriteExt as _;

use super::account::Client;
use crate::connection::{Connection, refusal_frame};
use crate::frame::{FRAME_MAX, announced_bytes};

pub(super) struct Socket {
    stream: Stream,
    /// At most one read and one frame.
    input: BytesMut,
    received_bytes: u64,
    /// When the client stopped reading its pending output.
    stalled_since: Option<MonotonicTime>,
}

impl Socket {
    pub(super) fn new(stream: Stream) -> Self {
        // Nothing else finds a dead client that has turned heartbeats off, or that has begun to close.
        if let Err(error) = stream.enable_keepalive() {
            tracing::debug!(%error, "cannot turn on TCP keepalive");
        }
        Self { stream, input: BytesMut::new(), received_bytes: 0, stalled_since: None }
    }

    pub(super) const fn received_bytes(&self) -> u64 {
        self.received_bytes
    }

    /// The size of the payload of the frame that has partly arrived; 0 if there is none.
    pub(super) fn partial_payload_bytes(&self) -> usize {
        // The input is not checked yet during a login, and no longer after an error.
        announced_bytes(&self.input).filter(|bytes| *bytes <= FRAME_MAX).unwrap_or(0) as usize
    }

    pub(super) fn stalled_ms(&self, now: MonotonicTime) -> u64 {
        self.stalled_since.map_or(0, |since| now.since_ms(since))
    }

    /// Reads once. Returns `false` if the task will be woken for the next read.
    pub(super) fn read(
        &mut self,
        context: &mut Context<'_>,
        connection: &mut Connection<Client>,
        share: &Share,
        now: MonotonicTime,
    ) -> bool {
        let payload_bytes = self.partial_payload_bytes();
        let room_bytes = share.prepare_read(&mut self.input, payload_bytes);
        let Poll::Ready(read) = self.stream.poll_read_buf(context, room_bytes, &mut self.input) else { return false };

        match read {
            Ok(0) => connection.handle_lost(),
            Ok(bytes) => {
                self.received_bytes += bytes as u64;
                let before = self.input.len();
                self.present_input(connection, now);
                if self.input.len() < before {
                    share.trim(&mut self.input);
                }
            }
            Err(error) => self.handle_error(&error, connection),
        }
        true
    }

    pub(super) fn present_input(&mut self, connection: &mut Connection<Client>, now: MonotonicTime) {
        let used = connection.handle_input(now, &self.input);
        self.input.advance(used);
    }

    /// Writes once. Returns `false` if there is no output, or the task will be woken for the next write.
    pub(super) fn write(
        &mut self,
        context: &mut Context<'_>,
        connection: &mut Connection<Client>,
        now: MonotonicTime,
    ) -> bool {
        let must_flush = self.stream.wants_write();
        if !must_flush && connection.unwritten().is_empty() {
            return false;
        }

        let written = match self.stream.poll_writable(context) {
            Poll::Pending => {
                self.stalled_since.get_or_insert(now);
                return false;
            }
            Poll::Ready(Err(error)) => Err(error),
            Poll::Ready(Ok(())) if must_flush => self.stream.try_flush().map(|_| 0),
            Poll::Ready(Ok(())) => self.stream.try_write(connection.unwritten()),
        };

        match written {
            Ok(bytes) => {
                self.stalled_since = None;
                connection.handle_written(now, bytes);
            }
            Err(error) => self.handle_error(&error, connection),
        }
        true
    }

    pub(super) fn shrink(&mut self) {
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
    }

    pub(super) async fn close(mut self) {
        // TLS may still hold the last frames. If the client does not take them, it has gone.
        let _ = tokio::time::timeout(FLUSH_TIME, self.stream.flush()).await;
        linger(self.stream.finish()).await;
    }

    fn handle_error(&mut self, error: &io::Error, connection: &mut Connection<Client>) {
        if error.kind() == io::ErrorKind::WouldBlock {
            return;
        }
        tracing::debug!(%error, "AMQP connection failed");
        connection.handle_lost();

        if TlsFault::of(error) == Some(TlsFault::NotTls) {
            self.stream.drop_tls();
            // Best effort: the socket's buffer is still empty.
            let _ = self.stream.try_write(&refusal_frame("this address requires TLS; connect with amqps://"));
        }
    }
}

const FLUSH_TIME: Duration = Duration::from_secs(1);
