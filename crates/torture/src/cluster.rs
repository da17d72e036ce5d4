//! A cluster of three nodes running the real binary, with their disks and network.

pub(crate) mod admin;
pub(crate) mod disk;
pub(crate) mod growth;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use mortarmq_admin_api::BalanceView;
use mortarmq_testbed::cluster::{Node, Process, command};
use rustix::process::Signal;

use crate::cluster::admin::{AdminClient, TOKEN, TOKEN_NAME, TOKEN_SHA256};
use crate::cluster::disk::Disk;
use crate::failure::{Failure, Outcome, ensure};
use crate::ground::{Ground, Settings};
use crate::network::{Addresses, NODES, Network};
use crate::runner::Options;
use crate::tools;
use crate::wait::wait_for;

/// A cluster of three nodes. Dropping it stops everything.
pub(crate) struct Cluster {
    // Field order matters: nodes stop before their disks are unmounted and their network is removed.
    nodes: Vec<Node>,
    states: Vec<State>,
    disks: Vec<Disk>,
    network: Network,
    operator: AdminClient,
    binary: PathBuf,
    old_binary: Option<PathBuf>,
    clock: Option<Clock>,
    folder: PathBuf,
    ground: Ground,
}

/// The binary that a node runs.
#[derive(Clone, Copy)]
pub(crate) enum Release {
    Old,
    Current,
}

/// The state that a node is expected to be in.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Down,
    Up,
    Paused,
}

/// An adjustable wall clock for the nodes.
struct Clock {
    library: PathBuf,
    file: PathBuf,
}

impl Cluster {
    /// Creates the disks and the network, starts the nodes and waits for a leader.
    pub(crate) fn start(options: &Options, folder: &Path, ground: Ground) -> Outcome<Self> {
        let library = tools::find_faketime().filter(|_| ground.has_own_clock);
        let mut cluster = Self {
            nodes: Vec::new(),
            states: Vec::new(),
            disks: Vec::new(),
            network: Network::make(ground.links)?,
            operator: AdminClient::new(),
            binary: options.binary.clone(),
            old_binary: options.old_binary.clone(),
            clock: library.map(|library| Clock { library, file: folder.join("clock") }),
            folder: folder.to_path_buf(),
            ground,
        };
        cluster.set_clock(0)?;

        for id in 0..NODES {
            cluster.add_machine()?;
            cluster.install(id, if ground.starts_old { Release::Old } else { Release::Current });
            cluster.spawn(id)?;
        }

        for id in 0..NODES {
            cluster.wait_until_ready(id)?;
        }
        cluster.leader()?;
        if ground.starts_old {
            // A cluster is founded at a lower `apply_version`, and users upgrade one that has reached its release's.
            cluster.until_upgraded()?;
        }
        Ok(cluster)
    }

    /// Creates the next node and its disk, without starting it.
    fn add_machine(&mut self) -> Outcome {
        let id = self.nodes.len();
        let folder = self.folder.join(format!("node{id}"));
        self.disks.push(if self.ground.is_lossy(id) { Disk::lossy(folder) } else { Disk::folder(folder) }?);

        let mut node = self.configure(id, self.ground.settings);
        node.log = self.folder.join(format!("node{id}.log"));
        if self.ground.is_sharded {
            // Makes a move last long enough for a fault to hit it.
            node.add_flags(&["--catch-up-bytes-per-s", "8MiB"]);
        }

        self.nodes.push(node);
        self.states.push(State::Down);
        Ok(())
    }

    fn configure(&self, id: usize, settings: Settings) -> Node {
        let mut node = Node::new(&self.binary, &self.disks[id].data_dir(), self.network.of(id).clone());
        node.program = self.network.command_line(id, self.binary.clone().into());
        node.set_membership(id, &self.network.peers(id), PEER_SECRET);

        let tokens = serde_json::json!([{"name": TOKEN_NAME, "sha256": TOKEN_SHA256, "grants": [{"action": "admin"}]}]);
        match settings {
            Settings::Small | Settings::Usual => node.add_flags(&["--tokens", &tokens.to_string()]),
            Settings::Sqs => node.add_flags(&["--listen-sqs", &self.network.of(id).sqs]),
        }
        if settings != Settings::Usual {
            node.add_flags(SMALL);
        }

        if let Some(clock) = &self.clock {
            node.set_env("LD_PRELOAD", clock.library.display());
            node.set_env("FAKETIME_TIMESTAMP_FILE", clock.file.display());
            node.set_env("FAKETIME_NO_CACHE", 1);
            node.set_env("FAKETIME_DONT_FAKE_MONOTONIC", 1);
        }
        node
    }

    /// Starts a node without waiting for it.
    pub(crate) fn spawn(&mut self, node: usize) -> Outcome {
        self.nodes[node].spawn()?;
        self.states[node] = State::Up;
        Ok(())
    }

