//! Checks of calls that a history cannot express: time limits, the terms of a receive, and leases that a reply leaves
//! out.

use mortarmq_node::{CallReply, CallResponse, Delivery, Now, ReadJob, Receive, TICK_MS};
use mortarmq_shard::{Group, LeaseStyle, State};
use mortarmq_types::{Cause, Position, Seq, TopicIncarnation};

use super::Open;
use crate::world::World;

/// A committed message that a group has never offered, in a partition where nothing else is unsettled. No limit,
/// backoff or key can hold it back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Available {
    partition: usize,
    seq: Seq,
}

impl World {
    /// Whether a partition's file has been corrupted on any node.
    pub(crate) fn has_corruption(&self) -> bool {
        self.nodes.iter().any(|machine| !machine.rotten_dirs.is_empty())
    }

    /// After a node's turn, checks that it has replied to every call whose time is up.
    pub(in crate::world) fn expect_replies_in_time(&mut self, node: usize, now: Now) {
        // The node has been told that these callers have gone, so any later reply is an error.
        self.calls.open.retain(|_, open| open.node != node || !open.is_node_told);
        let is_overdue = |open: &Open| open.due.is_some_and(|due| due.after_ms(2 * TICK_MS) < now.monotonic);
        if let Some((id, _)) = self.calls.open.iter().find(|(_, open)| open.node == node && is_overdue(open)) {
            self.fail(format!("a call has no reply after its wait and its timeout (call {id})"));
        }
    }

    /// Returns the guarantee that a reply violates, if any.
    pub(super) fn check_reply(&mut self, open: &Open, now: Now, reply: &CallReply) -> Option<String> {
        let (receive, messages) = match (&open.receive, reply.result.as_ref().ok()?) {
            (Some(receive), CallResponse::Received(received)) => (receive, &received.messages),
            _ => {
                let applied = self.nodes[open.node].process.as_ref()?.node.position().commit_index;
                let is_behind = applied < open.least_commit;
                return is_behind.then(|| format!("P10: a sync ended at {applied}, before {}", open.least_commit));
            }
        };
        let is_elsewhere = |found: &Delivery| receive.partition.is_some_and(|only| only != found.partition);
        let chosen = messages.first().map_or(receive.group.topic, |found| found.topic);
        let ahead = receive.among.iter().find(|candidate| candidate.topic == chosen).map_or(0, |it| it.ahead);
        if messages.len() > (receive.max_messages + ahead) as usize || messages.iter().any(is_elsewhere) {
            return Some(format!("a receive got messages outside its terms: {receive:?}"));
        }
        if messages.iter().any(|found| found.topic != chosen) || !topics_of(receive).any(|topic| topic == chosen) {
            return Some(format!("a receive got messages of other topics than one of its own: {receive:?}"));
        }
        let plan = self.topics.incarnation(chosen).map(|known| self.topics.get(known.topic));
        if plan.is_some_and(|plan| plan.has_priorities)
            && !messages.iter().rev().is_sorted_by_key(|found| found.partition)
        {
            return Some("a receive did not list the highest priority first".to_owned());
        }
        if receive.lease_ms != Some(0) && messages.iter().any(|found| found.send_before <= now.monotonic) {
            return Some("failure rule 7: a receive got a message whose lease is half spent".to_owned());
        }
        if receive.style == LeaseStyle::Repeatable && self.has_other_holder(receive, messages) {
            return Some("a repeatable receive got leases that a repeat would not find".to_owned());
        }
        // Unreadable records are left out of a reply, and so are the messages of a reply that was late.
        if self.has_corruption() || self.call_counts(open.node).released_late > open.counts.released_late {
            return None;
        }
        self.tally.reach_times("receive checked for an available message", u64::from(!open.available.is_empty()));
        let state = self.newest_state().filter(|state| state.commit_index >= reply.position.commit_index)?;
        let groups = topics_of(receive).filter_map(|topic| group_in(state, topic, receive));
        // An abandoned repeat may lease messages to the same holder while this call is open.
        let is_own = |granted_at: Position| {
            receive.style != LeaseStyle::Repeatable
                || granted_at.commit_index <= open.began_commit
                || messages.iter().any(|found| found.position == granted_at)
        };
        let leases = groups.flat_map(|group| group.partitions.made()).flat_map(|(_, partition)| {
            let leases = partition.held_by(receive.holder).filter_map(|(_, entry)| entry.lease());
            leases.map(|lease| (lease.delivery_id, is_own(partition.granted(&lease).granted_at)))
        });
        let missing: Vec<_> = leases.filter(|(id, _)| messages.iter().all(|found| found.delivery_id != *id)).collect();
        if let Some((id, _)) = missing.iter().find(|(_, is_own)| *is_own) {
            return Some(format!("P5: delivery {id} is leased to a receive, but is missing from its reply"));
        }
        self.tally.reach_times("abandoned repeat leased a message", missing.len() as u64);

        let ignored = self.ignored(open, receive).filter(|_| messages.is_empty())?;
        Some(format!("a receive came back empty although a message was available throughout: {ignored:?}"))
    }

