//! Sends each request of a pipeline to the shard of its topic.
//!
//! Publishes and settles follow remembered routes. For any other topic, the pipeline asks the host, and later requests wait.
//!
//! # Invariants
//! 1. Requests leave in the client's order.
//! 2. A request that names a topic by name, or opens a subscription, runs alone. It can therefore be repeated in another shard,
//!    and its reply reaches the client before any delivery that follows from it.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use mortarmq_calls::{Failure, Reply, Request, Response, Source};
use mortarmq_shard::placement::PlacementError;
use mortarmq_types::{Position, ShardId, TopicIncarnation};

use super::reorder::Reorder;
use super::{Lane, Lanes, PipelineEvent};
use crate::api::connection::{Answer, Question};
use crate::api::needs::{Needs, TopicKey};
use crate::api::refusal::{failure, isolated, unplaced};

/// The requests of a pipeline that are not in a lane, and the routes that it knows.
#[derive(Debug, Default)]
pub(super) struct Routing {
    waiting: VecDeque<Waiting>,
    replies: Reorder,
    /// The end of the slots of the requests that went to shard 0 before routing began. Later requests wait for all of them.
    inherited: u64,
    /// The end of the slots of the last request that runs alone.
    barrier: u64,
    /// The number of times that a shard has sent that request back.
    bounces: u32,
    inquiry: Inquiry,
    /// The shard of each topic; `None` if it was deleted.
    topics: BTreeMap<TopicIncarnation, Option<ShardId>>,
    subscriptions: BTreeMap<u16, ShardId>,
    /// Whether the lanes have yet to learn that no more requests follow.
    is_ending: bool,
    /// Whether a lane is isolated, and the client has yet to learn that.
    is_isolated: bool,
    events: VecDeque<PipelineEvent>,
}

#[derive(Debug)]
struct Waiting {
    request: Request,
    slots: Range<u64>,
}

/// The state of the question about the first waiting request.
#[derive(Debug, Default)]
enum Inquiry {
    #[default]
    None,
    Due(Question),
    Open,
    Answered(Result<Answer, Failure>),
}

/// What to do with a request.
enum Route {
    Send(ShardId),
    Reply(Result<Response, Failure>),
    Ask(Question),
}

impl Routing {
    /// Takes over from a pipeline that has sent everything to shard 0.
    pub(super) fn after(lane: &Lane) -> Self {
        let mut routing = Self::default();
        let slots = routing.replies.reserve(lane.owed_replies());

        routing.inherited = slots.end;
        routing.replies.expect(ShardId::ZERO, slots);
        routing
    }

    pub(super) fn add(&mut self, requests: Vec<Request>) {
        for request in requests {
            let count = if matches!(request, Request::Pull { .. }) { 0 } else { request.reply_slots() };
            self.waiting.push_back(Waiting { request, slots: self.replies.reserve(count) });
        }
    }

    pub(super) const fn end_requests(&mut self) {
        self.is_ending = true;
    }

    pub(super) fn handle_answer(&mut self, answer: Result<Answer, Failure>) {
        self.inquiry = Inquiry::Answered(answer);
    }

    pub(super) fn shard_of(&self, subscription: u16) -> Option<ShardId> {
        self.subscriptions.get(&subscription).copied()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.replies.is_empty()
    }

