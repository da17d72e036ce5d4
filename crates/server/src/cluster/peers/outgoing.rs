//! Outbound peer links, two per peer. Each has a send queue and a task that keeps it connected.

mod address;
pub(super) mod probe;
pub(super) mod query;
mod queue;
mod release;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use bytes::BytesMut;
use mortarmq_node::{Announcement, NodeTable, Peer, PeerFindings, PeerFrame};
use mortarmq_transport::mac::{MacReader, MacWriter, read_length, read_payload};
use mortarmq_transport::{Mutual, Stream};
use mortarmq_types::{NodeId, ShardId};
use mortarmq_util::error_chain;
use tokio::io::{AsyncWriteExt, ReadHalf, WriteHalf, split};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::endpoint::Peers;
use super::handshake::{Hello, Keys, Lane, LocalNode, Refusal, nonce, verify_welcome};
use super::messages::{read_message, write_message};
use super::metadata::{HEARTBEAT_BYTES_MAX, wall_ms};
use super::status::PeerStatuses;
use super::tls::{self, TlsRefusal};
use super::{health_report, zone_report};
use crate::runtime::inboxes::Inboxes;
use crate::runtime::threads::AbortOnPanic;
use address::{Address, DnsError};
use queue::Queue;
use std::sync::RwLockReadGuard;
use std::sync::atomic::AtomicUsize;

/// A loop's handle to all nodes, including its own.
#[derive(Clone)]
pub(crate) struct PeerSender {
    pub(super) own: NodeId,
    pub(super) peers: Peers,
    pub(crate) inboxes: Inboxes,
}

/// The queues of the `Control` and `Log` links to each node.
#[derive(Default)]
pub(super) struct Queues {
    by_node: RwLock<BTreeMap<NodeId, [Arc<Queue>; 2]>>,
    /// The bytes in all of them.
    bytes: Arc<AtomicUsize>,
}

/// A node to dial, and its address.
#[derive(Clone, Debug)]
pub(crate) struct Dial {
    pub(crate) node: NodeId,
    pub(crate) address: Address,
    /// If set, the link requires TLS.
    pub(crate) tls: Option<Mutual>,
}

impl Dial {
    pub(crate) fn new(node: NodeId, address: &str, tls: Option<Mutual>) -> Self {
        Self { node, address: Address::new(address), tls }
    }
}

impl PeerSender {
    /// Updates the current incarnation of each node. Links check only those of shard 0, which are those of the data directories.
    pub(crate) fn set_incarnations(&self, shard: ShardId, members: &[Peer]) {
        if shard == ShardId::ZERO {
            self.peers.incarnations.update(members);
        }
    }

    /// Passes on the node table of the applied log.
    pub(crate) fn set_table(&self, table: Arc<NodeTable>) {
        self.peers.directory.adopt(table);
    }

    /// The current findings of links and probes.
    pub(crate) fn findings(&self) -> PeerFindings {
        self.peers.statuses.findings()
    }

    /// Queues a message for a node. A full queue drops messages, as a network would.
    pub(crate) fn send(&self, to: NodeId, shard: ShardId, frame: PeerFrame) {
        if to == self.own {
            return self.inboxes.deliver(shard, frame, None);
        }

        if let Some([control, log]) = self.peers.queues.read().get(&to) {
            let queue = if frame.is_bulk() { log } else { control };
            queue.push(shard, frame);
        }
    }

    /// Tells every node that this one leads a shard.
    pub(crate) fn announce(&self, shard: ShardId, announcement: Announcement) {
        self.send(self.own, shard, PeerFrame::Leads(announcement));
        for [control, _] in self.peers.queues.read().values() {
            control.push(shard, PeerFrame::Leads(announcement));
        }
    }
}

