//! Encoder from wire protocol bytes to WebSocket bytes: one binary message per frame.

use std::io;

use bytes::{Buf, BytesMut};
use mortarmq_transport::Stream;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

/// The encoder's state and buffered output.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    waiting: BytesMut,
    /// The bytes of the current message that are not accepted yet.
    left: usize,
    /// The pong for the latest ping. It waits for the end of the current message.
    pong: Option<Vec<u8>>,
    has_ended: bool,
}

impl Outgoing {
    pub(super) fn wants_write(&self) -> bool {
        !self.waiting.is_empty() || (self.pong.is_some() && self.left == 0)
    }

    /// Buffers raw bytes, without framing.
    pub(super) fn put(&mut self, bytes: &[u8]) {
        self.waiting.extend_from_slice(bytes);
    }

    /// Queues a pong, replacing any that is not sent yet.
    pub(super) fn pong(&mut self, payload: Vec<u8>) {
        if !self.has_ended {
            self.pong = Some(payload);
        }
    }

    /// Queues a Close frame. Does nothing in the middle of a message, where one cannot be inserted.
    pub(super) fn end(&mut self, is_fault: bool) {
        if self.left > 0 || self.has_ended {
            return;
        }
        self.has_ended = true;
        self.pong = None;
        let code = if is_fault { CloseCode::Protocol } else { CloseCode::Normal };
        self.frame(OpCode::Control(Control::Close), &u16::from(code).to_be_bytes());
    }

    /// Accepts frames while the buffer has space, or continues one. Returns the bytes accepted. The last frame in `bytes` may be
    /// incomplete, but must include its length prefix.
    pub(super) fn write(&mut self, stream: &mut Stream, bytes: &[u8]) -> io::Result<usize> {
        self.flush(stream)?;
        if self.left > 0 {
            let taken = stream.try_write(&bytes[..self.left.min(bytes.len())])?;
            self.left -= taken;
            return Ok(taken);
        }
        let mut taken = 0;
        while self.waiting.len() < BUFFERED_BYTES && self.left == 0 {
            let rest = &bytes[taken..];
            let Some(length) = rest.first_chunk::<4>() else { break };
            let frame_bytes = length.len() + u32::from_be_bytes(*length) as usize;
            let now = frame_bytes.min(rest.len()).min(BUFFERED_BYTES);
            self.header(OpCode::Data(Data::Binary), frame_bytes as u64);
            self.waiting.extend_from_slice(&rest[..now]);
            self.left = frame_bytes - now;
            taken += now;
        }
        match self.flush(stream) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(taken),
        }
    }

    /// Writes the buffered output.
    pub(super) fn flush(&mut self, stream: &mut Stream) -> io::Result<()> {
        loop {
            if self.waiting.is_empty()
                && self.left == 0
                && let Some(payload) = self.pong.take()
            {
                self.frame(OpCode::Control(Control::Pong), &payload);
            }
            if self.waiting.is_empty() {
                break;
            }
            let written = stream.try_write(&self.waiting)?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            self.waiting.advance(written);
        }
        // Free the buffer, so that an idle connection holds none.
        self.waiting = BytesMut::new();
        stream.try_flush().map(|_| ())
    }

    fn frame(&mut self, opcode: OpCode, payload: &[u8]) {
        self.header(opcode, payload.len() as u64);
        self.waiting.extend_from_slice(payload);
    }

    fn header(&mut self, opcode: OpCode, length: u64) {
        let header = FrameHeader { opcode, ..FrameHeader::default() };
        let mut bytes = Vec::with_capacity(header.len(length));
        header.format(length, &mut bytes).expect("writing to a Vec cannot fail");
        self.waiting.extend_from_slice(&bytes);
    }
}

/// The limit on message bytes buffered for the stream.
pub(super) const BUFFERED_BYTES: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::{Outgoing, Stream};
    use tokio::io::AsyncReadExt;
    use tokio::net::{TcpListener, TcpStream};

    #[tokio::test]
    async fn a_frame_that_is_written_in_parts_is_one_message() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let mut peer = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("it listens");
        let mut stream = Stream::plain(listener.accept().await.expect("the peer").0);
        stream.writable().await.expect("it is open");
        let mut outgoing = Outgoing::default();
        for part in [&b"\0\0\0\x01a\0\0\0\x03b"[..], b"cd"] {
            assert_eq!(outgoing.write(&mut stream, part).expect("it is open"), part.len());
        }
        let mut read = [0; 16];
        peer.read_exact(&mut read).await.expect("two messages");
        assert_eq!(&read, b"\x82\x05\0\0\0\x01a\x82\x07\0\0\0\x03bcd");
    }
}
