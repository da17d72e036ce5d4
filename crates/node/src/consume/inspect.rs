//! Introspection of waiting consumers, for the reasons why messages wait and the simulator's liveness check.

use mortarmq_types::{GroupId, MemberId, MonotonicTime, Partition};

use crate::consume::sessions::Session;
use crate::consume::{Consumers, Dispatch};
use crate::engine::Engine;

impl Consumers {
    /// The members that have unused credit or a parked pull, on a connection that is not congested.
    pub(crate) fn waiting_members(&self, engine: &Engine) -> Vec<(GroupId, MemberId)> {
        let Some(dispatch) = &self.dispatch else { return Vec::new() };
        let is_clear = |address| !engine.connections.is_congested(address);
        let pulls = dispatch.pulls.iter().filter(|pull| is_clear(pull.destination.0));
        let mut waiting: Vec<_> = pulls.filter(|pull| pull.unsent == 0).map(|pull| (pull.group, pull.member)).collect();
        for (id, group) in &engine.base.state().groups {
            for (member, session) in dispatch.sessions.pushable(*id) {
                let has_credit = group.members.get(&member).is_some_and(|held| session.has_credit(held));
                if has_credit
                    && group.is_active(member)
                    && session.connection.is_some_and(|(address, _)| is_clear(address))
                {
                    waiting.push((*id, member));
                }
            }
        }

        waiting.retain(|(id, member)| engine.base.state().groups.get(id).is_none_or(|group| group.may_pull(*member)));
        waiting
    }

    /// A member's session, on the leader.
    pub(crate) fn session_of(&self, group: GroupId, member: MemberId) -> Option<&Session> {
        self.dispatch.as_ref()?.sessions.get((group, member))
    }

    /// The group and member of each parked pull.
    pub(crate) fn parked_pulls(&self) -> impl Iterator<Item = (GroupId, MemberId)> {
        self.dispatch.iter().flat_map(|dispatch| dispatch.pulls.iter()).map(|pull| (pull.group, pull.member))
    }

    /// The group of each parked receive, and its partition or [`Partition::ANY`].
    pub(crate) fn waiting_receives(&self) -> impl Iterator<Item = (GroupId, Partition)> {
        self.dispatch.iter().flat_map(|dispatch| dispatch.takes.queues())
    }

    /// Whether a receive is in the queue of a group, for one partition or [`Partition::ANY`].
    pub(crate) fn has_queued_receive(&self, group: GroupId, partition: Partition) -> bool {
        self.dispatch.as_ref().is_some_and(|dispatch| dispatch.takes.first_in((group, partition)).is_some())
    }

    /// The same queues for the receives that are being served.
    pub(crate) fn served_receives(&self) -> impl Iterator<Item = (GroupId, Partition)> {
        self.dispatch.iter().flat_map(|dispatch| dispatch.takes.left_queues())
    }

    /// When the next session expires.
    pub(crate) fn next_session_deadline(&self) -> Option<MonotonicTime> {
        self.dispatch.as_ref()?.sessions.next_deadline()
    }

    /// When the wait of the next pull or receive is over.
    pub(crate) fn next_pull_deadline(&self) -> Option<MonotonicTime> {
        let Dispatch { pulls, takes, .. } = self.dispatch.as_ref()?;
        pulls.next_deadline().into_iter().chain(takes.next_deadline()).min()
    }

    /// Whether a subscription waits for the read with this ticket.
    pub(crate) fn is_reading(&self, ticket: u64) -> bool {
        self.sends.reads.contains_key(&ticket)
    }

    /// The number of sessions and of parked pulls and receives.
    pub(crate) fn counts(&self) -> (u64, u64) {
        let Some(Dispatch { sessions, pulls, takes, .. }) = &self.dispatch else { return (0, 0) };
        (sessions.len() as u64, (pulls.len() + takes.len()) as u64)
    }

    /// Asserts the invariants of the sessions, pulls and receives.
    pub(crate) fn check(&self) {
        let Some(Dispatch { sessions, pulls, takes, .. }) = &self.dispatch else { return };
        sessions.check();
        pulls.check();
        takes.check();
    }
}
