//! Linearizable reads: requests wait until a Raft read index confirms that this node still leads. Those that wait share one.

use mortarmq_calls::{AdminOperation, Failure, Query};
use mortarmq_shard::command::CreateTopic;

use crate::api::address::ReplySlot;
use crate::base::Base;
use crate::read::Reads;

/// Queries that wait for a read index. Only a leader has any.
#[derive(Debug, Default)]
pub(super) struct ReadIndexQueue {
    /// Queries that wait for the next read index.
    waiting: Vec<PendingQuery>,
    /// Queries that wait for the read index in flight, if there is one.
    confirming: Option<Vec<PendingQuery>>,
    /// The token of the last read index. It is never reused, so a late confirmation matches no newer request.
    last_token: u64,
}

#[derive(Debug)]
pub(crate) enum PendingQuery {
    Query {
        query_id: u64,
        query: Query,
    },
    Operation {
        query_id: u64,
        operation: AdminOperation,
    },
    /// A declare that must not create its topic.
    Declare {
        to: ReplySlot,
        topic: Box<CreateTopic>,
        if_missing: Box<Failure>,
    },
    Metadata {
        to: ReplySlot,
        names: Vec<String>,
    },
    /// A pull that has ended without messages.
    EmptyPull {
        pull_id: u64,
    },
    /// A receive whose wait has ended without messages.
    EmptyTake {
        slot: u64,
    },
    /// A consumer heartbeat, which counts from its arrival and not from the confirmation, or a [`crate::Call::Sync`].
    Heartbeat(ReplySlot),
}

impl Reads {
    /// Queues a query until this leader has confirmed the next read index.
    pub(crate) fn await_read_index(&mut self, query: PendingQuery) {
        self.queries.waiting.push(query);
    }

    /// Requests one read index for all waiting queries. Returns whether it did.
    pub(crate) fn poll_read_index(&mut self, base: &mut Base) -> bool {
        let queries = &mut self.queries;
        if queries.waiting.is_empty() || queries.confirming.is_some() {
            return false;
        }

        queries.last_token += 1;
        if base.replica.request_read(queries.last_token).is_err() {
            return false;
        }
        queries.confirming = Some(std::mem::take(&mut queries.waiting));
        true
    }

    /// Takes the queries whose read index is confirmed.
    pub(crate) fn take_confirmed(&mut self, token: u64) -> Vec<PendingQuery> {
        self.queries.confirming.take_if(|_| token == self.queries.last_token).unwrap_or_default()
    }

    /// Takes all queries when leadership ends.
    pub(crate) fn take_queries(&mut self) -> Vec<PendingQuery> {
        self.queries.waiting.drain(..).chain(self.queries.confirming.take().unwrap_or_default()).collect()
    }

    /// Removes a query or operation whose requester has gone.
    pub(crate) fn forget_query(&mut self, gone: u64) {
        use PendingQuery::{Operation, Query};
        for queries in self.queries.confirming.iter_mut().chain([&mut self.queries.waiting]) {
            queries.retain(
                |query| !matches!(query, Query { query_id, .. } | Operation { query_id, .. } if *query_id == gone),
            );
        }
    }
}
