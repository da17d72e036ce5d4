//! One run of a scenario: the cluster under load, and the operations that scenarios are written with.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mortarmq_client::Recording;
use mortarmq_testbed::workload::Tally;
use mortarmq_util::Rng;

use crate::cluster::disk::Disk;
use crate::cluster::{Cluster, PATIENCE, Release};
use crate::failure::{Failure, Outcome, ensure};
use crate::ground::Protocol;
use crate::load::{Failover, FirstResponses, Load};
use crate::network::NODES;
use crate::wait::{pass, wait_for};

/// A cluster under load, into which a scenario injects faults.
pub struct Run {
    // Field order matters: clients stop before the cluster.
    load: Load,
    cluster: Cluster,
    rng: Rng,
    /// Number of faults injected.
    faults: u64,
    /// The active faults.
    open: Vec<Open>,
    /// Nodes that stay down until the end.
    out: Vec<usize>,
    /// Whether a power loss discarded any data.
    has_lost: bool,
}

/// An active fault.
struct Open {
    kind: &'static str,
    node: Option<usize>,
    call: u64,
}

/// The roles of the nodes at one point in time.
#[derive(Clone, Copy, Debug)]
pub struct Cast {
    pub leader: usize,
    pub followers: [usize; 2],
}

/// The way a leader is terminated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Ending {
    /// SIGKILL: the followers notice the missing heartbeats.
    Kill,
    /// SIGTERM, as from an operator or orchestrator: the leader transfers leadership first.
    Stop,
}

impl Ending {
    pub(crate) fn word(self) -> &'static str {
        self.into()
    }
}

impl Run {
    pub(crate) const fn new(cluster: Cluster, load: Load, rng: Rng) -> Self {
        Self { load, cluster, rng, faults: 0, open: Vec::new(), out: Vec::new(), has_lost: false }
    }

    /// Waits for a leader and returns the roles of the nodes.
    pub(crate) fn cast(&mut self) -> Outcome<Cast> {
        let leader = self.cluster.leader()?;
        Ok(Cast { leader, followers: [(leader + 1) % NODES, (leader + 2) % NODES] })
    }

    /// Waits until new publishes are confirmed, which shows that the cluster is available.
    pub(crate) fn goes_on(&mut self) -> Outcome {
        let from = Instant::now();
        let enough = self.tally().counts().publishes + WORK;
        wait_for("publishes are confirmed", PATIENCE, || {
            self.check_alive()?;
            let is_new = self.tally().latest_call().is_some_and(|call| call > from);
            Ok((is_new && self.tally().counts().publishes >= enough).then_some(()))
        })
    }

    /// Starts the producers and consumers of a protocol.
    pub(crate) fn add_clients(&mut self, protocol: Protocol) -> Outcome {
        self.load.add_clients(protocol, &mut self.rng)
    }

    /// Attaches the workload's children and starts their consumers.
    pub(crate) fn attach_children(&mut self) -> Outcome {
        self.load.attach_children(&mut self.cluster, &mut self.rng)
    }

    /// Waits until every kind of HTTP request has succeeded again.
    pub(crate) fn serves_http(&mut self) -> Outcome {
        self.load.http().await_all_operations();
        self.goes_on()?;
        match self.until("every kind of HTTP request succeeds", |run| run.load.http().awaited_operations().is_empty()) {
            Err(Failure::Broken(why)) => {
                Err(broken(format!("{why}; missing: {:?}", self.load.http().awaited_operations())))
            }
            other => other,
        }
    }

    /// Waits until new AMQP publishes and acks are confirmed.
    pub(crate) fn serves_amqp(&mut self) -> Outcome {
        let queue = self.load.queue();
        let enough = self.tally().acked(&queue) + WORK;
        self.goes_on()?;
        self.until("AMQP acks are confirmed", |run| run.tally().acked(&queue) >= enough)
    }

    /// Waits for `time` and checks that no new publish is confirmed, because there is no majority.
    pub(crate) fn stands_still(&mut self, time: Duration) -> Outcome {
        let from = Instant::now();
        self.lasts(time)?;
        ensure(self.tally().latest_call().is_none_or(|call| call <= from), || {
            "P1: a publish was confirmed without a majority".to_owned()
        })
    }

    /// Waits for `time` while the faults stay active.
    pub(crate) fn lasts(&mut self, time: Duration) -> Outcome {
        self.check_alive()?;
        pass(time)?;
        self.check_alive()
    }

