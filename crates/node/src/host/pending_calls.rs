//! The calls of the driver and the queries of pipelines, from their arrival until their reply.
//!
//! # Invariants
//! 1. A pending call gets exactly one reply, unless it is canceled.
//! 2. A pending call either has calls in the routers, which end by their own deadlines, or is in `parked`, but never both.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_calls::refusal::{failure, not_leader, unplaced};
use mortarmq_calls::{
    AdminOperation, Call, CallReply, CallResponse, Failure, HostQuery, HostResponse, Needs, Query, QueryResponse,
    Scope, ToConnection,
};
use mortarmq_shard::command::PlacementCommand;
use mortarmq_shard::family::Key;
use mortarmq_shard::{ExchangeError, Refusal};
use mortarmq_types::{ConnectionId, MonotonicTime, Position, ShardId, TopicIncarnation};
use mortarmq_wire::Outcome;

use super::controller::PAUSE_MS;
use super::locate::{KeyLocation, Location, locate, locate_key};
use super::mirrors::Presence;
use super::scatter::{AwaitedShard, Coverage, ScatterQuery, ScatterStep};
use super::ties::TieStatus;
use super::{Host, HostOutput, Purpose};
use crate::api::output::UnfinishedCall;
use crate::calls::origin::after_uncertain_attempt;
use crate::calls::streams::LEADERLESS_MS;

/// The calls and pipeline queries that the host has accepted and not replied to.
#[derive(Debug)]
pub(super) struct PendingCalls {
    timeout_ms: u64,
    open: BTreeMap<Caller, PendingCall>,
    /// The callers whose calls are retried when a mirror or a leader changes, and at each tick.
    parked: BTreeSet<Caller>,
    last_detached: u64,
    /// The exchange that a client of this node last declared or bound, and when.
    last_exchange: Option<(Key, MonotonicTime)>,
}

/// Identifies a pending call by the recipient of its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Caller {
    Call(u64),
    Pipeline(ConnectionId),
    Detached(u64),
}

#[derive(Debug)]
struct PendingCall {
    work: Work,
    deadline: MonotonicTime,
    /// Whether the call holds up a whole connection. It then waits for a leader no longer than a request of a stream does.
    blocks_connection: bool,
    /// The number of the mirror sync that the call has started, if any.
    sync: Option<u64>,
    /// The id of the router call that is in flight to each shard.
    router_calls: BTreeMap<ShardId, u64>,
}

#[derive(Debug)]
enum Work {
    /// Finds the shard of a request. Sends the call there, or without a call, responds to a pipeline with the shard.
    Locate(Needs, Option<UnfinishedCall>),
    /// Waits for the reply of the shard that the call was sent to. Keeps the needs in case the shard sends the call back.
    Forwarded(Needs),
    /// Queries several shards, and merges their responses.
    ScatterQuery(ScatterQuery),
    /// Brings the catalog up to date: for one topic, or for all.
    Sync(Option<TopicIncarnation>),
}

/// The result of trying to advance a pending call.
enum Progress {
    /// The call waits for the replies to its router calls.
    Sent,
    /// The call waits for the mirror or the leader of this shard to change.
    Parked(ShardId),
    /// The call waits for a move, and gets this error at its deadline.
    AwaitingMove(Failure),
    Located {
        shard: ShardId,
        absent: Vec<Key>,
    },
    Done(CallReply),
}

