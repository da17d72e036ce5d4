//! The dialer's side of the `Query` lane: asks a peer for the state of its data directory.
//!
//! A query holds the highest apply version that the dialer supports (u32).

use std::io;
use std::time::Duration;

use bytes::{BufMut as _, BytesMut};
use mortarmq_node::NodeTable;
use mortarmq_node::drive::PeerReport;
use mortarmq_shard::APPLY_VERSION_MAX;
use mortarmq_transport::Stream;
use mortarmq_transport::mac::{MacReader, MacWriter, read_length, read_payload};
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use crate::cluster::peers::handshake::Keys;
use crate::cluster::peers::report::{REPORT_BYTES_MAX, read_report};

/// Requests the peer's report over a new connection.
pub(crate) async fn request_report(mut stream: Stream, keys: Keys) -> io::Result<(PeerReport, NodeTable)> {
    let exchange = async {
        let mut out = BytesMut::new();
        MacWriter::new(keys.dialer).seal(&mut out, |out| out.put_u32(APPLY_VERSION_MAX));
        stream.write_all(&out).await?;
        stream.flush().await?;

        let length = read_length(&mut stream, REPORT_BYTES_MAX).await?;
        let response = read_payload(&mut stream, &mut MacReader::new(keys.listener), length).await?;
        read_report(&response).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "unrecognized response"))
    };

    let late = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for a response"));
    timeout(RESPONSE_TIMEOUT, exchange).await.unwrap_or_else(late)
}

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
