//! The state that a pipeline keeps in order to resume a subscription.

use std::collections::BTreeMap;

use mortarmq_calls::{CreditGranted, Delivery, Resume, Subscribe};
use mortarmq_shard::{Notice, NoticeKind};
use mortarmq_types::{CommitIndex, DeliveryId, MonotonicTime, Partition, Position, TopicIncarnation};

/// A subscription whose SUB was confirmed.
#[derive(Debug)]
pub(super) struct Subscription {
    resume: Box<Resume>,
    is_resumable: bool,
    /// The first request of the current stream that was sent after the confirmation.
    first_request: u64,
    /// The command that leased the last delivery.
    last_command: CommitIndex,
    /// The send deadline of the last delivery.
    send_before: MonotonicTime,
    ownerships: BTreeMap<Partition, Ownership>,
}

/// The last notice of a partition. Later notices compare greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Ownership {
    epoch: u64,
    is_revoked: bool,
}

/// The way in which a request has changed the credit window.
#[derive(Clone, Copy, Debug)]
pub(super) enum CreditChange {
    /// The request has replaced the window with these limits.
    Set { messages: u16, bytes: u32 },
    /// The request has added to the window.
    Add,
}

impl Subscription {
    pub(super) fn new(
        subscribe: Subscribe,
        position: Position,
        resumable: Option<Vec<DeliveryId>>,
        first_request: u64,
    ) -> Self {
        let is_resumable = resumable.is_some();
        let resume = Box::new(Resume {
            subscription: subscribe.subscription,
            topic: subscribe.topic,
            group: subscribe.group,
            member: subscribe.member,
            secret: subscribe.secret,
            subscribed_at: position.commit_index,
            credit_messages: subscribe.credit_messages,
            credit_bytes: subscribe.credit_bytes,
            held: resumable.unwrap_or_default(),
            ..Resume::default()
        });

        Self { is_resumable, ..Self::resumable(resume, first_request) }
    }

    pub(super) const fn resumable(resume: Box<Resume>, first_request: u64) -> Self {
        Self {
            resume,
            is_resumable: true,
            first_request,
            last_command: CommitIndex::ZERO,
            send_before: MonotonicTime::ZERO,
            ownerships: BTreeMap::new(),
        }
    }

    pub(super) const fn topic(&self) -> TopicIncarnation {
        self.resume.topic
    }

    pub(super) const fn is_resumable(&self) -> bool {
        self.is_resumable
    }

    /// Whether the member joined in a role. The adapter then repeats a refused change of credit.
    pub(super) const fn has_role(&self) -> bool {
        self.resume.client.is_some()
    }

    /// Whether the subscription was confirmed when the request with this number was sent.
    pub(super) const fn was_open_for(&self, request: u64) -> bool {
        request >= self.first_request
    }

    /// Records the credit window that the leader has confirmed.
    pub(super) fn note_credit(&mut self, change: CreditChange, granted: &CreditGranted) {
        // Only the request shows whether the window follows the group's setting.
        let (messages, bytes) = match change {
            CreditChange::Set { messages, bytes } => (messages, bytes),
            CreditChange::Add => (granted.window_messages, granted.window_bytes),
        };
        self.resume.credit_messages = messages;
        self.resume.credit_bytes = bytes;
        self.resume.credit_epoch = granted.credit_epoch;
    }

    /// Records deliveries that are passed on. None gets a later send deadline than its predecessor from the same command, or it
    /// could overtake a released message of its key (P8).
    pub(super) fn note_deliveries(&mut self, messages: &mut [Delivery]) {
        for delivery in messages {
            if delivery.position.commit_index == self.last_command {
                delivery.send_before = delivery.send_before.min(self.send_before);
            }
            self.last_command = delivery.position.commit_index;
            self.send_before = delivery.send_before;
            self.resume.last_delivery = delivery.delivery_id;
        }
    }

    /// Records a notice, and returns whether it is new.
    pub(super) fn note_notice(&mut self, notice: &Notice) -> bool {
        let next = Ownership { epoch: notice.ownership_epoch, is_revoked: notice.kind == NoticeKind::Revoke };
        let last = self.ownerships.entry(notice.partition).or_default();

        let is_new = next > *last;
        if is_new {
            *last = next;
        }
        is_new
    }

    /// Moves the subscription to a new stream, and returns the request that resumes it there.
    pub(super) fn resume(&mut self) -> Box<Resume> {
        self.first_request = 0;

        let owned = self.ownerships.values().filter(|ownership| !ownership.is_revoked);
        let mut resume = self.resume.clone();
        resume.ownerships = owned.map(|ownership| ownership.epoch).collect();
        resume
    }
}
