//! `Stream`: the byte stream that server and client read and write.

use std::future::Future;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use rustls::client::verify_server_name;
use rustls::server::ParsedCertificate;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;

use crate::connector::server_name;
use crate::fault::TlsFault;
use crate::session::{BINDING_BYTES, Session};

/// A TCP stream, with or without TLS. Waiting for readiness is cancel-safe, because it moves no bytes.
///
/// # Invariants
/// 1. A plain stream passes every call straight to the socket, with no copy or allocation.
/// 2. A TLS stream buffers at most 64 KiB of outgoing plaintext, and accepts no more until it is written.
/// 3. Decrypted bytes that are still unread make the stream readable immediately.
#[derive(Debug)]
pub struct Stream {
    socket: TcpStream,
    session: Option<Box<Session>>,
}

impl Stream {
    /// A stream without TLS.
    #[must_use]
    pub const fn plain(socket: TcpStream) -> Self {
        Self { socket, session: None }
    }

    pub(crate) fn with_tls(socket: TcpStream, connection: rustls::Connection) -> Self {
        Self { socket, session: Some(Box::new(Session::new(connection))) }
    }

    /// Whether the stream uses TLS.
    #[must_use]
    pub fn is_tls(&self) -> bool {
        self.session.is_some()
    }

    /// Turns on TCP keepalive, so that an idle stream fails about two minutes after its peer has vanished.
    ///
    /// # Errors
    /// Any I/O error from the socket.
    pub fn enable_keepalive(&self) -> io::Result<()> {
        let keepalive = TcpKeepalive::new().with_time(Duration::from_secs(60)).with_interval(Duration::from_secs(10));
        SockRef::from(&self.socket).set_tcp_keepalive(&keepalive.with_retries(6))
    }

    /// Checks that the peer's certificate matches `host`: a name, or an IP address with or without brackets. Call it
    /// after the handshake.
    ///
    /// # Errors
    /// [`TlsFault::Certificate`](crate::TlsFault) if it does not match or the peer presented none.
    pub fn check_peer_name(&self, host: &str) -> io::Result<()> {
        let shown = self.session.as_ref().and_then(|session| session.peer_certificate());
        let Some(shown) = shown else {
            return Err(TlsFault::Certificate { reason: "no certificate was presented".to_owned() }.into_io());
        };
        let name = server_name(host)?;
        let checked = ParsedCertificate::try_from(shown).and_then(|shown| verify_server_name(&shown, &name));
        checked.map_err(|error| TlsFault::from(error).into_io())
    }

    /// The channel binding: a secret known only to the two ends of this TLS session, not to an intermediary. `None` without TLS.
    /// Call it after the handshake.
    ///
    /// # Errors
    /// If the handshake is not complete.
    /// # Source
    /// RFC 9266.
    pub fn binding(&self) -> io::Result<Option<[u8; BINDING_BYTES]>> {
        let Some(session) = &self.session else { return Ok(None) };
        session.binding().map(Some).map_err(|error| TlsFault::from(error).into_io())
    }

    /// Waits until the stream may be readable.
    ///
    /// # Errors
    /// Any I/O error from the socket.
    pub async fn readable(&self) -> io::Result<()> {
        if self.can_read_now() { Ok(()) } else { self.socket.readable().await }
    }

    /// Waits until the stream may be writable.
    ///
    /// # Errors
    /// Any I/O error from the socket.
    pub async fn writable(&self) -> io::Result<()> {
        self.socket.writable().await
    }

    /// Reads available bytes into the spare capacity of `into`. Returns 0 at EOF, even without a TLS `close_notify`, because the
    /// inner protocol detects truncation itself.
    ///
    /// # Errors
    /// `WouldBlock` if no data is available, an I/O error, or a [`TlsFault`](crate::TlsFault).
    #[inline]
    pub fn try_read_buf(&mut self, into: &mut BytesMut) -> io::Result<usize> {
        match &mut self.session {
            None => self.socket.try_read_buf(into),
            Some(session) => session.read(&self.socket, into),
        }
    }

