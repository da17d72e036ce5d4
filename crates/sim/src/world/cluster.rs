//! Cluster-wide checks: tracks the leader, compares state across nodes and measures failover time.

use std::collections::BTreeMap;

use bytes::BytesMut;
use mortarmq_node::{ErrorCode, Failure, Node};
use mortarmq_types::{ClusterTime, CommitIndex, ConnectionId, Epoch, Position, WallTime};
use xxhash_rust::xxh3::xxh3_64;

use super::World;
use super::event::{Client, Event};

/// Cluster-wide state that the simulator tracks.
#[derive(Default)]
pub(crate) struct Cluster {
    /// The leader of each epoch.
    leaders: BTreeMap<Epoch, usize>,
    /// The state digest at each log position, from the first node to reach it.
    digests: BTreeMap<Moment, u64>,
    /// Each node's last observed position, per run.
    seen: BTreeMap<(usize, u64), Moment>,
    /// A leader that was lost while a majority could continue without it.
    loss: Option<Loss>,
    /// The node that each client tries next.
    pub(super) targets: BTreeMap<Client, usize>,
}

/// Commit index, epoch, cluster time, total downtime, wall time and log index. A batch without commands can change the state,
/// but has no commit index of its own and may share its times with the previous one.
type Moment = (CommitIndex, Epoch, ClusterTime, u64, WallTime, u64);

#[derive(Clone, Copy, Debug)]
struct Loss {
    since_us: u64,
    node: usize,
    epoch: Epoch,
    /// When a new leader began serving requests.
    served_us: Option<u64>,
}

