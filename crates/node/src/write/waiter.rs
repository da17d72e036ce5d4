//! The recipients of the outcomes of commands, with what each needs to respond.

use std::collections::BTreeSet;
use std::sync::Arc;

use mortarmq_shard::forwarding::ForwardKey;
use mortarmq_shard::{JobAction, SettingsPatch};
use mortarmq_types::{DeliveryId, GroupId, MemberId, MoveId, Partition, Seq, TopicIncarnation};

use crate::api::address::ReplySlot;

/// The recipient of the outcomes of one or more consecutive commands.
#[derive(Clone, Debug)]
pub(crate) struct Waiter {
    /// The number of commands.
    pub(crate) commands: u32,
    /// How to handle their outcomes.
    pub(crate) kind: WaiterKind,
}

/// How to handle the outcome of a command.
#[derive(Clone, Debug)]
pub(crate) enum WaiterKind {
    /// No response: the leader proposed the command itself, or its waiter has timed out.
    Nobody,
    /// Respond to a connection, in consecutive slots starting at this one.
    Connection(ReplySlot),
    /// Respond to a connection, and open a session for the member that joined or resumed.
    Join { to: ReplySlot, session: NewSession, replaces: Option<MemberId> },
    /// Respond to a member with a role.
    Member { to: ReplySlot, request: Box<mortarmq_calls::MemberRequest> },
    /// An automatic resume.
    Resume { to: ReplySlot, resume: Box<mortarmq_calls::Resume>, replaces: Option<MemberId> },
    /// Respond to an admin operation once all of its commands are applied.
    Admin { query: u64 },
    /// Continue a redrive or purge of dead letters.
    Redrive { query: u64 },
    /// End the forwarder's turn in a partition.
    Forward(ForwardKey),
    /// Respond to an admin request with the result of its change.
    Change { query: u64, change: Box<Change> },
    /// Update a parked pull with the result of its `Deliver`.
    Pull { pull_id: u64 },
    /// Update a waiting receive with the result of its command.
    Take { slot: u64 },
    /// Update the round of a link with the result of its `Feed`.
    Feed(RoundFeed),
}

impl WaiterKind {
    /// For a resume that is expected to succeed: the member whose subscription it ends.
    pub(super) const fn replaces(&self) -> Option<MemberId> {
        match self {
            Self::Join { replaces, .. } | Self::Resume { replaces, .. } => *replaces,
            _ => None,
        }
    }
}

/// Session parameters that are not part of the join's outcome.
#[derive(Clone, Debug)]
pub(crate) struct NewSession {
    pub(crate) subscription: u16,
    pub(crate) secret: u64,
    pub(crate) credit_messages: u16,
    pub(crate) credit_bytes: u32,
    /// For a resume: the deliveries that the client already has. The member's other leases are sent again.
    pub(crate) resumed: Option<Arc<BTreeSet<DeliveryId>>>,
    /// For a request that does not join: the settings that the group must have.
    pub(crate) declared: Option<Box<mortarmq_shard::SettingsPatch>>,
}

/// A change in flight.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// Changes a topic's settings, or attaches a child to it.
    Topic { topic: TopicIncarnation },
    /// Changes a group's settings.
    Group { group: GroupId },
    /// Changes the settings of a topic's group `default`, which did not exist.
    NewQueue { topic: TopicIncarnation },
    /// Pauses or resumes a group.
    Pause,
    /// Creates a group, or compares its settings with these.
    CreateGroup { settings: SettingsPatch },
    /// Deletes a topic.
    Delete { name: String },
    /// Records the use of a queue whose status was requested.
    Touch { topic: TopicIncarnation },
    /// Cancels or reschedules a job.
    Job(ProposedChange),
    /// Changes the cluster defaults.
    Defaults,
    /// Changes the node table.
    Nodes,
    /// Adds the last of this many shards.
    Shards { count: usize },
    /// Starts or stops a rebalance or removal.
    Plan,
    /// Takes a step of this move.
    MoveStep(MoveId),
    /// Begins a move, or aborts this one.
    TopicMove(Option<MoveId>),
    /// Sets a schedule.
    Schedule { topic: String, name: String },
    /// Stores the declarations of a task. The notices describe the changes.
    Declare { notices: Vec<mortarmq_admin_api::Notice> },
    /// Creates a topic.
    Create,
    /// A change of a link, an exchange, a user or a move task, whose response describes nothing.
    Other,
}

/// A change that waits to be applied.
#[derive(Clone, Debug)]
pub(crate) struct ProposedChange {
    pub(crate) job: Job,
    pub(crate) action: JobAction,
    /// The job's attempts when the change was proposed. The state forgets them with a cancel.
    pub(crate) attempts: u32,
    /// Whether it had had no delivery by then. No save can then precede the change in the log.
    pub(crate) has_never_run: bool,
}

/// A [`crate::JobAddress`] whose topic and group are resolved.
#[derive(Clone, Debug)]
pub(crate) struct Job {
    pub(crate) topic: TopicIncarnation,
    pub(crate) topic_name: String,
    pub(crate) group: String,
    pub(crate) is_group_named: bool,
    pub(crate) partition: Partition,
    pub(crate) seq: Seq,
}

/// Identifies a command of a round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoundFeed {
    pub(crate) link: GroupId,
    /// Whether it is the first such command of its batch.
    pub(crate) is_first: bool,
}
