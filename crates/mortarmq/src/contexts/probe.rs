//! Asks an address which cluster it belongs to, without sending a token.

use std::error::Error;
use std::time::Duration;

use bytes::BytesMut;
use mortarmq_client::TlsOptions;
use mortarmq_transport::{Connector, Stream};
use mortarmq_wire::ops::{Identify, IdentifyOk};
use mortarmq_wire::{ServerFrame, Split, split_frame};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::admin::{Admin, AdminArgs};
use crate::errors::Failure;
use crate::session;
use crate::tls::TlsArgs;

/// The cluster id at an address of the admin API; `None` if it reports none.
pub(super) fn admin(address: &str, tls: &TlsArgs) -> Result<Option<u128>, Failure> {
    Admin::cluster_id(&AdminArgs { tls: tls.clone(), ..AdminArgs::at(address) }, TIMEOUT)
}

/// The cluster id at a client address.
pub(super) fn server(address: &str, tls: &TlsArgs) -> Result<Option<u128>, Failure> {
    session::block_on(identify_server(address, tls)).map(Some)
}

async fn identify_server(address: &str, tls: &TlsArgs) -> Result<u128, Failure> {
    let result = tokio::time::timeout(TIMEOUT, identify(address, tls.options()?)).await;
    result.unwrap_or_else(|_| Err("timed out".into())).map_err(|error| {
        Failure::unreachable(format!("cannot reach a broker at {address}: {error}"), "check the address")
    })
}

async fn identify(address: &str, tls: Option<TlsOptions>) -> Result<u128, Box<dyn Error>> {
    let socket = TcpStream::connect(address).await?;
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let mut stream = match tls {
        Some(tls) => Connector::new(&tls.roots)?.connect(socket, host)?,
        None => Stream::plain(socket),
    };
    stream.handshake().await?;

    let mut buffer = BytesMut::new();
    Identify.encode(&mut buffer);
    stream.write_all(&buffer.split()).await?;
    stream.flush().await?;

    while stream.read_buf(&mut buffer).await? > 0 {
        let split = split_frame(&buffer).map_err(|_| "the port requires TLS, or speaks another protocol")?;
        let Split::Frame { op, payload, .. } = split else { continue };
        let ServerFrame::Ok(response) = ServerFrame::decode(op, payload)? else { break };
        return Ok(u128::from_be_bytes(IdentifyOk::decode(response.result)?.cluster_id));
    }
    Err("it rejected the connection".into())
}

/// Per address. A node responds without its disk or its peers.
const TIMEOUT: Duration = Duration::from_secs(4);
