//! Becoming the leader and stepping down.
//!
//! Everything that only a leader needs is in one [`LeaderState`], which is created and dropped as a whole. No field can therefore
//! leak from one leadership into the next.

use mortarmq_types::{Epoch, MonotonicTime, Mutant, NodeId};

use crate::admin::backups::Backups;
use crate::admin::queries::ReadIndexQueue;
use crate::api::config::Now;
use crate::api::output::Output;
use crate::api::refusal::not_leader;
use crate::calls::remote::FollowerChannels;
use crate::cluster::drain::Drain;
use crate::cluster::forward::streams::Streams;
use crate::cluster::membership::MembershipChange;
use crate::cluster::transfer::OutgoingTransfer;
use crate::consume::Dispatch;
use crate::dead_letters::moves::Movers;
use crate::dead_letters::redrives::Redrives;
use crate::links::feeds::Feeds;
use crate::node::Node;
use crate::read::unreadable::Retries;
use crate::schedules::publisher::Publisher;
use crate::write::proposer::Proposer;

/// The leader and the epoch, as far as this node knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub(crate) leader: Option<NodeId>,
    pub(crate) epoch: Epoch,
    pub(crate) is_leader: bool,
}

/// The state that exists only while this node leads. Each part belongs to one subsystem, which keeps its fields private.
#[derive(Debug, Default)]
pub(crate) struct LeaderState {
    pub(crate) proposer: Proposer,
    pub(crate) dispatch: Dispatch,
    pub(crate) retries: Retries,
    pub(crate) redrives: Redrives,
    pub(crate) movers: Movers,
    pub(crate) schedules: Publisher,
    pub(crate) feeds: Feeds,
    pub(crate) queries: ReadIndexQueue,
    pub(crate) backups: Backups,
    /// Requests that other nodes have forwarded.
    pub(super) streams: Streams,
    /// The links on which other nodes send calls.
    pub(crate) follower_channels: FollowerChannels,
    pub(super) membership: MembershipChange,
    pub(super) transfer: Option<OutgoingTransfer>,
    /// From this time on, a full disk, a stuck repair or a removal may start a transfer.
    pub(super) transfer_not_before: MonotonicTime,
    /// Whether the first batch of this leadership is applied. Only then does the state include all that earlier leaders committed.
    is_ready: bool,
}

impl Node {
    /// Whether this node leads.
    #[must_use]
    pub const fn is_leader(&self) -> bool {
        self.leading.is_some()
    }

    /// Whether this node leads and has applied a batch of its own epoch.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.leading.as_ref().is_some_and(|leader| leader.is_ready)
    }

    /// The leader's state, for code that only a leader can reach.
    #[track_caller]
    pub(crate) const fn leader_state(&self) -> &LeaderState {
        self.leading.as_ref().expect("only a leader gets here")
    }

    /// As [`Self::leader_state`].
    #[track_caller]
    pub(crate) const fn leader_state_mut(&mut self) -> &mut LeaderState {
        self.leading.as_mut().expect("only a leader gets here")
    }

    /// The replica reports a new epoch, leader or role.
    pub(crate) fn handle_role(&mut self, now: Now, leadership: Leadership) {
        let before = std::mem::replace(&mut self.cluster.leadership, leadership);
        if before == leadership {
            return;
        }
        let is_new_epoch = before.epoch != leadership.epoch;
        if self.is_leader() && (is_new_epoch || !leadership.is_leader) {
            self.end_leadership(now);
        }
        if leadership.is_leader && !self.is_leader() {
            self.begin_leadership(now);
        }
        if is_new_epoch || leadership.is_leader != before.is_leader {
            self.restart_forwarding(now);
        }
        self.cluster.drain = Drain::default();
        self.close_leader_channel(now);
        self.retry_calls();
        let Leadership { leader, epoch, is_leader } = leadership;
        self.outputs.push_back(Output::Role { leader, epoch, is_leader });
        self.respond_to_transfers();
    }

    fn begin_leadership(&mut self, now: Now) {
        assert!(
            !self.is_rejoining() || Mutant::RejoinVotes.is_on(),
            "P1: a node that is rebuilding from its peers cannot be the leader"
        );
        let leader = self.leading.insert(LeaderState { transfer_not_before: now.monotonic, ..LeaderState::default() });
        leader.proposer.force_batch();
        if self.has_peers() {
            self.clock.begin_leadership();
        }
        self.begin_sessions(now);
    }

    /// The first batch of this leadership is applied, and with it the end of the previous leader's log.
    pub(crate) fn become_ready(&mut self, now: Now) {
        self.leader_state_mut().is_ready = true;
        self.begin_sessions(now);
        self.begin_retries();
        self.retry_calls();
    }

    /// Responds to everything that is in flight, and drops the leader's state.
    fn end_leadership(&mut self, now: Now) {
        self.end_transfer(now);
        self.end_membership_change();
        self.clock.end_leadership(self.last_contact(), self.leader_state().proposer.undeclared_downtime_ms());
        let failure = not_leader(self.leader());
        self.abandon_writes(now, &failure);
        self.end_subscriptions(&failure);
        self.end_backups(&failure);
        // Queries may now be answered from the local state, which must no longer show this node as the leader.
        let Some(LeaderState { queries, streams, redrives, membership, .. }) = self.leading.take() else { return };
        assert!(membership.is_idle(), "membership invariant 2: {membership:?} is dropped without a response");
        self.fail_queries(queries, &failure);
        for connection in streams.into_connections() {
            self.connections.close(connection);
        }
        self.end_runs(redrives);
    }
}