    /// Makes a node run a release from its next start.
    pub(crate) fn install(&mut self, node: usize, release: Release) {
        let binary = match release {
            Release::Old => self.old_binary.as_ref().expect("the scenario is skipped without an old binary"),
            Release::Current => &self.binary,
        };
        self.nodes[node].program = self.network.command_line(node, binary.into());

        if self.ground.has_amqp() {
            self.nodes[node].set_env("MORTARMQ_LISTEN_AMQP", &self.network.of(node).amqp);
        }
    }

    /// Builds a command that runs the same binary as a client of `node`.
    pub(crate) fn client(&self, node: usize, subcommand: &str) -> Command {
        let mut command = command(&self.binary);
        command.args([subcommand, "--server", &self.network.of(node).client]).env("MORTARMQ_TOKEN", TOKEN);
        command
    }

    /// Offsets the wall clock of all nodes from the real time.
    pub(crate) fn set_clock(&self, offset_s: i64) -> Outcome {
        let Some(clock) = &self.clock else { return Ok(()) };
        let failed = || crate::failure::machine("cannot set the nodes' clock");
        // Write and rename, so that no node reads a partial file.
        let aside = clock.file.with_extension("new");
        std::fs::write(&aside, format!("{offset_s:+}\n")).map_err(failed())?;
        std::fs::rename(&aside, &clock.file).map_err(failed())
    }

    /// Waits until a node accepts clients.
    pub(crate) fn wait_until_ready(&mut self, node: usize) -> Outcome {
        wait_for(&format!("node {node} is ready"), PATIENCE, || {
            self.check_alive()?;
            Ok(self.process(node)?.is_ready().then_some(()))
        })
    }

    /// Waits for a leader whose responses are confirmed by a majority, and returns it.
    pub(crate) fn leader(&mut self) -> Outcome<usize> {
        self.counters().map(|(leader, _)| leader)
    }

    /// Waits for a leader and returns it with its counters.
    pub(crate) fn counters(&mut self) -> Outcome<(usize, BalanceView)> {
        wait_for("a leader is elected", PATIENCE, || {
            self.check_alive()?;
            Ok(self.counters_now().map(|((leader, _), counters)| (leader, counters)))
        })
    }

    /// Returns the leader, its epoch and the counters, if there is a leader. Any node may respond for the leader; if responses
    /// differ, the later epoch wins.
    fn counters_now(&self) -> Option<((usize, u64), BalanceView)> {
        let told = self.up().into_iter().filter_map(|node| {
            let admin = &self.network.of(node).admin;
            let counters = self.operator.counters(admin)?;
            // The counters carry the epoch of the last command, and there may be no command yet.
            let leadership = self.operator.leadership(admin)?;
            (!counters.stale).then_some((leadership, counters))
        });
        told.max_by_key(|((_, epoch), _)| *epoch)
    }

    /// Readmits a node that is running with an empty data directory, and waits until it votes.
    pub(crate) fn readmit(&mut self, node: usize) -> Outcome {
        let others = |cluster: &Self| {
            let up = cluster.up().into_iter().filter(|other| *other != node);
            up.map(|other| cluster.network.of(other).admin.clone()).collect::<Vec<_>>()
        };
        wait_for(&format!("node {node} is readmitted"), PATIENCE, || {
            self.check_alive()?;
            Ok(others(self).iter().any(|admin| self.operator.readmit(admin, node)).then_some(()))
        })?;
        wait_for(&format!("node {node} votes"), PATIENCE, || {
            self.check_alive()?;
            Ok(others(self).iter().any(|admin| self.operator.votes(admin, node)).then_some(()))
        })
    }

    /// Waits until all nodes are running and every follower has caught up. Returns the leader and its epoch.
    pub(crate) fn until_whole(&mut self) -> Outcome<(usize, u64)> {
        wait_for("all followers have caught up with the leader", PATIENCE, || {
            self.check_alive()?;
            let Some((leadership, _)) = self.counters_now() else { return Ok(None) };
            let followers = self.operator.followers(&self.network.of(leadership.0).admin).unwrap_or_default();
            let is_whole = followers.len() == NODES - 1 && followers.iter().all(admin::is_near);
            Ok((is_whole && self.up().len() == NODES).then_some(leadership))
        })
    }

    /// Waits until the highest `apply_version` that each running node supports is in force on it.
    pub(crate) fn until_upgraded(&mut self) -> Outcome {
        wait_for("`apply_version` reaches `apply_version_max` on every node", PATIENCE, || {
            self.check_alive()?;
            Ok(self.up().into_iter().all(|node| self.operator.is_upgraded(&self.network.of(node).admin)).then_some(()))
        })
    }

