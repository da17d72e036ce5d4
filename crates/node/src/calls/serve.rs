//! The node that serves a call: turns it into a request, and the request's results into one reply.
//!
//! Each served call gets a slot. The slot stands in for the response slot of a connection, the id of a query, or the destination
//! of deliveries, so calls need no paths of their own through admission, queries and sending.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use mortarmq_calls::refusal::{failure, not_leader};
use mortarmq_calls::{
    AdminOperation, Call, CallReply, CallResponse, Failure, GroupName, Needs, Query, QueryResponse, Receipt, Receive,
    Received, Request, Scope, Settlement, SingleSettle, Source, fold,
};
use mortarmq_shard::command::ITEMS_MAX;
use mortarmq_shard::settings::LEASE_MAX_MS;
use mortarmq_shard::{LeaseStyle, Outcome, Refusal, SettleCode, SettleItem, SettleKind, State};
use mortarmq_types::{DeliveryId, GroupId, MonotonicTime, Mutant, Position};
use mortarmq_wire::ErrorCode;

use crate::api::address::{ReplySlot, StreamOutput};
use crate::api::call_frame::ChannelId;
use crate::api::config::Now;
use crate::api::config::is_host;
use crate::api::output::Output;
use crate::api::reply::{QueryReply, Reply, Response, common_response};
use crate::base::Base;
use crate::connections::Connections;
use crate::consume::Consumers;
use crate::engine::Engine;
use crate::read::read_index::PendingQuery;

/// The calls that this node is serving.
#[derive(Debug, Default)]
pub(crate) struct ServedCalls {
    slots: BTreeMap<u64, ServedCall>,
    last_slot: u64,
    /// The slots of calls that can be abandoned, by [`Caller::key`].
    abandonable: BTreeMap<CallerKey, u64>,
}

/// A [`Caller`] in a form that can be ordered.
type CallerKey = (Option<(u64, u64, u64)>, u64);

/// The sender of a call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller {
    /// The Raft id of its node and the link; `None` for this node.
    pub(crate) channel: Option<(u64, ChannelId)>,
    /// The call's id on that node.
    pub(crate) id: u64,
}

#[derive(Debug)]
struct ServedCall {
    caller: Caller,
    arrived_at: MonotonicTime,
    kind: Kind,
    /// What it names, in a cluster with several shards.
    needs: Option<Box<Needs>>,
    /// Whether it changes nothing.
    is_query: bool,
    /// Whether any of that was exported since it arrived.
    is_interrupted: bool,
}

#[derive(Debug)]
enum Kind {
    Publish,
    Settle {
        items: usize,
        /// The indexes of the items that are [`Settlement::Foreign`].
        foreign: Vec<usize>,
    },
    /// A query or an admin operation.
    Query,
    Sync,
    /// A receive, with the messages whose records have been read.
    Receive {
        received: Received,
    },
}

impl Caller {
    fn key(self) -> CallerKey {
        (self.channel.map(|(from, channel)| (from, channel.incarnation, channel.serial)), self.id)
    }
}

/// The part of a call that the node runs as it would for its driver.
#[derive(Debug)]
pub(crate) enum Work {
    Request(ReplySlot, Request),
    Receive(u64, Receive),
    Query(u64, Query),
    Admin(u64, AdminOperation),
}

