//! Rejects connections over the connection limit: sends the reason in the listener's protocol, then closes.

use std::io::{Read as _, Write as _};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mortarmq_native::refusal_frame;
use mortarmq_node::{ErrorCode, Failure};
use mortarmq_transport::linger;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::ListenerKind;
use super::response::{http_response, text_response};

/// Rejects the connections of one listener.
pub(super) struct Rejecter {
    kind: ListenerKind,
    limit: u32,
    permits: Arc<Semaphore>,
}

impl Rejecter {
    pub(super) fn new(kind: ListenerKind, limit: u32) -> Self {
        Self { kind, limit, permits: Arc::new(Semaphore::new(CONCURRENT_MAX)) }
    }

    /// Responds and closes. Waiting for the peer to read ties up a file descriptor, so in a flood most are closed at once.
    pub(super) fn refuse(&self, mut stream: TcpStream) {
        let Self { kind, limit, .. } = *self;
        let mut request = [0; REQUEST_BYTES];

        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
            // Best effort, without blocking: if the peer sends more, the close resets the connection.
            if let Ok(mut socket) = stream.into_std() {
                let length = socket.read(&mut request).unwrap_or(0);
                let _ = socket.write(&response(kind, limit, &request[..length]));
            }
            return;
        };

        tokio::spawn(async move {
            // Only the request tells which of its two protocols an SQS client can parse.
            let mut length = 0;
            if kind == ListenerKind::Sqs
                && let Ok(Ok(read)) = timeout(IO_TIME, stream.read(&mut request)).await
            {
                length = read;
            }

            let written = timeout(IO_TIME, stream.write_all(&response(kind, limit, &request[..length]))).await;
            if matches!(written, Ok(Ok(()))) {
                linger(stream).await;
            }
            drop(permit);
        });
    }
}

fn response(kind: ListenerKind, limit: u32, request: &[u8]) -> Bytes {
    const STATUS: &str = "503 Service Unavailable";
    let text =
        format!("connection limit of {limit} reached (max_connections); close idle connections or raise the limit");

    match kind {
        ListenerKind::Client => refusal_frame(ErrorCode::QuotaExceeded, &text).freeze(),
        ListenerKind::Amqp => mortarmq_amqp::connection::refusal_frame(&text).into(),
        ListenerKind::WebSocket => text_response(STATUS, &text).into(),
        ListenerKind::Admin | ListenerKind::Http | ListenerKind::Management => {
            let body = mortarmq_http::error_json(Failure::new(ErrorCode::ReadOnlyDegraded, text));
            http_response(STATUS, "content-type: application/json\r\nretry-after: 1", &body).into()
        }
        ListenerKind::Sqs => {
            let (content_type, body) = mortarmq_sqs::unavailable(request, &text);
            http_response(STATUS, &format!("content-type: {content_type}"), &body).into()
        }
    }
}

/// The rejected connections that each listener keeps open. [`crate::host::open_files`] reserves their descriptors.
const CONCURRENT_MAX: usize = 4;
/// Enough for the headers of an SDK.
const REQUEST_BYTES: usize = 4096;
const IO_TIME: Duration = Duration::from_secs(1);
