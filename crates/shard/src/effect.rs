//! Effects: the actions that apply asks its driver to perform. A batch's effects are ordered; the state depends on none of them.

use crate::command::{Chunk, Grant};
use crate::dead_letter::Envelope;
use crate::family::BackgroundWork;
use crate::ledger::LedgerEvent;
use crate::link_event::LinkEvent;
use crate::state::State;
use crate::state::assignment::Notice;
use bytes::Bytes;
use mortarmq_delivery::{Leased, MessageMeta};
use mortarmq_types::{CommitIndex, GroupId, KeyHash, MemberId, MoveId, Partition, Position, Seq, TopicIncarnation};
use std::sync::Arc;

/// An action for the driver to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Append a message to its segment.
    Append(AppendEffect),
    /// Append a copy of a message with the broker's dead-letter headers.
    Copy(Box<CopyEffect>),
    /// Append unchanged copies of a parent's messages to its child.
    Feed(Box<FeedEffect>),
    /// Send leased messages to their member.
    Deliver(DeliverEffect),
    /// Append to the history of deliveries.
    Ledger(LedgerEffect),
    /// Append the event of a link to the same history.
    Link(Box<LinkEffect>),
    /// From now on, start new segment and ledger files at this size, in bytes.
    SegmentBytes(u64),
    /// Delete the files of a partition that hold only messages below a sequence.
    Trim {
        topic: TopicIncarnation,
        partition: Partition,
        /// Messages below this sequence are no longer needed.
        below: Seq,
        /// The same for their history, which can outlast them.
        history_below: Seq,
    },
    /// Remove the files of a topic.
    TopicDeleted(TopicIncarnation),
    /// A group was deleted, or a link ended. Groups that are deleted with their topic are reported in `Applied::gone` instead.
    GroupDeleted(GroupId),
    /// A member's session ended.
    MemberEnded {
        /// The group.
        group: GroupId,
        member: MemberId,
    },
    /// Tell a member of an exclusive group that it gains or loses a partition.
    Notice(GroupId, Notice),
    /// A group's deliveries ended, by timeout or by a settle: credit may be free, and retries may be ready.
    GroupProgressed(GroupId),
    /// An idle group was deleted, along with its unsettled messages.
    GroupExpired {
        topic: TopicIncarnation,
        group: String,
        /// The number of unsettled messages dropped.
        dropped: u64,
    },
    /// A group's settings changed: its sessions and credit windows must be updated.
    GroupChanged(GroupId),
    /// Delayed messages of a topic are due: its groups may have messages to deliver.
    TopicProgressed(TopicIncarnation),
    /// Start the files of a topic that this move brings.
    Arriving(TopicIncarnation, MoveId),
    /// Append entries that another shard has stored.
    Import(Box<Chunk>),
    /// The family with this state has left the live state. Its files stay.
    Exported(Arc<State>),
    /// The family with these topics has become live.
    Adopted(Vec<TopicIncarnation>),
    /// Run this on another thread.
    BackgroundWork(Box<BackgroundWork>),
    /// The command with this index has raised the shard's position, from which the next command continues.
    Jumped(CommitIndex, Position),
}

/// A message to append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendEffect {
    pub topic: TopicIncarnation,
    pub partition: Partition,
    pub seq: Seq,
    /// The command that stored it.
    pub commit_index: CommitIndex,
    /// For the index.
    pub key_hash: KeyHash,
    /// For the index: bytes of key, headers and value.
    pub payload_bytes: u32,
    /// For the index: the expiry in milliseconds of cluster time; 0 = never.
    pub expires_at_ms: u64,
    /// The encoded record, sharing the batch's memory.
    pub record: Bytes,
}

/// The location of a stored message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageLocation {
    pub topic: TopicIncarnation,
    pub partition: Partition,
    /// The message.
    pub seq: Seq,
}

/// Appends a copy of a message that is already in a segment. Effects run in apply order, so the source always exists: no file
/// is deleted before a checkpoint covers the command that freed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyEffect {
    /// The message to copy.
    pub from: MessageLocation,
    /// The location of the copy.
    pub to: MessageLocation,
    /// The command that stored it, or the last applied command if a timeout ended the delivery.
    pub commit_index: CommitIndex,
    /// For the index.
    pub key_hash: KeyHash,
    /// For the index: bytes of key, headers and value, including the envelope.
    pub payload_bytes: u32,
    /// The metadata to add.
    pub envelope: Envelope,
    /// Whether the source is itself the dead letter of a redriven message. Its old envelope is then not copied.
    pub unwraps: bool,
}

/// Appends copies of consecutive messages of one partition. As for [`CopyEffect`], the sources always exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedEffect {
    /// The first message to copy.
    pub from: MessageLocation,
    /// The topic that receives the copies.
    pub child: TopicIncarnation,
    /// The `Feed` command.
    pub commit_index: CommitIndex,
    /// One copy for each message from `from` on.
    pub copies: Vec<PlacedCopy>,
}

/// The location of a copy in the child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlacedCopy {
    pub partition: Partition,
    pub seq: Seq,
    /// The index entry, which is that of the original, with its expiry on the child's clock.
    pub fact: MessageMeta,
}

/// Leased messages of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeliverEffect {
    pub topic: TopicIncarnation,
    /// The group.
    pub group: GroupId,
    /// The recipient.
    pub member: MemberId,
    /// The terms of the leases.
    pub grant: Grant,
    pub partition: Partition,
    /// The `Deliver` command.
    pub commit_index: CommitIndex,
    /// The command that granted the leases: this one, unless the pull is a repeat.
    pub granted_at: Position,
    /// The messages.
    pub leases: Vec<Leased>,
}

/// An event for the ledger of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LedgerEffect {
    pub topic: TopicIncarnation,
    pub partition: Partition,
    pub event: LedgerEvent,
}

/// A link's event for the ledger of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkEffect {
    pub topic: TopicIncarnation,
    pub partition: Partition,
    pub event: LinkEvent,
}