impl ServedCalls {
    /// Starts serving a call.
    pub(crate) fn begin(
        &mut self,
        engine: &mut Engine,
        now: Now,
        caller: Caller,
        call: Call,
        is_transferring: bool,
    ) -> Option<Work> {
        let kind = match &call {
            Call::Publish(_) | Call::Transaction { .. } => Kind::Publish,
            Call::Settle { group, items, .. } => {
                let is_foreign = |index: &usize| delivery_of(engine.base.state(), group, items[*index].0).is_none();
                Kind::Settle { items: items.len(), foreign: (0..items.len()).filter(is_foreign).collect() }
            }
            Call::Query(_) | Call::Admin(_) => Kind::Query,
            Call::Sync | Call::SyncTopic(_) => Kind::Sync,
            Call::Receive(receive) => {
                let (group, is_repeatable) = (receive.group.clone(), receive.style == LeaseStyle::Repeatable);
                Kind::Receive { received: Received { is_repeatable, ..Received::new(group, Vec::new()) } }
            }
        };

        self.last_slot += 1;
        let slot = self.last_slot;
        if matches!(kind, Kind::Query | Kind::Receive { .. }) {
            self.abandonable.insert(caller.key(), slot);
        }
        let refusal = match kind {
            // These check for themselves, and a query may be answered without a quorum.
            Kind::Query if engine.base.is_ready() || !engine.base.state().is_sharded() || !engine.base.is_leader() => {
                None
            }
            // A new leader's state may lack topics and groups that exist. A call that a leader held during its transfer would
            // lose its reply with the link, and so end with an unknown outcome.
            _ if !engine.base.serves_calls() || is_transferring => Some(not_leader(None)),
            _ => engine.refusal_to_serve().or_else(|| malformed(&call, caller.channel.is_some())),
        };
        let needs = needs_of(engine.base.state(), &call);
        // With several shards, only a host knows where to send calls about topics.
        let needs_host = needs.is_some() && !caller.channel.is_some_and(|(from, _)| is_host(from));
        let is_query = matches!(call, Call::Query(_));
        self.slots.insert(
            slot,
            ServedCall { caller, arrived_at: now.monotonic, kind, needs, is_query, is_interrupted: false },
        );

        if let Some(failure) = refusal {
            engine.fail_call(slot, failure);
            return None;
        }
        if needs_host || (self.is_misplaced(&engine.base, slot) && !Mutant::MovedMeansGone.is_on()) {
            engine.connections.finish_call(slot, moved());
            return None;
        }
        if call.needs_batch() {
            engine.connections.note_call_arrived();
        }
        translate(engine, slot, call)
    }

    /// Whether a call needs another shard by now.
    pub(crate) fn is_misplaced(&self, base: &Base, slot: u64) -> bool {
        self.slots.get(&slot).and_then(|call| call.needs.as_ref()).is_some_and(|needs| base.is_misplaced(needs, &[]))
    }

    /// The same for the call behind an admin operation.
    pub(crate) fn is_query_misplaced(&self, base: &Base, query: u64) -> bool {
        slot_of(query).is_some_and(|slot| self.is_misplaced(base, slot))
    }

    /// Marks the calls for a family that was exported. They would take it for deleted.
    pub(crate) fn note_export(&mut self, image: &State) {
        for call in self.slots.values_mut() {
            call.is_interrupted |= match (&call.needs, &call.kind) {
                (Some(needs), _) => needs.keys.iter().any(|key| image.entity_of(key).is_some()),
                // It has waited since before the second shard.
                (None, Kind::Receive { received }) => image.topics.contains_key(&received.group.topic),
                (None, _) => false,
            };
        }
    }

    /// The caller of a receive, query or admin operation has gone. Returns the id of a query that must be stopped.
    pub(crate) fn abandon(&mut self, engine: &mut Engine, consumers: &mut Consumers, caller: Caller) -> Option<u64> {
        let slot = self.abandonable.remove(&caller.key())?;
        if matches!(self.slots[&slot].kind, Kind::Receive { .. }) {
            consumers.abandon_take(engine, slot);
            return None;
        }

        engine.fail_call(slot, not_leader(None));
        Some(FIRST_ID + slot)
    }

    /// The callers on a link whose calls can be abandoned.
    pub(crate) fn callers_on(&self, from: u64, channel_id: ChannelId) -> Vec<Caller> {
        let caller = |id| Caller { channel: Some((from, channel_id)), id };
        self.abandonable.range(caller(0).key()..=caller(u64::MAX).key()).map(|((_, id), _)| caller(*id)).collect()
    }