    /// Whether a read is for a message that was new when an open receive began, and whose lease has expired since.
    pub(in crate::world) fn has_outlasted_lease(&self, job: &ReadJob) -> bool {
        let ReadJob::Records { topic, partition, from, .. } = *job else { return false };
        let message = Available { partition: partition.index(), seq: from };

        let calls = self.calls.open.values().filter(|open| open.available.contains(&message));
        calls
            .filter_map(|open| open.receive.as_ref())
            .filter(|receive| receive.group.topic == topic && receive.lease_ms != Some(0))
            .filter_map(|receive| group_of(self.newest_state()?, receive)?.partitions.get(message.partition))
            .filter_map(|partition| partition.lease_of(from))
            .any(|entry| entry.cause == Cause::LeaseExpired)
    }

    /// Whether any of these deliveries is leased to another holder than that of its receive.
    fn has_other_holder(&self, receive: &Receive, messages: &[Delivery]) -> bool {
        let Some(group) = self.newest_state().and_then(|state| group_of(state, receive)) else { return false };
        messages.iter().any(|found| {
            let Some(partition) = group.partitions.get(found.partition.index()) else { return false };
            let lease = partition.lease_of(found.seq).and_then(|entry| entry.lease());
            lease.is_some_and(|lease| {
                lease.delivery_id == found.delivery_id && partition.granted(&lease).member != receive.holder
            })
        })
    }

    /// The messages that are plainly available to a receive.
    pub(super) fn available_to(&self, receive: &Receive) -> Vec<Available> {
        let Some(state) = self.newest_state() else { return Vec::new() };
        let Some(group) = group_of(state, receive) else { return Vec::new() };
        let stored = &state.topics[&group.topic].partitions;
        let found = group.partitions.all(stored.len()).enumerate().filter(|(number, partition)| {
            receive.partition.is_none_or(|only| only.index() == *number)
                && partition.position() <= stored[*number].last_seq
                && partition.unsettled().next().is_none()
                && partition.may_offer(&group.settings.rules())
                && !partition.is_repositioning()
        });
        found.map(|(number, partition)| Available { partition: number, seq: partition.position() }).collect()
    }

    /// A message that was available when a receive began and still is.
    fn ignored(&self, open: &Open, receive: &Receive) -> Option<Available> {
        let topic = self.topics.incarnation(receive.group.topic)?.topic;
        let is_slow = self.now_us - open.began_us >= (receive.wait_ms + SEARCH_MS) * 1000;
        // A seek may have moved the group back to the same position, and the scratch group may have been re-created.
        let is_in_plan = self.topics.get(topic).groups.iter().any(|group| group.name == receive.group.name);
        if is_slow || !is_in_plan || self.operator.may_move(topic, open.began_us) {
            return None;
        }

        let state = self.newest_state()?;
        let id = *state.topics.get(&receive.group.topic)?.groups.get(&receive.group.name)?;
        if state.groups[&id].is_limited()
            || state.groups[&id].settings.limits_keys()
            || self.limit_watch.was_limited(id, open.began_us)
        {
            return None;
        }

        let still = self.available_to(receive);
        open.available.iter().copied().find(|message| still.contains(message))
    }

    /// The most recent committed state that any running node has.
    pub(crate) fn newest_state(&self) -> Option<&State> {
        let states = self.nodes.iter().filter_map(|machine| Some(machine.process.as_ref()?.node.shard().state()));
        states.max_by_key(|state| state.commit_index)
    }
}

fn group_of<'a>(state: &'a State, receive: &Receive) -> Option<&'a Group> {
    group_in(state, receive.group.topic, receive)
}

fn group_in<'a>(state: &'a State, topic: TopicIncarnation, receive: &Receive) -> Option<&'a Group> {
    state.groups.get(state.topics.get(&topic)?.groups.get(&receive.group.name)?)
}

/// The topics that a receive may lease from.
fn topics_of(receive: &Receive) -> impl Iterator<Item = TopicIncarnation> {
    let only = receive.among.is_empty().then_some(receive.group.topic);
    receive.among.iter().map(|candidate| candidate.topic).chain(only)
}

/// A leader gives up on messages that it could not lease within a second after the wait, as on a slow disk.
const SEARCH_MS: u64 = 990;
