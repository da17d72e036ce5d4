//! Sends each request of a pipeline to the shard of its topic.
//!
//! Publishes and settles go to the cached shard of their topic. For any other topic, the pipeline queries the host, and later requests
//! wait. When a stream breaks, its unanswered requests and its subscriptions are located again.
//!
//! # Invariants
//! 1. Requests leave in the client's order, and after the resumes of all subscriptions.
//! 2. A request is **exclusive** if it names a topic by name, opens a subscription or changes a cached shard. It leaves after the
//!    replies to all earlier requests, and later requests wait for its reply. That reply therefore reaches the client before any
//!    delivery that follows from it.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use mortarmq_calls::refusal::{isolated, unplaced};
use mortarmq_calls::{Failure, HostQuery, HostResponse, Needs, Reply, Request, Response, Unsent};
use mortarmq_shard::family::Key;
use mortarmq_types::{Position, ShardId, mutant};

use super::lane::{Displaced, Lane, PipelineEvent};
use super::pipeline::Lanes;
use super::reorder::Reorder;
use super::shard_cache::ShardCache;

/// The requests of a pipeline that are not in a lane, and the state that decides their shards.
#[derive(Debug, Default)]
pub(super) struct Routing {
    waiting: VecDeque<Waiting>,
    replies: Reorder,
    /// The end of the slots of the last exclusive request, or of the last request that went to shard 0 before routing began.
    barrier: u64,
    /// The number of streams that were cut since the last reply.
    cuts: u32,
    /// Whether a stream was cut since the last host query.
    is_retry: bool,
    host_query: QueryState,
    /// The needs of the host query that has just failed, and its error. Later requests with the same needs fail at once, or each would
    /// wait as long.
    refused: Option<(Needs, Failure)>,
    shard_cache: ShardCache,
    /// The lane of each subscription. A subscription from before routing began has no entry, and is in shard 0.
    subscriptions: BTreeMap<u16, ShardId>,
    displaced: BTreeMap<u16, Displaced>,
    /// Whether the client sends no more requests.
    has_ended: bool,
    /// Whether the lanes have yet to be notified that no more requests follow.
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

/// The state of the host query that locates the first displaced subscription, or else the first waiting request.
#[derive(Debug, Default)]
enum QueryState {
    #[default]
    None,
    Due(HostQuery),
    Open,
    /// The query is in flight, but a break has put another subscription or request first, so the response is discarded.
    Outdated,
    Responded(Result<HostResponse, Failure>),
}

/// The thing whose shard the host is to find.
#[derive(Clone, Copy, PartialEq, Eq)]
enum QuerySubject {
    Request,
    Subscription,
}

/// The next step for a waiting request.
enum Dispatch {
    Send {
        shard: ShardId,
        absent: Vec<Key>,
        is_exclusive: bool,
    },
    Reply(Result<Response, Failure>),
    /// The request needs a response of the host, or the replies to all earlier requests.
    Wait,
}

impl Routing {
    /// Starts routing for a pipeline that has so far sent everything through this lane to shard 0.
    pub(super) fn after(lane: &Lane) -> Self {
        let mut routing = Self::default();
        let slots = routing.replies.reserve(lane.outstanding_replies());

        routing.barrier = slots.end;
        routing.replies.expect(ShardId::ZERO, slots);
        routing
    }

    pub(super) fn add(&mut self, requests: Vec<Request>) {
        for request in requests {
            self.waiting.push_back(Waiting { slots: self.replies.reserve(ordered_slots(&request)), request });
        }
    }

    pub(super) const fn end_requests(&mut self) {
        self.has_ended = true;
        self.is_ending = true;
    }

    pub(super) fn handle_host_response(&mut self, response: Result<HostResponse, Failure>) {
        let is_open = matches!(self.host_query, QueryState::Open | QueryState::Outdated);
        assert!(is_open, "the host responded while the query was {:?}", self.host_query);

        self.host_query = if matches!(self.host_query, QueryState::Outdated) {
            QueryState::None
        } else {
            QueryState::Responded(response)
        };
    }

