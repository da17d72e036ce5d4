//! The outputs that a node emits for its driver. The driver executes them in order, except that reads may complete later.

use std::collections::BTreeMap;
use std::ops::Range;

use super::announcement::Announcement;
use bytes::Bytes;
use mortarmq_calls::{Call, CallReply, Delivery, Failure, StreamEnd, StreamOutput, ToConnection};
use mortarmq_delivery::Comparison;
use mortarmq_replica::{CatchUpMessage, PeerMessage};
use mortarmq_shard::StateSnapshot;
use mortarmq_shard::command::Chunk;
use mortarmq_shard::family::{BackgroundWork, Draft, Image};
use mortarmq_storage::{CheckpointMeta, DamagedRange, JournalBatch, LedgerRecord, SegmentRecord};
use mortarmq_types::{
    ConnectionId, Epoch, MonotonicTime, MoveId, NodeId, Partition, Position, Seq, TopicIncarnation, WallTime,
};

use crate::api::call_frame::CallFrame;
use crate::api::catch_up::CatchUpWork;
use crate::api::config::{Peer, node_of};
use crate::api::copies::CopyWork;
use crate::api::reply::{QueryReply, Reply};
use crate::history::{HistoryRead, StatusRead};
use crate::search::{Scanned, SearchRead};

/// An action for the driver to execute.
#[derive(Debug)]
pub enum Output {
    /// Write and fsync the batch, then call `handle_journal_written` with the number. On an error, report it and exit
    /// the process (failure rule 2).
    Journal {
        /// Identifies this write.
        ready_number: u64,
        /// The batch to write.
        batch: JournalBatch,
    },
    /// Give the work to the segment writer, then call `handle_segments_written` with the ticket.
    Segments {
        /// Identifies this work.
        ticket: u64,
        /// The work to write, in order.
        work: Vec<SegmentWork>,
    },
    /// Queue the snapshot for the segment writer, after all earlier work. It writes a checkpoint and then calls
    /// `handle_checkpoint_written`, or `handle_checkpoint_deferred` if the disk is full.
    Checkpoint {
        /// The checkpoint's metadata.
        meta: CheckpointMeta,
        /// The state; encoded on the writer's thread.
        snapshot: Box<StateSnapshot>,
        /// Checkpoints that a follower or a backup is reading. The new one must not delete them or the files that they list.
        holds: Vec<u64>,
    },
    /// Queue the work for the segment writer, after all earlier work. It calls `handle_catch_up_done`.
    CatchUp {
        /// The work to do.
        work: CatchUpWork,
    },
    /// Notify the journal that a checkpoint covers everything up to this entry, so older files can be deleted.
    ReleaseJournal {
        /// The last entry that the checkpoint covers.
        log_index: u64,
        /// Bytes of journal to retain anyway.
        keep_bytes: u64,
        /// What becomes of the spare files.
        spares: Spares,
    },
    /// The membership changed, or is reported for the first time. New journal files record it, and messages from an earlier
    /// incarnation of a node are ignored from now on.
    Membership {
        /// The encoded membership for journal file headers.
        membership: Bytes,
        /// Each node, with its data incarnation.
        nodes: Vec<Peer>,
    },
    /// Read, then call `handle_read` with the ticket.
    Read {
        /// Identifies this read.
        ticket: u64,
        /// The read to perform.
        job: ReadJob,
    },
    /// Delays have counted an outage by the wall clock: notify the operator.
    DelaysAdvanced {
        /// The time that cluster time missed, in milliseconds.
        ms: u64,
    },
    /// An unused group was deleted: notify the operator.
    GroupExpired {
        topic: String,
        group: String,
        /// Unsettled messages that were dropped.
        dropped: u64,
    },
    /// Send replies on a connection. They are in request order.
    Replies { connection: ConnectionId, replies: Vec<Reply> },
    /// Send messages on a connection.
    Deliveries {
        connection: ConnectionId,
        subscription: u16,
        /// The epoch of their partition's ownership; 0 in a shared group.
        ownership_epoch: u64,
        /// The messages, in order.
        messages: Vec<Delivery>,
    },
    /// Send a notice on a connection, in order with the subscription's messages.
    Notice { connection: ConnectionId, subscription: u16, notice: mortarmq_shard::Notice },
    /// Respond to a pull, after all its messages.
    PullEnded {
        connection: ConnectionId,
        subscription: u16,
        /// The log position that the response reflects.
        position: Position,
        /// The number of messages delivered.
        result: Result<u16, Failure>,
    },
    /// A stream has ended. The node drops the connection's inputs until it opens another.
    StreamBroken {
        connection: ConnectionId,
        /// The fate of its requests.
        end: StreamEnd,
    },
    /// Respond to a query.
    Query {
        /// The query's number.
        query: u64,
        /// The response.
        reply: Box<QueryReply>,
    },
    /// Send to another node immediately; it calls `handle_peer`. Lost messages are resent where necessary.
    SendPeer {
        /// The node.
        to: NodeId,
        message: PeerMessage,
    },
    /// Send to another node immediately; it calls `handle_catch_up`. Lost data is requested again.
    SendCatchUp {
        /// The node.
        to: NodeId,
        message: Box<CatchUpMessage>,
    },
    /// Send to another node immediately; it calls `handle_peer_frame`. Lost frames are resent.
    SendCalls {
        /// The node.
        to: NodeId,
        frame: CallFrame,
    },
    /// Reply to a call.
    Call {
        /// The call's id.
        id: u64,
        reply: CallReply,
    },
    /// Pass a call on to the node's [`Host`](crate::Host), because the cluster has several shards now.
    Misrouted {
        /// The call's id.
        id: u64,
        call: Box<UnfinishedCall>,
    },
    /// Send to the host of every node, including this one.
    Announce(Announcement),
    /// The node won or lost leadership, or learned which node is the leader.
    Role {
        /// The leader, if it is known.
        leader: Option<NodeId>,
        /// The leader's term, or the latest term that this node has seen.
        epoch: Epoch,
        /// Whether this node is the leader.
        is_leader: bool,
    },
}

