//! The client side of a subscription: its session, held deliveries, outstanding settles and at most one open pull.
//!
//! A session outlives its connection. After a disconnect the consumer resumes the session and lists the deliveries it
//! holds; the broker resends the others. If the session has expired, the consumer rejoins the group. The deliveries of
//! the old session can then no longer be settled.

mod alive;
mod ownership;
mod requests;
mod responses;
mod resume;
mod settings;
mod transactions;

use std::sync::Arc;

use mortarmq_types::{CommitIndex, MemberId};
use mortarmq_wire::Outcome;
use mortarmq_wire::ops::{Heartbeat, HeartbeatState, Message, SettleKind, Subscribe};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

pub(crate) use self::settings::Settings;

use self::alive::Alive;
use self::ownership::Partitions;
use self::resume::Identity;
use super::dispatch::Dispatcher;
use super::effects::{DoneResult, Effect, Effects};
use super::link::{Link, Sent};
use super::settles::{Item, Settles};
use super::topic::TopicUse;
use crate::backoff::Backoff;
use crate::delivery::Delivery;
use crate::errors::{ClientError, SettleError};
use crate::event::Event;
use crate::options::{PullOptions, ReconnectOptions};
use crate::recording::EventBuilder;
use crate::settle::Home;

#[derive(Debug)]
pub(crate) struct Subscription {
    home: Home,
    topic: TopicUse,
    settings: Settings,
    member: Option<Member>,
    /// The session that the next SUB resumes. `None` before the first SUB and after the session is lost.
    identity: Option<Identity>,
    alive: Alive,
    /// Whether a SUB is in flight.
    is_requested: bool,
    /// Whether the last SUB granted credit for pushes.
    is_credit_asked: bool,
    /// Whether a changed credit window must be sent to the broker.
    is_credit_changed: bool,
    hand_over: Dispatcher,
    settles: Settles,
    /// The number of transactions without a result.
    transactions: usize,
    partitions: Partitions,
    /// Whether the application has read the consumer without asking for changes of ownership.
    skips_changes: bool,
    /// Whether settles are held back until the handler has had a chance to run.
    settles_wait: bool,
    /// Builds history events, if recording is on.
    event_builder: Option<EventBuilder>,
    /// The call time to record for new deliveries.
    asked_ns: Option<u64>,
    /// The time of the first request for messages.
    first_asked_ns: Option<u64>,
    /// The commit index of the last SUB. Leases up to it were granted on an earlier connection, to an unknown pull, so
    /// they are recorded with `first_asked_ns`.
    joined_at: CommitIndex,
    pull: Option<PullRequest>,
    heartbeat_at: Option<Instant>,
    /// The end of the backoff after a retryable error. Only heartbeats are sent until then.
    retry_at: Option<Instant>,
    backoff: Backoff,
    ready: Arc<Notify>,
    opened: Option<oneshot::Sender<DoneResult>>,
    closing: Option<Closing>,
    ended: Option<ClientError>,
    is_end_told: bool,
}

#[derive(Clone, Copy, Debug)]
struct Member {
    subscription_id: u16,
    member_id: MemberId,
    membership_epoch: u32,
    assignment_epoch: u32,
    is_pushed_to: bool,
}

#[derive(Debug)]
struct PullRequest {
    limits: PullOptions,
    is_sent: bool,
    reply: oneshot::Sender<DoneResult>,
}

#[derive(Debug, Default)]
struct Closing {
    is_leave_sent: bool,
    /// When the close was requested, on the history's clock.
    call_ns: u64,
    reply: Option<oneshot::Sender<DoneResult>>,
}

/// The result of [`Subscription::next_event`].
#[derive(Debug)]
pub(crate) enum Next {
    Event(Event),
    Error(ClientError),
    End,
    Wait,
}

impl Subscription {
    pub(crate) fn new(
        home: Home,
        topic: String,
        settings: Settings,
        reconnect: &ReconnectOptions,
        event_builder: Option<EventBuilder>,
        opened: oneshot::Sender<DoneResult>,
    ) -> Self {
        Self {
            home,
            topic: TopicUse::new(topic),
            settings,
            member: None,
            identity: None,
            alive: Alive::default(),
            is_requested: false,
            is_credit_asked: false,
            is_credit_changed: false,
            hand_over: Dispatcher::default(),
            settles: Settles::new(event_builder.clone()),
            transactions: 0,
            partitions: Partitions::default(),
            skips_changes: false,
            settles_wait: false,
            event_builder,
            asked_ns: None,
            first_asked_ns: None,
            joined_at: CommitIndex::ZERO,
            pull: None,
            heartbeat_at: None,
            retry_at: None,
            backoff: Backoff::new(reconnect),
            ready: Arc::new(Notify::new()),
            opened: Some(opened),
            closing: None,
            ended: None,
            is_end_told: false,
        }
    }

    /// The topic, or `None` if the consumer has ended.
    pub(crate) const fn open_topic(&mut self) -> Option<&mut TopicUse> {
        if self.ended.is_some() { None } else { Some(&mut self.topic) }
    }