    /// Kills a node with SIGKILL.
    pub(crate) fn kill(&mut self, node: usize) -> Outcome {
        self.begin("kill", Some(node));
        self.cluster.kill(node)
    }

    /// Stops a node with SIGTERM and waits for it to exit.
    pub(crate) fn stop(&mut self, node: usize) -> Outcome {
        self.begin("stop", Some(node));
        self.cluster.stop(node)
    }

    /// Starts a node that is down, and does not wait.
    pub(crate) fn start(&mut self, node: usize) -> Outcome {
        self.cluster.spawn(node)
    }

    /// Starts a node that is down, and waits until it accepts clients.
    pub(crate) fn back(&mut self, node: usize) -> Outcome {
        self.start(node)?;
        self.cluster.wait_until_ready(node)?;
        self.end(Some(node));
        Ok(())
    }

    /// Starts several nodes at once, and waits until all accept clients.
    pub(crate) fn back_together(&mut self, nodes: &[usize]) -> Outcome {
        nodes.iter().try_for_each(|node| self.start(*node))?;
        for node in nodes {
            self.cluster.wait_until_ready(*node)?;
            self.end(Some(*node));
        }
        Ok(())
    }

    /// Restarts a node with another release, and waits until it has caught up.
    pub(crate) fn restart_as(&mut self, node: usize, release: Release) -> Outcome {
        self.stop(node)?;
        self.goes_on()?;
        self.cluster.install(node, release);
        self.back(node)?;
        self.until_whole().map(drop)
    }

    /// Makes a node the leader of a healthy cluster.
    pub(crate) fn transfer_to(&mut self, node: usize) -> Outcome {
        self.cluster.transfer_to(node)
    }

    /// Pauses a node with SIGSTOP.
    pub(crate) fn pause(&mut self, node: usize) -> Outcome {
        self.begin("pause", Some(node));
        self.cluster.pause(node)
    }

    /// Resumes a node with SIGCONT.
    pub(crate) fn resume(&mut self, node: usize) -> Outcome {
        self.cluster.resume(node)?;
        self.end(Some(node));
        Ok(())
    }

    /// Cuts the power of several nodes at once: the processes die, and unsynced writes are kept, lost or torn.
    pub(crate) fn lose_power(&mut self, nodes: &[usize]) -> Outcome {
        for node in nodes {
            self.begin("power", Some(*node));
        }
        nodes.iter().try_for_each(|node| self.cluster.kill(*node))?;
        for node in nodes {
            let seed = self.rng.below(u64::MAX);
            self.has_lost |= self.cluster.disk(*node).lose_power(seed)?;
        }
        Ok(())
    }

    /// Cuts the power of all nodes and restarts them. A power loss can find nothing unsynced, so this repeats until
    /// one of the run has discarded something.
    pub(crate) fn lose_power_until_lost(&mut self) -> Outcome {
        for _ in 0..POWER_LOSSES_MAX {
            self.goes_on()?;
            self.lose_power(&[0, 1, 2])?;
            self.back_together(&[0, 1, 2])?;
            if self.has_lost {
                break;
            }
        }
        self.has_lost_something()
    }

    /// Fails if no power loss has discarded anything, because the scenario then tested no more than a kill.
    pub(crate) fn has_lost_something(&self) -> Outcome {
        ensure(self.has_lost, || "no power loss discarded any unsynced data".to_owned())
    }

    /// Injects a disk fault by running `act` on the node's disk.
    pub(crate) fn disk(&mut self, node: usize, kind: &'static str, act: impl FnOnce(&Disk) -> Outcome) -> Outcome {
        self.begin(kind, Some(node));
        act(self.cluster.disk(node))
    }

    /// Ends a disk fault by running `act` on the node's disk.
    pub(crate) fn mend_disk(&mut self, node: usize, act: impl FnOnce(&Disk) -> Outcome) -> Outcome {
        act(self.cluster.disk(node))?;
        self.end(Some(node));
        Ok(())
    }

    /// Returns a node's disk for inspection.
    pub(crate) fn disk_of(&self, node: usize) -> &Disk {
        self.cluster.disk(node)
    }

    /// Blocks traffic in each of these (from, to) directions.
    pub(crate) fn cut(&mut self, ways: &[(usize, usize)]) -> Outcome {
        self.begin("partition", None);
        ways.iter().try_for_each(|(from, to)| self.cluster.network().cut(*from, *to))
    }

