//! Reports a TLS failure to the peer.

use std::io;

use mortarmq_transport::{TlsFault, linger};
use mortarmq_wire::ErrorCode;

use crate::frame_stream::FrameStream;
use crate::responses::refusal_frame;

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
            // Best effort: the frame fits in the socket buffer unless the peer has stopped reading.
            let _ = stream.try_write(&refusal_frame(ErrorCode::BadLength, text));
            stream.finish()
        }
    };
    linger(socket).await;
}