    pub(crate) fn ready(&self) -> Arc<Notify> {
        Arc::clone(&self.ready)
    }

    /// Whether `subscription_id` is this subscription's handle on the current connection.
    pub(crate) fn is_known_as(&self, subscription_id: u16) -> bool {
        self.member.is_some_and(|member| member.subscription_id == subscription_id)
    }

    /// Writes every request that is ready to send to `link`.
    pub(crate) fn pump(&mut self, link: &mut Link, effects: &mut Effects) {
        for item in self.hand_over.take_releases() {
            self.settles.push(item);
        }
        if self.skips_changes {
            self.skip_changes();
        }
        if self.hand_over.has_ready() || self.has_changes() {
            effects.wake(&self.ready);
        }
        if self.ended.is_some() {
            return;
        }
        let is_idle = self.settles.is_empty() && self.transactions == 0 && !self.is_requested;
        if self.member.is_none() && is_idle && self.closing.is_some() {
            return self.finish(effects);
        }
        let Some(topic_id) = self.topic.handle().filter(|_| link.is_up && self.retry_at.is_none()) else { return };
        let Some(member) = self.member else {
            if !self.is_requested {
                self.send_subscribe(topic_id, link, effects);
            }
            return;
        };
        if self.closing.is_some() {
            // Revoke credit before releasing, or the broker would push the same messages back.
            self.settings.credit_count = 0;
            self.is_credit_changed |= member.is_pushed_to;
        }
        if std::mem::take(&mut self.is_credit_changed) {
            self.send_credit(member, link);
        }
        if !self.settles_wait {
            self.send_settles(member, link);
        }
        self.send_pull(member, &mut link.out);
        if self.closing.is_none() {
            self.confirm_revocations(link);
        }
        if let Some(closing) = &mut self.closing
            && self.settles.is_empty()
            && self.transactions == 0
            && !closing.is_leave_sent
        {
            closing.is_leave_sent = true;
            member.heartbeat(HeartbeatState::Leave).encode(&mut link.out);
            link.sent.push_back(Sent::Leave { subscription: self.home.subscription });
        }
    }

    pub(crate) fn arrived(&mut self, message: &Message<'_>, now: Instant, effects: &mut Effects) {
        let mut delivery = Delivery::of(message, &self.home);
        if let Some(event_builder) = &self.event_builder {
            delivery.msg = event_builder.message_id(&delivery);
            let is_sent_again = delivery.position.commit_index <= self.joined_at;
            let asked_ns = if is_sent_again { self.first_asked_ns } else { self.asked_ns };
            effects.tell(event_builder.delivered(asked_ns.unwrap_or_default(), &delivery));
        }
        if self.closing.is_some() || self.is_revoked(delivery.partition) {
            self.settles.push(Item::of(&delivery, SettleKind::Release));
        } else {
            self.settles.arrived(now);
            self.hand_over.arrived(delivery, now);
        }
    }

    /// Takes the next event. Without `wants_changes`, it is never a change of ownership.
    pub(crate) fn next_event(&mut self, wants_changes: bool) -> Next {
        self.skips_changes = !wants_changes;
        let change = if wants_changes { self.next_change() } else { None };
        if let Some(event) = change.or_else(|| self.hand_over.pop_ready().map(Event::Delivery)) {
            return Next::Event(event);
        }
        match &self.ended {
            Some(error) if !self.is_end_told => {
                self.is_end_told = true;
                Next::Error(error.clone())
            }
            Some(_) => Next::End,
            None if self.closing.is_some() => Next::End,
            None => Next::Wait,
        }
    }

    /// Queues a settle. Returns whether a frame can be sent now; otherwise the settle is sent after the next response.
    pub(crate) fn settle(&mut self, item: Item) -> bool {
        if item.kind != SettleKind::Progress {
            self.hand_over.set_settling(item.message, item.delivery_id, true);
        }
        self.settles.push(item);
        self.settles.wants_to_send()
    }

    /// Called after each read. If the handler has work, holds back sendable settles so that the handler's next settles
    /// share their frame; otherwise a window that was split once would stay split. Returns whether settles are held
    /// back.
    pub(crate) fn let_settles_wait(&mut self) -> bool {
        self.settles_wait = self.hand_over.has_ready() && self.settles.wants_to_send() && !self.settles.are_in_halves();
        self.settles_wait
    }

    /// Stops holding back settles, after the handler has had a chance to run.
    pub(crate) const fn end_wait(&mut self) {
        self.settles_wait = false;
    }

    /// Sets the credit window for this and later connections.
    pub(crate) fn set_credit(&mut self, messages: Option<u16>, bytes: Option<u32>) {
        self.settings.credit_count = messages.unwrap_or(Subscribe::GROUP_CREDIT_COUNT);
        self.settings.credit_bytes = bytes.unwrap_or(Subscribe::GROUP_CREDIT_BYTES);
        self.is_credit_changed = true;
    }

