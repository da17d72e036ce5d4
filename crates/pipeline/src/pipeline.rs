//! The interface of a pipeline, and its lanes.

use std::collections::BTreeMap;

use mortarmq_calls::{FromConnection, Request, StreamEnd, ToConnection, Unsent};
use mortarmq_types::ShardId;

use crate::budget::ResendBudget;
use crate::lane::{Lane, PipelineEvent};
use crate::routing::Routing;

/// The path from one connection or channel to whichever nodes lead.
///
/// The driver opens the first stream to shard 0, and closes all streams at the end. It passes the client's requests to
/// [`Self::submit`], and the node's outputs to [`Self::handle`]. After each call, it drains [`Self::poll_input`] and
/// [`Self::poll_event`].
#[derive(Debug, Default)]
pub struct Pipeline {
    lanes: Lanes,
    /// The routing between shards; `None` while the cluster has one shard, as far as the pipeline knows.
    routing: Option<Box<Routing>>,
}

/// The lanes to shard 0, and to each other shard that a request has needed.
#[derive(Debug, Default)]
pub(crate) struct Lanes {
    pub(crate) first: Lane,
    pub(crate) others: BTreeMap<ShardId, Lane>,
}

impl Pipeline {
    /// Creates a pipeline that shares its node's budget.
    #[must_use]
    pub fn new(budget: ResendBudget) -> Self {
        Self { lanes: Lanes { first: Lane::new(budget), others: BTreeMap::new() }, routing: None }
    }

    /// Reports that the cluster has several shards. Otherwise the pipeline learns that from shard 0, which may be down.
    pub fn use_shards(&mut self) {
        if self.routing.is_none() {
            self.routing = Some(Box::new(Routing::after(&self.lanes.first)));
            self.route();
        }
    }

    /// Sends requests of the client. Requests for one topic keep their order.
    pub fn submit(&mut self, requests: Vec<Request>) {
        match &mut self.routing {
            Some(routing) => routing.add(requests),
            None => self.lanes.first.submit(requests),
        }
        self.route();
    }

    /// Releases deliveries that the adapter did not write (failure rule 7).
    pub fn release(&mut self, subscription: u16, unsent: Vec<Unsent>) {
        match &mut self.routing {
            Some(routing) => routing.release(&mut self.lanes, subscription, unsent),
            None => self.lanes.first.release(subscription, unsent),
        }
    }

    /// Reports that the client sends no more requests. Its pulls stop waiting.
    pub fn end_requests(&mut self) {
        match &mut self.routing {
            Some(routing) => routing.end_requests(),
            None => self.lanes.first.end_requests(),
        }
        self.route();
    }

    /// Reports that the client is being disconnected for reading too slowly.
    pub fn evict(&mut self) {
        for (_, lane) in self.lanes.iter_mut() {
            lane.evict();
        }
    }

    /// Whether no request awaits a response.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.lanes.iter().all(Lane::is_idle) && self.routing.as_ref().is_none_or(|routing| routing.is_idle())
    }

    /// Whether new requests wait for an output of the node: the reply to a resume, or something that routing needs.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.lanes.iter().any(Lane::is_resuming) || self.routing.as_ref().is_some_and(|routing| routing.is_blocked())
    }

    /// Frees the capacity that a burst has left.
    pub fn shrink(&mut self) {
        for (_, lane) in self.lanes.iter_mut() {
            lane.shrink();
        }
        if let Some(routing) = &mut self.routing {
            routing.shrink();
        }
    }

    /// Handles an output of the stream to a shard, or a response of the host.
    ///
    /// # Panics
    /// If there are more replies or responses than the pipeline has requested.
    pub fn handle(&mut self, shard: ShardId, output: ToConnection) {
        let lane = self.lanes.get(shard);
        match output {
            ToConnection::Replies(replies) => lane.handle_replies(replies),
            ToConnection::Deliveries { subscription, ownership_epoch, messages } => {
                lane.handle_deliveries(subscription, ownership_epoch, messages);
            }
            ToConnection::Notice { subscription, notice } => lane.handle_notice(subscription, notice),
            ToConnection::PullEnded { subscription, position, result } => {
                lane.handle_pull_end(subscription, position, result);
            }
            ToConnection::Broken(end) => self.handle_break(shard, *end),
            ToConnection::HostResponse(response) => {
                self.routing.as_mut().expect("only routing queries the host").handle_host_response(*response)
            }
        }
        self.route();
    }

    /// The next input for the node.
    pub fn poll_input(&mut self) -> Option<FromConnection> {
        for (shard, lane) in self.lanes.iter_mut() {
            if let Some(input) = lane.poll_input() {
                return Some(FromConnection::Stream(shard, input));
            }
        }
        self.routing.as_mut()?.poll_host_query().map(FromConnection::HostQuery)
    }

    /// The next event for the client.
    pub fn poll_event(&mut self) -> Option<PipelineEvent> {
        match &mut self.routing {
            Some(routing) => routing.poll_event(),
            None => self.lanes.first.poll_event(),
        }
    }

    fn handle_break(&mut self, shard: ShardId, end: StreamEnd) {
        let is_cut = end.is_cut;
        if is_cut {
            self.use_shards();
        }

        let lane = self.lanes.get(shard);
        lane.handle_break(end);
        match &mut self.routing {
            Some(routing) => routing.reclaim(shard, lane, is_cut),
            None => lane.resume(),
        }
    }

    fn route(&mut self) {
        if let Some(routing) = &mut self.routing {
            routing.advance(&mut self.lanes);
        }
    }
}

impl Lanes {
    /// The lane to a shard, which is opened if necessary.
    pub(crate) fn get(&mut self, shard: ShardId) -> &mut Lane {
        if shard == ShardId::ZERO {
            return &mut self.first;
        }
        self.others.entry(shard).or_insert_with(|| self.first.sibling())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Lane> {
        std::iter::once(&self.first).chain(self.others.values())
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (ShardId, &mut Lane)> {
        let others = self.others.iter_mut().map(|(shard, lane)| (*shard, lane));
        std::iter::once((ShardId::ZERO, &mut self.first)).chain(others)
    }
}
