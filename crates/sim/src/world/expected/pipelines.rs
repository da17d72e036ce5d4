//! Checks that a subscription continues exactly where it was when its stream broke (docs/internals/pipelines.md).

use std::collections::BTreeSet;

use mortarmq_node::{Delivery, ErrorCode, Reply, Request, Response, StreamInput};
use mortarmq_shard::{Group, State};
use mortarmq_types::{CommitIndex, ConnectionId, DeliveryId, MemberId};

use crate::world::World;

/// The latest subscription of a connection.
#[derive(Default)]
pub(crate) struct Subscription {
    id: u16,
    member: MemberId,
    subscribed_at: CommitIndex,
    /// The deliveries that the client held at its SUB; `None` if that is not known.
    held: Option<BTreeSet<DeliveryId>>,
    last_delivery: DeliveryId,
    /// Whether the stream's next reply is to its resume.
    is_resuming: bool,
    pub(super) was_interrupted: bool,
}

impl Subscription {
    pub(in crate::world) fn note_input(&mut self, input: &StreamInput) {
        if matches!(input, StreamInput::Open) {
            self.is_resuming = false;
            self.was_interrupted = true;
        }
        if let StreamInput::Requests(requests) = input
            && let Some(Request::Resume(resume)) = requests.first()
        {
            self.is_resuming = resume.subscription == self.id;
        }
    }
}

impl World {
    /// Notes a reply on its way into a connection's pipeline.
    pub(in crate::world) fn note_stream_reply(&mut self, connection: ConnectionId, reply: &Reply) {
        let Some(link) = self.links.get_mut(&connection) else { return };
        if let Ok(Response::Subscribed { subscription, member, resumable, .. }) = &reply.result {
            link.subscription = Subscription {
                id: *subscription,
                member: *member,
                subscribed_at: reply.position.commit_index,
                held: resumable.as_ref().map(|held| held.iter().copied().collect()),
                ..Subscription::default()
            };
        }
        if std::mem::take(&mut link.subscription.is_resuming) {
            self.check_resume(connection, reply);
        }
    }

    /// Checks that an automatic resume succeeds exactly if the session exists and has not moved.
    fn check_resume(&mut self, connection: ConnectionId, reply: &Reply) {
        let Subscription { member, subscribed_at, .. } = self.links[&connection].subscription;
        let Some((_, group)) = self.group_with(member) else { return };
        let latest = group.members[&member].subscribed_at;

        match &reply.result {
            Ok(_) if subscribed_at < latest && latest < reply.position.commit_index => {
                self.fail(format!(
                    "connection {connection} took back the session of consumer {member}, which had moved"
                ));
            }
            Ok(_) => self.tally.reach("resumed automatically"),
            Err(failure) if failure.code != ErrorCode::UnknownMember => {}
            Err(_) if subscribed_at < latest => self.tally.reach("stale resume refused"),
            Err(_) if group.assignment.is_some() => self.tally.reach("partition lost without a notice"),
            Err(_) => self.fail(format!("P12: the live session of consumer {member} was not resumed")),
        }
    }

    /// Checks a delivery that leaves a pipeline with `lease_ms` left.
    pub(in crate::world) fn check_passed_on(
        &mut self,
        connection: ConnectionId,
        id: u16,
        delivery: &Delivery,
        lease_ms: u64,
    ) {
        let subscription = &self.links[&connection].subscription;
        if subscription.id != id {
            return;
        }

        if let Some(fault) = self.delivery_fault(subscription, delivery, lease_ms) {
            self.fail(format!("delivery {} on connection {connection} {fault}", delivery.delivery_id));
        }

        let subscription = &self.links[&connection].subscription;
        if let Some((skipped, is_ruined)) = self.skipped_lease(subscription, delivery) {
            if is_ruined {
                self.tally.reach("lease of a record that is corrupt everywhere skipped");
            } else {
                let id = delivery.delivery_id;
                self.fail(format!(
                    "delivery {id} on connection {connection} is out of lease order: it skips {skipped}"
                ));
            }
        }
        self.link_mut(connection).subscription.last_delivery = delivery.delivery_id;
    }

    fn delivery_fault(&self, subscription: &Subscription, delivery: &Delivery, lease_ms: u64) -> Option<String> {
        let last = subscription.last_delivery;
        if delivery.delivery_id <= last {
            return Some(format!("is out of lease order: it follows {last}"));
        }

        // The state's time is that of its last batch, so the lease has at most this much left.
        let (state, group) = self.group_with(subscription.member)?;
        let lease = group.partitions.get(delivery.partition.index())?.lease_of(delivery.seq)?.lease()?;
        let now = state.now(&state.topics[&group.topic]).lease;
        let left_ms = lease.deadline.since_ms(now);
        if lease.delivery_id == delivery.delivery_id && lease_ms > left_ms + CLOCK_ERROR_MS {
            return Some(format!("promises a lease of {lease_ms} ms, but only {left_ms} are left (failure rule 7)"));
        }
        None
    }

    /// A live lease that a delivery has overtaken, and whether its partition has the record that is corrupt on every node. Other
    /// leases come first. A corrupt record is leased, but not sent.
    fn skipped_lease(&self, subscription: &Subscription, delivery: &Delivery) -> Option<(DeliveryId, bool)> {
        let between = subscription.last_delivery.next()..delivery.delivery_id;
        if between.is_empty() || self.nodes.iter().any(|machine| !machine.rotten_dirs.is_empty()) {
            return None;
        }

        let held = subscription.held.as_ref()?;
        let (state, group) = self.group_with(subscription.member)?;
        group.partitions.get(delivery.partition.index())?.lease_of(delivery.seq)?.lease()?;
        let now = state.now(&state.topics[&group.topic]).lease;

        let mut skipped = Vec::new();
        for (number, partition) in group.partitions.made() {
            let dir = format!("{}/{number}", group.topic.to_hex());
            let is_ruined = self.ruined_dir.as_ref().is_some_and(|ruined| ruined.ends_with(&dir));

            for lease in partition.held_by(subscription.member).filter_map(|(_, entry)| entry.lease()) {
                let id = lease.delivery_id;
                if lease.deadline > now && between.contains(&id) && !held.contains(&id) {
                    skipped.push((id, is_ruined));
                }
            }
        }
        skipped.into_iter().min_by_key(|(id, is_ruined)| (*is_ruined, *id))
    }

    /// A member's group, if a running node has the latest state.
    fn group_with(&self, member: MemberId) -> Option<(&State, &Group)> {
        let state = self.newest_state().filter(|state| state.commit_index >= self.samples.newest())?;
        Some((state, state.groups.values().find(|group| group.members.contains_key(&member))?))
    }
}

/// The nodes' clocks count whole milliseconds, and drift.
const CLOCK_ERROR_MS: u64 = 5;
