//! Inbound peer links: the listener, and one reader task per link.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::BytesMut;
use mortarmq_node::drive::{DataState, PeerReport};
use mortarmq_node::{Peer, PeerFrame};
use mortarmq_transport::Stream;
use mortarmq_transport::mac::{MacReader, MacWriter, read_length, read_payload};
use mortarmq_types::NodeId;
use tokio::io::{AsyncWriteExt, split};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until, timeout};

use super::card::wall_ms;
use super::handshake::{Hello, Keys, Lane, MESSAGE_MAX, OwnSide, Welcome, nonce, proved};
use super::health_report;
use super::known::Known;
use super::messages::{read_message, write_message};
use super::report::{REPORT_BYTES_MAX, put_told, read_table};
use super::tls::{Threshold, bound, carried, recognise};
use crate::client::listener::pause_after;
use crate::cluster::relay::{Handlers, ProxySlots};
use crate::runtime::event::Event;
use crate::runtime::inbox::EventSender;
use crate::runtime::threads::AbortOnPanic;

/// The node state that inbound links see, during and after startup.
pub(crate) struct Gate(Mutex<Shown>);

struct Shown {
    own: OwnSide,
    /// Link status, and the metadata that this node sends with each heartbeat.
    known: Arc<Known>,
    /// The data directory's state, once it has been inspected.
    standing: Option<DataState>,
    /// The destination of peer messages, once the shard loop is running.
    events: Option<EventSender>,
    /// The handlers for proxied connections, once this node serves.
    doors: Option<Arc<Handlers>>,
}

impl Gate {
    pub(crate) fn new(own: OwnSide, known: Arc<Known>) -> Self {
        Self(Mutex::new(Shown { own, known, standing: None, events: None, doors: None }))
    }

    /// Publishes the data directory's new state, which must already be durable.
    pub(crate) fn show(&self, standing: DataState) {
        self.shown().standing = Some(standing);
    }

    /// Starts passing peer messages to the shard loop.
    pub(crate) fn open(&self, own: OwnSide, events: EventSender) {
        let mut shown = self.shown();
        (shown.own, shown.events) = (own, Some(events));
    }

    /// Starts serving connections proxied by other nodes. Called once this node serves.
    pub(crate) fn open_doors(&self, doors: Handlers) {
        self.shown().doors = Some(Arc::new(doors));
    }

