//! Protocol errors by a peer in the WebSocket layer.

use std::io;

/// A WebSocket framing error. The text is sent to the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WebFault {
    /// A binary message that is shorter or longer than its frame.
    #[error("a binary message must hold exactly one frame, including its length prefix; fix the client")]
    NotOneFrame,
    /// A text message.
    #[error("received a text message; frames must be sent as binary messages (in a browser, send an ArrayBuffer)")]
    Text,
    /// A violation of RFC 6455.
    #[error("{0} (RFC 6455); fix the client")]
    Protocol(&'static str),
}

impl WebFault {
    /// Wraps the fault in an I/O error, for a read to return.
    pub(super) fn into_io(self) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, self)
    }

    /// Extracts the fault from a read error, if it holds one.
    pub(crate) fn from_io(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref().copied()
    }
}
