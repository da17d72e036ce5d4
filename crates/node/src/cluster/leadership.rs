//! Becoming the leader and stepping down.
//!
//! Everything that only a leader needs is in one [`LeaderState`], which is created and dropped as a whole. No field can therefore
//! leak from one leadership into the next.

use mortarmq_types::{MonotonicTime, Mutant};

use crate::admin::backups::Backups;
use crate::api::config::Now;
use crate::api::output::Output;
use crate::api::refusal::not_leader;
use crate::base::{Leadership, Role};
use crate::calls::remote::FollowerChannels;
use crate::cluster::drain::Drain;
use crate::cluster::forward::streams::Streams;
use crate::cluster::membership::MembershipChange;
use crate::cluster::transfer::OutgoingTransfer;
use crate::dead_letters::moves::Movers;
use crate::dead_letters::redrives::Redrives;
use crate::links::feeds::Feeds;
use crate::node::Node;
use crate::schedules::publisher::Publisher;

/// The state that exists only while this node leads. Each part belongs to one subsystem, which keeps its fields private.
#[derive(Debug, Default)]
pub(crate) struct LeaderState {
    pub(crate) redrives: Redrives,
    pub(crate) movers: Movers,
    pub(crate) schedules: Publisher,
    pub(crate) feeds: Feeds,
    pub(crate) backups: Backups,
    /// Requests that other nodes have forwarded.
    pub(super) streams: Streams,
    /// The links on which other nodes send calls.
    pub(crate) follower_channels: FollowerChannels,
    pub(super) membership: MembershipChange,
    pub(super) transfer: Option<OutgoingTransfer>,
    /// From this time on, a full disk, a stuck repair or a removal may start a transfer.
    pub(super) transfer_not_before: MonotonicTime,
}

impl Node {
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
        let before = std::mem::replace(&mut self.engine.base.leadership, leadership);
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
        self.engine.base.outputs.push(Output::Role { leader, epoch, is_leader });
        self.respond_to_transfers();
    }

    fn begin_leadership(&mut self, now: Now) {
        assert!(
            !self.is_rejoining() || Mutant::RejoinVotes.is_on(),
            "P1: a node that is rebuilding from its peers cannot be the leader"
        );
        self.leading = Some(LeaderState { transfer_not_before: now.monotonic, ..LeaderState::default() });
        self.engine.base.role = Role::Elected;
        self.engine.writes.begin_leadership();
        self.consumers.begin_leadership();
        if self.has_peers() {
            self.engine.base.clock.begin_leadership();
        }
        self.consumers.begin_sessions(&self.engine.base, now);
    }

    /// The first batch of this leadership is applied, and with it the end of the previous leader's log.
    pub(crate) fn become_ready(&mut self, now: Now) {
        self.engine.base.role = Role::Ready;
        self.consumers.begin_sessions(&self.engine.base, now);
        self.consumers.begin_retries(&self.engine.base);
        self.retry_calls();
    }

    /// Responds to everything that is in flight, and drops the leader's state.
    fn end_leadership(&mut self, now: Now) {
        self.end_transfer(now);
        self.end_membership_change();
        self.engine
            .base
            .clock
            .end_leadership(self.last_contact(), self.engine.writes.proposer().undeclared_downtime_ms());
        let failure = not_leader(self.leader());
        self.abandon_writes(now, &failure);
        self.consumers.end_subscriptions(&mut self.engine, &failure);
        self.end_backups(&failure);
        // Queries may now be answered from the local state, which must no longer show this node as the leader.
        self.engine.base.role = Role::Follower;
        self.engine.writes.end_leadership();
        self.consumers.end_leadership();
        let Some(LeaderState { streams, redrives, membership, .. }) = self.leading.take() else { return };
        assert!(membership.is_idle(), "membership invariant 2: {membership:?} is dropped without a response");
        self.fail_queries(&failure);
        for connection in streams.into_connections() {
            self.engine.connections.close(connection);
        }
        self.end_runs(redrives);
    }
}
