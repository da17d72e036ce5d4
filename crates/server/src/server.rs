//! Lifecycle of a node process: lock the data directory, recover, lead, listen, and shut down.

mod cluster;
mod error;
mod listen;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc as std_mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use mortarmq_node::drive::{DiskSpace, JournalBatchWriter, RecoveredNode, STEP_BYTES};
use mortarmq_service::access::Access;
use mortarmq_storage::Recovered as Found;
use mortarmq_storage::{DirectoryLock, Disk, LockError, RealDisk};
use mortarmq_transport::FileFault;
use tokio::sync::mpsc;

pub use self::error::StartError;
use self::listen::Listeners;
use crate::admin::health::HealthSampler;
use crate::cluster::certificates::Certificates;
use crate::cluster::peers::{Peers, nodes_file};
use crate::config::Config;
use crate::disk::journal_writer::JournalWriter;
use crate::disk::recovery::{Recovered, RecoverySummary, messages, recover};
use crate::disk::{read_pool, scrub, segment_writer, space_watch};
use crate::host::allocator::release_unused_memory;
use crate::host::open_files::{Permits, permits};
use crate::metrics::Metrics;
use crate::runtime::event::Event;
use crate::runtime::inbox::{EventSender, inbox};
use crate::runtime::shard_loop::{Channels, ShardLoop};
use crate::runtime::shared::{Shared, Status};
use crate::runtime::sockets::Sockets;
use crate::runtime::wake_batcher::wake_batcher;
use crate::runtime::{shard_threads, threads};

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
    space: Arc<DiskSpace>,
    /// Dropping this stops the disk watch.
    watch_disk: std_mpsc::Sender<()>,
    /// Dropping this stops the scrub.
    scrub: std_mpsc::Sender<()>,
    threads: Vec<JoinHandle<()>>,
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
        // A bad certificate or a port in use must fail the start before anything is modified.
        let certificates = Certificates::read(&config)?;
        let lock = lock(&config)?;
        let permits = permits(&config).map_err(StartError::OpenFiles)?;
        let (metrics, status) = (Arc::new(Metrics::new()), Arc::new(Status::new()));
        let (events, inbox) = inbox();
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let (wake_batcher, round) = wake_batcher();
        let runtime = Sockets::start(config.socket_threads).map_err(StartError::Thread)?;
        runtime.spawn(round.run());
        // Check ownership first, so that another node's data is never modified. This writes only to a new directory.
        let peers = Peers::default();
        let (identity, peer) = cluster::identity(&config, &*disk, (&runtime, &peers), &certificates, permits)?;
        let (space, cluster_id) = (open_disk_space(&config, &disk, &events)?, identity.cluster_id);
        let Recovered { drive, begun } = recover(&config, (&identity, &peers.directory.table()), &disk, &space)?;
        let RecoveredNode { node, journal, segments, unwritten, is_new, found: Found { torn, .. }, .. } = drive;
        peers.directory.adopt(Arc::clone(&node.shard().state().nodes));
        let has_peers = node.has_peers();
        cluster::check_peers(&config, &identity.peers, &peers.directory.table(), has_peers)?;
        runtime.spawn(nodes_file::save(peers.directory.clone(), disk.clone(), config.data_dir.clone(), cluster_id));
        if let Err(error) = mortarmq_storage::make_private(&config.data_dir) {
            tracing::warn!(%error, "cannot close the data directory to other users");
        }
        if torn.is_some() {
            metrics.count_torn_tail();
        }
        let (reads, mut threads) = read_pool::start(&segments.reader(), &events).map_err(StartError::Thread)?;
        let mut journal = JournalBatchWriter::new(journal, Arc::clone(&space));
        if let Some(mut pending) = peer.as_ref().and_then(|peer| peer.bootstrap(&disk, &config.data_dir, identity)) {
            journal.bootstrap_with_first_batch(move || pending.complete());
        }
        let mut writer = JournalWriter::new(journal, &metrics, &space, &status);
        // Holds one batch at a time: the node has only one write in flight.
        let (journal, jobs) = std_mpsc::channel();
        let (segments, thread) = segment_writer::start(segments, unwritten, events.clone(), Arc::clone(&space))
            .map_err(StartError::Thread)?;
        threads.push(thread);
        let scrub = scrub::start_for(&config, disk, Arc::clone(&metrics), events.clone());
        let (scrub, scrubs) = scrub.map_err(StartError::Thread)?;
        let (watch_disk, watches) = watch_disk(&config, &space, &metrics, &status, &peers)?;
        threads.extend([scrubs, watches]);
        let ((ready, is_ready), found) = (std_mpsc::sync_channel(1), messages(&node));
        let shared = Arc::new(Shared::new(events, &config, metrics, Arc::clone(&status)));
        runtime.spawn(Arc::clone(&shared.queue).revalidate_schedules());
        if let Some(peer) = &peer {
            if node.is_sole_voter() {
                runtime.block_on(peer.probe());
            }
            peer.open(&runtime, shared.events());
        }
        let channels = Channels { events: inbox, journal, segments, reads, wake_batcher, peers: peers.sender(), ready };
        let shard_loop = ShardLoop::new(node, channels, status);
        // Join these first: the other threads end when the loop drops its ends of their channels.
        let of_shard =
            shard_threads::start(shard_loop, runtime.loan(), jobs, move |job, later| writer.execute(job, later));
        threads.splice(..0, of_shard.map_err(StartError::Thread)?);
        let (alive, all_closed) = mpsc::channel(1);
        let process = Process { runtime, all_closed, shared, peers, space, watch_disk, scrub, threads, _lock: lock };
        // A cluster node does not wait here. It serves once there is a leader, and reports its own readiness.
        let counted = if has_peers { Ok(found) } else { is_ready.recv_timeout(READY_TIME) };
        let listeners =
            Listeners { process: &process, config: &config, cluster_id, certificates: &certificates, permits };
        let counted = counted.map_err(|_| not_ready(&config, &process.space));
        let (messages, mut addresses) =
            match counted.and_then(|count| Ok((count, listeners.open(alive, peer.as_ref())?))) {
                Ok(listening) => listening,
                Err(error) => return Err(process.end_with(error)),
            };
        addresses.peer = peer.map(|peer| peer.address);
        let recovery = RecoverySummary { is_new, messages, seconds: begun.elapsed().as_secs_f64(), torn };
        let (access, data_dir) = (process.shared.queue.access().clone(), config.data_dir);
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

    /// Serves until SIGTERM or SIGINT, then stops.
    ///
    /// # Errors
    /// The signal handlers cannot be installed. The node is stopped in that case too.
    pub fn wait(mut self) -> io::Result<()> {
        let Some(process) = self.process.take() else { return Ok(()) };
        let signal = process.runtime.block_on(stop_signal());
        process.end();
        tracing::info!(signal = signal.as_ref().ok(), "stopped");
        signal.map(|_| ())
    }

    /// Stops the node: stops accepting requests, answers those in flight, and closes all connections.
    pub fn stop(mut self) {
        if let Some(process) = self.process.take() {
            process.end();
        }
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
    /// Shuts down a process that cannot serve, and returns `error`.
    fn end_with(self, error: StartError) -> StartError {
        self.end();
        error
    }

    /// Shuts down in order: connections, shard loop, storage threads, runtime. The directory lock is released last.
    fn end(self) {
        let Self { runtime, mut all_closed, shared, peers: _, space: _, watch_disk, scrub, threads, _lock } = self;
        shared.send(Event::BeginShutdown);
        shared.stop.send_replace(true);
        let closed = runtime.block_on(async {
            // Nothing is ever sent; the channel closes with the last connection.
            tokio::time::timeout(CLOSE_TIME, all_closed.recv()).await
        });
        if closed.is_err() {
            tracing::warn!("some connections did not close within {} s", CLOSE_TIME.as_secs());
        }
        shared.status.is_stopping.store(true, Ordering::Relaxed);
        shared.send(Event::Stop);
        drop(watch_disk);
        drop(scrub);
        for thread in threads {
            // A panic in any of them has already aborted the process.
            let _ = thread.join();
        }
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
    config: &Config,
    space: &Arc<DiskSpace>,
    metrics: &Arc<Metrics>,
    status: &Arc<Status>,
    peers: &Peers,
) -> Result<(std_mpsc::Sender<()>, JoinHandle<()>), StartError> {
    let health = HealthSampler {
        data_dir: config.data_dir.clone(),
        disk_space: Arc::clone(space),
        metrics: Arc::clone(metrics),
        status: Arc::clone(status),
        peer_statuses: Arc::clone(&peers.statuses),
    };
    health.sample();
    let (watch, ended) = std_mpsc::channel();
    let thread = threads::spawn("disk", move || {
        space_watch::watch(&health.disk_space, &ended, || {
            health.sample();
            release_unused_memory();
        });
    });
    Ok((watch, thread.map_err(StartError::Thread)?))
}

/// Allocates the disk reserve before any other write, and makes the disk state the loop's first event.
fn open_disk_space(config: &Config, disk: &Arc<dyn Disk>, events: &EventSender) -> Result<Arc<DiskSpace>, StartError> {
    let (path, reserve_bytes) = (&config.data_dir, config.disk_reserve_bytes);
    let space = space_watch::open(Arc::clone(disk), path, reserve_bytes, config.journal_file_bytes, events.clone())
        .map_err(|source| StartError::Reserve { path: path.clone(), source })?;
    space.check();
    Ok(Arc::new(space))
}

/// Waits for SIGTERM or SIGINT.
async fn stop_signal() -> io::Result<&'static str> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::select! {
        _ = terminate.recv() => Ok("SIGTERM"),
        _ = interrupt.recv() => Ok("SIGINT"),
    }
}

/// A single node becomes leader after a few fsyncs. If it takes longer than this, waiting will not help.
const READY_TIME: Duration = Duration::from_secs(30);
/// How long shutdown waits for connections to close.
const CLOSE_TIME: Duration = Duration::from_secs(10);
