//! Simulation events, and the inputs delivered to nodes and clients.

use std::time::Duration;

use bytes::Bytes;
use mortarmq_node::{
    AdminOperation, Call, CatchUpDone, Delivery, DiskState, Failure, Peer, PeerFrame, Query, ReadResult, Reply,
    StreamInput,
};
use mortarmq_storage::DamagedRange;
use mortarmq_types::{ConnectionId, DeliveryId, MemberId};

use super::calls::Replied;
use crate::plan::{Action, FaultKind};

/// A simulation event. An event for a process carries its run number in `life`, and is ignored once that run has ended.
#[derive(Debug)]
pub(crate) enum Event {
    /// A client or operator does something.
    Action(Action),
    /// A fault hits a node, or the leader if `node` is `None`.
    Fault { node: Option<usize>, kind: FaultKind },
    /// A lasting fault ends.
    Heal { node: usize, what: Healed },
    /// The next step of an `old-copy` fault is due.
    OldCopy { node: usize, age_ms: u64, down_ms: u64 },
    /// A node starts.
    Start { node: usize },
    /// The shard loop runs a turn.
    Turn { node: usize, life: u64 },
    /// An input reaches the shard loop.
    Input { node: usize, life: u64, input: Input },
    /// The journal writer runs its next job.
    Journal { node: usize, life: u64 },
    /// The journal writer reports that a job it ran earlier is complete.
    JournalDone { node: usize, life: u64, written: Option<(u64, Duration)> },
    /// The segment writer runs its queued jobs.
    Segments { node: usize, life: u64 },
    /// The segment writer is done.
    SegmentsDone { node: usize, life: u64 },
    /// A read runs.
    Read { node: usize, life: u64, ticket: u64 },
    /// The disk monitor checks free space.
    Look { node: usize, life: u64 },
    /// The scrub runs its next step.
    Scrub { node: usize, life: u64 },
    /// A shutdown stops waiting for connections.
    StopConnections { node: usize, life: u64 },
    /// An encoded peer message arrives.
    Peer { to: usize, bytes: Bytes },
    /// Flapping peer links go down or come back up.
    Cut { cut: u64, is_cut: bool },
    /// Clients check for timeouts and leave unresponsive nodes.
    Patience,
    /// A client connects.
    Connect { client: Client },
    /// Requests arrive at a node.
    Arrive { connection: ConnectionId },
    /// A half-close reaches the node.
    HalfClosed { node: usize, life: u64, connection: ConnectionId },
    /// A connection sends its queued output.
    Pump { connection: ConnectionId },
    /// A message arrives at a client.
    Receive { connection: ConnectionId, message: ToClient },
    /// A client notices that its connection is gone.
    Lost { connection: ConnectionId },
    /// A client performs a scheduled action.
    Act { client: Client, token: u64 },
    /// A response reaches the operator.
    Answer { query: u64, reply: Box<mortarmq_node::QueryReply> },
    /// The reply to a call, or the loss of its connection, reaches the caller.
    Replied(Box<Replied>),
    /// A planned cancel or reschedule is sent.
    ChangeJob { change: usize },
    /// The caller gives up a call, if it is still open.
    Abandon { id: u64 },
    /// Checks that a resumed consumer's outstanding deliveries were resent.
    LookResumed { connection: ConnectionId, era: u64, member: MemberId, owed: Vec<DeliveryId> },
    /// The client of move tasks takes its next step.
    MoveTaskClient,
    /// The workers of parents and children poll.
    Parents,
    /// The workers of the task with tenants poll.
    Tenants,
    /// The routing client takes its next step.
    Router,
    /// The operator who changes the membership looks at the cluster.
    Resize,
    /// An AMQP client and its connection take their next step.
    Amqp { client: u64 },
    /// The backup client takes its next step.
    Backup,
    /// The workload ends and all faults are healed.
    EndOfWork,
    /// Checks the balances for unfinished work.
    Drained,
}

/// The lasting fault that ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Healed {
    DiskFull,
    SlowSync,
    Ruin,
    RuinedRecord,
}

/// A simulated client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Client {
    Producer(usize),
    Consumer(usize),
    /// A script, which handles the events of its connections itself.
    Script,
}

/// An input to the shard loop, as in the server.
#[derive(Debug)]
pub(crate) enum Input {
    Stream {
        connection: ConnectionId,
        input: StreamInput,
    },
    /// Finish the work in progress, then exit the loop.
    Stop,
    Query {
        query: u64,
        question: Query,
    },
    Act {
        query: u64,
        act: AdminOperation,
    },
    Call {
        id: u64,
        call: Box<Call>,
    },
    CallAbandoned {
        id: u64,
    },
    /// A node whose data is gone asks to be readmitted.
    Asking {
        peer: Peer,
    },
    /// A message from a peer.
    Peer {
        frame: Box<PeerFrame>,
    },
    /// Transfer leadership.
    HandOver,
    /// The node is about to stop and must not be leader.
    StandAside,
    JournalWritten {
        ready_number: u64,
        took: Duration,
    },
    SegmentsWritten {
        ticket: u64,
    },
    CheckpointWritten {
        log_index: u64,
        written: mortarmq_storage::CheckpointWritten,
    },
    CatchUpDone {
        done: Box<CatchUpDone>,
    },
    CheckpointPutOff {
        log_index: u64,
    },
    Damaged {
        range: DamagedRange,
        copy: Option<DamagedRange>,
    },
    Disk {
        state: DiskState,
    },
    ReadDone {
        ticket: u64,
        result: ReadResult,
    },
}

/// A message to a client.
#[derive(Debug)]
pub(crate) enum ToClient {
    Replies(Vec<Reply>),
    Notice(mortarmq_shard::Notice),
    /// A delivery, with the lease time that remained when it was sent.
    Delivery {
        subscription: u16,
        delivery: Box<Delivery>,
        lease_ms: u64,
        /// The end of the lease on the [`World::served_us`](super::World::served_us) clock, or `None` if unknown.
        served_until_us: Option<u64>,
    },
    PullEnded {
        result: Result<u16, Failure>,
    },
}