    /// Starts a pull, replacing any canceled one.
    pub(crate) fn pull(&mut self, limits: PullOptions, reply: oneshot::Sender<DoneResult>) {
        // With no credit and no open pull, every later delivery results from this call.
        if self.settings.credit_count == 0 && self.pull.is_none() {
            self.asked_ns = self.event_builder.as_ref().map(EventBuilder::now_ns);
            self.first_asked_ns = self.first_asked_ns.or(self.asked_ns);
        }
        let is_open = self.pull.as_ref().is_some_and(|pull| pull.is_sent);
        self.pull = Some(PullRequest { limits, is_sent: is_open, reply });
    }

    /// Releases all held deliveries, and leaves the group once the pending settles complete.
    pub(crate) fn close(&mut self, reply: Option<oneshot::Sender<DoneResult>>, effects: &mut Effects) {
        if self.ended.is_some() {
            self.is_end_told = true;
            if let Some(reply) = reply {
                effects.push(Effect::Done(reply, Ok(())));
            }
            return;
        }
        self.release_held();
        self.pull = None;
        let closing = self.closing.get_or_insert_with(|| Closing {
            call_ns: self.event_builder.as_ref().map_or(0, EventBuilder::now_ns),
            ..Closing::default()
        });
        closing.reply = reply;
        effects.wake(&self.ready);
    }

    fn release_held(&mut self) {
        for item in self.hand_over.release_all() {
            self.settles.push(item);
        }
    }

    pub(crate) fn disconnected(&mut self, effects: &mut Effects) {
        self.topic.disconnected();
        self.member = None;
        self.lose_partitions(effects);
        self.abandon_join(effects);
        self.alive.disconnected();
        self.heartbeat_at = None;
        self.settles.disconnected(effects);
        if let Some(pull) = &mut self.pull {
            pull.is_sent = false;
        }
        if let Some(closing) = &mut self.closing {
            closing.is_leave_sent = false;
        }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let renewal = self.hand_over.next_renewal().filter(|_| self.member.is_some());
        [self.retry_at, self.heartbeat_at, renewal].into_iter().flatten().min()
    }

    pub(crate) fn on_timer(&mut self, now: Instant, link: &mut Link) {
        self.retry_at = self.retry_at.filter(|at| *at > now);
        let Some(member) = self.member else { return };
        if self.heartbeat_at.is_some_and(|at| at <= now) {
            self.heartbeat_at = Some(now + self.settings.heartbeat_every);
            self.asks_to_live();
            member.heartbeat(HeartbeatState::Active).encode(&mut link.out);
            link.sent.push_back(Sent::Heartbeat { subscription: self.home.subscription });
        }
        if self.hand_over.next_renewal().is_some_and(|at| at <= now) {
            for item in self.hand_over.renewals(self.settings.is_renewing, now) {
                self.settles.push(item);
            }
        }
    }

    /// Stops the consumer and fails every outstanding operation with `error`.
    pub(crate) fn end(&mut self, error: &ClientError, effects: &mut Effects) {
        if self.ended.is_some() {
            return;
        }
        let unsettled = SettleError::from(error.clone().with_outcome(Outcome::Unknown));
        for item in self.settles.take_all() {
            self.answer(item, None, Err(unsettled.clone()), effects);
        }
        // No leave was confirmed, so the session is left to expire.
        self.abandon_join(effects);
        self.lose_session(effects);
        self.lose_partitions(effects);
        // Settling is no longer possible, so discard the buffered deliveries.
        drop(self.hand_over.release_all());
        let pull = self.pull.take().map(|pull| pull.reply);
        let closing = self.closing.take().and_then(|closing| closing.reply);
        for waiting in [self.opened.take(), pull, closing].into_iter().flatten() {
            effects.push(Effect::Done(waiting, Err(error.clone())));
        }
        self.topic.disconnected();
        self.member = None;
        self.identity = None;
        self.heartbeat_at = None;
        self.retry_at = None;
        // A deliberate close is not reported as an error.
        self.is_end_told |= matches!(error, ClientError::Closed { .. });
        self.ended = Some(error.clone());
        effects.wake(&self.ready);
    }

    /// Whether the subscription has ended and has no error left to report.
    pub(crate) const fn is_finished(&self) -> bool {
        self.ended.is_some() && self.is_end_told
    }

    pub(crate) const fn ended(&self) -> Option<&ClientError> {
        self.ended.as_ref()
    }

    /// Completes a close, after leaving the group or when there is no session to leave.
    fn finish(&mut self, effects: &mut Effects) {
        if let Some(reply) = self.closing.as_mut().and_then(|closing| closing.reply.take()) {
            effects.push(Effect::Done(reply, Ok(())));
        }
        self.end(&ClientError::Closed { outcome: Outcome::Refused }, effects);
    }
}

impl Member {
    const fn heartbeat(&self, state: HeartbeatState) -> Heartbeat {
        Heartbeat {
            subscription_id: self.subscription_id,
            member_id: self.member_id,
            membership_epoch: self.membership_epoch,
            assignment_epoch: self.assignment_epoch,
            state,
        }
    }
}
