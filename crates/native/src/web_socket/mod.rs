//! WebSocket transport: one wire protocol frame per binary message. It has no task of its own and is driven like a stream.
//!
//! Messages are streamed through as they arrive and never reassembled here, so that the connection's timeouts and the receive
//! budget see every byte.
//!
//! # Invariants
//! 1. Bytes read from the stream are passed on by the same call, except for a partial header (at most 14 bytes) and the
//!    handshake's HTTP head (at most [`HEAD_BYTES_MAX`]).
//! 2. At most [`outgoing::BUFFERED_BYTES`] of messages are buffered for the stream; while any are, no more are accepted.
//! 3. A header is never written without part of its message, so a message with no byte accepted yet can still be withdrawn.
//!
//! # Source
//! RFC 6455; docs/reference/wire-protocol.md, "WebSocket".

mod fault;
mod handshake;
mod incoming;
mod origins;
mod outgoing;

use std::io;
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use mortarmq_transport::Stream;

pub(crate) use fault::WebFault;
use handshake::HandshakeResult;
use incoming::Incoming;
pub use origins::Origins;
use outgoing::Outgoing;

/// One connection's WebSocket.
pub(crate) struct WebSocket {
    stage: Stage,
    origins: Arc<Origins>,
    raw: BytesMut,
    incoming: Incoming,
    outgoing: Outgoing,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The upgrade request has not arrived yet.
    Handshake,
    Open,
    /// The upgrade was rejected. The connection closes once the response is written.
    Refused,
}

impl WebSocket {
    pub(crate) fn new(origins: Arc<Origins>) -> Self {
        Self {
            stage: Stage::Handshake,
            origins,
            raw: BytesMut::new(),
            incoming: Incoming::default(),
            outgoing: Outgoing::default(),
        }
    }

    /// Whether the next read returns a fault or the end of the stream without waiting for the socket.
    pub(crate) fn is_readable(&self) -> bool {
        self.incoming.fault().is_some() || self.has_ended()
    }

    pub(crate) fn wants_write(&self) -> bool {
        self.outgoing.wants_write()
    }

    /// Reads from the stream and appends the wire protocol bytes to `into`. Returns 0 at the end of the stream.
    pub(crate) fn read(&mut self, stream: &mut Stream, into: &mut BytesMut) -> io::Result<usize> {
        let before = into.len();
        for _ in 0..READS_MAX {
            if let Some(fault) = self.incoming.fault() {
                return Err(fault.into_io());
            }
            if self.has_ended() {
                return Ok(0);
            }
            // The room in `into` tells how much the receive budget allows.
            self.raw.reserve((into.capacity() - into.len()).clamp(READ_BYTES / 4, READ_BYTES));
            let read = stream.try_read_buf(&mut self.raw);
            if matches!(read, Ok(1..)) {
                self.decode(into);
            }
            if self.raw.is_empty() {
                // An idle connection holds no buffer.
                self.raw = BytesMut::new();
            }
            if read? == 0 {
                return Ok(0);
            }
            if into.len() > before {
                return Ok(into.len() - before);
            }
        }
        // Yield to other tasks. The stream stays ready, so the caller is polled again right away.
        Err(io::ErrorKind::WouldBlock.into())
    }

    /// Writes a prefix of `bytes` and returns its length. `bytes` must continue where the previous write ended.
    pub(crate) fn write(&mut self, stream: &mut Stream, bytes: &[u8]) -> io::Result<usize> {
        if self.stage != Stage::Open {
            // Discard frames for a peer that has not completed the upgrade.
            return Ok(bytes.len());
        }
        self.outgoing.write(stream, bytes)
    }

    /// Writes the buffered output.
    pub(crate) fn flush(&mut self, stream: &mut Stream) -> io::Result<()> {
        self.outgoing.flush(stream)
    }

    /// Sends a Close frame, if the stream accepts it without blocking.
    pub(crate) fn end(&mut self, stream: &mut Stream) {
        if self.stage == Stage::Open {
            self.outgoing.end(self.incoming.fault().is_some());
        }
        // Best effort: only the Close frame can still be buffered.
        let _ = self.outgoing.flush(stream);
    }

    fn has_ended(&self) -> bool {
        self.incoming.is_closed() || self.stage == Stage::Refused
    }

    fn decode(&mut self, into: &mut BytesMut) {
        if self.stage == Stage::Handshake {
            match handshake::respond(&self.raw, &self.origins) {
                HandshakeResult::Incomplete => return,
                HandshakeResult::Accept { head_bytes, text } => {
                    self.raw.advance(head_bytes);
                    self.outgoing.put(text.as_bytes());
                    self.stage = Stage::Open;
                }
                HandshakeResult::Refuse { text } => {
                    self.outgoing.put(text.as_bytes());
                    self.stage = Stage::Refused;
                    return self.raw.clear();
                }
            }
        }
        self.incoming.decode(&mut self.raw, into);
        if let Some(payload) = self.incoming.take_ping() {
            self.outgoing.pong(payload);
        }
    }
}

/// The size limit of the handshake's HTTP head, which cookies and proxies can inflate.
const HEAD_BYTES_MAX: usize = 16 << 10;
const READ_BYTES: usize = 16 << 10;
/// Bounds the socket reads of one call when the peer sends only pings.
const READS_MAX: usize = 64;

#[cfg(test)]
mod tests;
