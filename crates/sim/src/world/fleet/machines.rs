//! Starts and stops a machine's host and replicas as the server does, and injects the faults that hit all of them.

use std::path::Path;
use std::sync::Arc;

use mortarmq_node::drive::{
    ReplicaStep, ShardRestore, abandoned_as, delete_replica, first_tables, is_retired, prepare_replica, read_tables,
    restore_shard, set_aside, write_tables,
};
use mortarmq_node::{AdminOperation, Call, Host, Node, NodeChange, NodeConfig, NodeEdit, Peer, TICK_MS};
use mortarmq_shard::placement::ShardRow;
use mortarmq_shard::{NodeStatus, Overview, Placement};
use mortarmq_storage::disk::create_dir_durable;
use mortarmq_storage::{Disk, Identity, IdentityState, MemoryDisk};
use mortarmq_types::{MonotonicTime, ShardId};

use super::{CONNECTIONS_PER_SHARD, Fleet, shard_id};
use crate::plan::{Settings, Shape};
use crate::world::Input;
use crate::world::faults::readmit::node_id;
use crate::world::faults::{CLUSTER_ID, DATA_DIR};
use crate::world::promises::Promises;
use crate::world::resize::with_addresses;
use crate::world::script::Script;

/// The parts of a machine that belong to no shard.
pub(super) struct Machine {
    /// Absent while the machine is down.
    pub(super) host: Option<Host>,
    /// The calls of the test that the host has yet to answer.
    pub(super) open_calls: usize,
    next_tick: MonotonicTime,
    /// Holds the saved tables.
    disk: MemoryDisk,
    saved_version: u64,
}

impl Machine {
    pub(super) fn new() -> Self {
        Self { host: None, open_calls: 0, next_tick: MonotonicTime::ZERO, disk: disk_with_data_dir(), saved_version: 0 }
    }
}

impl Fleet {
    /// Whether a node is running.
    #[must_use]
    pub fn is_up(&self, node: usize) -> bool {
        self.machines[node].host.is_some()
    }

    /// Starts a node unless it is running. Its replicas of other shards follow once its host has the placement table.
    pub fn start(&mut self, node: usize) {
        if self.is_up(node) {
            return;
        }

        let mut config = NodeConfig::new(node_id(node), [0; 16], self.shards[0].world.loss.next_u64());
        config.publish_timeout_ms = self.settings.timeout_ms;
        config.move_piece_bytes_max = self.settings.move_piece_bytes;
        let mut host = Host::new(config);

        self.shards[0].start(node);
        let saved = read_tables(&self.machines[node].disk, Path::new(DATA_DIR), CLUSTER_ID).expect("the file is whole");
        if let Some(tables) = first_tables(self.first_replica(node), saved) {
            host.handle_tables(tables);
        }

        let machine = &mut self.machines[node];
        machine.host = Some(host);
        machine.next_tick = MonotonicTime::ZERO;
    }

    /// Kills a node's process.
    pub fn kill(&mut self, node: usize) {
        self.stop_with(node, Script::kill);
    }

    /// Cuts the power of a node.
    pub fn lose_power(&mut self, node: usize) {
        self.stop_with(node, Script::lose_power);
    }

    /// Kills a node, and deletes the directory of its replica of a shard other than 0.
    pub fn lose_replica(&mut self, shard: usize, node: usize) {
        self.kill(node);

        let script = &mut self.shards[shard];
        script.world.nodes[node].disk = disk_with_data_dir();
        switch_off(script, node);
    }

    /// Whether a shard can lose a replica's data within the guarantees.
    #[must_use]
    pub fn may_lose_replica(&self, shard: usize) -> bool {
        let world = &self.shards[shard].world;
        let is_settled = |row: &ShardRow| {
            row.is_open
                && row.replicas.keys().copied().eq(world.in_use().into_iter().map(node_id))
                && row.leaving.is_empty()
        };
        self.table().shards().get(&shard_id(shard)).is_some_and(is_settled) && world.all_vote()
    }

    /// Cuts peer links, in addition to those that are already cut.
    pub fn cut(&mut self, shape: Shape, node: usize) {
        for shard in &mut self.shards {
            shard.cut(shape, node);
        }
    }

