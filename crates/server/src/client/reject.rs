//! Rejects connections over the connection limit: sends the reason, then closes.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use crate::client::connection::closing::linger;

/// Rejects connections with a fixed response.
pub(crate) struct Rejecter {
    response: Bytes,
    permits: Arc<Semaphore>,
}

impl Rejecter {
    pub(crate) fn new(response: Bytes) -> Self {
        Self { response, permits: Arc::new(Semaphore::new(CONCURRENT_MAX)) }
    }

    /// Responds and closes. Waiting for the peer to read ties up a file descriptor, so in a flood most are closed at once.
    pub(crate) fn refuse(&self, mut stream: TcpStream) {
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
            // Best effort: if the peer has sent something, the close resets the connection.
            let _ = stream.into_std().and_then(|mut socket| socket.write(&self.response));
            return;
        };
        let response = self.response.clone();
        tokio::spawn(async move {
            let written = tokio::time::timeout(WRITE_TIME, stream.write_all(&response)).await;
            if matches!(written, Ok(Ok(()))) {
                linger(stream).await;
            }
            drop(permit);
        });
    }
}

/// The rejected connections that each listener keeps open. [`crate::host::open_files`] reserves their descriptors.
const CONCURRENT_MAX: usize = 6;
const WRITE_TIME: Duration = Duration::from_secs(1);
