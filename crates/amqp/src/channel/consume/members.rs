//! A channel's members, and their requests to the leader. Each request is idempotent, and is repeated until it has a result.
//!
//! # Invariants
//! 1. A member leaves only after all its settles are confirmed. Otherwise the leave could overtake an ack that is being repeated.
//! 2. A subscription id is not reused while a delivery refers to it.

use std::collections::{BTreeMap, VecDeque};
use std::mem::{replace, take};

use mortarmq_calls::{Failure, GroupName, GroupSettles, MemberAction, MemberRequest, Response, SingleSettle, fold};
use mortarmq_shard::command::ITEMS_MAX;
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::{Departure, SettleCode, SettleKind};
use mortarmq_types::MonotonicTime;
use mortarmq_wire::ErrorCode;

use super::member::{Consumer, Lease, Member, Phase, Purpose};
use crate::Exception;
use crate::channel::retry::Retry;
use crate::channel::{ChannelConfig, Upstream};

/// A client that polls sends its next `basic.get` right after its ack, or within a round trip if it needs none.
const ACK_HOLD_MS: u64 = 2;

#[derive(Default)]
pub(in crate::channel) struct Members {
    by_subscription: BTreeMap<u16, Member>,
    last_subscription: u16,
    /// The settles since the last send.
    settles: BTreeMap<(u16, Urgency), Vec<SingleSettle>>,
    /// Until when they wait for the next `basic.get`, if they do.
    held_until: Option<MonotonicTime>,
    unsent: Vec<Task>,
    in_flight: VecDeque<Task>,
    /// The open pull, which is answered outside the order of replies.
    pull: Option<Task>,
    /// The number of unfinished requests that are [`Urgency::Awaited`].
    awaited: usize,
    heartbeats: Option<Heartbeats>,
}

/// Whether the channel's next synchronous method waits for a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    Awaited,
    /// The client did not ask for it, and a steady stream of such requests must not starve its methods.
    Background,
}

pub(super) enum Request {
    Member(Box<MemberAction>),
    Credit(u16),
    Pull,
    Settle(Vec<SingleSettle>),
    Heartbeat,
}

/// A result that concerns the rest of the channel.
pub(super) enum MemberEvent {
    Joined(u16),
    JoinRefused(Purpose, Exception),
    Counted(u64),
    Deleted(u16),
    /// A settle found its lease ended.
    Unconfirmed(Exception),
    /// A request was given up, so the members cannot leave in order.
    Failed(Exception),
}

struct Task {
    subscription: u16,
    request: Request,
    urgency: Urgency,
    /// Present once it was sent.
    retry: Option<Retry>,
}

#[derive(Clone, Copy)]
struct Heartbeats {
    sent_at: MonotonicTime,
    interval_ms: u64,
}

impl Members {
    pub(in crate::channel) fn is_empty(&self) -> bool {
        self.by_subscription.is_empty()
    }

    /// Whether every awaited request has its result.
    pub(in crate::channel) fn is_idle(&self) -> bool {
        self.awaited == 0 && self.settles.keys().all(|(_, urgency)| *urgency == Urgency::Background)
    }

    /// Whether all that remains to be committed are unsent acks of earlier gets on this queue. The next get can share their commit.
    pub(in crate::channel) fn can_join_acks(&self, queue: &str) -> bool {
        self.awaited == 0 && self.acked_getter().is_some_and(|member| member.name == queue)
    }

    pub(in crate::channel) fn deadline(&self) -> Option<MonotonicTime> {
        let retries = self.unsent.iter().map(Task::due);
        retries.chain(self.heartbeats.map(Heartbeats::due)).chain(self.held_until).min()
    }

    /// The name of the queue for direct reply-to.
    pub(in crate::channel) fn reply_queue(&self) -> Option<&str> {
        let (subscription, _) = self.consumers().find(|(_, consumer)| consumer.is_direct_reply)?;
        Some(&self.by_subscription[&subscription].name)
    }

    pub(super) fn get(&self, subscription: u16) -> Option<&Member> {
        self.by_subscription.get(&subscription)
    }

    pub(super) fn consumers(&self) -> impl Iterator<Item = (u16, &Consumer)> {
        self.by_subscription.iter().filter_map(|(subscription, member)| Some((*subscription, member.consumer()?)))
    }

    /// Finds the member that serves `basic.get` on a queue, and marks it as used.
    pub(super) fn use_getter(&mut self, queue: &str) -> Option<u16> {
        let is_getter = |member: &Member| matches!(member.purpose, Purpose::Get { .. }) && member.name == queue;
        let (subscription, member) = self.by_subscription.iter_mut().find(|(_, member)| is_getter(member))?;

        member.purpose = Purpose::Get { was_used: true };
        Some(*subscription)
    }

