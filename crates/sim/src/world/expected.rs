//! Checks that neither a history nor a module's own invariants cover: expectations that follow from the simulator's own plan, and
//! invariants that span two parts of the state.

mod eviction;
pub(super) mod limits;
pub(super) mod pipelines;
pub(super) mod placement;
mod reasons;
pub(super) mod retention;
mod waiting;
pub(super) mod windows;

use std::collections::BTreeSet;

use mortarmq_node::Spares;
use mortarmq_node::{Delivery, Output};
use mortarmq_shard::{Group, State};
use mortarmq_types::{ConnectionId, DeliveryId, MemberId, Partition, Seq};

use super::World;
use super::event::Event;

impl World {
    /// Returns the time until a delay ends, or `None` if it may have ended. The node's clock is never fast and counts whole
    /// milliseconds.
    pub(crate) fn before_due_us(&self, due_us: u64) -> Option<u64> {
        // A long outage is measured by the wall clock, so a wrong one shortens delays by what the state has counted.
        let states = self.nodes.iter().filter_map(|machine| machine.process.as_ref()).map(|it| it.node.shard().state());
        let has_jumped = self.nodes.iter().any(|machine| machine.clock.has_jumped);
        let counted_ms = states.map(|state| state.missed_ms).fold(self.missed_ms_of_ended, u64::max);
        let missed_ms = if has_jumped { counted_ms } else { 0 };
        due_us.checked_sub(self.now_us + CLOCK_STEP_US + missed_ms * 1000).filter(|early_us| *early_us > 0)
    }

    /// Whether publishing must wait for the topic's groups. A group never counts messages that retention removed before the group
    /// was created, and the history cannot show that.
    pub(crate) fn waits_for_groups(&self, topic: usize) -> bool {
        self.settings.retention_bytes > 0 && self.topics.get(topic).groups.iter().any(|group| group.made_in.is_none())
    }

    /// Expects that every delivery leased to a resumed consumer, other than those it holds, is resent or released.
    pub(crate) fn expect_sent(&mut self, connection: ConnectionId, member: MemberId, held: &BTreeSet<u64>) {
        let Some(link) = self.links.get(&connection) else { return };
        let (node, era) = (link.node, self.era());
        let owed: Vec<DeliveryId> =
            self.leased_to(node, member).into_iter().filter(|delivery| !held.contains(&delivery.get())).collect();
        if !owed.is_empty() {
            self.tally.reach("resumed with deliveries to resend");
            self.at(self.now_us + SENT_WITHIN_US, Event::LookResumed { connection, era, member, owed });
        }
    }

    /// Checks that those deliveries were sent. A delivery waiting for a disk read or a slow reader is still in flight.
    pub(crate) fn look_resumed(&mut self, connection: ConnectionId, era: u64, member: MemberId, owed: &[DeliveryId]) {
        let Some(link) = self.links.get(&connection).filter(|link| link.is_open) else { return };
        let machine = &self.nodes[link.node];
        // After a break, `pipelines` checks that no lease is skipped.
        let goes_on =
            machine.life == link.life && self.era() == era && !link.subscription.was_interrupted && !link.is_half_open;
        let Some(process) = machine.process.as_ref().filter(|process| goes_on && process.node.is_leader()) else {
            return;
        };
        if machine.troubled_until_us > self.now_us || process.node.has_unsent(connection) {
            return;
        }
        let leased = self.leased_to(link.node, member);
        let is_lost = |delivery: &&DeliveryId| leased.contains(*delivery) && !link.handed.contains(*delivery);
        let Some(lost) = owed.iter().find(is_lost) else { return };

        // The record may be corrupt, and either its hold is not in the log yet or it is being repaired.
        let may_be_corrupt = machine.damages.iter().any(|damage| damage.is_there(&machine.disk));
        // A leave stops sending at once, but releases the leases only when it is committed.
        let is_leaving = self.is_leaving(connection);
        self.tally.reach_times("left before a resend", is_leaving.into());

        if may_be_corrupt || is_leaving {
            let again = Event::LookResumed { connection, era, member, owed: owed.to_vec() };
            self.at(self.now_us + SENT_WITHIN_US, again);
        } else {
            self.fail(format!("P7: delivery {lost} is leased to resumed consumer {member} but was not resent"));
        }
    }

    /// Returns the total uptime of a single node; leases do not run while it is down. Returns `None` for a cluster, where the
    /// simulator does not know which time counts toward leases.
    pub(crate) fn served_us(&self) -> Option<u64> {
        let [machine] = self.nodes.as_slice() else { return None };
        let down_us = machine.down_since_us.map_or(0, |since_us| self.now_us - since_us);
        Some(self.now_us - machine.down_us - down_us)
    }

