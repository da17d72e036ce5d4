//! Inbound peer links: the listener, and one reader task per link.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::BytesMut;
use mortarmq_node::drive::{DataState, PeerReport};
use mortarmq_node::{Peer, PeerFrame};
use mortarmq_service::connection::Registry;
use mortarmq_transport::Stream;
use mortarmq_transport::mac::{FRAME_MAX, MacReader, MacWriter, read_length, read_payload};
use mortarmq_types::{NodeId, ShardId};
use tokio::io::{AsyncWriteExt, BufReader, split};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until, timeout};

use super::handshake::{Hello, Keys, Lane, ListenerState, LocalNode, MESSAGE_MAX, Welcome, nonce, verify_proof};
use super::messages::{read_message, write_message};
use super::metadata::wall_ms;
use super::report::{REPORT_BYTES_MAX, put_report, read_table};
use super::status::PeerStatuses;
use super::tls::{TlsGuard, channel_binding, verify_host};
use super::{health_report, registries, zone_report};
use crate::runtime::event::Event;
use crate::runtime::inboxes::Inboxes;
use crate::runtime::threads::AbortOnPanic;

/// The node state that inbound links see, during and after startup.
pub(crate) struct InboundState(Mutex<Published>);

struct Published {
    own: LocalNode,
    /// Link status, and the metadata that this node sends with each heartbeat.
    statuses: Arc<PeerStatuses>,
    /// The data directory's state, once it has been inspected.
    data_state: Option<DataState>,
    /// The destination of peer messages, once the shard loop is running.
    inboxes: Option<Inboxes>,
    /// The connections of the node's clients, once it serves any.
    registry: Registry,
}

impl InboundState {
    pub(crate) fn new(own: LocalNode, statuses: Arc<PeerStatuses>) -> Self {
        Self(Mutex::new(Published { own, statuses, data_state: None, inboxes: None, registry: Registry::default() }))
    }

    /// Publishes the data directory's new state, which must already be durable.
    pub(crate) fn publish(&self, data_state: DataState) {
        self.published().data_state = Some(data_state);
    }

    /// Starts passing peer messages to the shard loop.
    pub(crate) fn open(&self, own: LocalNode, inboxes: Inboxes) {
        let mut published = self.published();
        (published.own, published.inboxes) = (own, Some(inboxes));
    }

    pub(crate) fn share_registry(&self, registry: Registry) {
        self.published().registry = registry;
    }

