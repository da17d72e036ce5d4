//! Calls: requests that belong to no connection. Any node accepts them and routes them to the leader.

use mortarmq_admin_api::{DeadJob, WorkerName};
use mortarmq_shard::command::StartStep;
use mortarmq_shard::{LeaseStyle, PublishRun, Published, Routed, SettleKind};
use mortarmq_types::{DeliveryId, MemberId, Partition, Position, Seq, TopicIncarnation};
use serde::{Deserialize, Serialize};

use crate::{AdminOperation, Delivery, Failure, Query, QueryResponse};

/// A request with exactly one reply.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum Call {
    /// Stores the messages of one publish or route command, atomically.
    Publish(PublishRun),
    /// Leases messages, waiting for the first one if necessary.
    Receive(Receive),
    /// Ends or extends leases.
    Settle {
        /// The group that holds the leases.
        group: GroupName,
        /// At most [`ITEMS_MAX`](mortarmq_shard::command::ITEMS_MAX) leases, each with its action.
        items: Vec<(Receipt, SettleKind)>,
        /// The worker that extends some of them. A new leader has not seen the receives that got those leases.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        renewer: Option<Box<Worker>>,
    },
    /// Acks leases and stores messages, atomically. If all were already acked, the response is [`CallResponse::AlreadyAcked`], or
    /// [`CallResponse::Settled`] if it is not known how.
    Transaction {
        /// The group that holds the leases.
        group: GroupName,
        /// The leases.
        acks: Vec<Receipt>,
        /// One batch publish.
        run: PublishRun,
        /// The [encoded](mortarmq_shard::ledger::JobResult) result of the acked job.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        result: Option<String>,
        /// Makes the messages the children of the only lease's job, which is not acked. A repeat gets [`CallResponse::Settled`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        start: Option<Box<StartStep>>,
    },
    /// Runs a query.
    Query(Query),
    /// Runs an admin operation.
    Admin(AdminOperation),
    /// Waits until this node has applied everything that was committed before the call. Its catalog is then current.
    Sync,
    /// As [`Self::Sync`], but for the listing of one topic, so that it needs only that topic's shard. Only a host takes it.
    SyncTopic(TopicIncarnation),
}

/// A consumer group of one topic incarnation. The group need not exist.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct GroupName {
    pub topic: TopicIncarnation,
    /// The group's name.
    pub name: String,
}

/// The terms of a receive. A group that does not exist is created, starting at the earliest message.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Receive {
    pub group: GroupName,
    /// 63 random bits, not 0. A retry under the same holder gets the leases of the first attempt instead of new ones.
    pub holder: MemberId,
    /// The most messages.
    pub max_messages: u32,
    /// The most bytes; 0 for no limit. The first message may exceed it.
    pub max_bytes: u64,
    /// How long to wait for the first message.
    pub wait_ms: u64,
    /// The lease duration; `None` for the group's. With 0, the messages are sent although their leases are over.
    pub lease_ms: Option<u32>,
    /// The only partition to lease from, if any.
    pub partition: Option<Partition>,
    /// The kind of leases.
    pub style: LeaseStyle,
    /// Whether a queue that this receive creates keeps the order of each key. Only apply version 2 uses it.
    pub keeps_order: bool,
    /// The sender, for operators.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker: Option<Box<Worker>>,
    /// If there are any, the leader chooses one of these topics, and `group.topic` only decides the shard. Each has a group of the
    /// same name, except for a [dead-letter topic](mortarmq_shard::dead_letter::worker_group). It needs plain leases and no partition.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub among: Vec<Candidate>,
    /// Whether a dead-letter topic among them is read through the group of that name too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_one_group: bool,
}

/// One of the topics that a receive may lease from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Candidate {
    pub topic: TopicIncarnation,
    /// How many of its messages the worker holds. Topics with fewer go first.
    pub running: u32,
    /// How many of its messages beyond `max_messages` may wait in the worker for a slot. The leader decides whether they do.
    #[serde(default, skip_serializing_if = "mortarmq_admin_api::is_zero")]
    pub ahead: u32,
}

/// The sender of a receive.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Worker {
    /// Its identity, which other workers on its host may share.
    pub name: WorkerName,
    /// The port of its connection, which tells those apart; 0 if the name is unique.
    pub port: u16,
}

/// Identifies a lease. It needs no secret, because the caller's grant authorizes a settle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Receipt {
    pub partition: Partition,
    pub seq: Seq,
    /// The delivery id, masked so that the receipt matches no lease of another cluster, topic, group or message.
    pub nonce: u64,
}

/// The reply to a call.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct CallReply {
    /// The log position that the reply reflects.
    pub position: Position,
    /// Whether a query was answered from local state, because no quorum was reachable.
    pub is_stale: bool,
    /// The result of the call.
    pub result: Result<CallResponse, Failure>,
}

/// The response to a successful call.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum CallResponse {
    /// For [`Call::Publish`] and [`Call::Transaction`]: the location of each message.
    Published(Vec<Published>),
    /// For a [`Call::Publish`] of a route.
    Routed(Routed),
    /// For [`Call::Receive`]. The driver must send the messages or make the call that [`Received::release`] returns.
    Received(Received),
    /// For [`Call::Settle`]: one result per item.
    Settled(Vec<Settlement>),
    /// For a [`Call::Transaction`] whose leases were all acked before.
    AlreadyAcked {
        /// Whether each was acked by a transaction.
        is_committed: bool,
    },
    /// For [`Call::Query`] and [`Call::Admin`].
    Query(Box<QueryResponse>),
    /// For [`Call::Sync`].
    Synced,
    /// The call belongs to another shard, and had no effect here. Its origin looks for that shard, so no caller sees this.
    Moved,
}

