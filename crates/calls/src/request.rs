//! The requests of client connections.

pub(crate) mod members;

use mortarmq_shard::family::Key;
use mortarmq_shard::{NoticeKind, PublishRun, SettleItem, StartPolicy};
use mortarmq_types::{GroupId, MemberId, Partition, Seq, TopicIncarnation};
use serde::{Deserialize, Serialize};

use crate::{Failure, GroupName};

/// One request of a connection. Each takes a slot in the connection's reply order, except [`Request::Pull`].
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum Request {
    /// Checks that the connection is alive.
    Ping,
    /// The edge rejected the request. The error takes the request's slot in the reply order.
    Refused(Failure),
    /// Creates a topic, or checks that an existing one matches.
    Declare {
        /// The topic's name.
        name: String,
        /// Partitions; 0 is the default.
        partitions: u16,
        /// Topic settings: a JSON object, or empty.
        options: String,
    },
    /// Deletes a topic.
    Delete {
        /// The topic's name.
        name: String,
    },
    /// As [`Self::Declare`], but a new topic has an owner.
    DeclareOwned {
        /// The topic's name.
        name: String,
        /// Partitions; 0 is the default.
        partitions: u16,
        /// Topic settings: a JSON object, or empty.
        options: String,
        /// The name of the client's token.
        owner: String,
    },
    /// As [`Self::Declare`], but never creates the topic.
    DeclareExisting {
        /// The topic's name.
        name: String,
        /// Partitions; 0 accepts any number.
        partitions: u16,
        /// Topic settings: a JSON object, or empty.
        options: String,
        /// The reply if the topic does not exist.
        if_missing: Box<Failure>,
    },
    /// Deletes a topic if it has this owner.
    DeleteOwned {
        /// The topic's name.
        name: String,
        /// The name of the client's token.
        owner: String,
    },
    /// Describes topics.
    Metadata {
        /// The topics' names; empty for all topics.
        names: Vec<String>,
    },
    /// Publishes or routes messages. Each command of the run takes its own reply slot.
    Publish(PublishRun),
    /// Joins a group.
    Subscribe(Subscribe),
    /// Continues a subscription whose stream broke. Only a pipeline makes this request.
    Resume(Box<crate::Resume>),
    /// Joins a queue in a role, changes that role, or leaves.
    Member(Box<crate::MemberRequest>),
    /// Changes the credit window of a subscription.
    Credit {
        subscription: u16,
        /// Whether the amounts are added to the window or replace it.
        add: bool,
        /// Messages; 0xFFFF is the group's window.
        messages: u16,
        /// Bytes; 0xFFFF_FFFF is the group's window.
        bytes: u32,
    },
    /// Requests one batch of messages. The response is sent when it is ready, outside the reply order.
    Pull {
        subscription: u16,
        /// Maximum number of messages, at least 1.
        max_messages: u16,
        /// Maximum bytes; 0 for no limit.
        max_bytes: u32,
        /// The wait ends once the pull has received this many bytes.
        min_bytes: u32,
        /// How long to wait for the first message.
        wait_ms: u16,
    },
    /// Settles deliveries; the items are folded into runs, [`mortarmq_shard::command::ITEMS_MAX`] deliveries at most.
    Settle { subscription: u16, items: Vec<SettleItem> },
    /// Settles deliveries of a group without a subscription. The node makes this request for a [`crate::Call::Settle`].
    SettleGroup {
        /// The group.
        #[serde(rename = "path")]
        group: GroupId,
        /// The items, as for [`Request::Settle`].
        items: Vec<SettleItem>,
    },
    /// Acks deliveries and publishes messages, atomically.
    Transaction {
        /// The group of the deliveries.
        source: Source,
        /// The items, as for [`Request::Settle`]. All are acks.
        acks: Vec<SettleItem>,
        /// One batch publish.
        run: PublishRun,
    },
    /// Settles deliveries of any groups and routes messages, atomically.
    Commit {
        /// The settles; there may be none.
        settles: Vec<GroupSettles>,
        /// The routes.
        run: Option<PublishRun>,
    },
    /// Confirms a notice of an exclusive group.
    ConfirmNotice {
        subscription: u16,
        /// The notice's kind.
        kind: NoticeKind,
        /// The ownership that the notice is about.
        ownership_epoch: u64,
    },
    /// Keeps a session alive, or ends it.
    Heartbeat {
        subscription: u16,
        /// Whether the member leaves.
        leave: bool,
    },
    /// States that these names in the next request exist in no shard. Only a pipeline makes this request.
    Absent(Vec<Key>),
}

/// The part of a [`Request::Commit`] that settles deliveries of one group. It names no subscription, so that it can be repeated
/// after that has ended.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct GroupSettles {
    pub group: GroupName,
    /// The items, as for [`Request::Settle`].
    pub items: Vec<SettleItem>,
}