    pub(super) fn join(&mut self, member: Member, action: MemberAction) -> Result<(), Exception> {
        // The ids rotate, so that a late event of a former member finds no successor.
        let mut ids = (self.last_subscription..u16::MAX).chain(0..self.last_subscription).map(|id| id + 1);
        let Some(subscription) = ids.find(|id| !self.by_subscription.contains_key(id)) else {
            return Err(Exception::precondition_failed("a channel has at most 65535 consumers; use another channel"));
        };

        self.last_subscription = subscription;
        self.by_subscription.insert(subscription, member);
        self.request(subscription, action.into());
        Ok(())
    }

    pub(super) fn request(&mut self, subscription: u16, request: Request) {
        self.add_task(subscription, request, Urgency::Awaited);
    }

    /// Counts deliveries that have arrived. Returns `false` if their leases end with their member anyway.
    pub(super) fn hold(&mut self, subscription: u16, count: usize) -> bool {
        let Some(member) = self.by_subscription.get_mut(&subscription) else { return false };

        let is_live = matches!(member.phase, Phase::Joining | Phase::Joined);
        if is_live {
            member.held += count;
        }
        is_live
    }

    pub(super) fn settle(&mut self, lease: Lease, kind: SettleKind, urgency: Urgency) {
        self.settles.entry((lease.subscription, urgency)).or_default().push(lease.settle(kind));
    }

    /// Stops counting a delivery that needs no settle of its own.
    pub(in crate::channel) fn forget(&mut self, lease: Lease) {
        self.reduce_held(lease.subscription, 1);
    }

    /// Leaves a delivery to end as `consumer_lost` with its member.
    pub(super) fn lose(&mut self, lease: Lease) {
        self.by_subscription.entry(lease.subscription).and_modify(|member| member.is_lost = true);
        self.forget(lease);
    }

    /// Arranges settles for a transaction.
    pub(in crate::channel) fn by_group(&self, settles: impl Iterator<Item = (Lease, SettleKind)>) -> Vec<GroupSettles> {
        let mut by_topic: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (lease, kind) in settles {
            let topic = self.by_subscription[&lease.subscription].queue.topic;
            by_topic.entry(topic).or_default().push(lease.settle(kind));
        }

        let group = |topic| GroupName { topic, name: QUEUE_GROUP.to_owned() };
        by_topic
            .into_iter()
            .map(|(topic, singles)| GroupSettles { group: group(topic), items: fold(singles) })
            .collect()
    }

    /// Lets a member leave as soon as it holds nothing. Returns its former purpose.
    pub(super) fn retire(&mut self, subscription: u16) -> Option<Purpose> {
        let purpose = replace(&mut self.by_subscription.get_mut(&subscription)?.purpose, Purpose::Retired);
        self.leave_if_done(subscription);
        Some(purpose)
    }

    pub(super) fn retire_all(&mut self) {
        for subscription in Vec::from_iter(self.by_subscription.keys().copied()) {
            // Otherwise the messages that it requeues would come straight back.
            let member = &self.by_subscription[&subscription];
            if member.consumer().is_some() && member.held > 0 {
                self.request(subscription, Request::Credit(0));
            }
            self.retire(subscription);
        }
    }

    /// Retires a member whose queue was deleted. Returns its former purpose.
    pub(super) fn handle_deleted(&mut self, subscription: u16) -> Option<Purpose> {
        self.by_subscription.get_mut(&subscription)?.phase = Phase::Deleted;
        self.retire(subscription)
    }

    /// Turns the settles into requests, which then precede any later one.
    pub(super) fn request_settles(&mut self) {
        self.held_until = None;
        while let Some(((subscription, urgency), settles)) = self.settles.pop_first() {
            for chunk in settles.chunks(ITEMS_MAX) {
                self.add_task(subscription, Request::Settle(chunk.to_vec()), urgency);
            }
        }
    }

    /// Sends the requests that are due. Returns the number of replies that they need. If the channel `is_idle`, the acks of gets
    /// first wait a moment for the next get.
    pub(in crate::channel) fn send(
        &mut self,
        now: MonotonicTime,
        secret: u64,
        is_idle: bool,
        upstream: &mut impl Upstream,
    ) -> usize {
        self.add_heartbeats(now);
        let holds_acks = is_idle && self.acked_getter().is_some();
        if !holds_acks || *self.held_until.get_or_insert(now.after_ms(ACK_HOLD_MS)) <= now {
            self.request_settles();
        }

        let before = self.in_flight.len();
        for task in take(&mut self.unsent) {
            if self.is_obsolete(&task) {
                self.finish(&task);
            } else if task.due() > now {
                self.unsent.push(task);
            } else {
                self.send_task(now, secret, task, upstream);
            }
        }
        self.in_flight.len() - before
    }

