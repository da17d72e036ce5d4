//! Lifecycle of a node process: lock the data directory, recover, lead, listen, and shut down.

mod cluster;
mod error;
mod listen;
mod replica;
mod shards;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, mpsc as std_mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

pub use self::error::StartError;
use self::listen::Listeners;
use self::replica::{Machine, NewReplica, Replica, join};
use crate::admin::health::HealthSampler;
use crate::cluster::certificates::Certificates;
use crate::cluster::peers::{PeerEndpoint, Peers, nodes_file};
use crate::config::Config;
use crate::disk::recovery::{RecoverySummary, node_config};
use crate::disk::space_watch;
use crate::host::open_files::{Permits, permits};
use crate::runtime::event::Event;
use crate::runtime::host_loop::HostEvent;
use crate::runtime::inboxes::Inboxes;
use crate::runtime::shared::{Shared, Status};
use crate::runtime::sockets::Sockets;
use crate::runtime::threads;
use mortarmq_node::Node;
use mortarmq_node::drive::{DiskSpace, STEP_BYTES, stored_replicas};
use mortarmq_service::access::Access;
use mortarmq_shard::Overview;
use mortarmq_storage::{DirectoryLock, Disk, Identity, IdentityState, LockError, RealDisk};
use mortarmq_transport::FileFault;
use tokio::sync::{mpsc, oneshot};

/// Starts nodes.
#[derive(Clone, Copy, Debug)]
pub struct Server;

/// A node's bound addresses, with the actual ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// The wire protocol.
    pub client: SocketAddr,
    /// The wire protocol over WebSocket, if enabled.
    pub ws: Option<SocketAddr>,
    /// Metrics, health checks and the admin API.
    pub admin: SocketAddr,
    /// The HTTP API for applications, unless it is off or its default port is in use.
    pub http: Option<SocketAddr>,
    /// The SQS API, if enabled.
    pub sqs: Option<SocketAddr>,
    /// AMQP, if enabled.
    pub amqp: Option<SocketAddr>,
    /// RabbitMQ's management API, if enabled.
    pub management: Option<SocketAddr>,
    /// Links from other nodes, in a cluster.
    pub peer: Option<SocketAddr>,
}

/// A running node. Dropping it stops the node.
pub struct Running {
    addresses: Addresses,
    recovery: RecoverySummary,
    process: Option<Process>,
    certificates: Certificates,
    access: Access,
    data_dir: PathBuf,
    permits: Permits,
}

/// The resources to shut down, in field order.
struct Process {
    runtime: Sockets,
    /// Closes once all connections are closed.
    all_closed: mpsc::Receiver<()>,
    shared: Arc<Shared>,
    peers: Peers,
    machine: Machine,
    /// Dropping this stops the disk watch.
    watch_disk: std_mpsc::Sender<()>,
    disk_watch: JoinHandle<()>,
    /// The replica of shard 0, if the node has one.
    replica: Option<Replica>,
    /// The thread that runs the other replicas, and the channel on which `None` ends it.
    shards: (std_mpsc::Sender<Option<Overview>>, JoinHandle<()>),
    _lock: DirectoryLock,
}

impl Server {
    /// Starts a node: locks its data directory, recovers it, and listens once it leads.
    ///
    /// # Errors
    /// Any failure that keeps the node from serving. Nothing is left running.
    /// # Source
    /// Failure rules 3, 4 and 10.
    pub fn start(config: Config) -> Result<Running, StartError> {
        Self::start_with(config, || {})
    }

    /// As [`Self::start`], and calls `before_listening` after recovery. No client is served until that returns, and the rest of the
    /// start does not wait for anything.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_with(config: Config, before_listening: impl FnOnce()) -> Result<Running, StartError> {
        // A bad certificate or a port in use must fail the start before anything is modified.
        let certificates = Certificates::read(&config)?;
        let lock = lock(&config)?;
        let config = Arc::new(config);
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let permits =
            permits(&config, stored_replicas(&*disk, &config.data_dir).len()).map_err(StartError::OpenFiles)?;
        let runtime = Sockets::start(config.socket_threads).map_err(StartError::Thread)?;

        // Check ownership first, so that another node's data is never modified. This writes only to a new directory.
        let peers = Peers::default();
        peers.statuses.set_zone(config.node_id, config.zone.clone());
        let (identity, peer) = cluster::identity(&config, &*disk, (&runtime, &peers), &certificates, permits)?;
        let cluster_id = identity.cluster_id;
        crate::host::file_system::warn_unless_durable(&config.data_dir);