    pub(super) fn release(&mut self, lanes: &mut Lanes, subscription: u16, unsent: Vec<Unsent>) {
        match self.displaced.get_mut(&subscription) {
            Some(displaced) => displaced.release(subscription, &unsent),
            None => lanes.get(self.shard_of(subscription)).release(subscription, unsent),
        }
    }

    /// Takes the requests and subscriptions out of a lane whose stream has broken.
    pub(super) fn reclaim(&mut self, shard: ShardId, lane: &mut Lane, is_cut: bool) {
        self.collect(shard, lane);
        self.shard_cache.forget(shard);
        self.cuts += u32::from(is_cut);
        self.is_retry |= is_cut;
        self.is_ending |= self.has_ended;

        let later = std::mem::take(&mut self.waiting);
        let mut end = self.replies.head();
        for request in lane.evacuate(&mut self.displaced) {
            let count = ordered_slots(&request);
            for _ in 0..count {
                end = self.replies.next_slot(shard) + 1;
            }
            if count > 0 {
                self.barrier = self.barrier.min(end - count);
            }
            self.waiting.push_back(Waiting { request, slots: end - count..end });
        }
        assert!(!self.replies.awaits(shard), "cache invariant 1: shard {shard} is forgotten, but still has requests");

        self.waiting.extend(later);
        self.waiting.make_contiguous().sort_by_key(|waiting| (waiting.slots.start, waiting.slots.end));

        let is_open = matches!(self.host_query, QueryState::Open | QueryState::Outdated);
        self.host_query = if is_open { QueryState::Outdated } else { QueryState::None };
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.replies.is_empty() && !self.displaced.values().any(Displaced::has_pull)
    }

    pub(super) fn is_blocked(&self) -> bool {
        !self.waiting.is_empty() || !self.displaced.is_empty()
    }

    pub(super) fn shrink(&mut self) {
        self.waiting.shrink_to_fit();
        self.events.shrink_to_fit();
        self.replies.shrink();
    }

