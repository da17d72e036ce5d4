//! Connection teardown: lingering close, and reporting TLS failures to the peer.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use mortarmq_transport::TlsFault;
use mortarmq_wire::ErrorCode;
use mortarmq_wire::ops::ErrorAnswer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::frame_stream::FrameStream;
use super::intake::NO_OP;

/// Ends a connection after a TLS failure: with a TLS alert, or with an error frame if the peer does not use TLS.
pub(super) async fn end_tls(line: FrameStream, error: &io::Error) {
    let Some(fault) = TlsFault::of(error) else { return };
    if fault != TlsFault::NotTls {
        return linger(line.finish()).await;
    }
    let socket = match line.without_tls() {
        Err(socket) => socket,
        Ok(mut stream) => {
            let text = "this address requires TLS; connect with TLS (command line: --tls-ca FILE)";
            let mut out = BytesMut::new();
            ErrorAnswer::new(ErrorCode::BadLength, NO_OP, text.as_bytes()).encode(&mut out);
            // Best effort: the frame fits in the socket buffer unless the peer has stopped reading.
            let _ = stream.try_write(&out);
            stream.finish()
        }
    };
    linger(socket).await;
}

/// Half-closes and drains the socket. Closing with unread input would make the kernel drop the last frames to the peer.
pub(crate) async fn linger(stream: TcpStream) {
    linger_for(stream, LINGER).await;
}

/// As [`linger`], for a peer that may have much left to send.
pub(crate) async fn linger_for(mut stream: TcpStream, limit: Duration) {
    let drain = async {
        stream.shutdown().await?;
        let mut rest = vec![0; LINGER_READ_BYTES];
        while stream.read(&mut rest).await? > 0 {}
        io::Result::Ok(())
    };
    // Errors no longer matter: all output has been written.
    let _ = tokio::time::timeout(limit, drain).await;
}

/// How long a closed connection waits for its peer to close too.
const LINGER: Duration = Duration::from_secs(1);
const LINGER_READ_BYTES: usize = 4096;