    /// Checks that each sent delivery has a live lease (P5, P8). The lease may have ended if the turn applied entries.
    pub(super) fn expect_live(&mut self, node: usize, output: &Output) {
        let Output::Deliveries { messages, .. } = output else { return };
        for delivery in messages {
            self.note_sent(delivery);
        }

        let Some(process) = &self.nodes[node].process else { return };
        // A follower passes on what the leader sent, whatever its own state.
        if !process.node.is_leader() || process.node.position().commit_index != process.turn_began_at {
            return;
        }
        let groups = &process.node.shard().state().groups;
        let is_live = |group: &Group, found: &Delivery| {
            let entry =
                group.partitions.get(found.partition.index()).and_then(|partition| partition.lease_of(found.seq));
            entry.and_then(|entry| entry.lease()).is_some_and(|lease| lease.delivery_id == found.delivery_id)
        };
        let is_ended = |found: &&Delivery| {
            !groups.values().filter(|group| group.topic == found.topic).any(|group| is_live(group, found))
        };
        if let Some(ended) = messages.iter().find(is_ended) {
            let text = format!("P5: delivery {} was sent after its lease ended", ended.delivery_id);
            self.fail(text);
        }
    }

    /// Checks that a node sends under its own id, and keeps journal for lagging peers unless its disk is low.
    /// Only the journal from before an erasure may go, ten minutes after that.
    pub(super) fn expect_fit_for_peers(&mut self, node: usize, output: &Output) {
        let is_fixed_cluster = self.has_peers() && self.settings.spare_nodes == 0;
        let now = self.nodes[node].clock.now(self.now_us).monotonic;
        let Some(process) = &mut self.nodes[node].process else { return };
        let expired = process.erased.filter(|(at, _)| now.since_ms(*at) >= 600_000).map(|(_, through)| through);
        if let Output::ReleaseJournal { spares: Spares::Erase, .. } = output {
            process.erased = Some((now, process.node.last_log_index()));
        }

        match output {
            Output::ReleaseJournal { log_index, spares: Spares::Keep, .. } if Some(*log_index) <= expired => {}
            Output::SendPeer { message, .. } if message.from() >> 32 != node as u64 => {
                self.fail(format!("node {} sent a message that names another sender", node + 1));
            }
            Output::ReleaseJournal { keep_bytes: 0, spares: Spares::Keep | Spares::Erase, .. }
                if is_fixed_cluster && self.settings.peer_lag_bytes > 0 =>
            {
                self.fail(format!("P12: node {} keeps no journal for its peers", node + 1));
            }
            _ => {}
        }
    }

    /// The live leases of a member.
    fn leased_to(&self, node: usize, member: MemberId) -> BTreeSet<DeliveryId> {
        let Some(process) = &self.nodes[node].process else { return BTreeSet::new() };
        let of_member =
            process.node.shard().state().groups.values().filter(|group| group.members.contains_key(&member));
        let made = of_member.flat_map(|group| group.partitions.made());
        made.flat_map(|(_, partition)| partition.held_by(member))
            .filter_map(|(_, entry)| entry.lease().map(|lease| lease.delivery_id))
            .collect()
    }
}

/// Checks, per partition, that a topic's dead-letter topic holds as many messages as its groups dead-lettered. The
/// only group that the simulation deletes on its own has no dead letters, so no counter disappears.
pub(crate) fn check_letters(state: &State) {
    for (id, topic) in &state.topics {
        let named = state.catalog.topic(&topic.name).and_then(|listing| listing.profile.dead_letter_topic.as_ref());
        if named.is_some() {
            // Its dead letters are ordinary messages of other topics, and are compared at the end.
            continue;
        }
        let letters = state.dead_letters_of(*id).and_then(|letters| state.topics.get(&letters));
        for number in 0..topic.partitions.len() {
            let stored = letters.map_or(Seq::ZERO, |letters| letters.partitions[number].last_seq);
            let of_group = |group| state.groups[group].partitions.get(number);
            let last_seq = topic.partitions[number].last_seq;
            let died: u64 =
                topic.groups.values().filter_map(of_group).map(|partition| partition.counters(last_seq).dlq).sum();
            let place = Partition::from_index(number);
            assert_eq!(
                died,
                stored.get(),
                "P4: partition {place} of {} counts {died} dead letters, but {stored} are stored",
                topic.name
            );
        }
    }
}

/// Rounding tolerance. The time that a restart adds is rounded again.
const CLOCK_STEP_US: u64 = 3_000;
/// Longer than a read and the work queued before it take without a fault.
const SENT_WITHIN_US: u64 = 200_000;
