//! The lingering close of a socket.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Half-closes and drains the socket. Closing with unread input would make the kernel drop the last frames to the peer.
pub async fn linger(stream: TcpStream) {
    linger_for(stream, LINGER).await;
}

/// As [`linger`], for a peer that may have much left to send.
pub async fn linger_for(mut stream: TcpStream, limit: Duration) {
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