impl Output {
    pub(crate) fn for_client(connection: ConnectionId, output: StreamOutput) -> Self {
        match output {
            StreamOutput::Replies(replies) => Self::Replies { connection, replies },
            StreamOutput::Deliveries { subscription, ownership_epoch, messages } => {
                Self::Deliveries { connection, subscription, ownership_epoch, messages }
            }
            StreamOutput::Notice { subscription, notice } => Self::Notice { connection, subscription, notice },
            StreamOutput::PullEnded { subscription, position, result } => {
                Self::PullEnded { connection, subscription, position, result }
            }
        }
    }
}

impl From<CallFrame> for Output {
    fn from(frame: CallFrame) -> Self {
        Self::SendCalls { to: node_of(frame.to), frame }
    }
}

/// A call without a reply, and what it must keep if it goes to another shard.
#[derive(Debug)]
pub struct UnfinishedCall {
    pub(crate) call: Call,
    pub(crate) accepted_at: MonotonicTime,
    /// Whether an attempt has ended without a definite result.
    pub(crate) is_uncertain: bool,
}

impl UnfinishedCall {
    /// A call that has just arrived.
    #[must_use]
    pub const fn new(now: MonotonicTime, call: Call) -> Self {
        Self { call, accepted_at: now, is_uncertain: false }
    }

    pub(crate) const fn deadline(&self, timeout_ms: u64) -> MonotonicTime {
        let wait_ms = if let Call::Receive(receive) = &self.call { receive.wait_ms } else { 0 };
        self.accepted_at.after_ms(wait_ms.saturating_add(timeout_ms))
    }
}

