//! Starts and stops the threads of one replica.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::JoinHandle;

use mortarmq_node::NodeConfig;
use mortarmq_node::drive::{DiskSpace, JournalBatchWriter, RecoveredNode, replica_dir};
use mortarmq_storage::{Disk, IdentityError};
use mortarmq_types::ShardId;
use tokio::runtime::Handle;

use super::StartError;
use crate::cluster::peers::PeerSender;
use crate::config::Config;
use crate::disk::journal_writer::JournalWriter;
use crate::disk::recovery::recover;
use crate::disk::{read_pool, scrub, segment_writer, space_watch};
use crate::host::open_files::Lenders;
use crate::metrics::Metrics;
use crate::runtime::event::Event;
use crate::runtime::inbox::{EventSender, Inbox, inbox};
use crate::runtime::shard_loop::{Channels, ShardLoop};
use crate::runtime::shard_threads;
use crate::runtime::shared::Status;
use crate::runtime::socket_loan::SocketLoan;
use crate::runtime::wake_batcher::wake_batcher;

/// The parts of a process that all its replicas use.
#[derive(Clone)]
pub(super) struct Machine {
    pub(super) config: Arc<Config>,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) space: Arc<DiskSpace>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) lenders: Arc<Lenders>,
    pub(super) peers: PeerSender,
    pub(super) runtime: Handle,
}

/// A replica that is recovered, and has no threads yet.
pub(super) struct NewReplica {
    pub(super) shard: ShardId,
    pub(super) recovered: RecoveredNode,
    pub(super) events: EventSender,
    pub(super) inbox: Inbox,
    pub(super) status: Arc<Status>,
    /// Makes a pending identity final, once the first batch is durable.
    pub(super) bootstrap: Option<Box<dyn FnMut() -> Result<(), IdentityError> + Send>>,
    /// The sockets, if its loop may serve them.
    pub(super) sockets: Option<Arc<SocketLoan>>,
}

/// A running replica.
pub(super) struct Replica {
    pub(super) events: EventSender,
    /// Receives the message count once, when it first leads.
    pub(super) ready: Receiver<u64>,
    pub(super) status: Arc<Status>,
    /// Dropping this stops the scrub.
    scrub: Sender<()>,
    threads: Vec<JoinHandle<()>>,
}

impl Machine {
    /// Allocates the disk reserve, which must precede any other write.
    pub(super) fn open(
        config: &Arc<Config>,
        disk: Arc<dyn Disk>,
        peers: PeerSender,
        runtime: &Handle,
    ) -> Result<Self, StartError> {
        let Config { data_dir, disk_reserve_bytes, journal_file_bytes, .. } = &**config;
        let space = space_watch::open(
            Arc::clone(&disk),
            data_dir,
            *disk_reserve_bytes,
            *journal_file_bytes,
            peers.inboxes.clone(),
        );
        let space = space.map_err(|source| StartError::Reserve { path: data_dir.clone(), source })?;
        space.check();

        Ok(Self {
            config: Arc::clone(config),
            disk,
            space: Arc::new(space),
            metrics: Arc::new(Metrics::new()),
            lenders: Arc::default(),
            peers,
            runtime: runtime.clone(),
        })
    }

    pub(super) fn dir_of(&self, shard: ShardId) -> PathBuf {
        replica_dir(&self.config.data_dir, shard)
    }

    /// Recovers a replica. From then on its inbox collects events, the first of which is the state of the disk.
    pub(super) fn recover(&self, config: NodeConfig, status: Arc<Status>) -> Result<NewReplica, StartError> {
        let shard = config.shard;
        let recovered = recover(&self.config, config, &self.disk, &self.space)?;

        let (events, inbox) = inbox();
        self.peers.inboxes.add(shard, events.clone());
        if let Some(state) = self.space.state() {
            events.send(Event::Disk { state });
        }
        Ok(NewReplica { shard, recovered, events, inbox, status, bootstrap: None, sockets: None })
    }

    pub(super) fn start(&self, new: NewReplica) -> Result<Replica, StartError> {
        let NewReplica { shard, recovered, events, inbox, status, bootstrap, sockets } = new;
        let RecoveredNode { node, journal, segments, unwritten, found, .. } = recovered;
        if found.torn.is_some() {
            self.metrics.count_torn_tail();
        }

        let mut journal = JournalBatchWriter::new(journal, Arc::clone(&self.space));
        if let Some(bootstrap) = bootstrap {
            journal.bootstrap_with_first_batch(bootstrap);
        }
        let mut writer = JournalWriter::new(journal, &self.metrics, &self.space, &status);
        // Holds one batch at a time: the node has only one write in flight.
        let (journal, jobs) = mpsc::channel();

        let (reads, readers) = read_pool::start(&segments.reader(), &events).map_err(StartError::Thread)?;
        let started = segment_writer::start(segments, unwritten, events.clone(), Arc::clone(&self.space));
        let (segments, segment_writer) = started.map_err(StartError::Thread)?;
        let (scrub, scrubber) = self.start_scrub(shard, events.clone())?;

        let (wake_batcher, wake_task) = wake_batcher();
        self.runtime.spawn(wake_task.run());

        let (ready_sender, ready) = mpsc::sync_channel(1);
        let peers = self.peers.clone();
        let channels = Channels { events: inbox, journal, segments, reads, wake_batcher, peers, ready: ready_sender };
        let shard_loop = ShardLoop::new(node, channels, Arc::clone(&status));
        let of_loop = shard_threads::start(shard_loop, sockets, jobs, move |job, later| writer.execute(job, later));

        // The loop's threads are joined first: the others end when it drops its ends of their channels.
        let of_loop = of_loop.map_err(StartError::Thread)?;
        let threads = of_loop.into_iter().chain(readers).chain([segment_writer, scrubber]).collect();
        Ok(Replica { events, ready, status, scrub, threads })
    }

    /// Starts the scrub, which reports to the loop any corruption that a peer may be able to repair.
    fn start_scrub(&self, shard: ShardId, events: EventSender) -> Result<(Sender<()>, JoinHandle<()>), StartError> {
        let on_damage = move |range| events.send(Event::Damaged { range, copy: None });
        let (disk, metrics) = (Arc::clone(&self.disk), Arc::clone(&self.metrics));

        let started = scrub::start(disk, self.dir_of(shard), self.config.scrub_bytes_per_s, metrics, on_damage);
        started.map_err(StartError::Thread)
    }
}

impl Replica {
    /// Tells it to finish its pending work, and returns its threads, which then end.
    pub(super) fn stop(self) -> Vec<JoinHandle<()>> {
        self.status.is_stopping.store(true, Ordering::Relaxed);
        self.events.send(Event::Stop);
        drop(self.scrub);
        self.threads
    }
}

pub(super) fn join(threads: impl IntoIterator<Item = JoinHandle<()>>) {
    for thread in threads {
        // A panic in any of them has already aborted the process.
        _ = thread.join();
    }
}
