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
pub(crate) struct TurnAway {
    answer: Bytes,
    places: Arc<Semaphore>,
}

impl TurnAway {
    pub(crate) fn new(answer: Bytes) -> Self {
        Self { answer, places: Arc::new(Semaphore::new(AT_ONCE)) }
    }

    /// Responds and closes. Waiting for the peer to read ties up a file descriptor, so in a flood most are closed at once.
    pub(crate) fn refuse(&self, mut stream: TcpStream) {
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else {
            // Best effort: if the peer has sent something, the close resets the connection.
            let _ = stream.into_std().and_then(|mut socket| socket.write(&self.answer));
            return;
        };
        let answer = self.answer.clone();
        tokio::spawn(async move {
            let written = tokio::time::timeout(WRITE_TIME, stream.write_all(&answer)).await;
            if matches!(written, Ok(Ok(()))) {
                linger(stream).await;
            }
            drop(place);
        });
    }
}

/// The rejected connections that each listener keeps open. [`crate::host::open_files`] reserves their descriptors.
const AT_ONCE: usize = 6;
const WRITE_TIME: Duration = Duration::from_secs(1);