    /// Partitions a node from the others in both directions.
    pub(crate) fn isolate(&mut self, node: usize) -> Outcome {
        let others = others(node);
        self.cut(&others.map(|other| (node, other)))?;
        others.iter().try_for_each(|other| self.cluster.network().cut(*other, node))
    }

    /// Drops `percent` percent of the packets between all nodes.
    pub(crate) fn lose_packets(&mut self, percent: u32) -> Outcome {
        self.begin("loss", None);
        all_ways().try_for_each(|(from, to)| self.cluster.network().lose(from, to, percent))
    }

    /// Delays traffic in each of these (from, to) directions.
    pub(crate) fn delay(&mut self, ways: &[(usize, usize)], delay: Duration) -> Outcome {
        self.begin("delay", None);
        ways.iter().try_for_each(|(from, to)| self.cluster.network().delay(*from, *to, delay))
    }

    /// Resets the connections between two nodes.
    pub(crate) fn reset(&mut self, one: usize, other: usize) -> Outcome {
        self.begin("reset", None);
        self.cluster.network().reset(one, other)?;
        self.end(None);
        Ok(())
    }

    /// Removes all network faults.
    pub(crate) fn heal(&mut self) -> Outcome {
        self.cluster.network().heal()?;
        self.end(None);
        Ok(())
    }

    /// Offsets the wall clock of all nodes from the real time.
    pub(crate) fn set_clock(&mut self, offset_s: i64) -> Outcome {
        self.begin("clock", None);
        self.cluster.set_clock(offset_s)?;
        self.end(None);
        Ok(())
    }

    /// Waits until a node exits on its own, and checks that its log contains all of `words`.
    pub(crate) fn ends_saying(&mut self, node: usize, words: &[&str]) -> Outcome {
        wait_for(&format!("node {node} exits with an error"), PATIENCE, || {
            self.load.check_alive()?;
            Ok(self.cluster.process(node)?.exit_status())
        })?;

        for word in words {
            let missing = || format!("node {node} exited without logging {word:?}: {}", self.cluster.log_tail(node));
            ensure(self.cluster.has_logged(node, word)?, missing)?;
        }
        self.cluster.kill(node)
    }

    /// Waits until a newly started node logs `word`, becomes ready or exits.
    pub(crate) fn says(&mut self, node: usize, word: &str) -> Outcome {
        wait_for(&format!("node {node} logs {word:?}"), PATIENCE, || {
            self.load.check_alive()?;
            let process = self.cluster.process(node)?;
            let has_passed = process.is_ready() || process.exit_status().is_some();
            Ok((has_passed || self.cluster.has_logged(node, word)?).then_some(()))
        })
    }

    /// Waits until a node logs `word`. The node must stay running.
    pub(crate) fn says_itself(&mut self, node: usize, word: &str) -> Outcome {
        wait_for(&format!("node {node} logs {word:?}"), PATIENCE, || {
            self.check_alive()?;
            Ok(self.cluster.has_logged(node, word)?.then_some(()))
        })
    }

    /// Waits until a started node accepts clients.
    pub(crate) fn until_ready(&mut self, node: usize) -> Outcome {
        self.cluster.wait_until_ready(node)?;
        self.end(Some(node));
        Ok(())
    }

    /// Readmits a node that lost its data, and waits until it votes and accepts clients.
    pub(crate) fn readmit(&mut self, node: usize) -> Outcome {
        self.cluster.readmit(node)?;
        self.until_ready(node)
    }

    /// Waits until a different node is leader.
    pub(crate) fn until_other_leads(&mut self, node: usize) -> Outcome {
        wait_for(&format!("a node other than {node} is leader"), PATIENCE, || {
            self.check_alive()?;
            Ok((self.cluster.leader()? != node).then_some(()))
        })
    }

    /// Waits until publishes are no longer confirmed.
    pub(crate) fn goes_quiet(&mut self) -> Outcome {
        wait_for("publishes stop being confirmed", PATIENCE, || {
            let before = self.tally().counts().publishes;
            self.lasts(QUIET)?;
            Ok((self.tally().counts().publishes == before).then_some(()))
        })
    }

    /// Publishes `messages` large messages and waits until they are confirmed.
    pub(crate) fn bulk(&mut self, messages: usize) -> Outcome {
        self.load.bulk(messages)
    }

    /// Leaves a node down. The final checks run without it.
    pub(crate) fn stays_out(&mut self, node: usize) {
        self.out.push(node);
    }

    /// Waits until all followers have caught up. Returns the leader and its epoch.
    pub(crate) fn until_whole(&mut self) -> Outcome<(usize, u64)> {
        self.load.check_alive()?;
        self.cluster.until_whole()
    }

