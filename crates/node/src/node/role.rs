//! Becoming the leader and stepping down. No leader-only state survives from one leadership into the next.

use mortarmq_calls::refusal::not_leader;
use mortarmq_types::Mutant;

use crate::api::config::Now;
use crate::api::output::Output;
use crate::base::{Leadership, Role};
use crate::cluster::drain::Drain;
use crate::dead_letters::forwarder::Forwarder;
use crate::dead_letters::move_tasks::MoveTaskRunners;
use crate::links::feeds::Feeds;
use crate::node::Node;
use crate::schedules::publisher::Publisher;
use crate::tasks::comparisons::Comparisons;
use crate::tasks::eviction::Evictions;
use crate::tasks::look_ahead::LookAheads;
use crate::tasks::wakes::Wakes;

impl Node {
    /// The replica reports a new epoch, leader or role.
    pub(super) fn handle_role(&mut self, now: Now, leadership: Leadership) {
        let before = std::mem::replace(&mut self.engine.base.leadership, leadership);
        if before == leadership {
            return;
        }

        self.break_streams(now);
        let is_new_epoch = before.epoch != leadership.epoch;
        if self.engine.base.is_leader() && (is_new_epoch || !leadership.is_leader) {
            self.end_leadership(now);
        }
        if leadership.is_leader && !self.engine.base.is_leader() {
            self.begin_leadership(now);
        }
        self.cluster.drain = Drain::default();
        let Leadership { leader, epoch, is_leader } = leadership;
        self.engine.base.outputs.push(Output::Role { leader, epoch, is_leader });
        self.cluster.transfers.respond_to_transfers(&mut self.engine);
    }

    fn begin_leadership(&mut self, now: Now) {
        assert!(
            !self.cluster.catch_up.is_rejoining() || Mutant::RejoinVotes.is_on(),
            "P1: a node that is rebuilding from its peers cannot be the leader"
        );
        self.cluster.transfers.not_before = now.monotonic;
        self.engine.base.role = Role::Elected;
        self.engine.writes.begin_leadership();
        self.consumers.begin_leadership();
        if self.engine.base.has_peers() {
            self.engine.base.clock.begin_leadership();
        }
        self.consumers.begin_sessions(&self.engine.base, now);
    }

    /// The first batch of this leadership is applied, and with it the end of the previous leader's log.
    pub(super) fn become_ready(&mut self, now: Now) {
        self.engine.base.role = Role::Ready;
        self.cluster.ready_since = now.monotonic;
        self.consumers.begin_sessions(&self.engine.base, now);
        self.forwarder.wake_all(&self.engine.base);
        self.consumers.begin_retries(&self.engine.base);
        for topic in self.engine.base.state().topics.keys() {
            self.tasks.wake_topic(&self.engine.base, *topic);
            self.tasks.wakes.adopt_topic(self.engine.base.state(), *topic);
        }
        self.calls.router.retry();
        self.announce(now);
        if self.engine.base.state().is_sharded() {
            self.admit_overflow(now);
        }
    }

    /// Responds to everything that is in flight, and drops the leader's state.
    fn end_leadership(&mut self, now: Now) {
        self.cluster.transfers.end_leadership(&mut self.engine.base, now);
        self.cluster.membership.end_leadership(&mut self.engine.base);

        let last_contact = self.cluster.last_contact(&self.engine);
        self.engine.base.clock.end_leadership(last_contact, self.engine.writes.proposer().undeclared_downtime_ms());

        let failure = not_leader(self.engine.base.leader());
        self.abandon_writes(&failure);
        self.consumers.end_subscriptions(&mut self.engine, &failure);
        self.backups.end_leadership(&mut self.engine.base, &failure);
        self.outgoing_moves.end_leadership(&mut self.engine.base, &failure);
        self.overviews.end_leadership(&mut self.engine.base, &failure);

        // Queries may now be answered from the local state, which must no longer show this node as the leader.
        self.engine.base.role = Role::Follower;
        self.engine.writes.end_leadership();
        self.consumers.end_leadership();
        self.tasks.comparisons = Comparisons::default();
        self.tasks.evictions = Evictions::default();
        self.tasks.look_aheads = LookAheads::default();
        self.tasks.wakes = Wakes::default();
        self.feeds = Feeds::default();
        self.forwarder = Forwarder::default();
        self.move_tasks = MoveTaskRunners::default();
        self.publisher = Publisher::default();
        let redrives = std::mem::take(&mut self.redrives);
        let membership = &self.cluster.membership;
        assert!(membership.is_idle(), "membership invariant 2: {membership:?} outlives its leadership");

        self.fail_queries(&failure);
        redrives.end_runs(&mut self.engine.base);
    }
}
