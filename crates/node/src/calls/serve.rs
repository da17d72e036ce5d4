//! The node that serves a call: turns it into a request, and the request's results into one reply.
//!
//! Each served call gets a slot. The slot stands in for the response slot of a connection, the id of a query, or the destination
//! of deliveries, so calls need no paths of their own through admission, queries and sending.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use mortarmq_calls::{Call, CallReply, CallResponse, Failure, GroupName, Receipt, Received, Settlement};
use mortarmq_shard::command::ITEMS_MAX;
use mortarmq_shard::settings::LEASE_MAX_MS;
use mortarmq_shard::{LeaseStyle, Outcome, Refusal, SettleCode, SettleItem, SettleKind, State};
use mortarmq_types::{DeliveryId, MonotonicTime, PathId, Position};
use mortarmq_wire::ErrorCode;

use super::frame::ChannelId;
use crate::api::address::{ReplySlot, StreamOutput};
use crate::api::config::Now;
use crate::api::fold::{SingleSettle, fold};
use crate::api::output::Output;
use crate::api::refusal::{failure, not_leader};
use crate::api::reply::{QueryReply, Reply, Response, common_response};
use crate::api::request::{Request, Source};
use crate::connections::Connections;
use crate::node::Node;
use crate::read::read_index::PendingQuery;

/// The calls that this node is serving.
#[derive(Debug, Default)]
pub(super) struct ServedCalls {
    slots: BTreeMap<u64, ServedCall>,
    last_slot: u64,
    /// The slots of calls that can be abandoned, by [`Caller::key`].
    abandonable: BTreeMap<CallerKey, u64>,
}

/// A [`Caller`] in a form that can be ordered.
type CallerKey = (Option<(u64, u64, u64)>, u64);

/// The sender of a call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    /// The Raft id of its node and the link; `None` for this node.
    pub(super) channel: Option<(u64, ChannelId)>,
    /// The call's id on that node.
    pub(super) id: u64,
}

#[derive(Debug)]
struct ServedCall {
    caller: Caller,
    arrived_at: MonotonicTime,
    kind: Kind,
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

impl Node {
    /// Starts serving a call.
    pub(super) fn serve_call(&mut self, now: Now, caller: Caller, call: Call, is_retry: bool) {
        let kind = match &call {
            Call::Publish(_) | Call::Transaction { .. } => Kind::Publish,
            Call::Settle { group, items } => {
                let is_foreign = |index: &usize| self.delivery_of(group, items[*index].0).is_none();
                Kind::Settle { items: items.len(), foreign: (0..items.len()).filter(is_foreign).collect() }
            }
            Call::Query(_) | Call::Admin(_) => Kind::Query,
            Call::Sync => Kind::Sync,
            Call::Receive(receive) => {
                let (group, is_repeatable) = (receive.group.clone(), receive.style == LeaseStyle::Repeatable);
                Kind::Receive { received: Received { group, messages: Vec::new(), is_repeatable } }
            }
        };
        let served = &mut self.calls.served;
        served.last_slot += 1;
        let slot = served.last_slot;
        if matches!(kind, Kind::Query | Kind::Receive { .. }) {
            served.abandonable.insert(caller.key(), slot);
        }
        let refusal = match kind {
            // These check for themselves, and a query may be answered without a quorum.
            Kind::Query => None,
            // A new leader's state may lack topics and groups that exist. A call that a leader held during its transfer would
            // lose its reply with the link, and so end with an unknown outcome.
            _ if !self.is_ready() || self.cluster.transfers.is_transferring() => Some(not_leader(None)),
            _ => self.engine.refusal_to_serve().or_else(|| malformed(&call, caller.channel.is_some())),
        };
        self.calls.served.slots.insert(slot, ServedCall { caller, arrived_at: now.monotonic, kind });
        if let Some(failure) = refusal {
            return self.engine.fail_call(slot, failure);
        }
        if call.needs_batch() {
            self.engine.connections.note_call_arrived();
        }
        match call {
            Call::Publish(run) => self.admit_at(now, ReplySlot::call(slot), Request::Publish(run)),
            // The caller knows the incarnation, so it was committed before this ready leader's state and has been deleted since.
            Call::Settle { group, .. } | Call::Transaction { group, .. }
                if !self.engine.base.state().topics.contains_key(&group.topic) =>
            {
                self.engine.fail_call(slot, failure(&Refusal::UnknownTopic));
            }
            Call::Settle { group, items } => {
                let (path, items) = self.settle_items(&group, items);
                self.admit_at(now, ReplySlot::call(slot), Request::SettleGroup { path, items });
            }
            Call::Transaction { group, acks, run } => {
                let (path, acks) = self.settle_items(&group, acks.into_iter().map(|ack| (ack, SettleKind::Ack)));
                self.admit_at(
                    now,
                    ReplySlot::call(slot),
                    Request::Transaction { source: Source::Group(path), acks, run },
                );
            }
            Call::Receive(receive) => self.consumers.admit_take(&mut self.engine, now, slot, receive, is_retry),
            Call::Query(query) => self.handle_query(now, FIRST_ID + slot, query),
            Call::Admin(operation) => self.handle_admin(now, FIRST_ID + slot, operation),
            Call::Sync => self.engine.reads.await_read_index(PendingQuery::Heartbeat(ReplySlot::call(slot))),
        }
    }

