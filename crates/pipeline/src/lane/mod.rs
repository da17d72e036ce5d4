//! One client's requests and subscriptions in one shard, across the streams to its leaders.
//!
//! # Invariants
//! 1. Every reply slot of the client gets one reply, in request order, and every pull one end.
//! 2. A write that may have reached a leader is never sent again.
//! 3. While a resume is in flight, nothing else is sent: the leader does not know the subscription yet.

mod breaks;
mod displaced;
mod members;
mod subscription;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use mortarmq_calls::refusal::overloaded;
use mortarmq_calls::{Delivery, Failure, Reply, Request, Response, StreamInput, Unsent};
use mortarmq_shard::command::ITEMS_MAX;
use mortarmq_shard::family::Key;
use mortarmq_shard::{Notice, SettleItem, SettleKind};
use mortarmq_types::{MemberId, Position, TopicIncarnation};
use mortarmq_wire::ErrorCode;

use super::budget::{ResendBudget, Reservation};
pub(super) use displaced::Displaced;
use subscription::{CreditChange, Subscription};

/// The path from one connection or channel to whichever node leads a shard.
#[derive(Debug, Default)]
pub(super) struct Lane {
    budget: ResendBudget,
    /// The number of requests sent on the current stream.
    sent: u64,
    /// The requests that await replies, oldest first.
    in_flight: VecDeque<Pending>,
    /// The open pulls, by subscription and oldest first. They are answered outside the reply order.
    pulls: BTreeMap<u16, VecDeque<Pull>>,
    /// The number of resumes in flight.
    resumes: usize,
    /// The requests that wait for the resumes in flight.
    queued: VecDeque<Pending>,
    subscriptions: BTreeMap<u16, Subscription>,
    deleted_while_joining: BTreeSet<u16>,
    /// The highest position of any reply.
    reported: Position,
    /// The highest position that was reported before the requests in flight were sent.
    floor: Position,
    is_half_closed: bool,
    is_evicted: bool,
    inputs: VecDeque<StreamInput>,
    events: VecDeque<PipelineEvent>,
}

/// An output of a pipeline for its client.
#[derive(Debug)]
pub enum PipelineEvent {
    /// Replies, in request order.
    Replies(Vec<Reply>),
    /// Leased messages.
    Deliveries {
        subscription: u16,
        /// The ownership epoch of the messages' partition; 0 in a shared group.
        ownership_epoch: u64,
        /// The messages, in lease order.
        messages: Vec<Delivery>,
    },
    /// A change of a subscription's partitions.
    Notice { subscription: u16, notice: Notice },
    /// The response to a pull, after all its messages.
    PullEnded {
        subscription: u16,
        /// The log position that the response reflects.
        position: Position,
        /// The number of messages delivered.
        result: Result<u16, Failure>,
    },
    /// A subscription was left, or a resume or a heartbeat found that its session is gone.
    Ended(u16),
    /// The queue of a member that joined in a role was deleted, which ends its subscription.
    Deleted(u16),
    /// The subscriptions cannot continue here, and all requests are answered. The adapter closes the connection, so that the
    /// client resumes elsewhere.
    Isolated,
}

/// A request that is not fully answered.
#[derive(Debug)]
struct Pending {
    request: Request,
    /// The number of earlier requests on the stream; set when the request is sent.
    number: u64,
    /// The number of replies that the request still needs.
    slots: u64,
    /// Whether the pipeline created the request, so that the client expects no reply.
    is_internal: bool,
    /// The budget for the request's payload. A publish or transaction without a reservation has dropped its payload and cannot be
    /// resent.
    reservation: Option<Reservation>,
}

#[derive(Debug)]
struct Pull {
    pending: Pending,
    /// The number of messages that were passed on while this pull was its subscription's oldest.
    received: usize,
    /// Whether the pull's stream broke. The resume then ends the pull.
    is_interrupted: bool,
}

impl Lane {
    pub(super) fn new(budget: ResendBudget) -> Self {
        Self { budget, ..Self::default() }
    }

    /// A lane to another shard, which opens its first stream itself.
    pub(super) fn sibling(&self) -> Self {
        Self { inputs: VecDeque::from([StreamInput::Open]), ..Self::new(self.budget.clone()) }
    }

