//! Asks a peer for its release, if its version of the handshake leaves open whether it can share a cluster with this node.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use mortarmq_transport::Stream;
use mortarmq_transport::mac::{MacReader, MacWriter, read_length, read_payload};
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use crate::cluster::peers::handshake::{Keys, LocalNode};
use crate::cluster::peers::metadata::HEARTBEAT_BYTES_MAX;
use crate::cluster::peers::report::put_table;

/// Returns the first heartbeat of a new `Control` link, which has the peer's metadata, and closes the link.
pub(super) async fn first_heartbeat(own: &LocalNode, mut stream: Stream, keys: Keys) -> io::Result<Vec<u8>> {
    let exchange = async {
        // A peer that does not know this node yet sends nothing until a table lists it.
        let mut out = BytesMut::new();
        MacWriter::new(keys.dialer).seal(&mut out, |out| put_table(out, &own.directory.table()));
        stream.write_all(&out).await?;
        stream.flush().await?;

        let length = read_length(&mut stream, HEARTBEAT_BYTES_MAX).await?;
        read_payload(&mut stream, &mut MacReader::new(keys.listener), length).await
    };

    Ok(timeout(RESPONSE_TIMEOUT, exchange).await??.into())
}

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
