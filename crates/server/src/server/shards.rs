//! The thread that keeps this node's replicas of other shards in step with the placement table, and saves that table.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use mortarmq_node::drive::{
    ReplicaStep, abandoned_as, delete_replica, first_tables, is_retired, prepare_replica, read_tables, set_aside,
    write_tables,
};
use mortarmq_node::{Host, Node};
use mortarmq_shard::Overview;
use mortarmq_shard::placement::{Decision, MoveRow, Placement, ShardRow};
use mortarmq_storage::{Identity, IdentityState};
use mortarmq_types::ShardId;
use mortarmq_util::error_chain;
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::mpsc::UnboundedReceiver;

use super::StartError;
use super::replica::{Machine, Replica, join};
use crate::disk::recovery::node_config;
use crate::host::open_files::{FILES_PER_REPLICA, Permits};
use crate::runtime::host_loop::{HostEvent, HostLoop};
use crate::runtime::shared::{ReplicaStatus, Status};
use crate::runtime::threads::spawn;

/// This node's replicas of shards other than 0.
struct Shards {
    machine: Machine,
    /// The identity of the data directory.
    identity: Identity,
    /// The status of the process, which lists these replicas.
    status: Arc<Status>,
    /// The number of replicas that file descriptors were set aside for.
    capacity: u64,
    /// The connection slots that the listeners have lent for the others.
    loans: Vec<OwnedSemaphorePermit>,
    running: BTreeMap<ShardId, Replica>,
    /// The replicas that could not start, each with the reason and the time of that attempt.
    failed: BTreeMap<ShardId, (String, Instant)>,
    saved: Overview,
    saved_at: Instant,
}

/// Starts the host and this thread. `node` is the replica of shard 0, if there is one. Sending `None` ends the thread.
pub(super) fn start(
    machine: &Machine,
    identity: Identity,
    node: Option<&Node>,
    status: &Arc<Status>,
    permits: Permits,
    inbox: UnboundedReceiver<HostEvent>,
) -> Result<(Sender<Option<Overview>>, JoinHandle<()>), StartError> {
    let mut host = Host::new(node_config(&machine.config)?);
    if let Some(tables) = first_tables(node, saved_tables(machine, &identity)) {
        host.handle_tables(tables);
    }

    let tables = host.tables().clone();
    let stored = tables.placement.shards_on(identity.node_id);
    status.set_replicas(stored.map(|shard| (shard, ReplicaStatus::Recovering)).collect());

    let (sender, versions) = channel();
    let host_loop = HostLoop::new(host, machine.peers.clone(), Arc::clone(status), sender.clone(), node.is_some());
    machine.runtime.spawn(host_loop.run(inbox));

    let shards = Shards {
        machine: machine.clone(),
        identity,
        status: Arc::clone(status),
        capacity: permits.replica_files / FILES_PER_REPLICA,
        loans: Vec::new(),
        running: BTreeMap::new(),
        failed: BTreeMap::new(),
        saved: Overview::default(),
        saved_at: Instant::now(),
    };
    let thread = spawn("shards", move || shards.run(tables, &versions));
    Ok((sender, thread.map_err(StartError::Thread)?))
}

/// The file is only a copy, so a damaged one does not stop the node.
fn saved_tables(machine: &Machine, identity: &Identity) -> Option<Overview> {
    let tables = read_tables(&*machine.disk, &machine.config.data_dir, identity.cluster_id);
    tables.inspect_err(|error| tracing::warn!("{}; asking shard 0 instead", error_chain(error))).ok()?
}

/// Logs the moves that have begun or been decided, because the table keeps only the latest.
fn log_moves(before: &Placement, after: &Placement) {
    for (id, MoveRow { name, from, to, decision, .. }) in after.moves() {
        match decision {
            _ if before.moves().get(id).is_some_and(|known| known.decision == *decision) => {}
            None => tracing::info!(%id, family = name, %from, %to, "a move between shards has begun"),
            Some(Decision::Done) => tracing::info!(%id, family = name, %from, %to, "a move is done"),
            Some(Decision::Aborted(reason)) => {
                tracing::warn!(%id, family = name, %from, %to, reason, "a move was aborted")
            }
        }
    }
}

impl Shards {
    /// Follows the versions of the tables until `None` arrives, and then stops the replicas.
    fn run(mut self, mut tables: Overview, versions: &Receiver<Option<Overview>>) {
        loop {
            if tables.placement.is_in_use() {
                self.save(&tables, false);
                self.follow(&tables);
            }

            let next = match versions.recv_timeout(SAVE_INTERVAL) {
                Ok(first) => versions.try_iter().fold(first, Option::and),
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => None,
            };
            let Some(next) = next else { break };
            log_moves(&tables.placement, &next.placement);
            tables = next;
        }

        if tables.placement.is_in_use() {
            self.save(&tables, true);
        }
        join(self.running.into_values().flat_map(Replica::stop).collect::<Vec<_>>());
    }

    /// Saves new tables: at once if the replicas have changed, and otherwise at intervals.
    fn save(&mut self, tables: &Overview, is_last: bool) {
        let replicas = |tables: &Overview| -> Vec<_> {
            tables.placement.shards().values().map(|row| row.replicas.clone()).collect()
        };
        let is_due = is_last || self.saved_at.elapsed() >= SAVE_INTERVAL || replicas(tables) != replicas(&self.saved);
        if tables.version <= self.saved.version || !is_due {
            return;
        }

        self.saved_at = Instant::now();
        match write_tables(&*self.machine.disk, &self.machine.config.data_dir, self.identity.cluster_id, tables) {
            Ok(()) => self.saved = tables.clone(),
            Err(error) => tracing::warn!("{}; trying again", error_chain(&error)),
        }
    }

