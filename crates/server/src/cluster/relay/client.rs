//! Proxies a client connection to the leader.
//!
//! Proxying starts at the first request that needs the leader, once all earlier requests are answered. This node replays the
//! client's CONNECT and looks up the client's topics in handle order, so that the leader assigns the same handles. From then on
//! [`super::pump`] copies bytes in both directions. If the leader cannot take the connection, the request gets an error.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use mortarmq_node::{ErrorCode, Failure, Outcome};
use mortarmq_transport::Stream;
use mortarmq_types::{NodeId, TopicIncarnation};
use mortarmq_wire::ops::{Connect, ErrorAnswer, Metadata, MetadataOk, OkAnswer};
use mortarmq_wire::{List, Op, ServerFrame, Split, split_frame};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{Duration, timeout};

use super::pump::{pump, send_last};
use super::{Relay, unreachable};
use crate::client::connection::frame_stream::FrameStream;
use crate::client::connection::intake::OP_AT;
use crate::cluster::peers::Lane;
use crate::runtime::shared::Shared;

/// The connection state that is replayed to the leader when proxying starts. Kept for each direct connection in a cluster.
pub(crate) struct Moving {
    relay: Arc<Relay>,
    /// The client's CONNECT frame.
    greeting: BytesMut,
    /// The client's topics, in handle order.
    topics: Vec<(TopicIncarnation, Box<str>)>,
}

impl Moving {
    pub(crate) fn new(relay: Arc<Relay>) -> Self {
        Self { relay, greeting: BytesMut::new(), topics: Vec::new() }
    }

    /// The node to proxy to, if this op needs the leader and another node is the leader.
    pub(crate) fn target(&self, op: u8) -> Option<NodeId> {
        let needs_leader = matches!(
            Op::from_number(op)?,
            Op::Subscribe
                | Op::Credit
                | Op::Pull
                | Op::Settle
                | Op::Ack
                | Op::Nack
                | Op::Heartbeat
                | Op::Transaction
                | Op::ControlAck
        );
        if needs_leader { self.relay.leader() } else { None }
    }

    /// Records the client's CONNECT.
    pub(crate) fn greet(&mut self, connect: &Connect<'_>) {
        // Cannot fail: it was decoded from a frame, so it fits in one.
        let _ = connect.encode(&mut self.greeting);
    }

    /// Records a topic handle, if it is the next new one.
    pub(crate) fn name(&mut self, handle: u16, topic: TopicIncarnation, name: &str) {
        if usize::from(handle) == self.topics.len() + 1 {
            self.topics.push((topic, name.into()));
        }
    }

    /// Proxies a connection to the leader until either side closes it or the node stops. `input` holds the client's unprocessed
    /// frames. The caller closes the client's stream.
    pub(crate) async fn proxy(
        &self,
        client: &mut FrameStream,
        input: BytesMut,
        to: NodeId,
        shared: &Shared,
        mut stopping: watch::Receiver<bool>,
    ) -> io::Result<()> {
        let proxied = async {
            // Boxed, so that the state of the handshake is freed once it is complete.
            let failure = match Box::pin(self.reach(to)).await {
                Ok((leader, _slot)) => return pump(client, FrameStream::plain(leader), input, shared).await,
                Err(failure) => failure,
            };
            if failure.code == ErrorCode::QuotaExceeded {
                shared.metrics.count_connection_refused();
            }
            let mut out = BytesMut::new();
            let answer = ErrorAnswer::new(failure.code, input[OP_AT], failure.message.as_bytes());
            // The request never left this node, whatever the code.
            ErrorAnswer { outcome: Outcome::Refused, ..answer }.encode(&mut out);
            send_last(client, out).await?;
            Err(io::Error::other(failure.message))
        };
        tokio::select! {
            ended = proxied => ended,
            _ = stopping.wait_for(|is_stopping| *is_stopping) => Ok(()),
        }
    }