    /// Waits until all nodes follow a leader other than `node`, transferring leadership if necessary. Returns the
    /// leader and its epoch.
    pub(crate) fn until_whole_below_another(&mut self, node: usize) -> Outcome<(usize, u64)> {
        wait_for(&format!("a node other than {node} is leader"), PATIENCE, || {
            let leadership = self.until_whole()?;
            if leadership.0 != node {
                return Ok(Some(leadership));
            }
            // A rejected transfer is retried on the next poll.
            self.operator.transfer(&self.network.of(node).admin, (node + 1) % NODES);
            Ok(None)
        })
    }

    /// Makes `node` the leader of a healthy cluster.
    pub(crate) fn transfer_to(&mut self, node: usize) -> Outcome {
        wait_for(&format!("node {node} is leader"), PATIENCE, || {
            let (leader, _) = self.until_whole()?;
            let has_led = leader == node || self.operator.transfer(&self.network.of(leader).admin, node);
            Ok(has_led.then_some(()))
        })?;
        self.until_whole().map(drop)
    }

    /// The nodes that are running and not paused.
    pub(crate) fn up(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.states[*node] == State::Up).collect()
    }

    /// Returns the process of a node, which must not be down.
    pub(crate) fn process(&self, node: usize) -> Outcome<&Process> {
        ensure(self.states[node] != State::Down, || format!("node {node} is not running"))?;
        Ok(self.nodes[node].process())
    }

    /// Whether a node has logged `text` since it started.
    pub(crate) fn has_logged(&self, node: usize, text: &str) -> Outcome<bool> {
        Ok(self.process(node)?.log().is_ok_and(|log| log.contains(text)))
    }

    /// The last lines of a node's log, which are enough for a panic.
    pub(crate) fn log_tail(&self, node: usize) -> String {
        self.nodes[node].process().log_tail(3)
    }

    /// Sends SIGKILL, unless the node has exited, and waits until it is dead.
    pub(crate) fn kill(&mut self, node: usize) -> Outcome {
        self.process(node)?.kill();
        self.states[node] = State::Down;
        Ok(())
    }

    /// Sends SIGTERM and waits for a clean exit.
    pub(crate) fn stop(&mut self, node: usize) -> Outcome {
        let process = self.process(node)?;
        process.signal(Signal::TERM);
        let status = wait_for("a node exits after SIGTERM", PATIENCE, || Ok(process.exit_status()))?;

        self.states[node] = State::Down;
        ensure(status.success(), || format!("node {node} exited with {status} after SIGTERM: {}", self.log_tail(node)))
    }

    /// Sends SIGSTOP and waits until the node is paused.
    pub(crate) fn pause(&mut self, node: usize) -> Outcome {
        let is_paused = self.process(node)?.pause();
        self.states[node] = State::Paused;
        ensure(is_paused, || format!("node {node} exited instead of pausing: {}", self.log_tail(node)))
    }

    /// Sends SIGCONT.
    pub(crate) fn resume(&mut self, node: usize) -> Outcome {
        self.process(node)?.signal(Signal::CONT);
        self.states[node] = State::Up;
        Ok(())
    }

    /// Fails if a node has exited unexpectedly.
    pub(crate) fn check_alive(&mut self) -> Outcome {
        for node in 0..self.nodes.len() {
            if let Ok(process) = self.process(node)
                && let Some(status) = process.exit_status()
            {
                let tail = self.log_tail(node);
                return Err(Failure::Broken(format!("node {node} exited unexpectedly with {status}: {tail}")));
            }
        }
        Ok(())
    }

    /// The listen addresses of the first three nodes.
    pub(crate) fn addresses(&self) -> Vec<Addresses> {
        (0..NODES).map(|node| self.network.of(node).clone()).collect()
    }

    /// The disk of a node.
    pub(crate) fn disk(&self, node: usize) -> &Disk {
        &self.disks[node]
    }

    /// The network.
    pub(crate) fn network(&self) -> &Network {
        &self.network
    }

    /// The admin API client.
    pub(crate) fn operator(&self) -> &AdminClient {
        &self.operator
    }

    /// Runs `mortarmq verify` on a stopped node's data, which must be intact.
    pub(crate) fn verify(&self, node: usize) -> Outcome {
        ensure(self.states[node] == State::Down, || format!("node {node} is still running"))?;
        let mut command = Command::new(&self.binary);
        command.arg("verify").arg(self.disks[node].data_dir());
        tools::run(&mut command)
            .map(drop)
            .map_err(|why| Failure::Broken(format!("verify failed on node {node}: {why}")))
    }
}

/// The secret with which the nodes authenticate each other.
const PEER_SECRET: &str = "a secret of these three nodes";
/// The flags for [`Settings::Small`].
const SMALL: &[&str] = &[
    "--journal-file-bytes",
    "4MiB",
    "--snapshot-journal-bytes",
    "4MiB",
    "--journal-keep-bytes",
    "4MiB",
    "--disk-reserve-bytes",
    "4MiB",
    "--publish-timeout-ms",
    "1000",
    "--log-level",
    "debug",
];
/// Longer than an election, a recovery and a catch-up combined, on a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