        let (inboxes, host_inbox) = Inboxes::new();
        let machine = Machine::open(&config, disk, peers.sender(config.node_id, inboxes.clone()), &runtime)?;

        let status = Arc::new(Status::new());
        let begun = Instant::now();
        let new_replica = match identity.state {
            IdentityState::NoReplica => None,
            _ => Some(recover_first_shard(&machine, &identity, &peers, peer.as_ref(), &status)?),
        };
        let mut recovery = new_replica.as_ref().map(|new| RecoverySummary::of(&new.recovered)).unwrap_or_default();
        let node = new_replica.as_ref().map(|new| &new.recovered.node);
        let has_peers = node.is_none_or(Node::has_peers);

        cluster::check_peers(&config, &identity.peers, &peers.directory.table(), has_peers)?;
        let directory = peers.directory.clone();
        runtime.spawn(nodes_file::save(directory, machine.disk.clone(), config.data_dir.clone(), cluster_id));
        if let Err(error) = mortarmq_storage::make_private(&config.data_dir) {
            tracing::warn!(%error, "cannot close the data directory to other users");
        }

        if let Some(peer) = &peer {
            if node.is_some_and(Node::is_sole_voter) {
                runtime.block_on(peer.probe());
            }
            peer.open(&runtime, inboxes.clone());
        }
        let shards = shards::start(&machine, identity, node, &status, permits, host_inbox)?;
        let (watch_disk, disk_watch) = watch_disk(&machine, &status, &peers)?;
        let replica =
            new_replica.map(|new| machine.start(NewReplica { sockets: runtime.loan(), ..new })).transpose()?;

        let events = replica.as_ref().map(|replica| replica.events.clone());
        let shared = Arc::new(Shared::new(events, inboxes, &config, Arc::clone(&machine.metrics), status));
        runtime.spawn(Arc::clone(&shared.queue).revalidate_schedules());
        let (status, node_id) = (Arc::clone(&shared.status), config.node_id);
        runtime.spawn(Arc::clone(&shared.queue).finish_cancels(move || status.leadership().leader == Some(node_id)));
        peer.iter().for_each(|peer| peer.share_registry(&shared.queue));

        let (alive, all_closed) = mpsc::channel(1);
        let process = Process {
            runtime,
            all_closed,
            shared,
            peers,
            machine,
            watch_disk,
            disk_watch,
            replica,
            shards,
            _lock: lock,
        };

        let listeners =
            Listeners { process: &process, config: &config, cluster_id, certificates: &certificates, permits, alive };
        let waited = if has_peers { Ok(()) } else { process.await_leadership(&config, &mut recovery) };
        let mut addresses = match waited.map(|()| before_listening()).and_then(|()| listeners.open()) {
            Ok(addresses) => addresses,
            Err(error) => return Err(process.end_with(error)),
        };
        addresses.peer = peer.map(|peer| peer.address);
        recovery.seconds = begun.elapsed().as_secs_f64();

        let access = process.shared.queue.access().clone();
        let data_dir = config.data_dir.clone();
        Ok(Running { addresses, recovery, process: Some(process), certificates, access, data_dir, permits })
    }
}

impl Running {
    /// The node's bound addresses.
    #[must_use]
    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// The outcome of recovery at startup.
    #[must_use]
    pub fn recovery(&self) -> &RecoverySummary {
        &self.recovery
    }

    /// The node's tokens and users, which can be replaced while it runs.
    #[must_use]
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Reloads the TLS files of the listeners and peer links, for use by new connections. Returns `false` if TLS is not
    /// configured.
    ///
    /// # Errors
    /// A file cannot be used. The previous certificates stay in use.
    pub fn reload_tls(&self) -> Result<bool, FileFault> {
        self.certificates.reload()
    }

    /// Stops the node: stops accepting requests, answers those in flight, and closes all connections.
    pub fn stop(self) {
        drop(self);
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(process) = self.process.take() {
            process.end();
        }
    }
}

impl Process {
    /// Waits until a single node leads and has counted its messages. A cluster node instead reports its own readiness.
    fn await_leadership(&self, config: &Config, recovery: &mut RecoverySummary) -> Result<(), StartError> {
        let counted = self.replica.as_ref().and_then(|replica| replica.ready.recv_timeout(READY_TIME).ok());
        recovery.messages = counted.ok_or_else(|| not_ready(config, &self.machine.space))?;
        Ok(())
    }

