//! The `Registry` lane, over which a node lists and closes the connections of another. A link carries one request and its response,
//! both as JSON.

use std::io;
use std::time::Duration;

use bytes::{BufMut as _, BytesMut};
use mortarmq_admin_api::ConnectionPage;
use mortarmq_service::connection::{OtherRegistries, Registry, RegistryRequest, RegistryResponse};
use mortarmq_transport::Stream;
use mortarmq_transport::mac::{FRAME_MAX, MacKey, MacReader, MacWriter, read_length, read_payload};
use mortarmq_types::NodeId;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use super::handshake::{Keys, Lane, LocalNode};
use super::outgoing::connect_to;

impl OtherRegistries for LocalNode {
    fn nodes(&self) -> Vec<NodeId> {
        self.directory.others(self.node)
    }

    fn ask<'a>(&'a self, node: NodeId, request: &'a RegistryRequest) -> RegistryResponse<'a> {
        let exchange = async move {
            let (mut stream, keys) = connect_to(self, node, Lane::Registry).await.ok()?;
            send(&mut stream, keys.dialer, request).await.ok()?;
            receive::<ConnectionPage>(&mut stream, keys.listener, FRAME_MAX).await.ok()
        };
        Box::pin(async { timeout(TIMEOUT, exchange).await.ok()? })
    }
}

/// Answers the request of a link.
pub(super) async fn serve(mut stream: Stream, keys: Keys, registry: &Registry) -> io::Result<()> {
    let exchange = async {
        let request = receive(&mut stream, keys.dialer, REQUEST_BYTES_MAX).await?;
        send(&mut stream, keys.listener, &registry.serve(&request)).await
    };
    timeout(TIMEOUT, exchange).await?
}

async fn send(stream: &mut Stream, key: MacKey, message: &impl Serialize) -> io::Result<()> {
    let json = serde_json::to_vec(message)?;
    let mut frame = BytesMut::new();
    MacWriter::new(key).seal(&mut frame, |out| out.put_slice(&json));

    stream.write_all(&frame).await?;
    stream.flush().await
}

async fn receive<T: DeserializeOwned>(stream: &mut Stream, key: MacKey, bytes_max: usize) -> io::Result<T> {
    let length = read_length(stream, bytes_max).await?;
    Ok(serde_json::from_slice(&read_payload(stream, &mut MacReader::new(key), length).await?)?)
}

/// A node that is cut off delays the list of all others by this long.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Enough for the longest search, with every character escaped.
const REQUEST_BYTES_MAX: usize = 4096;