    fn published(&self) -> MutexGuard<'_, Published> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Accepts links from other nodes.
pub(crate) struct PeerListener {
    pub(crate) listener: TcpListener,
    pub(crate) inbound: Arc<InboundState>,
    pub(super) tls_guard: Arc<TlsGuard>,
}

impl PeerListener {
    /// Accepts peer connections until the process exits. At most `handshakes` of them are unauthenticated at a time.
    pub(crate) async fn run(self, handshakes: u32) {
        let _guard = AbortOnPanic;
        let handshakes = Arc::new(Semaphore::new(handshakes as usize));
        let links: Arc<Mutex<BTreeMap<(NodeId, u8), AbortHandle>>> = Arc::default();
        loop {
            // Further connections wait in the listen queue, where they take no file descriptor.
            let permit = Arc::clone(&handshakes).acquire_owned().await.expect("the semaphore is never closed");
            let (stream, _) = crate::listener::accept(&self.listener).await;
            let handshakes = Arc::clone(&handshakes);
            let (inbound, links, tls_guard) =
                (Arc::clone(&self.inbound), Arc::clone(&links), Arc::clone(&self.tls_guard));
            tokio::spawn(async move {
                let _guard = AbortOnPanic;
                let _permit = permit;
                let handshake = async {
                    await_first_byte(&stream, &handshakes).await?;
                    accept_handshake(stream, &inbound, &tls_guard).await
                };
                match timeout(HANDSHAKE_TIMEOUT, handshake).await {
                    Ok(Ok(Some(connection))) => {
                        let key = (connection.from, connection.lane as u8);
                        let is_one_of_many = connection.lane == Lane::Registry;
                        let task = tokio::spawn(async move {
                            let _guard = AbortOnPanic;
                            let from = connection.from;
                            if let Err(error) = connection.run(&inbound).await {
                                tracing::debug!(peer = %from, %error, "incoming peer link closed");
                            }
                        });
                        // A peer that reconnects has abandoned its previous link.
                        let before = lock(&links).insert(key, task.abort_handle());
                        before.iter().filter(|_| !is_one_of_many).for_each(AbortHandle::abort);
                    }
                    Ok(Ok(None)) => {}
                    Ok(Err(error)) => tracing::debug!(%error, "peer handshake failed"),
                    Err(_) => tracing::debug!("peer handshake timed out"),
                }
            });
        }
    }
}

/// A peer speaks as soon as it connects. A silent connection therefore gives up its slot early while others wait for one.
async fn await_first_byte(stream: &TcpStream, handshakes: &Semaphore) -> io::Result<()> {
    while timeout(SILENCE_UNDER_LOAD, stream.peek(&mut [0])).await.is_err() {
        if handshakes.available_permits() == 0 {
            return Err(io::Error::other("the connection is silent, and all handshake slots are taken"));
        }
    }
    Ok(())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An authenticated link from another node.
pub(super) struct InboundConnection {
    pub(super) stream: Stream,
    pub(super) keys: Keys,
    from: NodeId,
    /// The peer's incarnation, or the one that it wants to be readmitted as.
    incarnation: u32,
    lane: Lane,
    /// Whether the directory lists the peer, so that its certificate was checked against its address.
    is_known: bool,
}

/// Runs the listener's side of the handshake. Returns the link if it succeeds.
pub(super) async fn accept_handshake(
    socket: TcpStream,
    inbound: &InboundState,
    tls_guard: &TlsGuard,
) -> io::Result<Option<InboundConnection>> {
    socket.set_nodelay(true)?;
    let Some(mut stream) = tls_guard.accept(socket).await? else { return Ok(None) };
    let bytes = read_message(&mut stream, MESSAGE_MAX).await?;
    let Ok(hello) = Hello::decode(&bytes) else { return Ok(None) };
    let (own, state) = {
        let published = inbound.published();
        let dialer_release = published.statuses.check_release(hello.from);
        (published.own.clone(), ListenerState { is_open: published.inboxes.is_some(), dialer_release })
    };
    let dials = own.directory.dials(hello.from);
    let Some(mut stream) = verify_host(stream, &dials).await? else { return Ok(None) };
    let bytes = channel_binding(bytes, &stream)?;
    let welcome = Welcome::new(&own, &hello, &bytes, state, nonce()?);
    write_message(&mut stream, &welcome.bytes).await?;
    if welcome.verdict.is_err() {
        return Ok(None);
    }
    let proof = read_message(&mut stream, MESSAGE_MAX).await?;
    match verify_proof(&own, &bytes, &welcome.bytes, &proof) {
        Ok(keys) => {
            let Hello { from, incarnation, lane, .. } = hello;
            let keys = keys.for_link(stream.is_tls());
            Ok(Some(InboundConnection { stream, keys, from, incarnation, lane, is_known: !dials.is_empty() }))
        }
        Err(refusal) => {
            tracing::warn!(claims = %hello.from, "peer link rejected: {refusal}");
            Ok(None)
        }
    }
}

impl InboundConnection {
    async fn run(self, inbound: &InboundState) -> io::Result<()> {
        match self.lane {
            Lane::Query => timeout(HANDSHAKE_TIMEOUT, self.serve_query(inbound)).await?,
            Lane::Control | Lane::Log => self.serve_link(inbound).await,
            Lane::Registry => {
                let registry = inbound.published().registry.clone();
                registries::serve(self.stream, self.keys, &registry).await
            }
        }
    }

    async fn serve_link(self, inbound: &InboundState) -> io::Result<()> {
        let (statuses, inboxes, own) = {
            let published = inbound.published();
            (Arc::clone(&published.statuses), published.inboxes.clone(), published.own.clone())
        };
        if !self.is_known {
            return timeout(HANDSHAKE_TIMEOUT, self.read_introduction(&own)).await?;
        }
        let Some(inboxes) = inboxes else { return Ok(()) };
        let Self { stream, keys, from, incarnation, lane, .. } = self;

        statuses.arrived(from);
        let (reader, mut writer) = split(stream);
        let mut reader = BufReader::with_capacity(READ_BUFFER_BYTES, reader);
        let (mut opener, mut sealer) = (MacReader::new(keys.dialer), MacWriter::new(keys.listener));
        let bytes_max = if lane == Lane::Log { LOG_BYTES_MAX } else { CONTROL_BYTES_MAX };
        let permits = Arc::new(Semaphore::new(bytes_max));
        // When to send the next heartbeat, and the next health report.
        let (mut heartbeat_at, mut report_at) = (None::<Instant>, Instant::now());
        let mut announced = None;
        loop {
            let length = {
                // Keep this read alive across heartbeats: canceling it would lose a partially read length.
                let read = read_length(&mut reader, FRAME_MAX);
                tokio::pin!(read);
                loop {
                    // A dialer renews its own key long before.
                    if opener.key_bytes().max(sealer.key_bytes()) >= own.key_bytes_max {
                        return Ok(());
                    }

                    let mut out = BytesMut::new();
                    tokio::select! {
                        length = &mut read => break length?,
                        () = sleep_until(heartbeat_at.unwrap_or_else(Instant::now)), if heartbeat_at.is_some() => {
                            heartbeat_at = None;
                            sealer.seal(&mut out, |out| statuses.own().put(wall_ms(), out));
                        }
                        () = sleep_until(report_at), if lane != Lane::Log => {
                            report_at = Instant::now() + health_report::INTERVAL;
                            // A removed node may be silent, and learns of its removal when it reconnects.
                            own.check_incarnation(from, incarnation).map_err(io::Error::other)?;
                            // An idle link, as between two followers, has no heartbeats that would carry the metadata.
                            let metadata = statuses.own();
                            if announced.as_ref() != Some(&metadata) {
                                sealer.seal(&mut out, |out| metadata.put(wall_ms(), out));
                                sealer.seal(&mut out, |out| zone_report::put(statuses.zone(own.node).as_deref(), out));
                                announced = Some(metadata);
                            }
                            if let Some(health) = statuses.own_health() {
                                sealer.seal(&mut out, |out| health_report::put(health, out));
                            }
                        }
                    }
                    writer.write_all(&out).await?;
                    writer.flush().await?;
                    statuses.sent(from, out.len());
                }
            };
            let weight = u32::try_from(length.clamp(1, bytes_max)).unwrap_or(u32::MAX);
            let permit = Arc::clone(&permits).acquire_many_owned(weight).await.expect("the semaphore is never closed");
            let payload = read_payload(&mut reader, &mut opener, length).await?;
            own.check_incarnation(from, incarnation).map_err(io::Error::other)?;
            heartbeat_at.get_or_insert_with(|| Instant::now() + HEARTBEAT_INTERVAL);
            if let Some(table) = read_table(&payload) {
                own.directory.adopt(Arc::new(table));
                continue;
            }
            match PeerFrame::decode(payload) {
                Ok((shard, frame)) => inboxes.deliver(shard, frame, Some(permit)),
                Err(error) => tracing::warn!(peer = %from, %error, "dropped a peer message that cannot be decoded"),
            }
        }
    }

    /// Takes only the node table from an unknown peer. If that lists the peer, its next link is checked like any other.
    async fn read_introduction(mut self, own: &LocalNode) -> io::Result<()> {
        let length = read_length(&mut self.stream, REPORT_BYTES_MAX).await?;
        let frame = read_payload(&mut self.stream, &mut MacReader::new(self.keys.dialer), length).await?;
        own.directory.adopt(Arc::new(read_table(&frame).unwrap_or_default()));
        Ok(())
    }

    /// Answers one query about the state of this node's data directory.
    async fn serve_query(self, inbound: &InboundState) -> io::Result<()> {
        let Self { mut stream, keys, from, incarnation, .. } = self;
        let mut opener = MacReader::new(keys.dialer);
        let length = read_length(&mut stream, QUERY_BYTES_MAX).await?;
        let query = read_payload(&mut stream, &mut opener, length).await?;

        let inboxes = inbound.published().inboxes.clone();
        if incarnation > 0
            && let Some(inboxes) = inboxes
            && let Some(apply_version_max) = query.first_chunk().copied().map(u32::from_be_bytes)
        {
            let peer = Peer { node_id: from, data_incarnation: incarnation };
            inboxes.send(ShardId::ZERO, Event::AdmissionRequest { peer, apply_version_max });
        }

        let mut out = BytesMut::new();
        // If the state is not known yet, close without a response. The peer retries.
        let (state, requester_incarnation, table) = {
            let published = inbound.published();
            let Some(state) = published.data_state else { return Ok(()) };
            let table = published.own.directory.table();
            // Only the applied log tells whether the peer is a member.
            let current = published
                .inboxes
                .as_ref()
                .map_or(0, |_| published.own.incarnations.get(from).max(table.latest(from)).max(1));
            (state, current, table)
        };
        let report = PeerReport { state, requester_incarnation };
        MacWriter::new(keys.listener).seal(&mut out, |out| put_report(out, report, &table));
        stream.write_all(&out).await?;
        stream.flush().await
    }
}

/// The time allowed for authentication.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// Long enough for one lost packet on a local network.
const SILENCE_UNDER_LOAD: Duration = Duration::from_millis(250);
/// The per-link limit on bytes that are read but not yet handled by the shard loop.
const LOG_BYTES_MAX: usize = 32 << 20;
const CONTROL_BYTES_MAX: usize = 1 << 20;
/// The minimum interval between the heartbeats that acknowledge a peer's traffic.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// Small frames take one system call together. Most of a larger one bypasses the buffer.
const READ_BUFFER_BYTES: usize = 32 << 10;
const QUERY_BYTES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::{SILENCE_UNDER_LOAD, Semaphore, TcpListener, TcpStream, await_first_byte, timeout};

    #[tokio::test]
    async fn a_silent_connection_keeps_its_slot_only_while_others_are_free() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut peer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let (free, taken) = (Semaphore::new(1), Semaphore::new(0));
        assert!(timeout(SILENCE_UNDER_LOAD * 2, await_first_byte(&stream, &free)).await.is_err());
        assert!(await_first_byte(&stream, &taken).await.is_err());
        peer.write_all(b"x").await.unwrap();
        assert!(await_first_byte(&stream, &taken).await.is_ok());
    }
}