    fn shown(&self) -> MutexGuard<'_, Shown> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Accepts links from other nodes.
pub(crate) struct PeerListener {
    pub(crate) listener: TcpListener,
    pub(crate) gate: Arc<Gate>,
    pub(super) threshold: Arc<Threshold>,
}

impl PeerListener {
    /// Accepts peer connections until the process exits. At most `handshakes` of them are unauthenticated at a time.
    pub(crate) async fn run(self, handshakes: u32, slots: ProxySlots) {
        let _guard = AbortOnPanic;
        let handshakes = Arc::new(Semaphore::new(handshakes as usize));
        let links: Arc<Mutex<BTreeMap<(NodeId, u8), AbortHandle>>> = Arc::default();
        loop {
            // Further connections wait in the listen queue, where they take no file descriptor.
            let place = Arc::clone(&handshakes).acquire_owned().await.expect("the semaphore is never closed");
            let stream = match self.listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    pause_after(&error).await;
                    continue;
                }
            };
            let (slots, handshakes) = (slots.clone(), Arc::clone(&handshakes));
            let (gate, links, threshold) = (Arc::clone(&self.gate), Arc::clone(&links), Arc::clone(&self.threshold));
            tokio::spawn(async move {
                let _guard = AbortOnPanic;
                let handshake = async {
                    await_first_byte(&stream, &handshakes).await?;
                    meet(stream, &gate, &threshold).await
                };
                match timeout(MEET_TIME, handshake).await {
                    Ok(Ok(Some(link))) if !link.lane.is_single() => {
                        let doors = gate.shown().doors.clone();
                        if let Some(doors) = doors {
                            link.serve(&doors, &slots, place).await;
                        }
                    }
                    Ok(Ok(Some(link))) => {
                        let key = (link.from, link.lane as u8);
                        let task = tokio::spawn(async move {
                            let _guard = AbortOnPanic;
                            let from = link.from;
                            if let Err(error) = link.run(&gate).await {
                                tracing::debug!(peer = %from, %error, "incoming peer link closed");
                            }
                        });
                        // A peer that reconnects has abandoned its previous link.
                        let before = lock(&links).insert(key, task.abort_handle());
                        before.iter().for_each(AbortHandle::abort);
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
pub(super) struct Link {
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
pub(super) async fn meet(socket: TcpStream, gate: &Gate, threshold: &Threshold) -> io::Result<Option<Link>> {
    socket.set_nodelay(true)?;
    let Some(mut stream) = threshold.accept(socket).await? else { return Ok(None) };
    let bytes = read_message(&mut stream, MESSAGE_MAX).await?;
    let Ok(hello) = Hello::decode(&bytes) else { return Ok(None) };
    let (own, is_open) = {
        let shown = gate.shown();
        (shown.own.clone(), shown.events.is_some())
    };
    let dials = own.directory.dials(hello.from);
    let Some(mut stream) = recognise(stream, &dials).await? else { return Ok(None) };
    let bytes = bound(bytes, &stream)?;
    let welcome = Welcome::new(&own, &hello, &bytes, is_open, nonce()?);
    write_message(&mut stream, &welcome.bytes).await?;
    if welcome.verdict.is_err() {
        return Ok(None);
    }
    let proof = read_message(&mut stream, MESSAGE_MAX).await?;
    match proved(&own, &bytes, &welcome.bytes, &proof) {
        Ok(keys) => {
            let Hello { from, incarnation, lane, .. } = hello;
            Ok(Some(Link { stream, keys, from, incarnation, lane, is_known: !dials.is_empty() }))
        }
        Err(refusal) => {
            tracing::warn!(claims = %hello.from, "peer link rejected: {refusal}");
            Ok(None)
        }
    }
}

impl Link {
    async fn run(self, gate: &Gate) -> io::Result<()> {
        if self.lane == Lane::Ask {
            return timeout(MEET_TIME, self.answer(gate)).await?;
        }
        let (known, events, own) = {
            let shown = gate.shown();
            (Arc::clone(&shown.known), shown.events.clone(), shown.own.clone())
        };
        if !self.is_known {
            return timeout(MEET_TIME, self.read_introduction(&own)).await?;
        }
        let Some(events) = events else { return Ok(()) };
        let Self { stream, keys, from, incarnation, lane, .. } = self;
        let check_incarnation = || own.check_incarnation(from, incarnation).map_err(io::Error::other);
        known.arrived(from);
        let (mut reader, mut writer) = split(stream);
        let (mut opener, mut sealer) = (MacReader::new(&keys.of_dialler), MacWriter::new(&keys.of_listener));
        let bytes_max = if lane == Lane::Log { LOG_BYTES_MAX } else { WORD_BYTES_MAX };
        let places = Arc::new(Semaphore::new(bytes_max));
        // When to send the next heartbeat, and the next health report.
        let (mut sign_at, mut report_at) = (None::<Instant>, Instant::now());
        loop {
            let length = {
                // Keep this read alive across heartbeats: canceling it would lose a partially read length.
                let read = read_length(&mut reader);
                tokio::pin!(read);
                loop {
                    let mut out = BytesMut::new();
                    tokio::select! {
                        length = &mut read => break length?,
                        () = sleep_until(sign_at.unwrap_or_else(Instant::now)), if sign_at.is_some() => {
                            sign_at = None;
                            sealer.seal(&mut out, |out| known.own().put(wall_ms(), out));
                        }
                        () = sleep_until(report_at), if lane != Lane::Log => {
                            report_at = Instant::now() + health_report::INTERVAL;
                            // A removed node may be silent, and learns of its removal when it reconnects.
                            check_incarnation()?;
                            let Some(health) = known.own_health() else { continue };
                            sealer.seal(&mut out, |out| health_report::put(health, out));
                        }
                    }
                    writer.write_all(&out).await?;
                    writer.flush().await?;
                    known.sent(from, out.len());
                }
            };
            let weight = u32::try_from(length.clamp(1, bytes_max)).unwrap_or(u32::MAX);
            let place = Arc::clone(&places).acquire_many_owned(weight).await.expect("the semaphore is never closed");
            let payload = read_payload(&mut reader, &mut opener, length).await?;
            check_incarnation()?;
            sign_at.get_or_insert_with(|| Instant::now() + SIGN_PAUSE);
            if let Some(table) = read_table(&payload) {
                own.directory.adopt(Arc::new(table));
                continue;
            }
            match PeerFrame::decode(payload) {
                Ok((_, word)) => events.send(Event::Peer { word: Box::new(word), place }),
                Err(error) => tracing::warn!(peer = %from, %error, "dropped a peer message that cannot be decoded"),
            }
        }
    }

    /// Takes only the node table from an unknown peer. If that lists the peer, its next link is checked like any other.
    async fn read_introduction(mut self, own: &OwnSide) -> io::Result<()> {
        let length = read_length(&mut self.stream).await?.min(REPORT_BYTES_MAX);
        let frame = read_payload(&mut self.stream, &mut MacReader::new(&self.keys.of_dialler), length).await?;
        own.directory.adopt(Arc::new(read_table(&frame).unwrap_or_default()));
        Ok(())
    }

    /// Serves a connection that the peer proxies.
    async fn serve(self, doors: &Handlers, slots: &ProxySlots, handshake: OwnedSemaphorePermit) {
        let Self { stream, keys, lane, .. } = self;
        let stream = carried(stream, MacReader::new(&keys.of_dialler), MacWriter::new(&keys.of_listener));
        doors.serve(lane, stream, slots, handshake).await;
    }

    /// Answers one query about the state of this node's data directory.
    async fn answer(self, gate: &Gate) -> io::Result<()> {
        let Self { mut stream, keys, from, incarnation, .. } = self;
        let mut opener = MacReader::new(&keys.of_dialler);
        let length = read_length(&mut stream).await?.min(QUESTION_MAX);
        read_payload(&mut stream, &mut opener, length).await?;
        let mut out = BytesMut::new();
        // If the state is not known yet, close without a response. The peer retries.
        let (state, requester_incarnation, table) = {
            let shown = gate.shown();
            let Some(state) = shown.standing else { return Ok(()) };
            if let Some(events) = shown.events.as_ref().filter(|_| incarnation > 0) {
                events.send(Event::Asking { peer: Peer { node_id: from, data_incarnation: incarnation } });
            }
            let table = shown.own.directory.table();
            // Only the applied log tells whether the peer is a member.
            let life = shown.events.as_ref().map_or(0, |_| shown.own.lives.of(from).max(table.retired(from)).max(1));
            (state, life, table)
        };
        let told = PeerReport { state, requester_incarnation };
        MacWriter::new(&keys.of_listener).seal(&mut out, |out| put_told(out, told, &table));
        stream.write_all(&out).await?;
        stream.flush().await
    }
}

/// The time allowed for authentication.
const MEET_TIME: Duration = Duration::from_secs(2);
/// Long enough for one lost packet on a local network.
const SILENCE_UNDER_LOAD: Duration = Duration::from_millis(250);
/// The per-link limit on bytes that are read but not yet handled by the shard loop.
const LOG_BYTES_MAX: usize = 32 << 20;
const WORD_BYTES_MAX: usize = 1 << 20;
/// The minimum interval between the heartbeats that acknowledge a peer's traffic.
const SIGN_PAUSE: Duration = Duration::from_millis(250);
const QUESTION_MAX: usize = 64;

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