impl Queues {
    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<NodeId, [Arc<Queue>; 2]>> {
        self.by_node.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens and closes links so that they match the directory, and announces its table. Must run within the runtime.
    pub(super) fn update(&self, own: &LocalNode, statuses: &Arc<PeerStatuses>) {
        let others = own.directory.nodes().into_iter().filter(|(node, _)| *node != own.node);
        let others: BTreeMap<NodeId, String> = others.map(|(node, addresses)| (node, addresses.peer)).collect();
        let mut queues = self.by_node.write().unwrap_or_else(PoisonError::into_inner);
        let removed = queues.extract_if(.., |node, _| !others.contains_key(node));
        removed.flat_map(|(_, queues)| queues).for_each(|queue| queue.close());
        statuses.list(&others);
        for node in others.into_keys() {
            let open = |lane| {
                let (own, statuses, queue) =
                    (own.clone(), Arc::clone(statuses), Arc::new(Queue::new(lane, Arc::clone(&self.bytes))));
                tokio::spawn(
                    OutboundConnection { own, node, lane, statuses, queue: Arc::clone(&queue) }.maintain(pause),
                );
                queue
            };
            let [words, _] = queues.entry(node).or_insert_with(|| [Lane::Control, Lane::Log].map(open));
            words.announce(own.directory.table());
        }
    }
}

/// An outbound link that reconnects whenever it fails.
struct OutboundConnection {
    own: LocalNode,
    node: NodeId,
    lane: Lane,
    statuses: Arc<PeerStatuses>,
    queue: Arc<Queue>,
}

impl OutboundConnection {
    async fn maintain(self, pause: fn() -> Duration) {
        let _guard = AbortOnPanic;
        let mut logged = None;
        while !self.queue.is_closed() {
            let mut arrival = self.statuses.next_arrival(self.node);
            match self.connect().await {
                Ok((stream, keys)) => {
                    logged = None;
                    tracing::info!(peer = %self.node, lane = ?self.lane, "connected");
                    self.queue.set_up(true);
                    self.queue.announce(self.own.directory.table());
                    self.statuses.connected(self.node);
                    let ended = self.run(stream, keys).await;
                    // Ignore incoming connections from the time when the link was up.
                    arrival = self.statuses.next_arrival(self.node);
                    self.queue.set_up(false);
                    let text = ended.as_ref().err().map_or_else(String::new, ToString::to_string);
                    self.statuses.disconnected(self.node, &text);
                    if let Err(error) = ended {
                        tracing::warn!(
                            peer = %self.node, lane = ?self.lane, %error,
                            "peer link lost; reconnecting"
                        );
                    }
                }
                // Log each reason once: there are several attempts per second.
                Err(error) => {
                    let text = error_chain(&error);
                    self.statuses.failed(self.node, &text);
                    if matches!(error, DialError::Refused(Refusal::Replaced | Refusal::Removed)) {
                        self.statuses.replaced(&text);
                    }
                    if logged.as_ref() != Some(&text) {
                        let address = self.statuses.status(self.node).map(|connection| connection.address);
                        tracing::warn!(peer = %self.node, address, "cannot connect to peer: {text}");
                        logged = Some(text);
                    }
                }
            }
            // Retry at once if the peer connects to us: it is back, and in a rolling restart it may soon be the target
            // of a leadership transfer.
            let _ = timeout(pause(), arrival).await;
        }
    }

    /// Connects to the peer, but only once its release is known to be supported. It must not get a single message before that,
    /// because a leader raises the apply version past those of unsupported releases.
    async fn connect(&self) -> Result<(Stream, Keys), DialError> {
        let (stream, keys) = connect_to(&self.own, self.node, self.lane).await?;
        if keys.is_release_proven || self.statuses.check_release(self.node).is_ok() {
            return Ok((stream, keys));
        }

        if self.lane == Lane::Control {
            self.handle_heartbeat(&release::first_heartbeat(&self.own, stream, keys).await?);
        }
        self.statuses.check_release(self.node).map_err(DialError::Refused)?;
        connect_to(&self.own, self.node, self.lane).await
    }

    /// Sends until the link fails or the queue is closed.
    async fn run(&self, mut stream: Stream, mut keys: Keys) -> io::Result<()> {
        loop {
            self.send_until_renewal(stream, keys).await?;
            if self.queue.is_closed() {
                return Ok(());
            }

            // The queue stays up meanwhile, so the renewal loses no message.
            (stream, keys) = connect_to(&self.own, self.node, self.lane).await.map_err(io::Error::other)?;
            tracing::debug!(peer = %self.node, lane = ?self.lane, "renewed the keys of a peer link");
        }
    }