    /// Collects the messages of a receive, and finishes it after the last.
    pub(crate) fn collect_received(
        &mut self,
        engine: &mut Engine,
        consumers: &mut Consumers,
        slot: u64,
        output: StreamOutput,
    ) {
        match output {
            StreamOutput::Deliveries { messages, .. } => {
                let Some(ServedCall { kind: Kind::Receive { received }, .. }) = self.slots.get_mut(&slot) else {
                    return;
                };
                let lineage = &engine.base.state().catalog.lineage;
                for mut message in messages {
                    message.salt = NonZeroU64::new(lineage.delivery_salt(message.delivery_id));
                    // A receive among several topics learns only now which one it has got.
                    received.group.topic = message.topic;
                    received.messages.push(message);
                }
            }
            StreamOutput::PullEnded { position, .. } => {
                let Some(ServedCall { kind: Kind::Receive { received }, .. }) = self.slots.get_mut(&slot) else {
                    return consumers.forget_sending(slot);
                };
                if consumers.complete_take(&engine.base, slot, received) {
                    self.finish_receive(&mut engine.connections, slot, position);
                }
            }
            StreamOutput::Replies(_) | StreamOutput::Notice { .. } => unreachable!("a call has no connection"),
        }
    }

    /// The next finished call.
    pub(crate) fn poll(&mut self, connections: &mut Connections) -> Option<(Caller, CallReply)> {
        loop {
            let applied = connections.poll_call_reply().map(|(slot, reply)| (slot, self.reply_of(slot, reply)));
            let (slot, reply) = applied.or_else(|| connections.poll_finished_call())?;

            // An abandoned query may still be answered.
            let Some(ServedCall { caller, kind, is_query, is_interrupted, .. }) = self.slots.remove(&slot) else {
                continue;
            };
            if matches!(kind, Kind::Query | Kind::Receive { .. }) {
                self.abandonable.remove(&caller.key());
            }

            let is_refused =
                reply.result.as_ref().is_err_and(|failure| failure.outcome == mortarmq_wire::Outcome::Refused);
            return Some((caller, if is_interrupted && (is_query || is_refused) { moved() } else { reply }));
        }
    }

    /// The number of calls that it has any state for.
    pub(crate) fn count(&self) -> usize {
        self.slots.len().max(self.abandonable.len())
    }

    fn finish_receive(&mut self, connections: &mut Connections, slot: u64, position: Position) {
        let Some(ServedCall { kind: Kind::Receive { received }, arrived_at, .. }) = self.slots.get_mut(&slot) else {
            return;
        };
        let mut messages = std::mem::take(&mut received.messages);
        for message in &mut messages {
            // Monotonic clocks differ between nodes, so the reply counts from the call's arrival.
            message.lease_until = MonotonicTime::new(message.lease_until.since_ms(*arrived_at));
            message.send_before = MonotonicTime::new(message.send_before.since_ms(*arrived_at));
        }
        let result = Ok(CallResponse::Received(Received { messages, ..received.clone() }));
        connections.finish_call(slot, CallReply { position, is_stale: false, result });
    }