    /// Resolves a group and its receipts. The request goes through the log even if the group is unknown, because a deposed leader
    /// may not know a group that exists.
    fn settle_items(
        &self,
        group: &GroupName,
        items: impl IntoIterator<Item = (Receipt, SettleKind)>,
    ) -> (PathId, Vec<SettleItem>) {
        let topic = self.engine.base.state().topics.get(&group.topic);
        let path = topic.and_then(|topic| topic.paths.get(&group.name)).copied().unwrap_or_default();
        let single = |(receipt, kind): (Receipt, SettleKind)| SingleSettle {
            partition: receipt.partition,
            seq: receipt.seq,
            // No delivery has the id 0.
            delivery_id: self.delivery_of(group, receipt).unwrap_or(DeliveryId::ZERO),
            kind,
        };
        (path, fold(items.into_iter().map(single)))
    }

    fn delivery_of(&self, group: &GroupName, receipt: Receipt) -> Option<DeliveryId> {
        let state = self.engine.base.state();
        state.catalog.lineage.unsalt(group.delivery_id(receipt), state.last_delivery)
    }

    /// The caller of a receive, query or admin operation has gone.
    pub(super) fn abandon_served(&mut self, now: Now, caller: Caller) {
        let Some(slot) = self.calls.served.abandonable.remove(&caller.key()) else { return };
        if matches!(self.calls.served.slots[&slot].kind, Kind::Receive { .. }) {
            return self.consumers.abandon_take(&mut self.engine, slot);
        }
        self.handle_query_abandoned(now, FIRST_ID + slot);
        self.engine.fail_call(slot, not_leader(None));
    }

    /// Abandons the calls of a link that has closed. Their leases stay, because the replies may have arrived.
    pub(super) fn abandon_channel(&mut self, now: Now, channel: (u64, ChannelId)) {
        let key = |id| Caller { channel: Some(channel), id }.key();
        let ids: Vec<u64> =
            self.calls.served.abandonable.range(key(0)..=key(u64::MAX)).map(|((_, id), _)| *id).collect();
        ids.into_iter().for_each(|id| self.abandon_served(now, Caller { channel: Some(channel), id }));
    }

    /// Keeps the response to a call's query, and returns any other output.
    pub(crate) fn divert(&mut self, output: Output) -> Option<Output> {
        match output {
            Output::Query { query, reply } if let Some(slot) = slot_of(query) => {
                let QueryReply { position, is_stale, result } = *reply;
                let result = result.map(|response| CallResponse::Query(Box::new(response)));
                self.engine.connections.finish_call(slot, CallReply { position, is_stale, result });
                None
            }
            other => Some(other),
        }
    }

    /// Collects the messages of a receive, and finishes it after the last.
    pub(crate) fn collect_received(&mut self, slot: u64, output: StreamOutput) {
        let served = &mut self.calls.served;
        match output {
            StreamOutput::Deliveries { messages, .. } => {
                let Some(ServedCall { kind: Kind::Receive { received }, .. }) = served.slots.get_mut(&slot) else {
                    return;
                };
                let lineage = &self.engine.base.state().catalog.lineage;
                for mut message in messages {
                    message.salt = NonZeroU64::new(lineage.delivery_salt(message.delivery_id));
                    received.messages.push(message);
                }
            }
            StreamOutput::PullEnded { position, .. } => {
                if !self.consumers.take_waits_again(&self.engine.base, slot, served.received_count(slot)) {
                    served.finish_receive(&mut self.engine.connections, slot, position);
                }
            }
            StreamOutput::Replies(_) | StreamOutput::Notice { .. } => unreachable!("a call has no connection"),
        }
    }

    /// Passes one finished call to its caller. Returns whether there was one.
    pub(super) fn poll_served(&mut self, now: Now) -> bool {
        let served = &mut self.calls.served;
        let applied =
            self.engine.connections.poll_call_reply().map(|(slot, reply)| (slot, served.reply_of(slot, reply)));
        let Some((slot, reply)) = applied.or_else(|| self.engine.connections.poll_finished_call()) else {
            return false;
        };
        // An abandoned query may still be answered.
        let Some(ServedCall { caller, kind, .. }) = served.slots.remove(&slot) else { return true };
        if matches!(kind, Kind::Query | Kind::Receive { .. }) {
            served.abandonable.remove(&caller.key());
        }
        match (caller.channel, &mut self.leading) {
            (None, _) => self.attempt_ended(now, caller.id, reply),
            (Some(channel), Some(leader)) => leader.follower_channels.reply(channel, caller.id, reply),
            (Some(_), None) => {}
        }
        true
    }
}

impl ServedCalls {
    pub(super) fn is_idle(&self) -> bool {
        self.slots.is_empty() && self.abandonable.is_empty()
    }

    /// The number of messages that have been read for a receive.
    fn received_count(&self, slot: u64) -> usize {
        let Some(ServedCall { kind: Kind::Receive { received }, .. }) = self.slots.get(&slot) else { return 0 };
        received.messages.len()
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
        };
        let result = match (result, self.slots.get(&slot).map(|serving| &serving.kind)) {
            (Ok(Response::Published(published)), _) => Ok(CallResponse::Published(vec![published])),
            (Ok(Response::PublishedBatch(published)), _) => Ok(CallResponse::Published(published)),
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
    let is_too_long = |lease_ms: u32| u64::from(lease_ms) > LEASE_MAX_MS;
    let is_invalid = |kind: &SettleKind| matches!(kind, SettleKind::ExtendFor { lease_ms } | SettleKind::Hide { for_ms: lease_ms } if is_too_long(*lease_ms));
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
        Call::Settle { items, .. } if items.iter().any(|(_, kind)| is_invalid(kind)) => LEASE_TOO_LONG,
        Call::Receive(receive) if receive.lease_ms.is_some_and(is_too_long) => LEASE_TOO_LONG,
        _ => return None,
    };
    Some(Failure::new(ErrorCode::MalformedPayload, text))
}

/// Drivers use lower ids for their queries.
const FIRST_ID: u64 = 1 << 62;
const LEASE_TOO_LONG: &str = "a lease may last at most 12 hours";