    pub(super) fn poll_host_query(&mut self) -> Option<HostQuery> {
        match std::mem::replace(&mut self.host_query, QueryState::Open) {
            QueryState::Due(query) => return Some(query),
            other => self.host_query = other,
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

        self.resume_displaced(lanes);
        self.send_waiting(lanes);

        if self.is_ending && !self.is_blocked() {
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
                        let slot = self.replies.next_slot(shard);
                        self.replies.fill(slot, reply);
                    }
                    self.release_replies();
                }
                PipelineEvent::Isolated => self.isolate(),
                other => self.events.push_back(other),
            }
        }
    }

    const fn isolate(&mut self) {
        self.is_isolated = true;
        self.is_ending = true;
    }

    fn release_replies(&mut self) {
        let replies = self.replies.take_ready();
        if !replies.is_empty() {
            self.cuts = 0;
            self.events.push_back(PipelineEvent::Replies(replies));
        }
    }

    fn resume_displaced(&mut self, lanes: &mut Lanes) {
        while !self.host_query.is_pending()
            && let Some((id, displaced)) = self.displaced.pop_first()
        {
            match self.host_query.take_response() {
                Some(Ok(HostResponse::Shard { shard, .. })) => {
                    self.subscriptions.insert(id, shard);
                    lanes.get(shard).adopt(id, displaced);
                }
                None if !self.is_isolated => {
                    self.locate(Needs::id(displaced.topic()), QuerySubject::Subscription);
                    self.displaced.insert(id, displaced);
                }
                Some(_) | None => {
                    if displaced.has_pull() {
                        let position = Position::default();
                        self.events.push_back(PipelineEvent::PullEnded {
                            subscription: id,
                            position,
                            result: Err(isolated()),
                        });
                    }
                    self.isolate();
                }
            }
        }
    }

    /// Sends the requests that can go to a shard, and answers those that need none.
    fn send_waiting(&mut self, lanes: &mut Lanes) {
        let mut batches: BTreeMap<ShardId, Vec<Request>> = BTreeMap::new();
        let mut last_slot = 0;
        while let Some(Waiting { request, slots }) = self.next_waiting() {
            assert!(slots.start >= last_slot, "invariant 1: slots {slots:?} follow slot {last_slot}");
            last_slot = slots.start;

            match self.dispatch(lanes, &request, slots.start) {
                Dispatch::Wait => {
                    self.waiting.push_front(Waiting { request, slots });
                    break;
                }
                Dispatch::Reply(result) => self.reply(&request, slots, &result),
                Dispatch::Send { shard, absent, is_exclusive } => {
                    let is_exclusive = is_exclusive || needs_exclusive(&request);
                    let awaited = if is_exclusive { slots.start } else { self.barrier };
                    assert!(self.displaced.is_empty(), "invariant 1: slots {slots:?} leave before a resume");
                    assert!(
                        self.replies.has_reached(awaited),
                        "invariant 2: slots {slots:?} leave before reply {awaited}"
                    );

                    let batch = batches.entry(shard).or_default();
                    if !absent.is_empty() && shard != ShardId::ZERO {
                        lanes.get(shard).submit(std::mem::take(batch));
                        lanes.get(shard).declare_absent(absent);
                    }
                    if is_exclusive {
                        self.barrier = slots.end;
                    }

                    self.subscriptions.extend(opened_subscription(&request).map(|opened| (opened, shard)));
                    self.replies.expect(shard, slots);
                    batch.push(request);
                }
            }
        }

        for (shard, requests) in batches {
            lanes.get(shard).submit(requests);
        }
        self.refused = None;
    }

    /// Takes the first waiting request, if it may leave. From a run of routes, takes only the leading routes that share a shard.
    fn next_waiting(&mut self) -> Option<Waiting> {
        let Waiting { request, slots } = self.waiting.front()?;
        let awaited = if needs_exclusive(request) { slots.start } else { self.barrier };
        if !self.replies.has_reached(awaited) || self.host_query.is_pending() {
            return None;
        }

        let mut first = self.waiting.pop_front()?;
        if let Request::Publish(run) = &mut first.request
            && run.is_routes()
            && let Some(rest) = run.split_off(self.shard_cache.common_prefix(run))
        {
            let end = std::mem::replace(&mut first.slots.end, first.slots.start + u64::from(run.count));
            self.waiting.push_front(Waiting { request: Request::Publish(rest), slots: first.slots.end..end });
        }
        Some(first)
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

    fn dispatch(&mut self, lanes: &mut Lanes, request: &Request, slot: u64) -> Dispatch {
        // The response belongs to this request, so it is consumed even if the request turns out not to need it.
        let response = self.host_query.take_response();
        if let Some(result) = self.local_result(request) {
            return Dispatch::Reply(result);
        }

        // A subscription stays in its lane until the leader cuts the stream.
        let subscribed = request.subscription().map(|used| (used, self.shard_of(used)));
        let lane = subscribed.map(|(_, shard)| shard);
        let mut needs = Needs::of_request(request);
        if let Some((used, shard)) = subscribed
            && !needs.keys.is_empty()
        {
            needs.keys.extend(lanes.get(shard).topic_of(used).map(Key::Id));
        }

        match response {
            Some(Ok(HostResponse::Shard { shard, absent })) => {
                self.dispatch_to_located(needs.keys, lane.unwrap_or(shard), absent, slot)
            }
            Some(Ok(HostResponse::Metadata(view))) => Dispatch::Reply(Ok(Response::Metadata(view))),
            Some(Err(failure)) => {
                self.refused = Some((needs, failure.clone()));
                Dispatch::Reply(Err(failure))
            }
            None => self.dispatch_unlocated(request, needs, lane),
        }
    }

    /// The result of a request that is not sent to any shard.
    fn local_result(&self, request: &Request) -> Option<Result<Response, Failure>> {
        if matches!(request, Request::Ping) {
            return Some(Ok(Response::Pong));
        }
        if let Request::Refused(failure) = request {
            return Some(Err(failure.clone()));
        }
        if self.is_isolated {
            return Some(Err(isolated()));
        }
        (self.cuts > CUTS_MAX).then(|| Err(unplaced()))
    }

    /// Sends a request whose shard is known, or else queries the host. `lane` is the shard of the request's subscription.
    fn dispatch_unlocated(&mut self, request: &Request, needs: Needs, lane: Option<ShardId>) -> Dispatch {
        if let Request::Metadata { names } = request {
            self.host_query = QueryState::Due(HostQuery::Metadata(names.clone()));
            return Dispatch::Wait;
        }

        if needs == Needs::default() {
            return Dispatch::Send { shard: lane.unwrap_or_default(), absent: Vec::new(), is_exclusive: false };
        }
        if let Some(shard) = self.shard_cache.shard_of(&needs.keys)
            && !request.names_topic()
            && lane.is_none_or(|lane| lane == shard)
        {
            return Dispatch::Send { shard, absent: Vec::new(), is_exclusive: false };
        }

        if let Some((refused, failure)) = &self.refused
            && *refused == needs
        {
            return Dispatch::Reply(Err(failure.clone()));
        }
        self.locate(needs, QuerySubject::Request);
        Dispatch::Wait
    }

    /// Caches the shard that the host has named, and sends the request there. If that changes an entry, the request first waits for all
    /// earlier replies, or it could overtake a request in the old shard (P8).
    fn dispatch_to_located(&mut self, keys: Vec<Key>, shard: ShardId, absent: Vec<Key>, slot: u64) -> Dispatch {
        let mut is_exclusive =
            self.shard_cache.would_replace(&keys, shard) || (!absent.is_empty() && shard != ShardId::ZERO);
        mutant!(RerouteEarly, is_exclusive = false);

        if is_exclusive && !self.replies.has_reached(slot) {
            self.host_query = QueryState::Responded(Ok(HostResponse::Shard { shard, absent }));
            return Dispatch::Wait;
        }
        self.shard_cache.insert(keys, shard, &absent);
        Dispatch::Send { shard, absent, is_exclusive }
    }

    fn locate(&mut self, needs: Needs, subject: QuerySubject) {
        let is_resume = subject == QuerySubject::Subscription;
        let is_retry = std::mem::take(&mut self.is_retry);
        self.host_query = QueryState::Due(HostQuery::Locate { needs, is_retry, is_resume });
    }

    fn shard_of(&self, subscription: u16) -> ShardId {
        self.subscriptions.get(&subscription).copied().unwrap_or_default()
    }
}

impl QueryState {
    const fn is_pending(&self) -> bool {
        matches!(self, Self::Due(_) | Self::Open | Self::Outdated)
    }

    fn take_response(&mut self) -> Option<Result<HostResponse, Failure>> {
        assert!(!self.is_pending(), "a second query would be sent while the first is {self:?}");
        if let Self::Responded(response) = std::mem::take(self) { Some(response) } else { None }
    }
}

/// The slots that a request takes in the reply order.
fn ordered_slots(request: &Request) -> u64 {
    if matches!(request, Request::Pull { .. }) { 0 } else { request.reply_slots() }
}

/// Whether a request is exclusive by its kind (invariant 2).
const fn needs_exclusive(request: &Request) -> bool {
    request.names_topic() || matches!(request, Request::Subscribe(_))
}

fn opened_subscription(request: &Request) -> Option<u16> {
    match request {
        Request::Subscribe(subscribe) => Some(subscribe.subscription),
        Request::Member(request) => request.new_session().map(|_| request.subscription),
        _ => None,
    }
}

/// The most cuts without a reply. The host delays each retry by up to a tick, so a request gives up after about five seconds.
const CUTS_MAX: u32 = 100;