    /// Converts the reply to a publish, settle or sync.
    fn reply_of(&self, slot: u64, Reply { position, result }: Reply) -> CallReply {
        let settlement = |code| match code {
            SettleCode::Done => Settlement::Done,
            SettleCode::Again => Settlement::Duplicate,
            SettleCode::Stale | SettleCode::Unknown => Settlement::Gone,
            SettleCode::Canceled => Settlement::Canceled,
        };
        let result = match (result, self.slots.get(&slot).map(|serving| &serving.kind)) {
            (Ok(Response::Published(published)), _) => Ok(CallResponse::Published(vec![published])),
            (Ok(Response::PublishedBatch(published)), _) => Ok(CallResponse::Published(published)),
            (Ok(Response::Routed(routed)), _) => Ok(CallResponse::Routed(routed)),
            (Ok(Response::Settled(codes)), kind) => {
                let mut results: Vec<_> = codes.into_iter().map(settlement).collect();
                if let Some(Kind::Settle { foreign, .. }) = kind {
                    for index in foreign {
                        results[*index] = Settlement::Foreign;
                    }
                }
                Ok(CallResponse::Settled(results))
            }
            (Ok(Response::AlreadyAcked { is_committed }), _) => Ok(CallResponse::AlreadyAcked { is_committed }),
            (Ok(_), _) => Ok(CallResponse::Synced),
            (Err(failure), Some(Kind::Settle { items, .. })) if failure.code == ErrorCode::UnknownGroup => {
                Ok(CallResponse::Settled(vec![Settlement::Gone; *items]))
            }
            (Err(failure), _) => Err(failure),
        };
        CallReply { position, is_stale: false, result }
    }
}

/// The reply to a call that needs another shard, and had no effect here.
pub(crate) fn moved() -> CallReply {
    CallReply { position: Position::default(), is_stale: false, result: Ok(CallResponse::Moved) }
}

/// What a call needs of this shard, if its reply depends on the placement of topics.
fn needs_of(state: &State, call: &Call) -> Option<Box<Needs>> {
    if !state.is_sharded() {
        return None;
    }

    Some(Box::new(match (Scope::of(call), call) {
        (Scope::Cluster, _) => return None,
        (Scope::One(needs), _) => needs,
        (Scope::Everywhere, Call::Query(query)) => Needs::of_lookup(query),
        (Scope::Everywhere, _) => Needs::default(),
    }))
}

fn translate(engine: &mut Engine, slot: u64, call: Call) -> Option<Work> {
    let state = engine.base.state();
    let to = ReplySlot::call(slot);

    match call {
        Call::Publish(run) => Some(Work::Request(to, Request::Publish(run))),
        // The caller knows the incarnation, so it was committed before this ready leader's state and has been deleted since.
        Call::Settle { group, .. } | Call::Transaction { group, .. } if !state.topics.contains_key(&group.topic) => {
            engine.fail_call(slot, failure(&Refusal::UnknownTopic));
            None
        }
        Call::Settle { group, items, .. } => {
            let needed = items.iter().map(|(_, kind)| kind.apply_version()).max().unwrap_or(0);
            if let Err(failure) = engine.base.check_version(needed) {
                engine.fail_call(slot, failure);
                return None;
            }

            let (group_id, items) = settle_items(state, &group, items);
            Some(Work::Request(to, Request::SettleGroup { group: group_id, items }))
        }
        Call::Transaction { group, acks, run, result, start } => {
            let kind = match (start, result) {
                (Some(step), _) => SettleKind::Start(step),
                (None, Some(result)) => SettleKind::AckWith { result },
                (None, None) => SettleKind::Ack,
            };
            let (group_id, acks) = settle_items(state, &group, acks.into_iter().map(|ack| (ack, kind.clone())));
            Some(Work::Request(to, Request::Transaction { source: Source::Group(group_id), acks, run }))
        }
        Call::Receive(receive) => Some(Work::Receive(slot, receive)),
        Call::Query(query) => Some(Work::Query(FIRST_ID + slot, query)),
        Call::Admin(operation) => Some(Work::Admin(FIRST_ID + slot, operation)),
        Call::Sync | Call::SyncTopic(_) => {
            engine.reads.await_read_index(PendingQuery::Heartbeat(to));
            None
        }
    }
}