    /// Restores all peer links.
    pub fn heal(&mut self) {
        self.shards.iter_mut().for_each(Script::heal);
    }

    /// Has shard 0 invite and admit the machines that have no replica of it.
    pub(super) fn admit_spare_nodes(&mut self) {
        let spare = self.settings.nodes as usize..self.machines.len();
        if spare.is_empty() {
            return;
        }

        let leader = self.shards[0].wait_for_leader();
        let edit = NodeEdit::Invite(spare.clone().map(with_addresses).collect());
        let configured = self.nodes().map(with_addresses).collect();
        self.shards[0]
            .admin(leader, AdminOperation::Nodes(NodeChange { edit, configured, dry_run: false, shards: Vec::new() }));

        for node in spare {
            let peer = Peer { node_id: node_id(node), data_incarnation: 2 };
            self.shards[0].world.give(leader, Input::Asking { peer });

            let is_admitted = |tables: &Overview| tables.nodes.status(peer.node_id) == Some(NodeStatus::NoReplica);
            self.expect_within(2000, |fleet| is_admitted(fleet.host(node).tables()));
        }
    }

    /// Runs the timers of a host, and brings its machine in step with its tables.
    pub(super) fn tick(&mut self, node: usize) {
        let now = self.now(node);
        if !self.is_up(node) || now < self.machines[node].next_tick {
            return;
        }

        let applied = first_tables(self.first_replica(node), None);
        let Machine { host: Some(host), next_tick, disk, saved_version, .. } = &mut self.machines[node] else { return };
        *next_tick = now.after_ms(TICK_MS);
        host.check();
        applied.into_iter().for_each(|tables| host.handle_tables(tables));
        host.handle_tick(now);

        let tables = host.tables().clone();
        if tables.placement.is_in_use() && tables.version > *saved_version {
            write_tables(disk, Path::new(DATA_DIR), CLUSTER_ID, &tables).expect("the disk has no faults");
            *saved_version = tables.version;
        }
        for (shard, row) in tables.placement.shards().iter().chain(tables.placement.removed()) {
            self.remove_if_left(node, *shard, row);
            if row.replicas.contains_key(&node_id(node)) {
                self.run_replica(node, *shard, row);
            }
        }
    }

    /// Adds the world of the next shard, in which no replica runs yet.
    pub(super) fn add_world(&mut self) {
        self.shards.push(self.new_world(self.shards.len()));
    }

    /// Recovers a shard that has lost its majority from its replica on a node, as an operator does. That node is then down.
    ///
    /// The shard gets a new log, so it continues in a new world with the same disks, and without clients.
    ///
    /// # Panics
    /// If the recovery or the restore is refused.
    pub fn recover_shard(&mut self, shard: usize, node: usize) {
        let id = shard_id(shard);
        let awaits_restore = |table: &Placement| table.shards()[&id].awaits_restore;
        for _ in 0..RECOVERY_ATTEMPTS {
            _ = self.ask(node, Call::Admin(AdminOperation::RecoverShard { shard: id, node: node_id(node) }));
            if self.run_until(1000, |fleet| awaits_restore(&fleet.host(node).tables().placement)) {
                break;
            }
        }

        let tables = self.host(node).tables().clone();
        self.kill(node);
        let mut script = self.new_world(shard);
        for (machine, old) in script.world.nodes.iter_mut().zip(&mut self.shards[shard].world.nodes) {
            std::mem::swap(&mut machine.disk, &mut old.disk);
        }

        // Each of a machine's shards has a disk of its own here, and the restore needs the node's files beside the replica.
        let disk: Arc<dyn Disk> = Arc::new(script.disk(node).clone());
        let data_dir = Path::new(DATA_DIR);
        owner(node).write(&*disk, data_dir).expect("the disk has no faults");
        write_tables(&*disk, data_dir, CLUSTER_ID, &tables).expect("the disk has no faults");
        write_tables(&self.machines[node].disk, data_dir, CLUSTER_ID, &tables).expect("the disk has no faults");

        let options = ShardRestore { shard: id, allows_damage: false, random: script.world.loss.next_u64() };
        restore_shard(&disk, (data_dir, data_dir), options, &mut |_| {}).expect("the replica is whole");
        self.shards[shard] = script;
        self.seen.overviews[shard].version = 0;
    }