impl Output {
    /// Converts an output that is meant for a connection.
    ///
    /// # Errors
    /// Returns any other output.
    pub fn for_connection(self) -> Result<(ConnectionId, ToConnection), Box<Self>> {
        Ok(match self {
            Self::Replies { connection, replies } => (connection, ToConnection::Replies(replies)),
            Self::Deliveries { connection, subscription, ownership_epoch, messages } => {
                (connection, ToConnection::Deliveries { subscription, ownership_epoch, messages })
            }
            Self::Notice { connection, subscription, notice } => {
                (connection, ToConnection::Notice { subscription, notice })
            }
            Self::PullEnded { connection, subscription, position, result } => {
                (connection, ToConnection::PullEnded { subscription, position, result })
            }
            Self::StreamBroken { connection, end } => (connection, ToConnection::Broken(Box::new(end))),
            other => return Err(Box::new(other)),
        })
    }
}

/// A work item for the segment writer.
#[derive(Clone, Debug)]
pub enum SegmentWork {
    /// Append a message.
    Append(SegmentRecord),
    /// Append a record derived from one that was appended earlier.
    Copy(Box<CopyWork>),
    /// Append an event to the ledger.
    Ledger(LedgerRecord),
    /// From now on, roll segment and ledger files over at this size in bytes.
    SegmentBytes(u64),
    /// From now on, whether there are other nodes, from which a corrupt source of a copy can be repaired.
    HasPeers(bool),
    /// Until the next such item, also roll files over at this size in bytes.
    FileBytesMax(u64),
    /// Replace a partition's newest files with empty ones if they contain only sequences below `below`.
    Roll {
        topic: TopicIncarnation,
        partition: Partition,
        /// The lowest sequences that are still needed.
        below: mortarmq_storage::TrimBounds,
    },
    /// Release a partition's oldest ledger files.
    TrimLedger {
        topic: TopicIncarnation,
        partition: Partition,
        /// The bytes of newer history that must remain.
        keep_bytes: u64,
    },
    /// Start the directory of a topic that this move brings.
    BeginArrival(TopicIncarnation, MoveId),
    /// Continue a partition of such a topic at this sequence.
    ContinueAt(TopicIncarnation, Partition, Seq),
    /// Remove the files of a topic.
    DropTopic(TopicIncarnation),
    /// Release the files of a partition that contain only sequences below `below`.
    Trim {
        topic: TopicIncarnation,
        partition: Partition,
        /// The lowest sequences that are still needed.
        below: mortarmq_storage::TrimBounds,
    },
}

/// A job for the read pool.
#[derive(Clone, Debug)]
pub enum ReadJob {
    /// The written records of `from..to`: at least one, and up to about `max_bytes`.
    Records {
        topic: TopicIncarnation,
        partition: Partition,
        /// The first sequence.
        from: Seq,
        /// The sequence after the last.
        to: Seq,
        /// Stop after that many bytes.
        max_bytes: u64,
        /// Records elsewhere to add if `from` was read, as far as they are readable and fit. The result stays sorted.
        scattered: Vec<Seq>,
    },
    /// The written index entries, starting at `from`.
    Index {
        topic: TopicIncarnation,
        partition: Partition,
        /// The first sequence.
        from: Seq,
        /// Maximum number of entries.
        max: u32,
    },
    /// A few index entries from a damaged one on, rebuilt from their records.
    RebuiltIndex { topic: TopicIncarnation, partition: Partition, from: Seq },
    /// The record of one message, if it is written, and all of its ledger events.
    Trace {
        topic: TopicIncarnation,
        partition: Partition,
        /// The message.
        seq: Seq,
    },
    /// The record of a job, if it is written, and the ledger events that its status needs.
    Status(StatusRead),
    /// The saved values, signals or events of a job.
    History(HistoryRead),
    /// One step of a search.
    Search(Box<SearchRead>),
    /// The dead letters among `range` of the topic `source`, as in [`Self::Records`], and those of them that meet some criteria.
    Matching {
        source: TopicIncarnation,
        dead_letters: TopicIncarnation,
        partition: Partition,
        range: Range<Seq>,
        max_bytes: usize,
        criteria: Box<mortarmq_admin_api::JobCriteria>,
    },
    /// Whether the two messages of each pair have the same key, for as many pairs as one read may take.
    Keys {
        topic: TopicIncarnation,
        partition: Partition,
        pairs: Vec<(Seq, Seq)>,
        /// The records that are in memory, and may not be written yet.
        cached: BTreeMap<Seq, Bytes>,
    },
    /// The next entries of a moving family.
    Piece {
        /// An empty chunk for each partition, which says where to continue.
        chunks: Vec<Chunk>,
        /// Stop after about that many bytes.
        max_bytes: u64,
        /// The family's draft and its image, which are then encoded too.
        draft: Draft,
        image: Option<Image>,
    },
    /// Work that needs no disk, but would hold up the event loop.
    BackgroundWork(Box<BackgroundWork>),
    /// Raw bytes of a file, for another node or a backup.
    File {
        /// Its path in the data directory.
        file: String,
        /// The first byte.
        offset: u64,
        /// The number of bytes.
        bytes: u32,
    },
    /// The data that another node needs to repair a damaged range.
    Range {
        /// The start of the damage on that node.
        range: DamagedRange,
    },
    /// The first message of each partition that was published at or after a time.
    Since {
        topic: TopicIncarnation,
        /// The end of each partition, which is returned if the partition has no such message.
        ends: Vec<Seq>,
        /// The time, by the leader's wall clock.
        time: WallTime,
    },
}