impl World {
    /// The machines that are switched on.
    pub(crate) fn in_use(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| !self.nodes[*node].is_spare).collect()
    }

    /// This machine or, if it is switched off, the next one that is not.
    pub(crate) fn next_in_use(&self, node: usize) -> usize {
        let mut following = (node..).map(|node| node % self.nodes.len());
        following.find(|node| !self.nodes[*node].is_spare).expect("the sequence is endless")
    }

    /// Whether there is more than one machine.
    pub(crate) fn has_peers(&self) -> bool {
        self.nodes.len() > 1
    }

    /// Returns the serving leader with the highest epoch.
    pub(crate) fn leader(&self) -> Option<usize> {
        // Do not compare positions: they carry the last batch's epoch, which a paused former leader may share.
        self.cluster.leaders.values().rev().copied().find(|node| self.serves(*node))
    }

    /// Whether a node believes that it leads and can serve requests.
    fn serves(&self, node: usize) -> bool {
        self.nodes[node].process.as_ref().is_some_and(|process| process.node.is_ready())
    }

    /// Returns the leader of the latest known epoch.
    pub(super) fn last_leader(&self) -> Option<usize> {
        self.cluster.leaders.values().next_back().copied()
    }

    /// Returns the authoritative node: the leader of a cluster, or the single node if it is up.
    pub(crate) fn main_node(&self) -> Option<&Node> {
        let node = if self.has_peers() { self.leader()? } else { 0 };
        self.nodes[node].process.as_ref().map(|process| &process.node)
    }

    /// Counts a single node's runs or a cluster's leaderships. State seen in two eras has survived a restart or failover.
    pub(crate) fn era(&self) -> u64 {
        if self.has_peers() { self.cluster.leaders.len() as u64 } else { self.nodes[0].life }
    }

    /// Counts a rare state, named `restart` on a single node and `failover` in a cluster.
    pub(crate) fn reach_across(&mut self, restart: &'static str, failover: &'static str) {
        self.tally.reach(if self.has_peers() { failover } else { restart });
    }

    /// Returns the highest position and the highest commit index reported to any client.
    pub(crate) fn told(&self) -> (Position, CommitIndex) {
        let told = self.nodes.iter().map(|machine| machine.told).max().unwrap_or_default();
        (told, self.nodes.iter().map(|machine| machine.told_commit).max().unwrap_or_default())
    }

    /// Records an election win and checks that the epoch has no other leader.
    pub(super) fn note_leader(&mut self, node: usize, epoch: Epoch) {
        if self.is_ruined() {
            self.fail(format!("P1: node {} became leader although a majority has lost its data", node + 1));
        }
        if let Some(before) = self.cluster.leaders.insert(epoch, node)
            && before != node
        {
            self.fail(format!("P10: nodes {} and {} both became leader in epoch {epoch}", before + 1, node + 1));
        }
    }

    /// After a cluster node's turn, checks that it has not regressed and that its state matches its peers' at the same
    /// position.
    pub(super) fn compare(&mut self, node: usize) {
        if !self.has_peers() {
            return;
        }
        self.check_conflict(node);
        self.note_resized(node);
        self.note_votes(node);
        self.look_at_promises(node);
        let key = (node, self.nodes[node].life);
        let Some(process) = &self.nodes[node].process else { return };
        let moment = moment(&process.node);
        let seen = self.cluster.seen.insert(key, moment).unwrap_or_default();
        // A wall clock that has jumped implies no order.
        let in_order = |(commit, epoch, time, gaps_ms, ..): Moment| (commit, epoch, time, gaps_ms);
        let has_jumped = || self.nodes.iter().any(|machine| machine.clock.has_jumped);
        if in_order(moment) < in_order(seen) || (moment < seen && !has_jumped()) {
            return self.fail(format!("P10: node {} regressed from {seen:?} to {moment:?}", node + 1));
        }
        // A snapshot covers the whole state, so compare only at some positions, the same ones on every node.
        if moment != seen && moment.0.get().is_multiple_of(COMPARE_EVERY) {
            self.compare_now(node);
        }
    }

    fn compare_now(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        let (moment, digest) = (moment(&process.node), digest(&process.node));
        let first = *self.cluster.digests.entry(moment).or_insert(digest);
        if first != digest {
            self.fail(format!("P4: the state of node {} differs from its peers' at {moment:?}", node + 1));
        }
    }

    /// Compares the nodes' states once all are up and at the same position. Otherwise describes why they are not.
    pub(super) fn look_equal(&mut self) -> Option<String> {
        let main = self.main_node().map(moment);
        let Some(main) = main else { return Some("there is no leader".to_owned()) };
        for node in self.in_use() {
            let Some(process) = &self.nodes[node].process else { return Some(format!("node {} is down", node + 1)) };
            if moment(&process.node) != main {
                return Some(format!("node {} is behind", node + 1));
            }
        }
        if self.has_peers() {
            (0..self.nodes.len()).for_each(|node| self.compare_now(node));
        }
        None
    }

    /// Starts timing a failover if a fault took out the leader and a majority can continue without it.
    pub(super) fn note_losses(&mut self, leader: Option<usize>) {
        if !self.has_peers() {
            return;
        }
        if (0..self.nodes.len()).any(|node| self.serves(node) && self.last_leader() != Some(node)) {
            self.tally.reach("replaced leader appeared to lead");
        }

        self.forget_loss();
        let epoch = self.cluster.leaders.keys().next_back().copied().unwrap_or_default();
        // If the next leader is lost before it confirms anything, time that loss instead.
        let is_waited_for = self.cluster.loss.is_some_and(|loss| loss.epoch == epoch);
        // A paused leader may have been replaced already.
        let leader = leader.filter(|leader| self.last_leader() == Some(*leader));
        let Some(node) = leader.filter(|leader| !is_waited_for && self.is_lost(*leader)) else { return };
        if self.can_go_on_without(node, self.now_us) {
            self.cluster.loss = Some(Loss { since_us: self.now_us, node, epoch, served_us: None });
            // Publish, so that the producers run into the failover.
            (0..self.producers.len()).for_each(|number| self.publish(number, 1, 0, Default::default(), false));
        }
    }

    /// Stops timing a failover if the other nodes cannot continue either, the old leader is leading again, or the next leader is
    /// also lost.
    pub(super) fn forget_loss(&mut self) {
        let Some(loss) = self.cluster.loss else { return };
        let is_back = !self.is_lost(loss.node) && self.leader() == Some(loss.node);
        let is_next_lost = self.last_leader().is_some_and(|next| next != loss.node && self.is_lost(next));
        let is_majority_lost = !self.can_go_on_without(loss.node, loss.since_us);
        self.tally.reach_times("majority lost during a failover", u64::from(is_majority_lost));

        if is_back || is_next_lost || is_majority_lost {
            self.cluster.loss = None;
        }
    }

    /// Whether a leader is down, paused or cut off from all peers.
    fn is_lost(&self, leader: usize) -> bool {
        let machine = &self.nodes[leader];
        let is_away = machine.process.is_none() || machine.paused_until_us > self.now_us + LONG_US;
        let others = self.in_use().into_iter().filter(|node| *node != leader);
        is_away || others.into_iter().all(|node| self.peers.is_cut(leader, node))
    }

    /// Stops timing a failover when a node starts fetching a snapshot: it acknowledges nothing for an unbounded time.
    pub(super) fn note_fetch(&mut self) {
        self.cluster.loss = None;
    }

    /// Whether a majority without `lost` has been up since `since_us`, and is healthy, connected and not catching up.
    fn can_go_on_without(&self, lost: usize, since_us: u64) -> bool {
        let is_well = |node: &usize| {
            let machine = &self.nodes[*node];
            machine.process.as_ref().is_some_and(|process| process.began_us <= since_us && !process.node.is_rejoining())
                && machine.counts
                && machine.paused_until_us <= self.now_us
                && machine.slow_sync_us.is_none()
                && machine.slow_until_us <= self.now_us
                && !machine.is_full
                && machine.unreachable_until_us <= self.now_us
                && machine.fetches_in.is_none()
        };
        let well: Vec<usize> = (0..self.nodes.len()).filter(|node| *node != lost).filter(is_well).collect();
        let is_joined = |a: usize| {
            let hears = |b: &usize| a == *b || !(self.peers.is_cut(a, *b) || self.peers.is_cut(*b, a));
            well.iter().all(hears)
        };
        !self.resizer.is_changing && well.iter().filter(|node| is_joined(**node)).count() > self.in_use().len() / 2
    }

    /// Records that a leader has committed in its own epoch and can now confirm requests.
    pub(super) fn note_serving(&mut self) {
        if let Some(loss) = &mut self.cluster.loss {
            loss.served_us.get_or_insert(self.now_us);
        }
    }

    /// Records a confirmed publish, which completes any failover. On lossless links the new leader must be able to
    /// confirm within two seconds; a client that still waits on a paused node gets its confirmation later.
    pub(crate) fn note_confirmed(&mut self, position: Position) {
        if let Some(loss) = self.cluster.loss.take_if(|loss| position.epoch > loss.epoch) {
            let took_ms = (self.now_us - loss.since_us) / 1000;
            if self.settings.peer_lost_permille > LOST_SELDOM_PERMILLE {
                return self.tally.lossy_failovers_ms.push(took_ms);
            }
            let served_ms = (loss.served_us.unwrap_or(self.now_us) - loss.since_us) / 1000;
            self.tally.failovers_ms.push(took_ms);
            self.tally.leaderless_ms.push(served_ms);
            if served_ms > FAILOVER_LIMIT_MS {
                self.fail(format!(
                    "P12: failover took {served_ms} ms, from losing the leader until the next could confirm"
                ));
            }
        }
    }

    /// Returns the node that a client connects to.
    pub(super) fn target(&self, client: Client) -> usize {
        let first = match client {
            Client::Producer(number) | Client::Consumer(number) => number,
            Client::Script => 0,
        };
        self.next_in_use(*self.cluster.targets.get(&client).unwrap_or(&first))
    }

    /// Points a client at the next node.
    pub(super) fn turn_to_next(&mut self, client: Client) {
        let next = (self.target(client) + 1) % self.nodes.len();
        self.cluster.targets.insert(client, next);
    }

    /// Disconnects a client from a node that does not serve it, and points it at the next one.
    pub(crate) fn go_elsewhere(&mut self, connection: Option<ConnectionId>) {
        let Some(connection) = connection else { return };
        let Some(link) = self.links.get(&connection).filter(|link| link.is_open && !link.is_half_open) else { return };
        let client = link.client;
        self.turn_to_next(client);
        self.abandon_link(connection);
    }

    /// Whether a failure tells the client to try another node.
    pub(crate) fn sends_elsewhere(&self, failure: &Failure) -> bool {
        let says_so = matches!(failure.code, ErrorCode::ReadOnlyDegraded | ErrorCode::InSyncReplicasNotEnough);
        self.has_peers() && says_so
    }

    /// Reconnects clients whose requests have timed out.
    pub(super) fn lose_patience(&mut self) {
        let looks_max = if self.is_scripted { SCRIPTED_SILENT_LOOKS } else { SILENT_LOOKS };
        let mut silent = Vec::new();
        for (connection, link) in &mut self.links {
            let waits = match link.client {
                Client::Producer(number) => self.producers[number].waits(),
                Client::Consumer(number) => self.consumers[number].waits(),
                Client::Script => false,
            };
            let is_reading = link.is_open && !link.is_half_open && link.stalled_until_us <= self.now_us;
            link.silent_looks = if waits && is_reading { link.silent_looks + 1 } else { 0 };
            if link.silent_looks > looks_max {
                silent.push(*connection);
            }
        }
        for connection in silent {
            self.tally.reach("client timed out and reconnected");
            self.go_elsewhere(Some(connection));
        }
        self.at(self.now_us + PATIENCE_US, Event::Patience);
    }
}

fn moment(node: &Node) -> Moment {
    let state = node.shard().state();
    (state.commit_index, state.epoch, state.time, state.gaps_ms, state.wall, node.applied_log_index())
}

/// Returns a hash of the node's whole state.
fn digest(node: &Node) -> u64 {
    let mut bytes = BytesMut::new();
    node.shard().snapshot().encode(&mut bytes);
    xxh3_64(&bytes)
}

/// Links with at most this loss rate count as lossless.
const LOST_SELDOM_PERMILLE: u64 = 10;
/// How long a failover may take.
const FAILOVER_LIMIT_MS: u64 = 2000;
/// Interval between the clients' timeout checks.
pub(super) const PATIENCE_US: u64 = 200_000;
/// A client tries another node after this many checks without a response.
const SILENT_LOOKS: u64 = 4;
/// The clients of a script outwait a node that holds their requests for lack of a leader.
const SCRIPTED_SILENT_LOOKS: u64 = 6;
/// A leader that is paused for less than this is not considered lost.
const LONG_US: u64 = 2_000_000;
/// Commands applied between state comparisons.
const COMPARE_EVERY: u64 = 32;
