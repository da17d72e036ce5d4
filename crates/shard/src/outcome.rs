//! Results of apply: one [`Outcome`] per command. Rejections are plain data; the protocol layer adds their text and error code.

mod refusal;

pub use self::refusal::{LinkError, Refusal};
use crate::exchange::Routed;
use mortarmq_delivery::JobStatus;
use mortarmq_types::{GroupId, MemberId, Partition, Seq, TopicIncarnation};

/// The result of one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The command was applied and has no further result.
    Done,
    /// The placement table has a new move.
    MoveBegun(mortarmq_types::MoveId),
    /// A schedule has the given definition.
    RecurringSet {
        /// Whether it existed before.
        existed: bool,
    },
    /// A message is stored.
    Published(Published),
    /// Several messages are stored.
    PublishedBatch(Vec<Published>),
    /// A message was routed.
    Routed(Routed),
    /// A `Commit` has taken effect, now or earlier: one result for each route.
    Committed(Vec<Routed>),
    /// An exchange or a binding was created or removed, unless that was already so.
    Exchange {
        /// Whether it existed before.
        existed: bool,
    },
    /// A topic exists.
    TopicDeclared {
        topic: TopicIncarnation,
        /// Its partition count.
        partitions: u16,
        /// Whether it already existed, with the same settings.
        existed: bool,
    },
    /// The topic was deleted, or did not exist.
    TopicDeleted {
        /// The deleted topic, if it existed.
        topic: Option<TopicIncarnation>,
    },
    /// A group exists.
    GroupDeclared {
        /// The group.
        group: GroupId,
        /// Whether it existed before.
        existed: bool,
    },
    /// A member joined its group or resumed its session.
    Joined {
        /// The group.
        group: GroupId,
        member: MemberId,
    },
    /// Messages were leased.
    Delivered {
        /// The number of messages.
        count: u32,
        /// The size of the next message, if nothing was leased because it exceeds the requested byte limit.
        too_large: Option<u32>,
    },
    /// A link copied messages.
    Fed {
        /// The number of messages.
        copied: u32,
        /// Whether it stopped at a message that the child cannot take or schedule yet.
        is_blocked: bool,
    },
    /// Deliveries were settled: one code for each.
    Settled(Vec<SettleCode>),
    /// An operator redrove or dropped dead letters: one code for each.
    Letters(Vec<DeadLetterCode>),
    /// A job was canceled or rescheduled, or could not be.
    Job {
        /// Whether it was.
        code: JobCode,
        /// Its status after the command.
        status: JobStatus,
    },
    /// An operator purged, repositioned or deleted a group, detached a child, or ended a move task.
    Repositioned {
        /// The number of messages enqueued again.
        replayed: u64,
        /// The number of messages dropped.
        dropped: u64,
        /// Whether the operation continues in later batches and will affect more messages than these.
        is_partial: bool,
    },
    /// Settings were changed, or a child was attached.
    Changed,
    /// The command changed nothing.
    Refused(Refusal),
}

/// The location of a published message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub struct Published {
    pub partition: Partition,
    pub seq: Seq,
    /// Whether this was a retry of a publish that was stored before.
    pub deduplicated: bool,
}

/// The result for one delivery of a settle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub enum SettleCode {
    /// This command applied the action.
    Done,
    /// The same action had already ended this delivery; nothing changed.
    Again,
    /// The message has been redelivered since this delivery.
    Stale,
    /// The delivery is not live, and it ended in another way or too long ago to tell.
    Unknown,
    /// The message was canceled during this delivery. An extension was applied, and any other action has only ended the lease.
    Canceled,
}

/// The result of a change to one job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobCode {
    /// This command applied the change.
    Done,
    /// A command with the same request id had applied it; nothing changed.
    Again,
    /// The job is leased or settled; nothing changed.
    Conflict,
}

/// The result for one dead letter of a redrive or purge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum DeadLetterCode {
    /// It was removed from the dead-letter topic's `default` group.
    Done,
    /// There is no such dead letter.
    Unknown,
    /// It was already settled in the dead-letter topic's `default` group.
    Settled,
    /// A consumer of the dead-letter topic holds it.
    Leased,
    /// Its message is unsettled in the original group, because it was already redriven or replayed.
    Unsettled,
    /// The original group no longer exists.
    GroupGone,
    /// Its record is unreadable, or does not identify its origin.
    Unreadable,
    /// A purge or seek is in progress in the original group or in `default`.
    #[strum(serialize = "moving")]
    Repositioning,
    /// The original group or `default` is at its limit of unsettled or ready messages.
    Full,
}

impl DeadLetterCode {
    /// The code's name, which responses use to report why nothing was done.
    #[must_use]
    pub fn word(self) -> &'static str {
        self.into()
    }
}