    pub(super) fn is_blocked(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn shrink(&mut self) {
        self.waiting.shrink_to_fit();
        self.events.shrink_to_fit();
        self.replies.shrink();
    }

    pub(super) fn poll_question(&mut self) -> Option<Question> {
        match std::mem::replace(&mut self.inquiry, Inquiry::Open) {
            Inquiry::Due(question) => return Some(question),
            other => self.inquiry = other,
        }
        None
    }

    pub(super) fn poll_event(&mut self) -> Option<PipelineEvent> {
        self.events.pop_front()
    }

    /// Takes the events of the lanes, and sends the requests that can leave.
    pub(super) fn advance(&mut self, lanes: &mut Lanes) {
        for (shard, lane) in lanes.iter_mut() {
            self.collect(shard, lane);
        }

        let mut batches: BTreeMap<ShardId, Vec<Request>> = BTreeMap::new();
        while let Some((shard, request)) = self.next_request() {
            batches.entry(shard).or_default().push(request);
        }
        for (shard, requests) in batches {
            lanes.get(shard).submit(requests);
        }

        if self.is_ending && self.waiting.is_empty() {
            self.is_ending = false;
            for (_, lane) in lanes.iter_mut() {
                lane.end_requests();
            }
        }
        if self.is_isolated && self.is_idle() && lanes.iter().all(Lane::is_idle) {
            self.is_isolated = false;
            self.events.push_back(PipelineEvent::Isolated);
        }
    }

    fn collect(&mut self, shard: ShardId, lane: &mut Lane) {
        while let Some(event) = lane.poll_event() {
            match event {
                PipelineEvent::Replies(replies) => {
                    for reply in replies {
                        self.accept(shard, lane, reply);
                    }
                    self.release_replies();
                }
                PipelineEvent::Isolated => {
                    self.is_isolated = true;
                    self.is_ending = true;
                }
                other => self.events.push_back(other),
            }
        }
    }

    /// Keeps a reply for the client, or queues its request again if that went to the wrong shard.
    fn accept(&mut self, shard: ShardId, lane: &mut Lane, reply: Reply) {
        let slot = self.replies.next_slot(shard);
        if !matches!(reply.result, Ok(Response::Moved)) {
            return self.replies.fill(slot, reply);
        }

        let index = self.waiting.partition_point(|waiting| waiting.slots.end <= slot);
        self.waiting.insert(index, Waiting { request: lane.take_misrouted(), slots: slot..slot + 1 });
        self.barrier = self.barrier.min(slot);
        self.bounces += 1;
    }

    fn release_replies(&mut self) {
        let replies = self.replies.take_ready();
        if !replies.is_empty() {
            self.bounces = 0;
            self.events.push_back(PipelineEvent::Replies(replies));
        }
    }

    /// The next request that can go to a shard. Those before it that need none are answered.
    fn next_request(&mut self) -> Option<(ShardId, Request)> {
        loop {
            let Waiting { request, slots } = self.waiting.front()?;
            let is_alone = runs_alone(request);
            let awaited = if is_alone { slots.start } else { self.barrier.max(self.inherited) };
            if !self.replies.has_reached(awaited) || matches!(self.inquiry, Inquiry::Due(_) | Inquiry::Open) {
                return None;
            }

            let Waiting { request, slots } = self.waiting.pop_front()?;
            match self.route(&request) {
                Route::Ask(question) => {
                    self.inquiry = Inquiry::Due(question);
                    self.waiting.push_front(Waiting { request, slots });
                }
                Route::Reply(result) => self.reply(&request, slots, &result),
                Route::Send(shard) => {
                    if is_alone {
                        self.barrier = slots.end;
                    }
                    self.subscriptions.extend(opened_subscription(&request).map(|opened| (opened, shard)));
                    self.replies.expect(shard, slots);
                    return Some((shard, request));
                }
            }
        }
    }

    fn reply(&mut self, request: &Request, slots: Range<u64>, result: &Result<Response, Failure>) {
        let position = Position::default();
        if let (&Request::Pull { subscription, .. }, Err(failure)) = (request, result) {
            self.events.push_back(PipelineEvent::PullEnded { subscription, position, result: Err(failure.clone()) });
        }

        for slot in slots {
            self.replies.fill(slot, Reply { position, result: result.clone() });
        }
        self.release_replies();
    }

    fn route(&mut self, request: &Request) -> Route {
        let answer = match std::mem::take(&mut self.inquiry) {
            Inquiry::Answered(answer) => Some(answer),
            Inquiry::None | Inquiry::Due(_) | Inquiry::Open => None,
        };

        let needs = Needs::of_request(request);
        let located = match (request, answer) {
            (Request::Ping, _) => return Route::Reply(Ok(Response::Pong)),
            (Request::Refused(failure), _) => return Route::Reply(Err(failure.clone())),
            _ if self.is_isolated => return Route::Reply(Err(isolated())),
            _ if self.bounces > BOUNCES_MAX => return Route::Reply(Err(unplaced())),
            (_, Some(Err(failure))) => return Route::Reply(Err(failure)),
            (_, Some(Ok(Answer::Metadata(view)))) => return Route::Reply(Ok(Response::Metadata(view))),
            (_, Some(Ok(Answer::Shard(shard)))) => self.remember(&needs, shard),
            (Request::Metadata { names }, None) => return Route::Ask(Question::Metadata(names.clone())),
            (_, None) => match self.recall(&needs) {
                Some(shard) => shard,
                None => return Route::Ask(Question::Locate { needs, is_retry: self.bounces > 0 }),
            },
        };

        // A subscription from before the first added shard has no entry.
        let subscribed = used_subscription(request).map(|used| self.shard_of(used).unwrap_or_default());
        match (subscribed, located) {
            (Some(one), Some(other)) if one != other => Route::Reply(Err(failure(&PlacementError::Apart.into()))),
            _ => Route::Send(subscribed.or(located).unwrap_or_default()),
        }
    }

    /// The answer of the host, if it can be told without asking.
    fn recall(&self, needs: &Needs) -> Option<Option<ShardId>> {
        match (&needs.new_topic, &needs.topics[..], needs.shard) {
            (None, [], shard) => Some(shard),
            (None, [TopicKey::Id(id)], None) => self.topics.get(id).copied(),
            _ => None,
        }
    }

    fn remember(&mut self, needs: &Needs, shard: Option<ShardId>) -> Option<ShardId> {
        if let ([TopicKey::Id(id)], None) = (&needs.topics[..], needs.shard) {
            if self.topics.len() >= ROUTES_MAX {
                self.topics.pop_first();
            }
            self.topics.insert(*id, shard);
        }
        shard
    }
}

/// Whether invariant 2 applies to a request.
const fn runs_alone(request: &Request) -> bool {
    request.names_topic() || matches!(request, Request::Subscribe(_))
}

fn opened_subscription(request: &Request) -> Option<u16> {
    match request {
        Request::Subscribe(subscribe) => Some(subscribe.subscription),
        Request::Member(request) => request.new_session().map(|_| request.subscription),
        _ => None,
    }
}

const fn used_subscription(request: &Request) -> Option<u16> {
    match *request {
        Request::Credit { subscription, .. }
        | Request::Pull { subscription, .. }
        | Request::Settle { subscription, .. }
        | Request::Transaction { source: Source::Subscription(subscription), .. }
        | Request::ConfirmNotice { subscription, .. }
        | Request::Heartbeat { subscription, .. } => Some(subscription),
        _ => None,
    }
}

/// The host delays each repeat by up to a tick, so a request gives up after about five seconds.
const BOUNCES_MAX: u32 = 100;

/// Bounds the memory of a client that keeps using new topics.
const ROUTES_MAX: usize = 4096;
