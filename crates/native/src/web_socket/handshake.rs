//! The WebSocket opening handshake: the HTTP upgrade request and its response.

use tungstenite::handshake::machine::TryParse;
use tungstenite::handshake::server::{Request, create_response, write_response};

use super::{HEAD_BYTES_MAX, Origins};

/// The result of parsing the handshake bytes received so far.
#[derive(Debug)]
pub(super) enum HandshakeResult {
    /// More bytes are needed.
    Incomplete,
    /// The upgrade is accepted.
    Accept {
        /// The length of the HTTP request.
        head_bytes: usize,
        text: String,
    },
    /// The upgrade is rejected.
    Refuse { text: String },
}

/// Validates the opening handshake received so far.
pub(super) fn respond(begun: &[u8], origins: &Origins) -> HandshakeResult {
    let (head_bytes, request) = match Request::try_parse(begun) {
        Ok(Some(parsed)) => parsed,
        Ok(None) if begun.len() < HEAD_BYTES_MAX => return HandshakeResult::Incomplete,
        Ok(None) => return refuse("431 Request Header Fields Too Large", "request headers are too large"),
        Err(_) => {
            return refuse("400 Bad Request", "not an HTTP request; this address serves WebSocket only (listen_ws)");
        }
    };
    if let Some(origin) = request.headers().get("origin") {
        let is_allowed = origin.to_str().is_ok_and(|origin| origins.allows(origin));
        if !is_allowed {
            return refuse("403 Forbidden", "this origin is not allowed; add it to the broker's ws_origins");
        }
    }
    let mut head = Vec::new();
    let written = create_response(&request).and_then(|response| write_response(&mut head, &response));
    match (written, String::from_utf8(head)) {
        (Ok(()), Ok(text)) => HandshakeResult::Accept { head_bytes, text },
        (Err(error), _) => refuse("400 Bad Request", &format!("this address serves WebSocket only: {error}")),
        (_, Err(_)) => refuse("400 Bad Request", "cannot build the handshake response"),
    }
}

fn refuse(status: &str, reason: &str) -> HandshakeResult {
    let length = reason.len() + 1;
    let text = format!(
        "HTTP/1.1 {status}\r\ncontent-type: text/plain; charset=utf-8\r\ncontent-length: {length}\r\n\
         cache-control: no-store\r\nconnection: close\r\n\r\n{reason}\n"
    );
    HandshakeResult::Refuse { text }
}