    pub(super) fn handle_reply(
        &mut self,
        now: MonotonicTime,
        result: Result<Response, Failure>,
        config: &ChannelConfig,
    ) -> Option<MemberEvent> {
        let task = self.in_flight.pop_front().expect("each reply belongs to a request");
        let response = match result {
            Ok(response) => response,
            Err(failure) => return self.handle_failure(now, task, failure, config),
        };

        self.finish(&task);
        match response {
            Response::Joined { topic, session_ms } => {
                let member = self.by_subscription.get_mut(&task.subscription)?;
                member.phase = Phase::Joined;
                member.queue.topic = topic;

                let heartbeats = self.heartbeats.get_or_insert(Heartbeats { sent_at: now, interval_ms: u64::MAX });
                heartbeats.interval_ms = heartbeats.interval_ms.min(session_ms / 3);
                self.leave_if_done(task.subscription);
                Some(MemberEvent::Joined(task.subscription))
            }
            Response::Ready(count) => Some(MemberEvent::Counted(count)),
            Response::Settled(codes) => task.check_codes(&codes).err().map(MemberEvent::Unconfirmed),
            _ => None,
        }
    }

    pub(super) fn handle_pull_end(
        &mut self,
        now: MonotonicTime,
        result: Result<u16, Failure>,
        config: &ChannelConfig,
    ) -> Option<MemberEvent> {
        let task = self.pull.take()?;
        if let Err(failure) = result {
            return self.handle_failure(now, task, failure, config);
        }

        self.finish(&task);
        None
    }

    pub(in crate::channel) fn shrink(&mut self) {
        self.in_flight.shrink_to_fit();
    }

    /// The member that serves `basic.get`, if the unsent settles are all its acks.
    fn acked_getter(&self) -> Option<&Member> {
        let ((getter, _), _) = self.settles.first_key_value()?;
        let member = self.get(*getter).filter(|member| matches!(member.purpose, Purpose::Get { .. }))?;

        let are_acks = |settles: &[SingleSettle]| settles.iter().all(|settle| settle.kind == SettleKind::Ack);
        self.settles.iter().all(|((own, _), settles)| own == getter && are_acks(settles)).then_some(member)
    }

    fn add_task(&mut self, subscription: u16, request: Request, urgency: Urgency) {
        self.awaited += usize::from(urgency == Urgency::Awaited);
        self.unsent.push(Task { subscription, request, urgency, retry: None });
    }

    fn add_heartbeats(&mut self, now: MonotonicTime) {
        if self.is_empty() {
            self.heartbeats = None;
        }
        match &mut self.heartbeats {
            Some(heartbeats) if heartbeats.due() <= now => heartbeats.sent_at = now,
            _ => return,
        }

        let mut unused = Vec::new();
        for (&subscription, member) in &mut self.by_subscription {
            if member.phase != Phase::Joined {
                continue;
            }
            self.unsent.push(Task {
                subscription,
                request: Request::Heartbeat,
                urgency: Urgency::Background,
                retry: None,
            });

            if self.awaited == 0
                && let Purpose::Get { was_used } = &mut member.purpose
                && !take(was_used)
                && member.held == 0
            {
                unused.push(subscription);
            }
        }
        for subscription in unused {
            self.retire(subscription);
        }
    }

    fn send_task(&mut self, now: MonotonicTime, secret: u64, mut task: Task, upstream: &mut impl Upstream) {
        let subscription = task.subscription;
        task.retry.get_or_insert(Retry::new(now));

        match &task.request {
            Request::Member(action) => {
                let Member { id, queue, .. } = &self.by_subscription[&subscription];
                let action = MemberAction::clone(action);
                upstream.member(MemberRequest { topic: queue.name.clone(), subscription, member: *id, secret, action });
            }
            Request::Credit(messages) => upstream.set_credit(subscription, *messages),
            Request::Settle(settles) => upstream.settle(subscription, settles.clone()),
            Request::Heartbeat => upstream.heartbeat(subscription),
            Request::Pull => {
                upstream.pull(subscription);
                self.pull = Some(task);
                return;
            }
        }
        self.in_flight.push_back(task);
    }

