//! A connection's frame transport: either directly on a stream, or inside WebSocket messages.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use mortarmq_transport::Stream;
use tokio::net::TcpStream;

use crate::web_socket::{Origins, WebSocket};

/// A stream of frames. Its methods are those of [`Stream`].
pub struct FrameStream {
    stream: Stream,
    web: Option<Box<WebSocket>>,
}

/// The I/O directions to wait for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Interest {
    pub(crate) read: bool,
    pub(crate) write: bool,
}

/// The result of polling a stream.
#[derive(Debug)]
pub(crate) enum IoEvent {
    /// The result of a read; `WouldBlock` after a spurious wake-up.
    Read(io::Result<usize>),
    /// The stream is writable again.
    Writable(io::Result<()>),
}

impl FrameStream {
    /// Carries frames directly on the stream.
    #[must_use]
    pub const fn plain(stream: Stream) -> Self {
        Self { stream, web: None }
    }

    /// Carries frames in WebSocket messages. Only browser pages from `origins` may connect.
    #[must_use]
    pub fn web(stream: Stream, origins: Arc<Origins>) -> Self {
        Self { stream, web: Some(Box::new(WebSocket::new(origins))) }
    }

    /// Polls for the I/O in `interest`. `room_bytes` are reserved in `into` only once the stream is readable.
    pub(crate) fn poll_io(
        &mut self,
        context: &mut Context<'_>,
        interest: Interest,
        room_bytes: usize,
        into: &mut BytesMut,
    ) -> Poll<IoEvent> {
        if interest.write
            && let Poll::Ready(ready) = self.stream.poll_writable(context)
        {
            return Poll::Ready(IoEvent::Writable(ready));
        }
        if !interest.read {
            return Poll::Pending;
        }
        let Some(web) = &mut self.web else {
            return self.stream.poll_read_buf(context, room_bytes, into).map(IoEvent::Read);
        };
        if !web.is_readable()
            && let Err(error) = ready!(self.stream.poll_readable(context))
        {
            return Poll::Ready(IoEvent::Read(Err(error)));
        }
        into.reserve(room_bytes);
        Poll::Ready(IoEvent::Read(web.read(&mut self.stream, into)))
    }

    pub(crate) fn try_read_buf(&mut self, into: &mut BytesMut) -> io::Result<usize> {
        match &mut self.web {
            None => self.stream.try_read_buf(into),
            Some(web) => web.read(&mut self.stream, into),
        }
    }

    pub(crate) fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.web {
            None => self.stream.try_write(bytes),
            Some(web) => web.write(&mut self.stream, bytes),
        }
    }

    pub(crate) fn try_flush(&mut self) -> io::Result<()> {
        match &mut self.web {
            None => self.stream.try_flush().map(|_| ()),
            Some(web) => web.flush(&mut self.stream),
        }
    }

    pub(crate) fn wants_write(&self) -> bool {
        self.web.as_ref().is_some_and(|web| web.wants_write()) || self.stream.wants_write()
    }

    /// Signals the end of the stream and returns the socket.
    pub(crate) fn finish(mut self) -> TcpStream {
        if let Some(web) = &mut self.web {
            web.end(&mut self.stream);
        }
        self.stream.finish()
    }

    /// Strips TLS so that the peer can be told in plain text that TLS is required. For WebSocket, returns the socket as `Err`.
    pub(crate) fn without_tls(mut self) -> Result<Stream, TcpStream> {
        if self.web.is_some() {
            return Err(self.stream.finish());
        }
        self.stream.drop_tls();
        Ok(self.stream)
    }
}