    /// Polling version of [`readable`](Self::readable).
    ///
    /// # Errors
    /// Any I/O error from the socket.
    #[inline]
    pub fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.can_read_now() { Poll::Ready(Ok(())) } else { self.socket.poll_read_ready(context) }
    }

    /// Polling version of [`writable`](Self::writable).
    ///
    /// # Errors
    /// Any I/O error from the socket.
    #[inline]
    pub fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_write_ready(context)
    }

    /// Waits until the stream may be readable, reserves `room_bytes` in `into`, and reads like
    /// [`try_read_buf`](Self::try_read_buf). On a plain stream, a short read shows that the socket is drained, so the next call
    /// waits for readiness without a system call.
    ///
    /// # Errors
    /// As for `try_read_buf`.
    #[inline]
    pub fn poll_read_buf(
        &mut self,
        context: &mut Context<'_>,
        room_bytes: usize,
        into: &mut BytesMut,
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_readable(context))?;
        into.reserve(room_bytes);
        match &mut self.session {
            None => {
                let read = pin!(self.socket.read_buf(into)).poll(context);
                if read.is_pending() && into.is_empty() {
                    // The readiness was spurious. Free the buffer while waiting.
                    *into = BytesMut::new();
                }
                read
            }
            Some(session) => Poll::Ready(session.read(&self.socket, into)),
        }
    }

    /// Writes some of the bytes, and returns how many. With TLS they may still be buffered; see
    /// [`wants_write`](Self::wants_write).
    ///
    /// # Errors
    /// `WouldBlock` if the socket accepts nothing now, or an I/O error.
    #[inline]
    pub fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.session {
            None => self.socket.try_write(bytes),
            Some(session) => session.write(&self.socket, bytes),
        }
    }

    /// Writes buffered bytes, and returns how many bytes the socket accepted. A plain stream buffers nothing.
    ///
    /// # Errors
    /// `WouldBlock` if bytes are buffered and the socket accepts nothing now, or an I/O error.
    pub fn try_flush(&mut self) -> io::Result<usize> {
        match &mut self.session {
            None => Ok(0),
            Some(session) => session.flush(&self.socket),
        }
    }

    /// Whether outgoing bytes are buffered. If so, wait until writable and call [`try_flush`](Self::try_flush).
    #[inline]
    #[must_use]
    pub fn wants_write(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.wants_write())
    }

    /// Completes the handshake, so that its failure can be told apart from others. Optional: reading also drives it.
    ///
    /// # Errors
    /// A [`TlsFault`](crate::TlsFault), `UnexpectedEof` if the peer disconnects first, or an I/O error.
    pub async fn handshake(&mut self) -> io::Result<()> {
        let Some(session) = &mut self.session else { return Ok(()) };
        while session.is_handshaking() {
            would_block(session.flush(&self.socket))?;
            let both = Interest::READABLE | Interest::WRITABLE;
            let interest = if session.wants_write() { both } else { Interest::READABLE };
            self.socket.ready(interest).await?;
            would_block(session.receive(&self.socket))?;
            if session.is_ended() && session.is_handshaking() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }

    /// Queues the close notification, if any, flushes as much as the socket accepts, and returns the socket.
    #[must_use]
    pub fn finish(mut self) -> TcpStream {
        if let Some(session) = &mut self.session {
            session.announce_end();
            // The caller has already flushed or does not care, so only the close notification is at stake.
            let _ = session.flush(&self.socket);
        }
        self.socket
    }

    /// Continues without TLS, to tell a non-TLS peer ([`TlsFault::NotTls`](crate::TlsFault)) which protocol to use.
    pub fn drop_tls(&mut self) {
        self.session = None;
    }

    /// Sends the close notification, flushes, and shuts down the write side.
    ///
    /// # Errors
    /// Any I/O error from the socket.
    pub async fn shutdown(&mut self) -> io::Result<()> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_shutdown(context)).await
    }

    fn can_read_now(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.is_readable())
    }

    /// Polls until the socket is readable, or writable while outgoing bytes are buffered.
    fn poll_moved(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.wants_write()
            && let Poll::Ready(ready) = self.socket.poll_write_ready(context)
        {
            return Poll::Ready(ready);
        }
        self.socket.poll_read_ready(context)
    }
}

/// Behaves like the socket's implementation. Reading also writes handshake responses.
impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            let Some(session) = &mut this.session else { return Pin::new(&mut this.socket).poll_read(context, into) };
            if would_block(session.read(&this.socket, into))?.is_some() {
                return Poll::Ready(Ok(()));
            }
            ready!(this.poll_moved(context))?;
        }
    }
}

/// Behaves like the socket's implementation. With TLS, written bytes may stay buffered until a flush.
impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        loop {
            let Some(session) = &mut this.session else { return Pin::new(&mut this.socket).poll_write(context, bytes) };
            if let Some(written) = would_block(session.write(&this.socket, bytes))? {
                return Poll::Ready(Ok(written));
            }
            ready!(this.socket.poll_write_ready(context))?;
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        match &this.session {
            None => Pin::new(&mut this.socket).poll_write_vectored(context, slices),
            Some(_) => {
                let first = slices.iter().find(|slice| !slice.is_empty()).map_or(&[][..], |slice| slice);
                Pin::new(this).poll_write(context, first)
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.session.is_none()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while let Some(session) = &mut this.session {
            if !session.wants_write() {
                break;
            }
            if would_block(session.flush(&this.socket))?.is_none() {
                ready!(this.socket.poll_write_ready(context))?;
            }
        }
        Pin::new(&mut this.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(session) = &mut self.session {
            session.announce_end();
        }
        ready!(self.as_mut().poll_flush(context))?;
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

/// Maps `WouldBlock` to `None`.
fn would_block<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests;