    /// Sends on one connection until its key is due for renewal or the queue is closed.
    async fn send_until_renewal(&self, stream: Stream, keys: Keys) -> io::Result<()> {
        let (reader, mut writer) = split(stream);
        let responses = AckTimer(Mutex::new(None));
        let opener = MacReader::new(keys.listener);
        let read = responses.read(reader, opener, self.own.key_bytes_max, |heartbeat| self.handle_heartbeat(heartbeat));
        tokio::pin!(read);
        tokio::select! {
            written = self.write(&mut writer, MacWriter::new(keys.dialer), &responses) => written?,
            ended = &mut read => return ended,
            () = responses.missed() => return Err(io::Error::new(io::ErrorKind::TimedOut, "the peer stopped responding")),
        }

        // The peer drops a connection as soon as the next one arrives. It closes this one once it has read everything.
        if !self.queue.is_closed() {
            writer.shutdown().await?;
            let _ = timeout(ACK_TIMEOUT, read).await?;
        }
        Ok(())
    }

    /// Handles a peer's health or zone report, or its heartbeat, which may include its metadata.
    fn handle_heartbeat(&self, heartbeat: &[u8]) {
        if let Some(health) = health_report::read(heartbeat) {
            self.statuses.handle_health_report(self.node, health, Instant::now().into_std());
        } else if let Some(name) = zone_report::read(heartbeat) {
            self.statuses.set_zone(self.node, (!name.is_empty()).then(|| name.to_owned()));
        } else if self.statuses.handle_heartbeat(self.node, heartbeat, wall_ms()) {
            tracing::warn!(
                peer = %self.node,
                "this node and the peer store their data on the same device, so one disk failure loses both; give \
                 each node its own disk"
            );
        }
    }

    async fn write(
        &self,
        writer: &mut WriteHalf<Stream>,
        mut sealer: MacWriter,
        responses: &AckTimer,
    ) -> io::Result<()> {
        let mut out = BytesMut::new();
        // At the full limit the listener would close the link, and lose the frames in flight.
        while sealer.key_bytes() < self.own.key_bytes_max / 2 && self.queue.take(&mut sealer, &mut out).await {
            responses.start();
            writer.write_all(&out).await?;
            writer.flush().await?;
            self.statuses.sent(self.node, out.len());
            out.clear();
            if out.capacity() > KEPT_BYTES {
                out = BytesMut::new();
            }
        }
        Ok(())
    }
}

/// Tracks since when a heartbeat is due from the peer. Without it, a black-holed connection would look healthy.
struct AckTimer(Mutex<Option<Instant>>);

impl AckTimer {
    fn since(&self) -> MutexGuard<'_, Option<Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn start(&self) {
        self.since().get_or_insert_with(Instant::now);
    }

    /// Reads heartbeats until their key is used up, which takes years.
    async fn read(
        &self,
        mut reader: ReadHalf<Stream>,
        mut opener: MacReader,
        key_bytes_max: u64,
        heard: impl Fn(&[u8]),
    ) -> io::Result<()> {
        while opener.key_bytes() < key_bytes_max {
            let length = read_length(&mut reader, HEARTBEAT_BYTES_MAX).await?;
            let heartbeat = read_payload(&mut reader, &mut opener, length).await?;
            // A health report is sent unasked, so it does not show that the peer receives anything.
            if health_report::read(&heartbeat).is_none() {
                *self.since() = None;
            }
            heard(&heartbeat);
        }
        Ok(())
    }

    async fn missed(&self) {
        loop {
            sleep(ACK_TIMEOUT / 4).await;
            if self.since().is_some_and(|since| since.elapsed() > ACK_TIMEOUT) {
                return;
            }
        }
    }
}

