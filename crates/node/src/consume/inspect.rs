//! Introspection of waiting consumers, for the reasons why messages wait and the simulator's liveness check.

use mortarmq_types::{MemberId, Partition, PathId};

use crate::consume::sessions::Session;
use crate::node::Node;

impl Node {
    /// Whether this node is a leader that could propose a batch now, and has none open or in flight. Reads that the driver
    /// has started are not considered.
    #[must_use]
    pub fn is_idle_leader(&self) -> bool {
        self.is_ready()
            && self.can_propose()
            && !self.is_transferring()
            && !self.is_collecting()
            && !self.leader_state().proposer.has_proposed()
            && !self.is_segment_writer_behind()
            && !self.reads.has_deferred()
    }

    /// The members that have unused credit or a parked pull, on a connection that is not congested.
    #[must_use]
    pub fn waiting_members(&self) -> Vec<(PathId, MemberId)> {
        let Some(leader) = &self.leading else { return Vec::new() };
        let is_clear = |connection| !self.connections.is_congested(connection);
        let pulls = leader.dispatch.pulls.iter().filter(|pull| is_clear(pull.connection));
        let mut waiting: Vec<_> = pulls.filter(|pull| pull.unsent == 0).map(|pull| (pull.path, pull.member)).collect();
        for (id, path) in &self.shard.state().paths {
            for (member, session) in leader.dispatch.sessions.pushable(*id) {
                let has_credit = path.members.get(&member).is_some_and(|held| session.has_credit(held));
                if has_credit && session.connection.is_some_and(|(connection, _)| is_clear(connection)) {
                    waiting.push((*id, member));
                }
            }
        }
        waiting
    }

    /// A member's session, on the leader.
    pub(crate) fn session_of(&self, path: PathId, member: MemberId) -> Option<&Session> {
        self.leading.as_ref()?.dispatch.sessions.get((path, member))
    }

    /// The group and member of each parked pull.
    pub(crate) fn parked_pulls(&self) -> impl Iterator<Item = (PathId, MemberId)> {
        self.leading.iter().flat_map(|leader| leader.dispatch.pulls.iter()).map(|pull| (pull.path, pull.member))
    }

    /// The group of each parked receive, and its partition or [`Partition::ANY`].
    pub fn waiting_receives(&self) -> impl Iterator<Item = (PathId, Partition)> {
        self.leading.iter().flat_map(|leader| leader.dispatch.takes.queues())
    }
}