impl ReadJob {
    /// Reads adjacent records.
    pub(crate) const fn records(
        topic: TopicIncarnation,
        partition: Partition,
        among: Range<Seq>,
        max_bytes: u64,
    ) -> Self {
        Self::Records { topic, partition, from: among.start, to: among.end, max_bytes, scattered: Vec::new() }
    }
}

/// The result of a read.
#[derive(Debug)]
pub enum ReadResult {
    /// The result of [`ReadJob::Records`].
    Records(Vec<mortarmq_storage::StoredRecord>),
    /// The result of [`ReadJob::Index`] and [`ReadJob::RebuiltIndex`].
    Index(Vec<mortarmq_storage::IndexEntry>),
    /// The result of [`ReadJob::Trace`] and [`ReadJob::Status`].
    Trace {
        /// The record, or why it cannot be read.
        record: Result<Option<mortarmq_storage::StoredRecord>, String>,
        /// The payloads of the ledger.
        ledger: Vec<bytes::Bytes>,
    },
    /// The result of [`ReadJob::History`].
    History(Box<Result<mortarmq_calls::QueryResponse, mortarmq_calls::Failure>>),
    /// The result of [`ReadJob::Search`].
    Search(Box<Scanned>),
    /// The result of [`ReadJob::Matching`]. Both lists ascend.
    Matching { records: Vec<mortarmq_storage::StoredRecord>, matches: Vec<Seq> },
    /// The result of [`ReadJob::Since`].
    Since(Vec<Seq>),
    /// The result of [`ReadJob::Keys`].
    Keys(Vec<Comparison>),
    /// The result of [`ReadJob::File`]: all of the requested bytes.
    File(bytes::Bytes),
    /// The result of [`ReadJob::Range`]: the intact part; `None` if this node does not have it.
    Range(Option<bytes::Bytes>),
    /// The result of [`ReadJob::Piece`]: the chunks and the size of what follows them, or a range that cannot be read and why.
    Piece(Result<(Vec<Chunk>, u64), (DamagedRange, String)>),
    /// The result of [`ReadJob::BackgroundWork`].
    Done,
    /// The bytes are corrupt or could not be read. They are never served (P11).
    Failed(String),
}

/// What a release of the journal does with the files that wait for reuse.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spares {
    /// They stay.
    Keep,
    /// All but one are deleted, so that the next journal file needs no free space.
    Free,
    /// All are deleted, and no file that exists now becomes one, because they hold the messages of a deleted topic.
    Erase,
}