    /// The number of replies that the client has yet to get.
    pub(super) fn outstanding_replies(&self) -> u64 {
        let mut count = 0;
        for pending in self.in_flight.iter().chain(&self.queued) {
            if !pending.is_internal && !matches!(pending.request, Request::Pull { .. }) {
                count += pending.slots;
            }
        }

        for event in &self.events {
            if let PipelineEvent::Replies(replies) = event {
                count += replies.len() as u64;
            }
        }
        count
    }

    /// The topic of a subscription.
    pub(super) fn topic_of(&self, subscription: u16) -> Option<TopicIncarnation> {
        self.subscriptions.get(&subscription).map(Subscription::topic)
    }

    /// Notifies the leader that these keys of the next request exist in no shard.
    pub(super) fn declare_absent(&mut self, keys: Vec<Key>) {
        self.queued.push_back(Pending::internal(Request::Absent(keys)));
        self.send_queued();
    }

    /// Sends requests of the client, in order.
    pub(super) fn submit(&mut self, requests: Vec<Request>) {
        if self.resumes > 0 || requests.is_empty() {
            for request in requests {
                self.queued.extend(Pending::with_budget(&self.budget, request).into_sendable());
            }
            return;
        }

        // A clone shares its payloads.
        for request in &requests {
            self.note_sent(Pending::with_budget(&self.budget, request.clone()));
        }
        self.inputs.push_back(StreamInput::Requests(requests));
    }

    /// Releases deliveries that the adapter did not write (failure rule 7).
    pub(super) fn release(&mut self, subscription: u16, unsent: Vec<Unsent>) {
        if self.is_evicted {
            // The stream closes without waiting for replies.
            return self.inputs.push_back(StreamInput::Unsent { subscription, unsent });
        }

        self.queued.extend(releases(subscription, &unsent));
        self.send_queued();
    }

    /// Reports that the client sends no more requests. Its pulls stop waiting.
    pub(super) fn end_requests(&mut self) {
        self.is_half_closed = true;
        self.send_queued();
    }

    /// Reports that the client is being disconnected for reading too slowly.
    pub(super) fn evict(&mut self) {
        self.is_evicted = true;
        self.inputs.push_back(StreamInput::Evicted);
    }

    /// Whether no request awaits a response.
    pub(super) fn is_idle(&self) -> bool {
        self.pulls.is_empty() && self.in_flight.iter().chain(&self.queued).all(|pending| pending.is_internal)
    }

    /// Whether new requests wait for the reply to a resume.
    pub(super) const fn is_resuming(&self) -> bool {
        self.resumes > 0
    }

    /// Frees the capacity that a burst has left.
    pub(super) fn shrink(&mut self) {
        self.in_flight.shrink_to_fit();
        self.queued.shrink_to_fit();
        self.inputs.shrink_to_fit();
        self.events.shrink_to_fit();
    }

    /// Handles [`ToConnection::Replies`](mortarmq_calls::ToConnection::Replies).
    ///
    /// # Panics
    /// If there are more replies than the requests need.
    pub(super) fn handle_replies(&mut self, mut replies: Vec<Reply>) {
        let was_resuming = self.resumes > 0;
        let first_event = self.events.len();
        replies.retain_mut(|reply| self.match_reply(reply));
        if !replies.is_empty() {
            self.events.insert(first_event, PipelineEvent::Replies(replies));
        }

        if self.in_flight.is_empty() {
            self.floor = self.reported;
        }
        if was_resuming {
            self.send_queued();
        }
    }

    /// Handles [`ToConnection::Deliveries`](mortarmq_calls::ToConnection::Deliveries).
    pub(super) fn handle_deliveries(&mut self, subscription: u16, ownership_epoch: u64, mut messages: Vec<Delivery>) {
        if let Some(found) = self.subscriptions.get_mut(&subscription) {
            found.note_deliveries(&mut messages);
        }
        if let Some(pull) = self.pulls.get_mut(&subscription).and_then(VecDeque::front_mut) {
            pull.received += messages.len();
        }
        self.events.push_back(PipelineEvent::Deliveries { subscription, ownership_epoch, messages });
    }

