//! The subscriptions of a pipeline. The grant to consume is checked once, when one begins.

use mortarmq_calls::{Failure, MemberAction, MemberRequest, Request, SingleSettle, Subscribe, fold};
use mortarmq_shard::names::is_reply_queue;
use mortarmq_shard::{NoticeKind, SettleKind, StartPolicy};
use mortarmq_types::{MemberId, TopicIncarnation};
use mortarmq_wire::ErrorCode;

use super::Pipeline;
use super::topics::{forbidden, options_text};
use crate::access::Action;
use crate::messages::random_id;

/// The group that a subscription joins.
#[derive(Clone, Debug)]
pub struct Join<'a> {
    /// Its name.
    pub group: &'a str,
    /// Whether it is exclusive.
    pub is_exclusive: bool,
    /// Its start position, if it is new.
    pub start: StartPolicy,
    /// Its settings, or the session to resume: a JSON object, or empty.
    pub options: &'a [u8],
}

/// The window of a subscription. The highest value of a field selects the group's setting.
#[derive(Clone, Copy, Debug)]
pub struct Credit {
    /// Unsettled messages; 0 disables pushes.
    pub messages: u16,
    pub bytes: u32,
}

/// The terms of a pull.
#[derive(Clone, Copy, Debug)]
pub struct PullTerms {
    /// The most messages.
    pub max_messages: u16,
    /// The most bytes; 0 for no limit.
    pub max_bytes: u32,
    /// The bytes at which the wait ends.
    pub min_bytes: u32,
    /// The longest wait.
    pub wait_ms: u16,
}

impl Pipeline {
    /// Opens a session. Returns the subscription's id, which later requests can use before the reply arrives.
    ///
    /// # Errors
    /// `FORBIDDEN`, `QUEUE_LOCKED`, options that are too long or not text, or too many subscriptions.
    pub fn subscribe(&mut self, topic: TopicIncarnation, join: Join<'_>, credit: Credit) -> Result<u16, Failure> {
        self.require(Action::Consume, topic)?;
        self.check_lock(topic)?;
        let Some(subscription) = self.last_subscription.checked_add(1) else {
            let text = "this connection has used all 65535 subscription ids; open a new connection";
            return Err(Failure::new(ErrorCode::GroupAssignmentLimit, text));
        };

        let subscribe = Subscribe {
            topic,
            group: join.group.to_owned(),
            is_exclusive: join.is_exclusive,
            start: join.start,
            credit_messages: credit.messages,
            credit_bytes: credit.bytes,
            options: options_text(join.options)?,
            subscription,
            member: MemberId::new(random_id()?),
            secret: random_id()?,
        };

        self.push(Request::Subscribe(subscribe), join.group.len());
        self.last_subscription = subscription;
        Ok(subscription)
    }

    /// Adds a request of a member with a role. The caller chooses its subscription, so do not mix it with [`Self::subscribe`].
    ///
    /// # Errors
    /// `FORBIDDEN`, or `QUOTA_EXCEEDED` for too many reply queues.
    pub fn member(&mut self, mut request: MemberRequest) -> Result<(), Failure> {
        let needed = match request.action {
            MemberAction::Join { .. } | MemberAction::CountReady => Some(Action::Consume),
            MemberAction::Lock(_) => Some(Action::Create),
            MemberAction::Cancel | MemberAction::Leave(_) => None,
        };
        if let Some(action) = needed
            && !is_reply_queue(&request.topic)
            && !self.caller.rights.may(action, &request.topic)
        {
            return Err(forbidden(action, &request.topic));
        }

        if let MemberAction::Lock(queue) = &mut request.action {
            self.caller.require_dead_letter_route(&request.topic, &queue.settings)?;
            queue.owner = self.caller.rights.name().map(str::to_owned);

            let topic = request.topic.clone();
            let mut permit = None;
            if is_reply_queue(&topic) {
                permit = self.queue.admit_reply_queue(&self.caller, &topic, &mut queue.settings)?;
            }

            self.push_audited(Request::Member(Box::new(request)), "create topic", &topic);
            self.open.back_mut().expect("the request was pushed").permit = permit.map(Box::new);
        } else {
            self.push(Request::Member(Box::new(request)), 0);
        }
        Ok(())
    }

    /// Replaces a subscription's window.
    pub fn set_credit(&mut self, subscription: u16, Credit { messages, bytes }: Credit) {
        self.push(Request::Credit { subscription, add: false, messages, bytes }, 0);
    }

    /// Enlarges a subscription's window.
    pub fn add_credit(&mut self, subscription: u16, Credit { messages, bytes }: Credit) {
        self.push(Request::Credit { subscription, add: true, messages, bytes }, 0);
    }

    /// Requests one batch of messages. It ends with an event of its own instead of a reply.
    pub fn pull(&mut self, subscription: u16, terms: PullTerms) {
        let PullTerms { max_messages, max_bytes, min_bytes, wait_ms } = terms;

        self.close_run();
        self.requests.push(Request::Pull { subscription, max_messages, max_bytes, min_bytes, wait_ms });
        self.open_pulls += 1;
    }

    /// Settles up to 1,024 deliveries, or extends their leases.
    pub fn settle(&mut self, subscription: u16, settles: Vec<SingleSettle>) {
        let mut text_bytes = 0;
        for settle in &settles {
            if let SettleKind::Nack { error, .. } | SettleKind::DeadLetter { error } = &settle.kind {
                text_bytes += error.len();
            }
        }

        self.push(Request::Settle { subscription, items: fold(settles) }, text_bytes);
    }

    /// Renews a session.
    pub fn heartbeat(&mut self, subscription: u16) {
        self.push(Request::Heartbeat { subscription, leave: false }, 0);
    }

    /// Ends a session and releases its leases.
    pub fn leave(&mut self, subscription: u16) {
        self.push(Request::Heartbeat { subscription, leave: true }, 0);
    }

    /// Confirms a notice of an exclusive group.
    pub fn confirm_notice(&mut self, subscription: u16, kind: NoticeKind, ownership_epoch: u64) {
        self.push(Request::ConfirmNotice { subscription, kind, ownership_epoch }, 0);
    }
}