    /// Opens a connection to the leader that is in the same state as the client's.
    async fn reach(&self, to: NodeId) -> Result<(Stream, OwnedSemaphorePermit), Failure> {
        let (mut leader, slot) = self.relay.dial(to, Lane::Clients).await?;
        match timeout(INTRODUCTION_TIME, self.introduce(&mut leader)).await {
            Ok(Ok(())) => Ok((leader, slot)),
            Ok(Err(ReplayError::Refused(failure))) => Err(failure),
            Ok(Err(ReplayError::Io(error))) => Err(unreachable(to, &error.to_string())),
            Err(_) => Err(unreachable(to, "timed out waiting for a response")),
        }
    }

    /// Replays the client's CONNECT and topic lookups. The leader sends one response to each, and nothing else.
    async fn introduce(&self, far: &mut Stream) -> Result<(), ReplayError> {
        let heard = &mut BytesMut::new();
        far.write_all(&self.greeting).await?;
        far.flush().await?;
        expect(far, heard, Op::Connect, |_| Ok(())).await?;
        for (number, topics) in self.topics.chunks(NAMES_PER_QUESTION).enumerate() {
            let names: Vec<&[u8]> = topics.iter().map(|(_, name)| name.as_bytes()).collect();
            let mut question = BytesMut::new();
            let encoded = Metadata { topics: List::from(&names[..]) }.encode(&mut question);
            encoded.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            far.write_all(&question).await?;
            far.flush().await?;
            let first = number * NAMES_PER_QUESTION;
            expect(far, heard, Op::Metadata, |result| same_handles(result, first, topics)).await?;
        }
        Ok(())
    }
}

/// The reason why a connection's state could not be replayed.
enum ReplayError {
    /// The leader responded with this error.
    Refused(Failure),
    Io(io::Error),
}

impl From<io::Error> for ReplayError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Checks that the leader assigned the topics the same handles as this node.
fn same_handles(result: &[u8], first: usize, topics: &[(TopicIncarnation, Box<str>)]) -> io::Result<()> {
    let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
    let ok = MetadataOk::decode(result).map_err(invalid)?;
    let theirs = ok.topics.iter().map(|topic| (usize::from(topic.topic_id), topic.incarnation));
    let ours = topics.iter().enumerate().map(|(place, (topic, _))| (first + place + 1, *topic));
    if theirs.eq(ours) {
        return Ok(());
    }
    Err(io::Error::other("a topic for which the client holds a handle no longer exists; the client must reconnect"))
}

/// Reads the response to `op`.
async fn expect(
    far: &mut Stream,
    heard: &mut BytesMut,
    op: Op,
    take: impl FnOnce(&[u8]) -> io::Result<()>,
) -> Result<(), ReplayError> {
    let invalid = |text: String| ReplayError::Io(io::Error::new(io::ErrorKind::InvalidData, text));
    loop {
        match split_frame(heard).map_err(|error| invalid(error.to_string()))? {
            Split::Frame { op: number, payload, consumed } => {
                match ServerFrame::decode(number, payload).map_err(|error| invalid(error.to_string()))? {
                    ServerFrame::Ok(OkAnswer { request_op, result }) if request_op == op => take(result)?,
                    ServerFrame::Error(error) if let Some(code) = error.known_code() => {
                        return Err(ReplayError::Refused(Failure::new(code, String::from_utf8_lossy(error.message))));
                    }
                    other => return Err(invalid(format!("unexpected response from the leader: {other:?}"))),
                }
                heard.advance(consumed);
                return Ok(());
            }
            Split::Incomplete { needed } => heard.reserve(needed),
        }
        if far.read_buf(heard).await? == 0 {
            return Err(ReplayError::Io(io::ErrorKind::UnexpectedEof.into()));
        }
    }
}

/// The most names that one METADATA request accepts.
const NAMES_PER_QUESTION: usize = 1024;
/// The time allowed to replay the connection state.
const INTRODUCTION_TIME: Duration = Duration::from_secs(5);
