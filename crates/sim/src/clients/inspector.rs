//! Compares traces, peeks and statistics with the deliveries and acks that consumers have seen (P7, P9).

use std::collections::BTreeMap;

use mortarmq_admin_api::{JobState, StatsView, TraceView};
use mortarmq_node::views::PeekView;
use mortarmq_node::{Call, CallReply, CallResponse, Delivery, ErrorCode, Query, QueryResponse};
use mortarmq_shard::MessageLocation;
use mortarmq_types::{Attempt, Cause, CommitIndex, DeliveryId, MemberId, Position, Seq, TopicIncarnation};

use super::is_transient;
use super::value::value_of;
use crate::world::{Caller, World};

/// All deliveries of a run, by id.
#[derive(Default)]
pub(crate) struct Deliveries(BTreeMap<(u64, TopicIncarnation), Seen>);

#[derive(Debug)]
struct Seen {
    lease: Lease,
    /// The group, once a consumer has received it.
    path: Option<String>,
    member: Option<MemberId>,
    is_ack_sent: bool,
    acked_by: Option<CommitIndex>,
}

/// The fields of a delivery that never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Lease {
    at: MessageLocation,
    attempt: Attempt,
    cause: Cause,
    previous: DeliveryId,
    position: Position,
}

/// A query in flight about a delivered message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Inspection {
    at: MessageLocation,
    /// The first sequence that a peek asks for.
    from: Seq,
    /// The partition's first retained sequence at the call.
    retained: Seq,
}

impl Deliveries {
    /// Notes that an ack is sent, or was confirmed at a commit index.
    pub(super) fn note_ack(&mut self, topic: TopicIncarnation, id: u64, confirmed: Option<CommitIndex>) {
        if let Some(seen) = self.0.get_mut(&(id, topic)) {
            seen.is_ack_sent = true;
            seen.acked_by = seen.acked_by.or(confirmed);
        }
    }
}

impl World {
    /// Notes a delivery that a node sends, and checks that it is unchanged if it was sent before.
    pub(crate) fn note_sent(&mut self, delivery: &Delivery) {
        let Delivery { topic, partition, seq, attempt, cause, previous, position, .. } = *delivery;
        let lease = Lease { at: MessageLocation { topic, partition, seq }, attempt, cause, previous, position };
        let new = Seen { lease, path: None, member: None, is_ack_sent: false, acked_by: None };

        let id = delivery.delivery_id.get();
        let mut first = self.deliveries.0.entry((id, topic)).or_insert(new).lease;
        if !self.is_in_fleet() {
            // In one shard, no other topic has this id.
            let same_id = self.deliveries.0.range((id, TopicIncarnation::ZERO)..=(id, TopicIncarnation::MAX));
            first = same_id.map(|(_, seen)| seen.lease).find(|other| *other != lease).unwrap_or(first);
        }
        if first != lease {
            self.fail(format!("P10: a delivery changed when it was sent again: {first:?}, then {lease:?}"));
        }
    }

    /// Notes a delivery that a consumer has received, and sometimes asks about its message.
    pub(super) fn inspect(&mut self, delivery: &Delivery, group: usize, member: Option<MemberId>) {
        self.note_sent(delivery);
        let Some(known) = self.topics.incarnation(delivery.topic) else { return };
        let plan = self.topics.get(known.topic);

        let id = delivery.delivery_id.get();
        let seen = self.deliveries.0.get_mut(&(id, delivery.topic)).expect("noted above");
        seen.path = Some(format!("{}/{}", plan.name, plan.groups[group].name));
        seen.member = member;
        if self.settings.probes == 0 || self.is_healing || !id.is_multiple_of(INSPECT_EVERY) {
            return;
        }

        // Every other message is an earlier one, which is probably settled.
        let at = MessageLocation { seq: Seq::new(delivery.seq.get().div_ceil(1 + id % 2)), ..seen.lease.at };
        let MessageLocation { partition, seq, .. } = at;
        let from = Seq::new(seq.get().saturating_sub(20));
        let retained = self.first_retained(at, CommitIndex::ZERO).unwrap_or(Seq::FIRST);

        let topic = plan.name.clone();
        let query = match id % 5 {
            0 => Query::Stats { topic: None },
            1 | 2 => Query::Peek { topic, partition, from, max: 30 },
            _ => Query::Trace { topic, partition, seq },
        };
        self.call(Caller::Inspector(Inspection { at, from, retained }), Call::Query(query));
    }

