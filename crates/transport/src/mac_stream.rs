//! A byte stream carried in MAC-protected frames over a non-blocking socket.
//!
//! # Invariants
//! 1. Verified bytes are handed out before more are read, so at most one socket read's worth is buffered here.
//! 2. Writes are accepted only while no bytes are waiting for the socket.
//! 3. An empty buffer is freed, so an idle stream holds none.

use std::io;

use bytes::{Buf, BufMut, BytesMut};
use tokio::net::TcpStream;

use crate::mac::{LENGTH_BYTES, MacReader, MacWriter, SEAL_BYTES};

/// The framing state of one connection.
#[derive(Debug)]
pub(crate) struct MacStream {
    opener: MacReader,
    sealer: MacWriter,
    /// Received bytes of an incomplete frame.
    received: BytesMut,
    /// Verified bytes that the caller has not read yet.
    opened: BytesMut,
    /// Frames not yet written to the socket.
    unwritten: BytesMut,
    /// Whether the peer sent its close notification or the socket reached EOF.
    is_ended: bool,
    has_announced: bool,
}

impl MacStream {
    pub(crate) fn new(opener: MacReader, sealer: MacWriter) -> Self {
        Self {
            opener,
            sealer,
            received: BytesMut::new(),
            opened: BytesMut::new(),
            unwritten: BytesMut::new(),
            is_ended: false,
            has_announced: false,
        }
    }

    /// Whether a read would return data or EOF without waiting for the socket.
    pub(crate) fn is_readable(&self) -> bool {
        !self.opened.is_empty() || self.is_ended
    }

    pub(crate) fn wants_write(&self) -> bool {
        !self.unwritten.is_empty()
    }

    /// Reads available bytes into the spare capacity of `into`. Returns 0 at EOF.
    pub(crate) fn read(&mut self, socket: &TcpStream, into: &mut impl BufMut) -> io::Result<usize> {
        // Ignore write errors here: the next write reports them.
        let _ = self.flush(socket);
        while self.opened.is_empty() && !self.is_ended {
            let received = self.receive(socket);
            free_if_empty(&mut self.received);
            received?;
        }
        let taken = self.opened.len().min(into.chunk_mut().len());
        into.put_slice(&self.opened[..taken]);
        self.opened.advance(taken);
        free_if_empty(&mut self.opened);
        Ok(taken)
    }

    /// Reads from the socket once and verifies every complete frame.
    pub(crate) fn receive(&mut self, socket: &TcpStream) -> io::Result<()> {
        self.received.reserve(READ_BYTES);
        if socket.try_read_buf(&mut self.received)? == 0 {
            // The inner protocol detects truncation itself.
            self.is_ended = true;
            return Ok(());
        }
        while !self.is_ended
            && let Some(length) = self.received.first_chunk::<LENGTH_BYTES>().copied()
        {
            let bytes = u32::from_be_bytes(length) as usize;
            if bytes > FRAME_BYTES {
                let text = format!("frame of {bytes} bytes exceeds the limit of {FRAME_BYTES}");
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
            if self.received.len() < LENGTH_BYTES + bytes + SEAL_BYTES {
                break;
            }
            self.received.advance(LENGTH_BYTES);
            let rest = self.received.split_to(bytes + SEAL_BYTES).freeze();
            let opened = self
                .opener
                .open(length, rest)
                .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "frame has an invalid MAC"))?;
            self.is_ended = opened.is_empty();
            self.opened.extend_from_slice(&opened);
        }
        Ok(())
    }

    /// Accepts some of `bytes` for writing, and returns how many.
    pub(crate) fn write(&mut self, socket: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
        self.flush(socket)?;
        if self.wants_write() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        if bytes.is_empty() {
            // An empty frame would signal EOF.
            return Ok(0);
        }
        let taken = bytes.len().min(FRAME_BYTES);
        self.sealer.seal(&mut self.unwritten, |out| out.extend_from_slice(&bytes[..taken]));
        match self.flush(socket) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(taken),
        }
    }

    /// Writes buffered frames until none remain or the socket would block. Returns the number of bytes written.
    pub(crate) fn flush(&mut self, socket: &TcpStream) -> io::Result<usize> {
        let mut written = 0;
        while !self.unwritten.is_empty() {
            match socket.try_write(&self.unwritten) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(bytes) => {
                    self.unwritten.advance(bytes);
                    written += bytes;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && written > 0 => break,
                Err(error) => return Err(error),
            }
        }
        free_if_empty(&mut self.unwritten);
        Ok(written)
    }

    /// Queues the empty frame that signals EOF. Nothing more will be written.
    pub(crate) fn announce_end(&mut self) {
        if !std::mem::replace(&mut self.has_announced, true) {
            self.sealer.seal(&mut self.unwritten, |_| ());
        }
    }
}

fn free_if_empty(buffer: &mut BytesMut) {
    if buffer.is_empty() {
        *buffer = BytesMut::new();
    }
}

/// The maximum payload size of a frame.
const FRAME_BYTES: usize = 32 << 10;
/// The buffer capacity reserved for one socket read.
const READ_BYTES: usize = 64 << 10;