    fn new_world(&self, shard: usize) -> Script {
        let seed = self.settings.seed ^ (shard as u64) << 40;
        let mut script = Script::unstarted(Settings { seed, ..self.settings.clone() });

        let world = &mut script.world;
        world.shard = shard_id(shard);
        world.host_inputs = Some(Vec::new());
        world.now_us = self.shards[0].now_us();
        world.last_connection = shard as u64 * CONNECTIONS_PER_SHARD;
        for mut due in std::mem::take(&mut world.queue) {
            due.at_us += world.now_us;
            world.queue.push(due);
        }

        for (machine, first) in world.nodes.iter_mut().zip(&self.shards[0].world.nodes) {
            machine.clock = first.clock;
            machine.disk = disk_with_data_dir();
            machine.is_spare = true;
            machine.joins = true;
        }
        script
    }

    fn remove_if_left(&mut self, node: usize, shard: ShardId, row: &ShardRow) {
        let script = &mut self.shards[shard.get() as usize];
        if let Some(new_name) = abandoned_as(script.disk(node), Path::new(DATA_DIR), &owner(node), (shard, row)) {
            script.world.restart(node);
            set_aside(script.disk(node), Path::new(DATA_DIR), shard, &new_name).expect("the disk has no faults");
            switch_off(script, node);
        } else if is_retired(script.disk(node), Path::new(DATA_DIR), &owner(node), (shard, row)) {
            script.world.restart(node);
            delete_replica(script.disk(node), Path::new(DATA_DIR), shard).expect("the disk has no faults");
            switch_off(script, node);
        }
    }

    /// Takes the next step toward running a replica, unless it runs.
    fn run_replica(&mut self, node: usize, shard: ShardId, row: &ShardRow) {
        let script = &mut self.shards[shard.get() as usize];
        if script.is_up(node) {
            return;
        }

        let random = script.world.loss.next_u64() as u32;
        let step = prepare_replica(script.disk(node), Path::new(DATA_DIR), &owner(node), (shard, row), random);

        match step.expect("the directory is whole") {
            ReplicaStep::Register(incarnation) => {
                self.machines[node].host.as_mut().expect("it has ticked").handle_new_replica(shard, incarnation);
            }
            ReplicaStep::Start(_) => {
                let machine = &mut script.world.nodes[node];
                machine.counts &= !std::mem::take(&mut machine.is_spare);
                script.start(node);
            }
            ReplicaStep::Abandoned | ReplicaStep::AwaitRestore => {}
            ReplicaStep::Replaced => panic!("the table disowns node {node}'s only directory of shard {shard}"),
        }
    }

    /// A node's replica of shard 0, if that runs.
    fn first_replica(&self, node: usize) -> Option<&Node> {
        self.shards[0].is_up(node).then(|| self.shards[0].node(node))
    }

    fn stop_with(&mut self, node: usize, fault: fn(&mut Script, usize)) {
        self.machines[node].host = None;
        self.machines[node].open_calls = 0;
        for shard in &mut self.shards {
            fault(shard, node);
            shard.world.host_inputs.iter_mut().for_each(|inputs| inputs.retain(|(to, _)| *to != node));
        }

        // All replicas of a machine share the clock that its new boot has.
        let clock = self.shards[0].world.nodes[node].clock;
        for shard in &mut self.shards {
            shard.world.nodes[node].clock = clock;
        }
    }
}

/// Takes a machine that has no replica any more out of a shard's checks. The next replica has made no promises.
fn switch_off(script: &mut Script, node: usize) {
    let machine = &mut script.world.nodes[node];
    machine.promises = Promises::default();
    machine.fetches_in = None;
    machine.is_spare = true;
}

/// The identity of a machine's data directory.
fn owner(node: usize) -> Identity {
    Identity {
        cluster_id: CLUSTER_ID,
        node_id: node_id(node),
        incarnation: 1,
        peers: Vec::new(),
        state: IdentityState::Made,
    }
}

fn disk_with_data_dir() -> MemoryDisk {
    let disk = MemoryDisk::new();
    create_dir_durable(&disk, Path::new(DATA_DIR)).expect("the disk has no faults");
    disk
}

/// A recovery is refused until its shard has had no leader for ten seconds.
const RECOVERY_ATTEMPTS: usize = 20;