    pub(crate) fn inspected(&mut self, inspection: Inspection, reply: &CallReply) {
        // A query names its topic, so it may have reached a later incarnation.
        let may_be_other = self.topics.incarnation(inspection.at.topic).is_none_or(|known| known.may_end);
        let is_corrupt = self.nodes.iter().any(|machine| !machine.rotten_dirs.is_empty());
        let commit = reply.position.commit_index;
        let Some(retained) = self.first_retained(inspection.at, commit) else { return };
        if reply.is_stale || may_be_other || is_corrupt {
            return;
        }

        let is_removed = inspection.at.seq < retained || self.settings.retention_bytes > 0;
        let result = match &reply.result {
            Ok(CallResponse::Query(response)) => match &**response {
                QueryResponse::Stats(view) => check_stats(view),
                QueryResponse::Peek(view) => self.check_peek(inspection, retained, view),
                QueryResponse::Trace(_) if is_removed => return,
                QueryResponse::Trace(view) => self.check_trace(inspection.at, commit, view),
                other => Err(format!("unexpected response to a query: {other:?}")),
            },
            Err(failure) if is_transient(failure) => return,
            // Retention may delete a file that a query is about to read.
            Err(failure) if failure.code == ErrorCode::Internal && inspection.retained < retained => return,
            other => Err(format!("a valid query failed: {other:?}")),
        };

        match result {
            Ok(reached) => self.tally.reach(reached),
            Err(fault) => self.fail(format!("{fault} ({inspection:?})")),
        }
    }

    /// The first retained sequence of a message's partition, if some node has reached `commit`.
    fn first_retained(&self, at: MessageLocation, commit: CommitIndex) -> Option<Seq> {
        let state = self.newest_state().filter(|state| state.commit_index >= commit)?;
        Some(state.topics.get(&at.topic)?.partitions.get(at.partition.index())?.kept.first_seq)
    }

    fn check_peek(&self, asked: Inspection, retained: Seq, view: &PeekView) -> Result<&'static str, String> {
        let first = view.messages.first().map_or(asked.at.seq.next().max(retained).get(), |message| message.sequence);
        if !(asked.from.max(asked.retained)..=asked.from.max(retained)).contains(&Seq::new(first)) {
            return Err(format!("P4: a peek starts at {first}, and its partition at {retained}"));
        }

        for (seq, found) in (first..).zip(&view.messages) {
            let delivered = self.delivered_from.get(&(asked.at.topic, found.partition, seq));
            let is_intact = delivered.and_then(|text| text.parse().ok()).is_none_or(|message| {
                found.value == value_of(message)
                    && self.originals.keys.get(&message).is_none_or(|key| found.key == *key)
            });
            if found.sequence != seq || !is_intact {
                return Err(format!("P4: a peek shows another message at {seq}"));
            }
        }
        Ok("peek checked")
    }

    fn check_trace(&self, at: MessageLocation, commit: CommitIndex, view: &TraceView) -> Result<&'static str, String> {
        if view.events.first().is_none_or(|event| event.stage != "stored") {
            return Err(format!("P7: a trace omits the publish: {view:?}"));
        }

        let deliveries =
            || self.deliveries.0.iter().map(|((id, _), seen)| (id, seen)).filter(|(_, seen)| seen.lease.at == at);
        for (id, seen) in deliveries().filter(|(_, seen)| seen.lease.position.commit_index <= commit) {
            let find = |stage| view.events.iter().find(|event| event.stage == stage && event.delivery_id == Some(*id));
            let has_lease = find("leased").is_some_and(|event| {
                event.attempt == Some(seen.lease.attempt.get())
                    && event.cause.as_deref() == Some(seen.lease.cause.word())
                    && event.commit_index == seen.lease.position.commit_index.get()
                    && seen.path.as_ref().is_none_or(|path| *path == event.path)
                    && seen.member.is_none_or(|member| event.member == Some(format!("{:016x}", member.get())))
            });
            let lacks_ack = seen.acked_by.is_some_and(|acked| acked <= commit) && find("acked").is_none();
            if !has_lease || lacks_ack {
                return Err(format!("P7: a trace omits an event of delivery {id}: {seen:?}, {view:?}"));
            }
        }

        let topic = self.topics.incarnation(at.topic).expect("checked by the caller").topic;
        for row in &view.standing {
            let mut of_group = deliveries().map(|(_, seen)| seen).filter(|seen| seen.path.as_ref() == Some(&row.path));
            let is_right = if row.standing == JobState::Done {
                of_group.any(|seen| seen.is_ack_sent)
            } else {
                self.operator.may_move(topic, 0)
                    || of_group.all(|seen| seen.acked_by.is_none_or(|acked| acked > commit))
            };
            if !is_right {
                return Err(format!("P7: a trace shows a false status: {row:?}"));
            }
        }
        Ok("trace checked")
    }
}

fn check_stats(view: &StatsView) -> Result<&'static str, String> {
    for group in view.topics.iter().flat_map(|topic| &topic.groups) {
        let is_balanced = group.produced == group.delivered + group.dropped + group.dlq + group.depth;
        if !is_balanced || group.in_flight + group.scheduled > group.depth {
            return Err(format!("P9: the statistics do not add up: {group:?}"));
        }
    }
    Ok("statistics checked")
}

/// Deliveries per query. It is prime, so that their ids also choose among the queries.
const INSPECT_EVERY: u64 = 23;
