//! The shard loop's input events.

use std::time::Duration;

use mortarmq_node::{
    Call, CatchUpDone, DiskState, Gauges, Peer, PeerFrame, Query, QueryReply, ReadResult, Request, StreamInput,
};
use mortarmq_service::Responder;
use mortarmq_service::pipeline::channel::ConnectionSender;
use mortarmq_storage::DamagedRange;
use mortarmq_types::ConnectionId;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// An input to the shard loop.
pub(crate) enum Event {
    /// A connection opened. Its output goes to `sender`.
    Connected { connection: ConnectionId, sender: ConnectionSender },
    /// An input of a connection's stream.
    Stream { connection: ConnectionId, input: StreamInput },
    /// A call of the queue service.
    Call { id: u64, call: Box<Call>, responder: Responder },
    /// Nobody waits for a call any longer.
    CallAbandoned { id: u64 },
    /// A call whose reply nobody waits for.
    DetachedCall { call: Box<Call> },
    /// A query about this node's own state, for metrics. Unlike a call, it never goes to another node.
    Query { query: Query, responder: oneshot::Sender<QueryReply> },
    /// A request for the node's gauges, for metrics.
    Gauges { responder: oneshot::Sender<Gauges> },
    /// A message from a peer. The permit is released once the message is handled.
    Peer { frame: Box<PeerFrame>, permit: Option<OwnedSemaphorePermit> },
    /// A node that has lost its data requests readmission.
    AdmissionRequest { peer: Peer, apply_version_max: u32 },
    /// A batch is durable. `took` is the duration of the write, and `may_prepare` whether its file has space left to prepare.
    JournalWritten { ready_number: u64, took: Duration, may_prepare: bool },
    /// The journal has prepared some space for later batches, and has more to prepare.
    JournalPrepared,
    /// Segment work is done.
    SegmentsWritten { ticket: u64 },
    /// A checkpoint is durable.
    CheckpointWritten { log_index: u64, written: mortarmq_storage::CheckpointWritten },
    /// A checkpoint was postponed for lack of disk space.
    CheckpointDeferred { log_index: u64 },
    /// A catch-up job is done.
    CatchUpDone { done: CatchUpDone },
    /// A segment, index or ledger range is corrupt. If it blocks a copy in the segment writer, `copy` is the destination.
    Damaged { range: DamagedRange, copy: Option<DamagedRange> },
    /// The disk space state changed.
    Disk { state: DiskState },
    /// A read is done.
    ReadDone { ticket: u64, result: ReadResult },
    /// The node is about to stop and starts closing its clients, so another node may take over leadership.
    BeginShutdown,
    /// Finish all pending work, then end the loop.
    Stop,
}

/// A summary of the queued events that can be deferred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Deferrable {
    /// The number of events that a lingering batch waits for: one per connection read with a publish, and one per call.
    pub(crate) publishers: u64,
    /// The total size of all requests.
    pub(crate) bytes: usize,
    /// Whether any request is not a publish. Such a request may end the group commit linger.
    pub(crate) has_others: bool,
}

impl Deferrable {
    /// Merges another summary into this one.
    pub(crate) const fn add(&mut self, more: Self) {
        self.publishers += more.publishers;
        self.bytes += more.bytes;
        self.has_others |= more.has_others;
    }
}

impl Event {
    /// Summarizes an event that can wait for a journal write, since handling it sooner changes nothing. `None` if it is urgent.
    pub(crate) fn deferrable(&self) -> Option<Deferrable> {
        match self {
            Self::Stream { input: StreamInput::Requests(requests), .. } => Some(Deferrable {
                publishers: u64::from(requests.iter().any(is_publish)),
                bytes: requests.iter().map(Request::held_bytes).sum(),
                has_others: !requests.iter().all(is_publish),
            }),
            Self::Call { call, .. } if call.needs_batch() => {
                Some(Deferrable { publishers: 1, bytes: call.held_bytes(), has_others: false })
            }
            Self::SegmentsWritten { .. } => Some(Deferrable::default()),
            Self::AdmissionRequest { .. }
            | Self::Connected { .. }
            | Self::Stream { .. }
            | Self::Query { .. }
            | Self::Call { .. }
            | Self::CallAbandoned { .. }
            | Self::DetachedCall { .. }
            | Self::Gauges { .. }
            | Self::Peer { .. }
            | Self::BeginShutdown
            | Self::JournalWritten { .. }
            | Self::JournalPrepared
            | Self::CheckpointWritten { .. }
            | Self::CheckpointDeferred { .. }
            | Self::CatchUpDone { .. }
            | Self::Damaged { .. }
            | Self::Disk { .. }
            | Self::ReadDone { .. }
            | Self::Stop => None,
        }
    }
}

const fn is_publish(request: &Request) -> bool {
    request.run().is_some()
}