/// Resolves a group and its receipts. The request goes through the log even if the group is unknown, because a deposed leader
/// may not know a group that exists.
fn settle_items(
    state: &State,
    group: &GroupName,
    items: impl IntoIterator<Item = (Receipt, SettleKind)>,
) -> (GroupId, Vec<SettleItem>) {
    let topic = state.topics.get(&group.topic);
    let group_id = topic.and_then(|topic| topic.groups.get(&group.name)).copied().unwrap_or_default();
    let single = |(receipt, kind): (Receipt, SettleKind)| SingleSettle {
        partition: receipt.partition,
        seq: receipt.seq,
        // No delivery has the id 0.
        delivery_id: delivery_of(state, group, receipt).unwrap_or(DeliveryId::ZERO),
        kind,
    };
    (group_id, fold(items.into_iter().map(single)))
}

fn delivery_of(state: &State, group: &GroupName, receipt: Receipt) -> Option<DeliveryId> {
    state.catalog.lineage.unsalt(group.topic, group.delivery_id(receipt), state.last_delivery)
}

/// Keeps the response to a call's query, and returns any other output.
pub(crate) fn divert(connections: &mut Connections, output: Output) -> Option<Output> {
    match output {
        Output::Query { query, reply } if let Some(slot) = slot_of(query) => {
            let QueryReply { position, is_stale, result } = *reply;
            let result = result.map(|response| match response {
                QueryResponse::Misrouted => CallResponse::Moved,
                response => CallResponse::Query(Box::new(response)),
            });
            connections.finish_call(slot, CallReply { position, is_stale, result });
            None
        }
        other => Some(other),
    }
}

/// The result of a call's command. A transaction whose leases were all acked before is no error.
pub(crate) fn to_response(outcome: Outcome, state: &State) -> Result<Response, Failure> {
    let Outcome::Refused(Refusal::LeaseGone { are_all_acked: true, is_committed, .. }) = outcome else {
        return common_response(outcome, state);
    };
    Ok(match is_committed {
        Some(is_committed) => Response::AlreadyAcked { is_committed },
        None => Response::Settled(vec![SettleCode::Again]),
    })
}

/// The slot that a query id stands for, if any.
fn slot_of(id: u64) -> Option<u64> {
    id.checked_sub(FIRST_ID).filter(|slot| *slot < FIRST_ID)
}

/// Rejects a call whose command could not be decoded from the log (P11). This node's own publishes are known to be valid.
fn malformed(call: &Call, is_remote: bool) -> Option<Failure> {
    let text = match call {
        Call::Publish(run) if run.count != 1 || (is_remote && run.check().is_err()) => "the publish is malformed",
        Call::Transaction { acks, run, .. }
            if acks.is_empty()
                || acks.len() >= ITEMS_MAX
                || !run.is_one_batch()
                || (is_remote && run.check().is_err()) =>
        {
            "the transaction is malformed"
        }
        Call::Settle { items, .. } if items.len() > ITEMS_MAX => "a settle may name at most 1024 receipts",
        Call::Settle { items, .. } if items.iter().any(|(_, kind)| extends_too_long(kind)) => LEASE_TOO_LONG,
        Call::Receive(receive) if receive.lease_ms.is_some_and(is_too_long) => LEASE_TOO_LONG,
        Call::Receive(Receive { among, style, partition, .. })
            if !among.is_empty() && (*style != LeaseStyle::Plain || partition.is_some()) =>
        {
            "a receive among several topics has plain leases and no partition"
        }
        _ => return None,
    };
    Some(Failure::new(ErrorCode::MalformedPayload, text))
}

pub(crate) fn extends_too_long(kind: &SettleKind) -> bool {
    matches!(kind, SettleKind::ExtendFor { lease_ms } | SettleKind::Hide { for_ms: lease_ms } if is_too_long(*lease_ms))
}

fn is_too_long(lease_ms: u32) -> bool {
    u64::from(lease_ms) > LEASE_MAX_MS
}

/// Drivers use lower ids for their queries.
const FIRST_ID: u64 = 1 << 62;
pub(crate) const LEASE_TOO_LONG: &str = "a lease may last at most 12 hours";