/// The reason why connecting to a peer failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    /// The connection failed or timed out.
    #[error(transparent)]
    Unreachable(io::Error),
    /// The peer's host name has never been resolved.
    #[error(transparent)]
    Dns(DnsError),
    /// The directory does not list the node.
    #[error("its address is unknown")]
    NoAddress,
    /// The handshake was rejected.
    #[error(transparent)]
    Refused(Refusal),
    /// The TLS settings or certificates do not match.
    #[error(transparent)]
    Tls(TlsRefusal),
}

impl From<io::Error> for DialError {
    fn from(error: io::Error) -> Self {
        Self::Unreachable(error)
    }
}

/// Connects to a node at any of its addresses. Returns the stream and the keys for both directions, or the first error.
pub(crate) async fn connect_to(own: &LocalNode, node: NodeId, lane: Lane) -> Result<(Stream, Keys), DialError> {
    let mut first = None;
    for dial in own.directory.dials(node) {
        match connect(own, &dial, lane).await {
            Ok(connected) => return Ok(connected),
            Err(error @ DialError::Refused(Refusal::Replaced | Refusal::Removed)) => return Err(error),
            Err(error) => first = first.or(Some(error)),
        }
    }
    Err(first.unwrap_or(DialError::NoAddress))
}

pub(super) async fn connect(own: &LocalNode, dial: &Dial, lane: Lane) -> Result<(Stream, Keys), DialError> {
    let addresses = dial.address.resolve().await.map_err(DialError::Dns)?;
    let begun = async {
        let socket = TcpStream::connect(&addresses[..]).await?;
        socket.set_nodelay(true)?;
        let mut stream = tls::begin(socket, dial.address.text(), dial.tls.as_ref()).await?;
        let hello = Hello::new(own, dial.node, lane, nonce()?);
        let bytes = hello.encode();
        write_message(&mut stream, &bytes).await?;
        let welcome = read_message(&mut stream, super::handshake::MESSAGE_MAX).await.map_err(tls::failed)?;
        TlsRefusal::from_notice(&welcome).map_or(Ok(()), |refusal| Err(DialError::Tls(refusal)))?;
        let bytes = tls::channel_binding(bytes, &stream)?;
        let (proof, keys) = verify_welcome(own, &hello, &bytes, &welcome).map_err(DialError::Refused)?;
        write_message(&mut stream, &proof).await?;
        let keys = keys.for_link(stream.is_tls());
        Ok((stream, keys))
    };
    let late = || DialError::Unreachable(io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for a response"));
    match (timeout(CONNECT_TIME, begun).await.unwrap_or_else(|_| Err(late())), dial.address.failure()) {
        // The peer may have moved to an address that this node cannot learn.
        (Err(DialError::Unreachable(error)), Some(dns)) => {
            Err(io::Error::new(error.kind(), format!("{error} at its last known address; {dns}")).into())
        }
        (connected, _) => connected,
    }
}

/// A reconnect delay with jitter, because all nodes redial each other after a failure.
fn pause() -> Duration {
    let jitter = getrandom::u32().unwrap_or_default() % PAUSE_JITTER_MS;
    Duration::from_millis(u64::from(PAUSE_MIN_MS + jitter))
}

/// A write buffer that has grown beyond this size is freed.
const KEPT_BYTES: usize = 2 << 20;
/// The time allowed for the TCP connection and the handshakes, without DNS.
const CONNECT_TIME: Duration = Duration::from_secs(1);
/// A peer that acknowledges no traffic for this long is redialed.
const ACK_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE_MIN_MS: u32 = 50;
const PAUSE_JITTER_MS: u32 = 100;

#[cfg(test)]
mod tests {
    use super::super::incoming::accept_handshake;
    use super::super::rig::{dial_to, listening, local_node};
    use super::*;
    use crate::config::PeerAddress;
    use crate::runtime::inbox::inbox;
    use crate::runtime::inboxes::Inboxes;

    #[tokio::test]
    async fn p12_inbound_connection_triggers_redial() {
        // Node 0 has failed to dial node 1 and would back off for an hour.
        let ((here, statuses), (there, _)) = (listening(0, None).await, listening(1, None).await);
        let (to_here, dial, lane) = (dial_to(0, &here.listener), dial_to(1, &there.listener), Lane::Control);
        let own = local_node(0);
        own.directory.configure(
            &[PeerAddress { id: 1, peer: dial.address.text().into(), client: String::new(), http: None }],
            None,
        );
        here.inbound.open(local_node(0), Inboxes::of(inbox().0));
        tokio::spawn(here.run(1));
        let line = OutboundConnection {
            own,
            node: dial.node,
            lane,
            statuses,
            queue: Arc::new(Queue::new(lane, Arc::default())),
        };
        tokio::spawn(line.maintain(|| Duration::from_secs(3600)));
        drop(there.listener.accept().await.expect("it is dialled"));
        let _link = connect(&local_node(1), &to_here, lane).await.expect("node 0 listens");
        assert!(timeout(Duration::from_secs(30), there.listener.accept()).await.is_ok(), "it is not dialled again");
    }

    /// An announcement, which takes 48 bytes of a key.
    fn frame(epoch: u64) -> Vec<u8> {
        [&b"MMQA"[..], &[0; 12], &epoch.to_be_bytes()].concat()
    }

    #[tokio::test]
    async fn dialer_renews_its_key_and_loses_no_frame() {
        for lane in [Lane::Control, Lane::Log] {
            let (there, statuses) = listening(1, None).await;
            there.inbound.open(local_node(1), Inboxes::of(inbox().0));
            let Dial { node, address, .. } = dial_to(1, &there.listener);
            let own = LocalNode { key_bytes_max: 2 * 48, ..local_node(0) };
            let peer = PeerAddress { id: 1, peer: address.text().into(), client: String::new(), http: None };
            own.directory.configure(&[peer], None);

            let queue = Arc::new(Queue::new(lane, Arc::default()));
            queue.set_up(true);
            let link = OutboundConnection { own, node, lane, statuses, queue: Arc::clone(&queue) };
            tokio::spawn(link.maintain(|| Duration::from_secs(3600)));

            for epoch in 1..4 {
                // Each frame is queued between two connections.
                let (socket, _) = there.listener.accept().await.unwrap();
                queue.push(ShardId::ZERO, PeerFrame::decode(frame(epoch).into()).unwrap().1);
                let mut link = accept_handshake(socket, &there.inbound, &there.tls_guard).await.unwrap().unwrap();

                let length = read_length(&mut link.stream, 100).await.unwrap();
                let payload = read_payload(&mut link.stream, &mut MacReader::new(link.keys.dialer), length).await;
                assert_eq!(payload.unwrap(), frame(epoch));
                timeout(ACK_TIMEOUT, read_length(&mut link.stream, 100)).await.expect("it hangs up").unwrap_err();
            }
        }
    }

    #[tokio::test]
    async fn listener_closes_a_link_whose_dialer_keeps_its_key() {
        let (there, _) = listening(1, None).await;
        there.inbound.open(LocalNode { key_bytes_max: 1000 * 48, ..local_node(1) }, Inboxes::of(inbox().0));
        let dial = dial_to(1, &there.listener);
        tokio::spawn(there.run(1));

        for lane in [Lane::Control, Lane::Log] {
            let (mut stream, keys) = connect(&local_node(0), &dial, lane).await.unwrap();
            let mut sealer = MacWriter::new(keys.dialer);
            let mut out = BytesMut::new();
            for epoch in 0..1000 {
                sealer.seal(&mut out, |out| out.extend(frame(epoch)));
            }
            stream.write_all(&out).await.unwrap();

            let mut heartbeats = tokio::io::sink();
            let closed = timeout(Duration::from_secs(10), tokio::io::copy(&mut stream, &mut heartbeats)).await;
            assert!(closed.is_ok(), "{lane:?} stays open");
        }
    }

    #[tokio::test]
    async fn p12_connections_beyond_the_handshake_limit_wait_for_their_turn() {
        let (listener, _) = listening(0, None).await;
        let (own, dial) = (local_node(1), dial_to(0, &listener.listener));
        tokio::spawn(listener.run(1));
        let ask = || connect(&own, &dial, Lane::Query);
        let connected = tokio::join!(ask(), ask(), ask());
        for result in <[_; 3]>::from(connected) {
            result.expect("the listener accepts it");
        }
    }
}