    /// Handles [`ToConnection::Notice`](mortarmq_calls::ToConnection::Notice).
    pub(super) fn handle_notice(&mut self, subscription: u16, notice: Notice) {
        if self.subscriptions.get_mut(&subscription).is_none_or(|found| found.note_notice(&notice)) {
            self.events.push_back(PipelineEvent::Notice { subscription, notice });
        }
    }

    /// Handles [`ToConnection::PullEnded`](mortarmq_calls::ToConnection::PullEnded).
    pub(super) fn handle_pull_end(&mut self, subscription: u16, position: Position, mut result: Result<u16, Failure>) {
        if has_code(&result, ErrorCode::UnknownTopic) {
            return self.handle_deletion(subscription);
        }

        let Some(pulls) = self.pulls.get_mut(&subscription) else { return };
        // This error rejects a second pull; the first is still open.
        let is_second = pulls.len() > 1 && has_code(&result, ErrorCode::MaxWaitingPulls);
        let Some(mut pull) = pulls.remove(usize::from(is_second)) else { return };
        if pulls.is_empty() {
            self.pulls.remove(&subscription);
        }

        if pull.is_interrupted
            && let Ok(count) = &mut result
            && let Request::Pull { max_messages, wait_ms, .. } = &mut pull.pending.request
        {
            if pull.received == 0 {
                // An empty response says that the group has nothing to deliver, so the leader has to check.
                *wait_ms = 0;
                self.queued.push_back(pull.pending);
                return self.send_queued();
            }
            *count = u16::try_from(pull.received).unwrap_or(u16::MAX).min(*max_messages);
        }
        self.events.push_back(PipelineEvent::PullEnded { subscription, position, result });
    }

    /// The next input for the stream.
    pub(super) fn poll_input(&mut self) -> Option<StreamInput> {
        self.inputs.pop_front()
    }

    /// The next event for the client.
    pub(super) fn poll_event(&mut self) -> Option<PipelineEvent> {
        self.events.pop_front()
    }

    fn note_sent(&mut self, mut pending: Pending) {
        let is_resume = matches!(pending.request, Request::Resume(_));
        assert!(is_resume || self.resumes == 0, "invariant 3: a request is sent during {} resumes", self.resumes);

        pending.number = self.sent;
        self.sent += 1;
        if let Request::Member(request) = &pending.request {
            self.forget_if_leaving(request);
        }

        if let Request::Pull { subscription, .. } = pending.request {
            self.pulls.entry(subscription).or_default().push_back(Pull { pending, received: 0, is_interrupted: false });
        } else {
            self.in_flight.push_back(pending);
        }
    }

    fn send(&mut self, batch: VecDeque<Pending>) {
        if batch.is_empty() {
            return;
        }

        self.inputs.push_back(StreamInput::Requests(batch.iter().map(|pending| pending.request.clone()).collect()));
        for pending in batch {
            self.note_sent(pending);
        }
    }

    fn send_queued(&mut self) {
        if self.resumes > 0 {
            return;
        }

        let queued = std::mem::take(&mut self.queued);
        self.send(queued);
        if self.is_half_closed {
            self.inputs.push_back(StreamInput::NoMoreRequests);
        }
    }

    /// Matches a reply to the oldest request. Returns whether it is for the client.
    fn match_reply(&mut self, reply: &mut Reply) -> bool {
        if matches!(reply.result, Err(_) | Ok(Response::Pong)) {
            // P10: errors and pongs need no commit, so they can come from a node that is behind an earlier leader.
            reply.position = reply.position.max(self.floor);
        }
        self.reported = self.reported.max(reply.position);

        let oldest = self.in_flight.front_mut().expect("invariant 1: the node replies once per slot");
        let is_for_client = !oldest.is_internal;
        assert!(oldest.slots > 0, "invariant 1: request {} has all its replies", oldest.number);
        oldest.slots -= 1;
        if oldest.slots == 0
            && let Some(answered) = self.in_flight.pop_front()
        {
            self.finish_request(answered, reply);
        }
        is_for_client
    }