    fn follow(&mut self, tables: &Overview) {
        // After a crash, older tables would start what is left of a replica.
        let saved = Arc::clone(&self.saved.placement);
        for (shard, row) in saved.shards().iter().chain(saved.removed()) {
            let Machine { disk, config, .. } = &self.machine;
            if let Some(new_name) = abandoned_as(&**disk, &config.data_dir, &self.identity, (*shard, row)) {
                self.abandon(*shard, &new_name);
            } else if is_retired(&**disk, &config.data_dir, &self.identity, (*shard, row)) {
                self.delete(*shard);
            }
        }

        self.failed.retain(|shard, _| tables.placement.shards_on(self.identity.node_id).any(|own| own == *shard));
        for shard in tables.placement.shards_on(self.identity.node_id) {
            let rests = self.failed.get(&shard).is_some_and(|(_, at)| at.elapsed() < RETRY_INTERVAL);
            if self.running.contains_key(&shard) || rests {
                continue;
            }

            let before = self.failed.remove(&shard).map(|(reason, _)| reason);
            if let Err(error) = self.advance(shard, &tables.placement.shards()[&shard]) {
                let reason = format!("the replica of shard {shard} does not run: {}", error_chain(&error));
                if before.as_ref() != Some(&reason) {
                    tracing::error!("{reason}");
                }
                self.failed.insert(shard, (reason, Instant::now()));
            }
        }

        // New and moved replicas may catch up on all nodes at once, which must not make those unready.
        let open = self.running.iter().filter(|(shard, _)| {
            tables.placement.shards().get(shard).is_some_and(|row| row.is_open && row.leaving.is_empty())
        });
        let running = open.map(|(shard, replica)| (*shard, ReplicaStatus::Running(Arc::clone(&replica.status))));
        let failed = self.failed.iter().map(|(shard, (reason, _))| (*shard, ReplicaStatus::Failed(reason.clone())));
        self.status.set_replicas(running.chain(failed).collect());
    }

    fn stop(&mut self, shard: ShardId) {
        self.machine.peers.inboxes.remove(shard);
        join(self.running.remove(&shard).into_iter().flat_map(Replica::stop));
    }

    fn abandon(&mut self, shard: ShardId, new_name: &Path) {
        self.stop(shard);
        match set_aside(&*self.machine.disk, &self.machine.config.data_dir, shard, new_name) {
            Ok(()) => tracing::warn!(%shard, path = ?new_name, "set aside the replica, which a recovery has abandoned"),
            Err(error) => tracing::warn!(%shard, %error, "cannot set aside the abandoned replica; trying again"),
        }
    }

    fn delete(&mut self, shard: ShardId) {
        self.stop(shard);
        match delete_replica(&*self.machine.disk, &self.machine.config.data_dir, shard) {
            Ok(()) => tracing::info!(%shard, "deleted the replica, which has moved or was removed"),
            Err(error) => tracing::warn!(%shard, %error, "cannot delete the retired replica; trying again"),
        }
    }

    fn advance(&mut self, shard: ShardId, row: &ShardRow) -> Result<(), StartError> {
        let Machine { disk, config, peers, .. } = &self.machine;
        let random = getrandom::u32().map_err(|error| StartError::Random(error.to_string()))?;
        let step = prepare_replica(&**disk, &config.data_dir, &self.identity, (shard, row), random);

        match step.map_err(StartError::ForeignData)? {
            ReplicaStep::Register(incarnation) => {
                peers.inboxes.send_to_host(HostEvent::NewReplica { shard, incarnation })
            }
            ReplicaStep::Replaced => return Err(StartError::ReplicaReplaced(self.machine.dir_of(shard))),
            ReplicaStep::Abandoned => {}
            ReplicaStep::AwaitRestore => return Err(StartError::AwaitsRestore(shard)),
            ReplicaStep::Start(identity) => {
                self.reserve_files()?;
                let replica = self.start(shard, identity, row.replicas.len())?;
                self.running.insert(shard, replica);
            }
        }
        Ok(())
    }

    /// Finds the file descriptors for one more replica.
    fn reserve_files(&mut self) -> Result<(), StartError> {
        if self.running.len() as u64 >= self.capacity + self.loans.len() as u64 {
            let loan = self.machine.lenders.borrow();
            self.loans
                .push(loan.ok_or(StartError::NeedsRestart("the open file limit is too low; raise it (ulimit -n)"))?);
            tracing::warn!(
                "the open file limit is low: a listener gives up {FILES_PER_REPLICA} connections to a replica"
            );
        }
        Ok(())
    }

    fn start(&self, shard: ShardId, mut identity: Identity, replicas: usize) -> Result<Replica, StartError> {
        let machine = &self.machine;
        let mut config = node_config(&machine.config)?;
        config.set_replica(shard, &identity, replicas);
        let mut new = machine.recover(config, Arc::new(Status::new()))?;

        if identity.state == IdentityState::Promise {
            let (disk, dir) = (Arc::clone(&machine.disk), machine.dir_of(shard));
            new.bootstrap = Some(Box::new(move || identity.fulfil(&*disk, &dir)));
        }
        machine.start(new)
    }
}

/// The saved tables are needed only while shard 0 is down, and each new topic changes them.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

const RETRY_INTERVAL: Duration = Duration::from_secs(10);