/// The messages that a receive has leased; none if its wait ended first.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Received {
    pub group: GroupName,
    pub messages: Vec<Delivery>,
    /// Whether the client can repeat the receive and get the same leases.
    pub is_repeatable: bool,
    /// For a receive [among](Receive::among) several topics: whether its one message is suspected of crashing its consumers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_isolated: bool,
    /// The topics that such a receive could not lease from, and why.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<(TopicIncarnation, Failure)>,
    /// For such a receive, one item for each message, unless their group is gone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub details: Vec<JobDetails>,
    /// For such a receive: a setting of their group that messages would defeat if they waited in their worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<String>,
}

/// What a task worker learns about a job besides its message.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct JobDetails {
    /// The backoff if this attempt fails; `None` if it is the last.
    pub retry_delay_ms: Option<u64>,
    /// Set if the message is a dead letter.
    pub dead_job: Option<Box<DeadJob>>,
}

/// The result of settling one receipt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Settlement {
    /// This call applied the action.
    Done,
    /// This call applied the action, but it was retried, and its first attempt may have done so before the reply's position.
    Retried,
    /// An earlier call had applied the same action.
    #[serde(rename = "Again")]
    Duplicate,
    /// The receipt names no live lease, and this call changed nothing.
    Gone,
    /// As `Gone`, but another group or cluster issued the receipt, or a restore undid its delivery.
    Foreign,
    /// The receipt names no live lease, possibly because an interrupted attempt of this call ended it (failure rule 6).
    Unknown,
    /// The job was canceled during this lease. An extension was applied, and any other action has only ended the lease.
    Canceled,
}

impl Call {
    /// Whether it is on the data path, and so takes part in group commit.
    #[must_use]
    pub const fn needs_batch(&self) -> bool {
        matches!(self, Self::Publish(_) | Self::Receive(_) | Self::Settle { .. } | Self::Transaction { .. })
    }

    /// Its approximate memory footprint in bytes.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        let variable = match self {
            Self::Publish(run) => run.commands.len(),
            Self::Settle { items, .. } => {
                items.iter().map(|item| size_of_val(item) + item.1.text().len() + item.1.saved_bytes()).sum()
            }
            Self::Transaction { acks, run, result, .. } => {
                size_of_val(&acks[..]) + run.commands.len() + result.as_ref().map_or(0, String::len)
            }
            Self::Receive(receive) => size_of_val(&receive.among[..]),
            Self::Admin(AdminOperation::Signal { detail, .. }) => detail.len(),
            Self::Query(_) | Self::Admin(_) | Self::Sync | Self::SyncTopic(_) => 0,
        };
        variable + size_of::<Self>()
    }
}

impl CallReply {
    /// The call that [releases](Received::release) its messages, for a reply that nobody takes.
    #[must_use]
    pub fn release(self) -> Option<Call> {
        if let Ok(CallResponse::Received(received)) = self.result { received.release() } else { None }
    }
}

impl GroupName {
    /// The receipt for a delivery to this group.
    #[must_use]
    pub fn receipt(&self, delivery: &Delivery) -> Receipt {
        let Delivery { partition, seq, delivery_id, salt, .. } = *delivery;
        Receipt { partition, seq, nonce: delivery_id.get() ^ salt.map_or(0, u64::from) ^ self.mask(partition, seq) }
    }

    /// The delivery that a receipt names in this group, still with its [salt](Delivery::salt).
    #[must_use]
    pub fn delivery_id(&self, receipt: Receipt) -> DeliveryId {
        DeliveryId::new(receipt.nonce ^ self.mask(receipt.partition, receipt.seq))
    }

    /// 63 bits that every node computes alike. Changing this function would invalidate the receipts of live leases.
    fn mask(&self, partition: Partition, seq: Seq) -> u64 {
        let message = [self.topic.get(), u64::from(partition.get()), seq.get()].map(u64::to_be_bytes);
        let seed = xxhash_rust::xxh3::xxh3_64(self.name.as_bytes());
        xxhash_rust::xxh3::xxh3_64_with_seed(message.as_flattened(), seed) >> 1
    }
}

impl Received {
    /// Messages under plain leases.
    #[must_use]
    pub const fn new(group: GroupName, messages: Vec<Delivery>) -> Self {
        Self {
            group,
            messages,
            is_repeatable: false,
            is_isolated: false,
            skipped: Vec::new(),
            details: Vec::new(),
            limit: None,
        }
    }

    /// The call that returns the messages to their group without counting an attempt; `None` if there are none.
    /// Repeatable leases are never released, because a repeat may already have passed them to the client (P5).
    #[must_use]
    pub fn release(self) -> Option<Call> {
        let release = |message| (self.group.receipt(message), SettleKind::Release);
        let items: Vec<_> = self.messages.iter().map(release).collect();
        (!items.is_empty() && !self.is_repeatable).then_some(Call::Settle { group: self.group, items, renewer: None })
    }
}