    fn finish_request(&mut self, answered: Pending, reply: &Reply) {
        match (answered.request, &reply.result) {
            (Request::Subscribe(mut subscribe), Ok(Response::Subscribed { member, secret, resumable, .. }))
                if *member != MemberId::ZERO =>
            {
                // The client's own resume names an existing member in its options.
                subscribe.member = *member;
                subscribe.secret = *secret;

                let id = subscribe.subscription;
                let subscription = Subscription::new(subscribe, reply.position, resumable.clone(), self.sent);
                self.subscriptions.insert(id, subscription);
            }
            (Request::Credit { subscription, add, messages, bytes }, Ok(Response::Credit(granted))) => {
                if let Some(found) = self.subscriptions.get_mut(&subscription) {
                    let change = if add { CreditChange::Add } else { CreditChange::Set { messages, bytes } };
                    found.note_credit(change, granted);
                }
            }
            (Request::Heartbeat { subscription, leave }, result) => {
                // After a leave with an unknown outcome, the next resume shows whether the session lives.
                let has_left = leave && result.is_ok();
                // A heartbeat that was sent before its SUB was answered can get this error although the session lives.
                let is_gone = has_code(result, ErrorCode::UnknownMember)
                    && self.subscriptions.get(&subscription).is_some_and(|found| found.was_open_for(answered.number));
                if has_left || is_gone {
                    self.end_subscription(subscription);
                }
            }
            (Request::Settle { subscription, items }, Err(_)) if answered.is_internal => {
                // A leader that refuses requests for now still accepts a release that needs no reply.
                let unsent = items.iter().map(released_lease).collect();
                self.inputs.push_back(StreamInput::Unsent { subscription, unsent });
            }
            (Request::Member(request), _) => self.finish_member_request(&request, reply),
            (Request::Resume(resume), _) => self.finish_resume(resume.subscription, reply),
            _ => {}
        }
    }

    fn end_subscription(&mut self, subscription: u16) {
        if self.subscriptions.remove(&subscription).is_some() {
            self.events.push_back(PipelineEvent::Ended(subscription));
        }
    }
}

impl Pending {
    fn new(request: Request) -> Self {
        Self { slots: request.reply_slots(), request, number: 0, is_internal: false, reservation: None }
    }

    /// Keeps a request, but its payload only if the budget has capacity.
    fn with_budget(budget: &ResendBudget, request: Request) -> Self {
        let mut pending = Self::new(request);
        if let Some(run) = pending.request.run_mut() {
            pending.reservation = budget.reserve(run.commands.len());
            if pending.reservation.is_none() {
                run.commands = Bytes::new();
            }
        }
        pending
    }

    /// Returns an unsent request, or its refusals if it has lost its payload.
    fn into_sendable(mut self) -> Vec<Self> {
        if self.reservation.is_none() && self.request.run().is_some() {
            return self.refusals(&overloaded());
        }

        // A cut can fall within a run of routes.
        if let Request::Publish(run) = &mut self.request
            && let Some(unanswered) = run.split_off(run.count - self.slots as u32)
        {
            *run = unanswered;
        }
        vec![self]
    }

    fn refusals(&self, failure: &Failure) -> Vec<Self> {
        (0..self.slots).map(|_| Self::new(Request::Refused(failure.clone()))).collect()
    }

    fn internal(request: Request) -> Self {
        Self { is_internal: true, ..Self::new(request) }
    }
}

fn releases(subscription: u16, unsent: &[Unsent]) -> impl Iterator<Item = Pending> {
    unsent.chunks(ITEMS_MAX).map(move |chunk| {
        Pending::internal(Request::Settle { subscription, items: chunk.iter().map(release_item).collect() })
    })
}

fn has_code<T>(result: &Result<T, Failure>, code: ErrorCode) -> bool {
    result.as_ref().is_err_and(|failure| failure.code == code)
}

const fn released_lease(item: &SettleItem) -> Unsent {
    Unsent { partition: item.partition, seq: item.first_seq, delivery_id: item.first_delivery }
}

const fn release_item(lease: &Unsent) -> SettleItem {
    SettleItem {
        partition: lease.partition,
        first_seq: lease.seq,
        first_delivery: lease.delivery_id,
        count: 1,
        kind: SettleKind::Release,
    }
}