    fn handle_failure(
        &mut self,
        now: MonotonicTime,
        mut task: Task,
        mut failure: Failure,
        config: &ChannelConfig,
    ) -> Option<MemberEvent> {
        // The next heartbeat replaces a failed one.
        if self.is_obsolete(&task) || matches!(task.request, Request::Heartbeat) {
            self.finish(&task);
            return None;
        }
        if task.retry.get_or_insert_default().schedule(now, &failure, config.publish_timeout_ms) {
            self.unsent.push(task);
            return None;
        }

        let subscription = task.subscription;
        let Member { phase, held, .. } = self.by_subscription[&subscription];
        if phase == Phase::Joining && held == 0 {
            self.finish(&task);
            let member = self.by_subscription.remove(&subscription)?;
            if failure.code == ErrorCode::TopicExistsMismatch {
                // Another client was faster to create the queue that this one wanted to lock.
                failure.code = ErrorCode::QueueLocked;
            }
            return Some(MemberEvent::JoinRefused(member.purpose, failure.into()));
        }
        if phase != Phase::Joining && matches!(failure.code, ErrorCode::UnknownGroup | ErrorCode::UnknownTopic) {
            self.finish(&task);
            return Some(MemberEvent::Deleted(subscription));
        }

        let text = format!("unconfirmed publishes and acks may or may not have taken effect: {}", failure.message);
        Some(MemberEvent::Failed(Exception::connection_forced(text)))
    }

    /// Whether the end of its member has made a request pointless.
    fn is_obsolete(&self, task: &Task) -> bool {
        self.get(task.subscription).is_none_or(|member| match member.phase {
            Phase::Joining | Phase::Joined => false,
            Phase::Leaving => !task.is_leave(),
            Phase::Deleted => true,
        })
    }

    fn finish(&mut self, task: &Task) {
        self.awaited -= usize::from(task.urgency == Urgency::Awaited);

        if let Request::Settle(settles) = &task.request {
            let ended = settles.iter().filter(|settle| !matches!(settle.kind, SettleKind::ExtendFor { .. }));
            self.reduce_held(task.subscription, ended.count());
        } else if task.is_leave() {
            self.by_subscription.remove(&task.subscription);
        }
    }

    fn reduce_held(&mut self, subscription: u16, count: usize) {
        if let Some(member) = self.by_subscription.get_mut(&subscription) {
            member.held -= count;
            self.leave_if_done(subscription);
        }
    }

    fn leave_if_done(&mut self, subscription: u16) {
        let Some(member) = self.by_subscription.get_mut(&subscription) else { return };
        if member.held > 0 || !matches!(member.purpose, Purpose::Retired) {
            return;
        }

        match member.phase {
            Phase::Joining | Phase::Leaving => {}
            Phase::Joined => {
                member.phase = Phase::Leaving;
                let departure = if member.is_lost { Departure::Lost } else { Departure::Release };
                self.request(subscription, MemberAction::Leave(departure).into());
            }
            Phase::Deleted => _ = self.by_subscription.remove(&subscription),
        }
    }
}

impl Task {
    fn due(&self) -> MonotonicTime {
        self.retry.unwrap_or_default().due
    }

    fn is_leave(&self) -> bool {
        matches!(&self.request, Request::Member(action) if matches!(**action, MemberAction::Leave(_)))
    }

    /// Checks that the client's final settles took effect (P6). A lease that has ended otherwise is as good as a requeue.
    fn check_codes(&self, codes: &[SettleCode]) -> Result<(), Exception> {
        let (Request::Settle(settles), Urgency::Awaited) = (&self.request, self.urgency) else { return Ok(()) };

        for (settle, code) in settles.iter().zip(codes) {
            if matches!(settle.kind, SettleKind::Ack | SettleKind::DeadLetter { .. }) && may_return(*code) {
                let text =
                    "a delivery had ended before its ack or reject arrived, so its message may be delivered again";
                return Err(Exception::connection_forced(text));
            }
        }
        Ok(())
    }
}

impl Heartbeats {
    const fn due(self) -> MonotonicTime {
        self.sent_at.after_ms(self.interval_ms)
    }
}

impl From<MemberAction> for Request {
    fn from(action: MemberAction) -> Self {
        Self::Member(Box::new(action))
    }
}

/// Whether the message of a settle with this result may be delivered again.
const fn may_return(code: SettleCode) -> bool {
    match code {
        SettleCode::Stale | SettleCode::Unknown => true,
        SettleCode::Done | SettleCode::Again | SettleCode::Canceled => false,
    }
}
