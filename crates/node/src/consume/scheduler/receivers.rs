//! Chooses the members that get a `Deliver`, without visiting the others.

use std::collections::BTreeMap;

use mortarmq_shard::command::STEPS_MAX;
use mortarmq_shard::{Assignment, Grant, Group};
use mortarmq_types::{GroupId, MemberId, Partition};

use super::supply::PartitionSupply;
use crate::consume::Consumers;
use crate::consume::sessions::{Session, SessionKey};
use crate::engine::Engine;
use crate::write::waiter::WaiterKind;

/// A member's credit or pull, which can be given messages.
pub(super) struct Receiver {
    pub(super) member: MemberId,
    pub(super) grant: Grant,
    pub(super) max_messages: u32,
    /// The approximate number of messages that it can take once the open batch is applied.
    pub(super) capacity: u64,
    /// The number of pushed messages that it holds by then.
    pub(super) held: u64,
    pub(super) waiter: WaiterKind,
}

impl Consumers {
    /// The receivers among these members whose turn it is: a push waits while a consumer with a higher priority has credit.
    pub(super) fn receivers<'a>(
        &'a self,
        engine: &'a Engine,
        id: GroupId,
        members: impl Iterator<Item = (MemberId, &'a Session)>,
    ) -> impl Iterator<Item = Receiver> {
        let sessions = &self.dispatch().sessions;
        let push_priority = move |receiver: &Receiver| {
            matches!(receiver.grant, Grant::Push { .. }).then(|| sessions.priority((id, receiver.member)))
        };

        let highest =
            || self.ready_receivers(engine, id, sessions.pushable(id)).filter_map(|it| push_priority(&it)).max();
        let highest = sessions.has_priorities(id).then(highest).flatten();
        self.ready_receivers(engine, id, members).filter(move |receiver| {
            highest.is_none_or(|highest| push_priority(receiver).is_none_or(|own| own == highest))
        })
    }

    /// The receivers among these members: parked pulls, and credit that is free now or once the open batch is applied.
    pub(super) fn ready_receivers<'a>(
        &'a self,
        engine: &'a Engine,
        id: GroupId,
        members: impl Iterator<Item = (MemberId, &'a Session)>,
    ) -> impl Iterator<Item = Receiver> {
        let group = &engine.base.state().groups[&id];
        let freed = freed_credit(engine, id, group);

        members.flat_map(move |(member, session)| {
            let push = push_receiver(engine, group, member, session, freed.get(&member).copied().unwrap_or(0));
            let pull = if group.may_pull(member) { self.pull_receiver(engine, (id, member)) } else { None };
            pull.into_iter().chain(push)
        })
    }

    fn pull_receiver(&self, engine: &Engine, key: SessionKey) -> Option<Receiver> {
        let (pull_id, pull) = self.dispatch().pulls.of_member(key)?;
        if !pull.is_idle() || engine.connections.is_congested(pull.destination.0) {
            return None;
        }

        let max_messages = (pull.max_messages - pull.sent_messages).min(STEPS_MAX);
        let max_bytes = pull.max_bytes.saturating_sub(pull.leased_bytes).max(u64::from(pull.max_bytes != 0));
        Some(Receiver {
            member: pull.member,
            grant: Grant::Pull { node_incarnation: engine.base.config.node_incarnation, pull_id, max_bytes },
            max_messages,
            capacity: u64::from(max_messages),
            held: 0,
            waiter: WaiterKind::Pull { pull_id },
        })
    }
}

/// The members of an exclusive group that may have something to receive, each with its lagging partitions.
pub(super) fn supplied_owners(
    engine: &Engine,
    group: &Group,
    assignment: &Assignment,
    supplies: &[PartitionSupply],
) -> BTreeMap<MemberId, Vec<Partition>> {
    let mut owners = BTreeMap::new();

    let published = engine.writes.batch().published_to(group.topic);
    if published >= group.members.len() as u64 {
        // One command for each member is cheaper than decoding this many publishes.
        owners.extend(group.members.keys().map(|member| (*member, Vec::new())));
    } else if published > 0 {
        // A message that is placed elsewhere is delivered one batch later, because its append wakes the group.
        let expected =
            engine.base.state().topics[&group.topic].expected_partitions(engine.writes.batch().first_runs(group.topic));
        owners.extend(expected.numbers().filter_map(|number| Some((assignment.receiver(number)?, Vec::new()))));
    }

    for supply in supplies {
        let Some(owner) = assignment.receiver(supply.partition.index()) else { continue };
        let lagging = owners.entry(owner).or_default();
        if supply.is_lagging {
            lagging.push(supply.partition);
        }
    }
    owners
}

/// A member's credit, if it has any once `freed` of its deliveries are settled.
pub(super) fn push_receiver(
    engine: &Engine,
    group: &Group,
    member: MemberId,
    session: &Session,
    freed: u64,
) -> Option<Receiver> {
    if !session.is_pushable() || !group.is_active(member) {
        return None;
    }

    let held = group.members.get(&member)?;
    let (address, _) = session.connection?;
    if (freed == 0 && !session.has_credit(held)) || engine.connections.is_congested(address) {
        return None;
    }

    let Session { window_messages, window_bytes, .. } = *session;
    Some(Receiver {
        member,
        grant: Grant::Push { window_messages, window_bytes },
        max_messages: window_messages.min(STEPS_MAX),
        capacity: u64::from(window_messages.saturating_sub(held.held_messages)) + freed,
        held: u64::from(held.held_messages).saturating_sub(freed),
        waiter: WaiterKind::Nobody,
    })
}

/// The number of deliveries that the open batch settles, by the member that holds them.
fn freed_credit(engine: &Engine, id: GroupId, group: &Group) -> BTreeMap<MemberId, u64> {
    let mut freed = BTreeMap::new();
    for run in engine.writes.batch().settled().get(&id).into_iter().flat_map(|settles| &settles.runs) {
        if let Some(partition) = group.partitions.get(run.partition.index())
            && let Some(entry) = partition.lease_of(run.first_seq)
            && let Some(lease) = entry.lease()
        {
            *freed.entry(partition.granted(&lease).member).or_default() += u64::from(run.count);
        }
    }
    freed
}