/// How a request names a group.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub enum Source {
    /// By a subscription of its connection.
    Subscription(u16),
    /// Directly, for a call.
    Group(GroupId),
}

impl Request {
    /// The number of slots that it takes in the reply order. A pull takes none, but counts as one.
    #[must_use]
    pub fn reply_slots(&self) -> u64 {
        if let Self::Publish(run) = self { u64::from(run.count) } else { 1 }
    }

    /// Whether it names a topic by name.
    #[must_use]
    pub const fn names_topic(&self) -> bool {
        matches!(
            self,
            Self::Declare { .. }
                | Self::DeclareOwned { .. }
                | Self::DeclareExisting { .. }
                | Self::Delete { .. }
                | Self::DeleteOwned { .. }
                | Self::Metadata { .. }
                | Self::Member(_)
        )
    }

    /// The existing subscription that it uses, if any.
    #[must_use]
    pub const fn subscription(&self) -> Option<u16> {
        match *self {
            Self::Credit { subscription, .. }
            | Self::Pull { subscription, .. }
            | Self::Settle { subscription, .. }
            | Self::Transaction { source: Source::Subscription(subscription), .. }
            | Self::ConfirmNotice { subscription, .. }
            | Self::Heartbeat { subscription, .. } => Some(subscription),
            _ => None,
        }
    }

    /// The messages that it stores, if any.
    #[must_use]
    pub const fn run(&self) -> Option<&PublishRun> {
        match self {
            Self::Publish(run) | Self::Transaction { run, .. } | Self::Commit { run: Some(run), .. } => Some(run),
            _ => None,
        }
    }

    /// The number and the bytes of the messages or saved values that it adds. Such a request yields to overload and to moves.
    #[must_use]
    pub fn growth(&self) -> Option<(u64, u64)> {
        if let Self::Settle { items, .. } | Self::SettleGroup { items, .. } = self {
            let bytes: usize = items.iter().map(|item| item.kind.saved_bytes()).sum();
            return (bytes > 0).then_some((1, bytes as u64));
        }
        self.run().map(|run| (run.count.into(), run.commands.len() as u64))
    }

    /// As [`Self::run`].
    pub const fn run_mut(&mut self) -> Option<&mut PublishRun> {
        match self {
            Self::Publish(run) | Self::Transaction { run, .. } | Self::Commit { run: Some(run), .. } => Some(run),
            _ => None,
        }
    }

    /// Its memory footprint in bytes.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        let variable = match self {
            Self::Publish(run) => run.commands.len(),
            Self::Settle { items, .. } | Self::SettleGroup { items, .. } => items.len() * size_of::<SettleItem>(),
            Self::Transaction { acks, run, .. } => acks.len() * size_of::<SettleItem>() + run.commands.len(),
            Self::Commit { settles, run } => {
                let items: usize = settles.iter().map(|settle| settle.items.len()).sum();
                items * size_of::<SettleItem>() + run.as_ref().map_or(0, |run| run.commands.len())
            }
            Self::Declare { options, .. }
            | Self::DeclareOwned { options, .. }
            | Self::DeclareExisting { options, .. } => options.len(),
            Self::Subscribe(subscribe) => subscribe.options.len(),
            Self::Resume(resume) => (resume.held.len() + resume.ownerships.len()) * size_of::<u64>(),
            Self::Member(request) => request.held_bytes(),
            Self::Metadata { names } => names.iter().map(String::len).sum(),
            Self::Absent(keys) => keys.len() * size_of::<Key>(),
            Self::Ping
            | Self::Refused(_)
            | Self::Delete { .. }
            | Self::DeleteOwned { .. }
            | Self::Credit { .. }
            | Self::Pull { .. }
            | Self::ConfirmNotice { .. }
            | Self::Heartbeat { .. } => 0,
        };
        variable + size_of::<Self>()
    }
}

/// Joins a group. The state machine validates the names.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Subscribe {
    pub topic: TopicIncarnation,
    pub group: String,
    /// Whether the group is exclusive. `options` may only repeat this.
    pub is_exclusive: bool,
    /// The start position, if this request creates the group and `options` has none.
    pub start: StartPolicy,
    /// The window size in messages; 0 disables push, and 0xFFFF selects the group's window.
    pub credit_messages: u16,
    /// The window size in bytes; 0xFFFF_FFFF selects the group's window.
    pub credit_bytes: u32,
    /// Group settings and `start`: a JSON object, or empty.
    pub options: String,
    /// The handle that the edge gives the subscription: the next free one of its connection.
    pub subscription: u16,
    /// 63 random bits generated by the driver.
    pub member: MemberId,
    /// Random bits generated by the driver; the log holds only their hash.
    pub secret: u64,
}

/// A delivery that a connection could not send. Its lease is released (failure rule 7).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Unsent {
    pub partition: Partition,
    /// The message.
    pub seq: Seq,
    pub delivery_id: mortarmq_types::DeliveryId,
}