    /// Shuts down a process that cannot serve, and returns `error`.
    fn end_with(self, error: StartError) -> StartError {
        self.end();
        error
    }

    /// Shuts down in order: connections, shard loops, storage threads, runtime. The directory lock is released last.
    fn end(self) {
        let Self { runtime, mut all_closed, shared, watch_disk, disk_watch, replica, shards, _lock, .. } = self;
        shared.inboxes.send_to_all(|| Event::BeginShutdown);
        shared.stop.send_replace(true);
        let closed = runtime.block_on(async {
            // Nothing is ever sent; the channel closes with the last connection.
            tokio::time::timeout(CLOSE_TIME, all_closed.recv()).await
        });
        if closed.is_err() {
            tracing::warn!("some connections did not close within {} s", CLOSE_TIME.as_secs());
        }
        // The host's calls may need the replicas.
        let (drain, drained) = oneshot::channel();
        shared.inboxes.send_to_host(HostEvent::Drain(drain));
        _ = runtime.block_on(async { tokio::time::timeout(DRAIN_TIME, drained).await });

        let (stop_shards, shards) = shards;
        _ = stop_shards.send(None);
        drop(watch_disk);
        join(replica.into_iter().flat_map(Replica::stop).chain([shards, disk_watch]));
        drop(runtime);
    }
}

/// Checks the ports and locks the data directory. If a running node has both, the error names the directory.
fn lock(config: &Config) -> Result<DirectoryLock, StartError> {
    crate::host::ports::check(config).map_err(|error| match DirectoryLock::acquire_existing(&config.data_dir) {
        Err(in_use @ LockError::InUse { .. }) => StartError::Lock(in_use),
        Ok(_) | Err(LockError::Io { .. }) => error,
    })?;
    DirectoryLock::acquire(&config.data_dir).map_err(StartError::Lock)
}

/// Recovers the replica of shard 0.
fn recover_first_shard(
    machine: &Machine,
    identity: &Identity,
    peers: &Peers,
    endpoint: Option<&PeerEndpoint>,
    status: &Arc<Status>,
) -> Result<NewReplica, StartError> {
    let mut config = node_config(&machine.config)?;
    config.set_identity(identity, &peers.directory.table());

    let mut new = machine.recover(config, Arc::clone(status))?;
    peers.directory.adopt(Arc::clone(&new.recovered.node.shard().state().nodes));

    let pending = endpoint.and_then(|it| it.bootstrap(&machine.disk, &machine.config.data_dir, identity.clone()));
    new.bootstrap = pending.map(|mut pending| Box::new(move || pending.complete()) as Box<_>);
    Ok(new)
}

/// Returns the reason why the node did not become ready in time.
fn not_ready(config: &Config, space: &DiskSpace) -> StartError {
    // On a full disk, the journal cannot write the leader's first batch.
    let is_full = space.is_full();
    if is_full {
        StartError::NoSpace { path: config.data_dir.clone(), bytes: STEP_BYTES }
    } else {
        StartError::NotReady
    }
}

/// Starts the disk watch, which ends when the returned sender is dropped.
fn watch_disk(
    machine: &Machine,
    status: &Arc<Status>,
    peers: &Peers,
) -> Result<(std_mpsc::Sender<()>, JoinHandle<()>), StartError> {
    let health = HealthSampler {
        node: machine.config.node_id,
        data_dir: machine.config.data_dir.clone(),
        disk_space: Arc::clone(&machine.space),
        metrics: Arc::clone(&machine.metrics),
        status: Arc::clone(status),
        peer_statuses: Arc::clone(&peers.statuses),
    };
    health.sample();
    let (watch, ended) = std_mpsc::channel();
    let thread = threads::spawn("disk", move || {
        space_watch::watch(&health.disk_space, &ended, || {
            health.sample();
            // The allocator returns the memory of a past burst only during later allocations, which an idle node lacks.
            mimalloc::collect(false);
        });
    });
    Ok((watch, thread.map_err(StartError::Thread)?))
}

/// A single node becomes leader after a few fsyncs. If it takes longer than this, waiting will not help.
const READY_TIME: Duration = Duration::from_secs(30);
/// How long shutdown waits for the calls of the host.
const DRAIN_TIME: Duration = Duration::from_secs(5);

/// How long shutdown waits for connections to close.
const CLOSE_TIME: Duration = Duration::from_secs(10);