impl PendingCalls {
    pub(super) const fn new(timeout_ms: u64) -> Self {
        Self { timeout_ms, open: BTreeMap::new(), parked: BTreeSet::new(), last_detached: 0, last_exchange: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Checks invariant 2 for every pending call.
    pub(super) fn check(&self) {
        for (caller, pending) in &self.open {
            assert_eq!(
                self.parked.contains(caller),
                pending.router_calls.is_empty(),
                "invariant 2: {caller:?} {pending:?}"
            );
        }
        assert!(self.parked.iter().all(|caller| self.open.contains_key(caller)), "invariant 2: a parked call is open");
    }

    /// Stores a call that waits for the replies to its router calls.
    fn await_replies(&mut self, caller: Caller, pending: PendingCall) {
        assert!(!pending.router_calls.is_empty(), "invariant 2: nothing would wake {caller:?}");
        self.insert(caller, pending);
    }

    fn insert(&mut self, caller: Caller, pending: PendingCall) {
        let previous = self.open.insert(caller, pending);
        assert!(previous.is_none(), "invariant 1: {caller:?} has two pending calls, and one would get no reply");
    }

    /// A new caller id for a call whose reply nobody waits for.
    pub(super) const fn next_detached(&mut self) -> Caller {
        self.last_detached += 1;
        Caller::Detached(self.last_detached)
    }
}

impl PendingCall {
    const fn new(work: Work, deadline: MonotonicTime) -> Self {
        Self { work, deadline, blocks_connection: false, sync: None, router_calls: BTreeMap::new() }
    }

    /// The reply for a failure. The outcome is `unknown` if an earlier attempt may have taken effect (P2).
    fn failed(&self, failure: Failure) -> CallReply {
        let is_uncertain = matches!(&self.work, Work::Locate(_, Some(call)) if call.is_uncertain);
        let failure = if is_uncertain { after_uncertain_attempt(&failure) } else { failure };
        CallReply { position: Position::default(), is_stale: false, result: Err(failure) }
    }
}

impl Host {
    pub(super) fn begin_call(&mut self, caller: Caller, call: UnfinishedCall, coverage: Coverage) {
        if let Some(reply) = self.object_to_recovery(&call.call) {
            return self.finish(caller, reply);
        }

        let deadline = call.deadline(self.pending_calls.timeout_ms);
        let work = match (Scope::of(&call.call), &call.call) {
            (Scope::Everywhere, Call::Query(query)) => Work::ScatterQuery(ScatterQuery::new(query.clone(), coverage)),
            (Scope::Everywhere, Call::SyncTopic(topic)) => Work::Sync(Some(*topic)),
            (Scope::Everywhere, _) => Work::Sync(None),
            (Scope::Cluster, _) => Work::Locate(Needs::default(), Some(call)),
            (Scope::One(needs), _) => Work::Locate(needs, Some(call)),
        };
        self.advance(caller, PendingCall::new(work, deadline));
    }

    pub(super) fn begin_host_query(&mut self, connection: ConnectionId, query: HostQuery) {
        let caller = Caller::Pipeline(connection);
        let (work, is_retry, is_resume) = match query {
            HostQuery::Locate { needs, is_retry, is_resume } => (Work::Locate(needs, None), is_retry, is_resume),
            HostQuery::Metadata(names) => {
                let scatter = ScatterQuery::new(Query::Metadata { names }, Coverage::All);
                (Work::ScatterQuery(scatter), false, false)
            }
        };

        // A failed resume ends its subscription, so it outwaits a paused move and the elections around it.
        let timeout_ms = if is_resume { PAUSE_MS + 2 * LEADERLESS_MS } else { self.pending_calls.timeout_ms };
        let deadline = self.routers.now.after_ms(timeout_ms);
        let pending = PendingCall { blocks_connection: !is_resume, ..PendingCall::new(work, deadline) };

        // Unchanged mirrors would only repeat the response that a leader has just rejected.
        if is_retry { self.park(caller, pending) } else { self.advance(caller, pending) }
    }

    /// Ends a caller's pending call without a reply, if there is one.
    pub(super) fn cancel_call(&mut self, caller: Caller) {
        self.pending_calls.parked.remove(&caller);
        if let Some(mut pending) = self.pending_calls.open.remove(&caller) {
            self.abandon_calls(&mut pending);
        }
    }

    pub(super) fn retry_parked_calls(&mut self) {
        for caller in std::mem::take(&mut self.pending_calls.parked) {
            let pending = self.pending_calls.open.remove(&caller).expect("invariant 2: a parked call is open");
            self.advance(caller, pending);
        }
    }

    /// Restarts the calls that wait for a removed shard, which will never reply.
    pub(super) fn leave_removed_shards(&mut self) {
        for shard in self.mirrors.placement().removed().keys() {
            self.routers.recall_all(*shard, |purpose| matches!(purpose, Purpose::Caller(_)));
        }
    }

    /// Handles a call that a shard has sent back because it lacks the topic. The call is located again once the mirrors change.
    pub(super) fn handle_misrouted(&mut self, caller: Caller, call: UnfinishedCall) {
        let mut pending =
            self.pending_calls.open.remove(&caller).expect("router calls are abandoned when their pending call ends");
        self.abandon_calls(&mut pending);

        match &mut pending.work {
            Work::Forwarded(needs) => pending.work = Work::Locate(std::mem::take(needs), Some(call)),
            Work::ScatterQuery(scatter) => scatter.parts.clear(),
            Work::Locate(..) | Work::Sync(_) => {}
        }

        if self.routers.now < pending.deadline {
            self.park(caller, PendingCall { sync: None, ..pending });
        } else {
            self.finish(caller, pending.failed(unplaced()));
        }
    }

    pub(super) fn handle_call_reply(&mut self, caller: Caller, shard: ShardId, reply: CallReply) {
        let mut pending =
            self.pending_calls.open.remove(&caller).expect("router calls are abandoned when their pending call ends");
        pending.router_calls.remove(&shard);

        match (&mut pending.work, &reply.result) {
            (Work::Forwarded(_) | Work::Sync(_), _) => self.finish(caller, reply),
            // The topic has a row now, which the mirror may show already.
            (Work::Locate(..), Ok(_)) => {
                pending.sync = Some(self.mirrors.begin_sync());
                self.advance(caller, pending);
            }
            (Work::ScatterQuery(ScatterQuery { coverage: Coverage::All, .. }) | Work::Locate(..), Err(failure)) => {
                self.abandon_calls(&mut pending);
                self.finish(caller, pending.failed(Failure { outcome: Outcome::Refused, ..failure.clone() }));
            }
            (Work::ScatterQuery(scatter), _) => {
                scatter.parts.insert(shard, reply);
                if pending.router_calls.is_empty() {
                    self.advance(caller, pending);
                } else {
                    self.pending_calls.await_replies(caller, pending);
                }
            }
        }
    }

    fn advance(&mut self, caller: Caller, mut pending: PendingCall) {
        let progress = match pending.work {
            Work::Locate(..) => self.advance_locate(caller, &mut pending),
            Work::ScatterQuery(_) => self.advance_scatter(caller, &mut pending),
            Work::Sync(topic) => self.advance_sync(&mut pending, topic),
            Work::Forwarded(_) => Progress::Sent,
        };

        match progress {
            Progress::Sent => self.pending_calls.await_replies(caller, pending),
            Progress::Parked(shard) if self.may_wait(&pending, shard) => self.park(caller, pending),
            Progress::Parked(shard) => {
                let failure = self.timeout_failure(&pending, shard);
                self.finish(caller, pending.failed(failure));
            }
            Progress::AwaitingMove(_) if self.routers.now < pending.deadline => self.park(caller, pending),
            Progress::AwaitingMove(failure) => self.finish(caller, pending.failed(failure)),
            Progress::Located { shard, absent } => self.respond(caller, Ok(HostResponse::Shard { shard, absent })),
            Progress::Done(reply) => self.finish(caller, reply),
        }
    }

    /// The error for a call that has waited too long for a shard.
    fn timeout_failure(&self, pending: &PendingCall, shard: ShardId) -> Failure {
        if let Some(fence) = &self.routers.fence {
            return fence.clone();
        }

        let awaits_placement = matches!(pending.work, Work::Locate(..)) || !self.mirrors.are_families_live();
        if awaits_placement && self.routers.leader(shard).is_some() {
            return unplaced();
        }
        self.routers.leaderless(shard, not_leader(None))
    }

    fn may_wait(&self, pending: &PendingCall, shard: ShardId) -> bool {
        let blocks_connection = pending.blocks_connection && self.routers.leader(shard).is_none();
        let shortened_by_ms =
            if blocks_connection { self.pending_calls.timeout_ms.saturating_sub(LEADERLESS_MS) } else { 0 };
        self.routers.now.after_ms(shortened_by_ms) < pending.deadline
    }

    fn advance_locate(&mut self, caller: Caller, pending: &mut PendingCall) -> Progress {
        let Work::Locate(needs, call) = &mut pending.work else { unreachable!("the caller has matched the work") };
        let is_synced = pending.sync.is_some_and(|sync| self.mirrors.require(ShardId::ZERO, sync));
        if let Some(name) = &needs.prepared_exchange {
            self.pending_calls.last_exchange = Some((Key::Exchange(name.clone()), self.routers.now));
        }

        match locate(&self.mirrors, needs, is_synced) {
            // Only shard 0 could confirm that something is absent.
            Location::Found { shard, absent } if call.is_some() && shard != ShardId::ZERO && !absent.is_empty() => {
                Progress::Done(pending.failed(not_found(&absent[0])))
            }
            Location::Found { shard, absent } => {
                let Some(call) = call.take() else { return Progress::Located { shard, absent } };

                pending.work = Work::Forwarded(std::mem::take(needs));
                pending.router_calls.insert(shard, self.routers.resume(shard, Purpose::Caller(caller), call));
                Progress::Sent
            }
            Location::Unplaced(beside)
                if (is_synced || pending.sync.is_none()) && self.routers.now < pending.deadline =>
            {
                let reachable = self.leaders().filter_map(|(shard, leader)| leader.and(Some(shard)));
                let mut among: Vec<ShardId> = reachable
                    .filter(|shard| beside.is_none_or(|only| only == *shard) && self.mirrors.takes_permits(*shard))
                    .collect();
                if among.is_empty() {
                    return Progress::Parked(beside.unwrap_or_default());
                }

                if let Some(likely) =
                    self.likely_exchange_shard().filter(|shard| needs.is_routed && among.contains(shard))
                {
                    among = vec![likely];
                }

                let place = PlacementCommand::Place(needs.new_topic.clone().unwrap_or_default(), among);
                let call = Call::Admin(AdminOperation::Placement(place));
                let id = self.routers.call(ShardId::ZERO, Purpose::Caller(caller), call);
                pending.router_calls.insert(ShardId::ZERO, id);
                Progress::Sent
            }
            Location::Unplaced(_) | Location::TableMayBeStale => {
                self.is_synced(pending, ShardId::ZERO);
                Progress::Parked(ShardId::ZERO)
            }
            Location::SpansShards(keys) => match self.ties.request(self.routers.now, keys) {
                TieStatus::Waiting(failure) => Progress::AwaitingMove(failure),
                TieStatus::Failed(failure) => Progress::Done(pending.failed(failure)),
            },
            Location::AwaitingMirror(shard) => Progress::Parked(shard),
            Location::Refused(failure) => Progress::Done(pending.failed(failure)),
        }
    }

    /// The shard in which a new queue will probably get its first binding, and then needs no move. Clients declare an exchange just before
    /// its queue, and many subscribers of one exchange arrive together.
    fn likely_exchange_shard(&self) -> Option<ShardId> {
        let (key, at) = self.pending_calls.last_exchange.as_ref()?;
        let shard = self.mirrors.placement().shard_for(key);
        (self.routers.now.since_ms(*at) < LIKELY_EXCHANGE_MS && !self.mirrors.placement().plan().removes(shard))
            .then_some(shard)
    }

    fn advance_scatter(&mut self, caller: Caller, pending: &mut PendingCall) -> Progress {
        let Work::ScatterQuery(scatter) = &mut pending.work else { unreachable!("the caller has matched the work") };

        match scatter.advance(&mut self.mirrors, &self.routers) {
            Ok(ScatterStep::Send(_)) if self.routers.now >= pending.deadline => {
                Progress::Done(pending.failed(unplaced()))
            }
            Ok(ScatterStep::Send(parts)) => {
                for (shard, part) in parts {
                    let id = self.routers.call(shard, Purpose::Caller(caller), Call::Query(part));
                    pending.router_calls.insert(shard, id);
                }
                Progress::Sent
            }
            Ok(ScatterStep::Done(reply)) => Progress::Done(reply),
            Err(AwaitedShard(shard)) => Progress::Parked(shard),
        }
    }

    /// Advances a sync. The sync of a topic waits only for that topic's shard. Any other waits for shard 0 and each shard with a
    /// leader.
    fn advance_sync(&mut self, pending: &mut PendingCall, topic: Option<TopicIncarnation>) -> Progress {
        let mut awaited: Vec<ShardId> = match topic.and_then(|topic| self.mirrors.placement().shard_of(topic)) {
            Some(shard) => vec![shard],
            None => self
                .mirrors
                .shards()
                .filter(|shard| *shard == ShardId::ZERO || self.routers.leader(*shard).is_some())
                .collect(),
        };
        awaited.retain(|shard| !self.is_synced(pending, *shard));

        // The catalog has only the last known listing of a topic that is moving.
        if let Some(key) = topic.map(Key::Id)
            && self.mirrors.presence_of(&key) != Some(Presence::Gone)
            && let KeyLocation::AwaitingMirror(shard) = locate_key(&self.mirrors, &key)
        {
            awaited.push(shard);
        }

        let synced = CallReply { position: self.mirrors.position(), is_stale: false, result: Ok(CallResponse::Synced) };
        awaited.first().map_or(Progress::Done(synced), |shard| Progress::Parked(*shard))
    }

    /// Whether the mirror of a shard has everything that was committed before the call's sync began. Starts that sync if necessary.
    fn is_synced(&mut self, pending: &mut PendingCall, shard: ShardId) -> bool {
        let sync = *pending.sync.get_or_insert_with(|| self.mirrors.begin_sync());
        self.mirrors.require(shard, sync)
    }

    fn park(&mut self, caller: Caller, pending: PendingCall) {
        assert!(pending.router_calls.is_empty(), "invariant 2: {caller:?} is parked with {:?}", pending.router_calls);
        self.pending_calls.insert(caller, pending);
        self.pending_calls.parked.insert(caller);
    }

    fn abandon_calls(&mut self, pending: &mut PendingCall) {
        for id in std::mem::take(&mut pending.router_calls).into_values() {
            self.routers.abandon(id);
        }
    }

    fn finish(&mut self, caller: Caller, reply: CallReply) {
        assert!(!self.pending_calls.open.contains_key(&caller), "invariant 1: {caller:?} would get a second reply");

        match (caller, reply.result) {
            (Caller::Call(id), result) => self.outputs.push_back(HostOutput::Call(id, CallReply { result, ..reply })),
            (_, Err(failure)) => self.respond(caller, Err(failure)),
            // A leader without a majority may lack a topic that exists.
            (_, Ok(_)) if reply.is_stale => self.respond(caller, Err(not_leader(None))),
            (_, Ok(CallResponse::Query(response))) => {
                if let QueryResponse::Metadata(view) = *response {
                    self.respond(caller, Ok(HostResponse::Metadata(view)));
                }
            }
            (_, Ok(_)) => {}
        }
    }

    fn respond(&mut self, caller: Caller, response: Result<HostResponse, Failure>) {
        if let Caller::Pipeline(connection) = caller {
            let output = ToConnection::HostResponse(Box::new(response));
            self.outputs.push_back(HostOutput::Connection(connection, ShardId::ZERO, output));
        }
    }
}

fn not_found(key: &Key) -> Failure {
    failure(&match key {
        Key::Id(_) | Key::Name(_) => Refusal::UnknownTopic,
        Key::Exchange(name) => ExchangeError::Unknown { name: name.clone() }.into(),
    })
}

/// After this time without a declare or bind, a new queue is placed like any other topic.
const LIKELY_EXCHANGE_MS: u64 = 10_000;