    /// Kills or stops the leader of a healthy cluster after a random delay, and measures the failover time.
    pub(crate) fn end_leader_measured(&mut self, ending: Ending) -> Outcome<Failover> {
        self.until_whole()?;
        let answers: Arc<FirstResponses> = self.load.begin_probes();
        self.until("every probe has a response", |_| answers.has_all())?;
        let wait = self.rng.ms(0, MOMENTS_MS);
        self.lasts(wait)?;
        let (leader, epoch) = self.until_whole()?;
        let ended = Instant::now();
        match ending {
            Ending::Kill => self.kill(leader)?,
            Ending::Stop => self.stop(leader)?,
        }
        let failover = wait_for("every probe has a response from the new leader", PATIENCE, || {
            self.check_alive()?;
            Ok(answers.failover(epoch, ended))
        })?;
        self.back(leader)?;
        self.load.end_probes()?;
        Ok(failover)
    }

    /// The run's random number generator.
    pub(crate) const fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    /// The clients' observations.
    pub(crate) fn tally(&self) -> &Tally {
        self.load.tally()
    }

    /// The number of faults injected.
    pub(crate) const fn faults(&self) -> u64 {
        self.faults
    }

    /// Waits until a condition holds. Fails if a node or client exits meanwhile.
    pub(crate) fn until(&mut self, what: &str, mut holds: impl FnMut(&Self) -> bool) -> Outcome {
        wait_for(what, PATIENCE, || {
            self.check_alive()?;
            Ok(holds(self).then_some(()))
        })
    }

    /// Fails if a node or a client has exited unexpectedly.
    pub(crate) fn check_alive(&mut self) -> Outcome {
        self.cluster.check_alive()?;
        self.load.check_alive()
    }

    /// Returns the cluster and the workload, for the final phase.
    pub(crate) const fn parts(&mut self) -> (&mut Cluster, &mut Load) {
        (&mut self.cluster, &mut self.load)
    }

    /// Heals the network, resets the clock, and resumes or restarts all nodes except those left down.
    pub(crate) fn heal_all(&mut self) -> Outcome {
        self.cluster.network().heal()?;
        self.cluster.set_clock(0)?;
        let up = self.cluster.up();
        for node in self.standing().into_iter().filter(|node| !up.contains(node)) {
            match self.cluster.process(node) {
                Ok(_) => self.cluster.resume(node)?,
                Err(_) => self.start(node)?,
            }
        }
        for node in self.standing() {
            self.cluster.wait_until_ready(node)?;
        }
        while let Some(open) = self.open.pop() {
            self.record(open);
        }
        Ok(())
    }

    /// The nodes that are not left down.
    pub(crate) fn standing(&self) -> Vec<usize> {
        (0..NODES).filter(|node| !self.out.contains(node)).collect()
    }

    fn begin(&mut self, kind: &'static str, node: Option<usize>) {
        self.faults += 1;
        self.open.push(Open { kind, node, call: Recording::now_ns() });
    }

    /// Ends and records the faults of `node`, or with `None` the faults that belong to no node.
    fn end(&mut self, node: Option<usize>) {
        let (ended, lasting) = std::mem::take(&mut self.open).into_iter().partition(|open| open.node == node);
        self.open = lasting;
        let ended: Vec<Open> = ended;
        ended.into_iter().for_each(|open| self.record(open));
    }

    fn record(&self, open: Open) {
        self.load.history().record_fault(open.kind, open.node, open.call);
    }
}

/// The two nodes that are not this one.
pub(crate) const fn others(node: usize) -> [usize; 2] {
    [(node + 1) % NODES, (node + 2) % NODES]
}

/// Every direction between two nodes.
pub(crate) fn all_ways() -> impl Iterator<Item = (usize, usize)> {
    (0..NODES).flat_map(|from| others(from).map(|to| (from, to)))
}

/// Creates the failure for a broker that misbehaved.
pub(crate) fn broken(what: impl Into<String>) -> Failure {
    Failure::Broken(what.into())
}

/// Number of confirmed publishes that shows that the cluster is available.
const WORK: u64 = 100;
const POWER_LOSSES_MAX: usize = 10;
/// Maximum delay from a healthy cluster to a measured failure, so that it can hit any point of a heartbeat or batch.
const MOMENTS_MS: u64 = 200;
/// Longer than a publish waits for a majority before it is answered.
const QUIET: Duration = Duration::from_millis(1_500);
