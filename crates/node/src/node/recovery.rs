//! Crash recovery: replays the journal to build a running node. The effects of the replayed batches rewrite the segments.

use std::collections::VecDeque;

use bytes::Bytes;
use mortarmq_replica::{Entry, EntryKind, HardState, Membership, Recovery, Replica, ReplicaConfig};
use mortarmq_shard::command::Batch;
use mortarmq_shard::{Effect, Shard};
use mortarmq_storage::{CheckpointMeta, Clock, JournalBatch, LoadedCheckpoint};
use mortarmq_types::{ClusterTime, CommitIndex, Epoch, MonotonicTime, Mutant, ShardId, WallTime, mutants};

use crate::api::config::{NodeConfig, Now};
use crate::api::error::NodeError;
use crate::api::output::SegmentWork;
use crate::base::Base;
use crate::base::clock::ClusterClock;
use crate::cluster::membership::report_membership;
use crate::node::Node;
use crate::read::recent::Recent;
use crate::tasks::apply_version::check_supported;
use crate::tasks::checkpoint::{Checkpoints, journal_bytes};
use crate::write::journal_queue::{from_journal, to_journal};
use crate::write::segment_work::BatchWork;

/// A node under recovery: feed it the journal's batches in order, then call [`NodeRecovery::finish`].
#[derive(Debug)]
pub struct NodeRecovery {
    config: NodeConfig,
    recovery: Recovery,
    shard: Shard,
    /// Log index, timestamp and number of commands of each entry that is not known to be committed.
    timestamps: VecDeque<(u64, ClusterTime, u32)>,
    /// The latest epoch whose leader has logged a timestamp.
    timestamped_epoch: Epoch,
    /// The wall time of the last timestamp.
    last_wall: WallTime,
    last_clock: Option<Clock>,
    checkpoints: Checkpoints,
    unwritten: Unwritten,
    /// Whether a trim has freed files that the next checkpoint should remove.
    has_freed: bool,
}

/// Work handed to the segment writer and not yet reported as written.
#[derive(Debug)]
struct Unwritten {
    /// The records of that work. A record that cannot be read from a segment yet must be here.
    recent: Recent,
    bytes: u64,
}

impl Unwritten {
    fn empty(config: &NodeConfig) -> Self {
        Self { recent: Recent::new(config.recent_bytes), bytes: 0 }
    }
}

impl NodeRecovery {
    /// Starts recovery from an empty state.
    ///
    /// # Errors
    /// If the configuration is invalid.
    pub fn new(config: NodeConfig) -> Result<Self, NodeError> {
        mutants::leak_config(config.recent_bytes);
        let replica = config.replica().map_err(NodeError::Peers)?;
        Self::begin(config, replica, Shard::default(), Checkpoints::default())
    }

    /// Starts recovery from a checkpoint. Feed it all of the journal's batches, including those that the checkpoint covers.
    ///
    /// # Errors
    /// If the snapshot cannot be decoded, or belongs to another node (P11).
    pub fn from_checkpoint(config: NodeConfig, meta: &CheckpointMeta, snapshot: Bytes) -> Result<Self, NodeError> {
        mutants::leak_config(config.recent_bytes);
        let mut replica = config.replica().map_err(NodeError::Peers)?;
        let shard = Shard::from_snapshot(snapshot).map_err(NodeError::Snapshot)?;
        let members =
            Membership::decode(&meta.membership).filter(|found| config.is_listed_in(found, &shard.state().nodes));
        let Some(members) = members.filter(|_| meta.shard == config.shard) else {
            let own = config.initial_membership().encode();
            let (found, expected) = (describe_owner(meta.shard, &meta.membership), describe_owner(config.shard, &own));
            return Err(NodeError::Foreign { file_kind: "checkpoint", found, expected });
        };
        replica.members = members;
        replica.applied = meta.log_index;
        replica.applied_epoch = Epoch::new(meta.term);
        check_supported(&config, &shard)?;
        Self::begin(config, replica, shard, Checkpoints::at(meta.log_index, meta.term))
    }

    fn begin(
        config: NodeConfig,
        replica: ReplicaConfig,
        shard: Shard,
        checkpoints: Checkpoints,
    ) -> Result<Self, NodeError> {
        let recovery = Replica::recover_begin(replica).map_err(NodeError::Recovery)?;
        let unwritten = Unwritten::empty(&config);
        let (last_wall, last_clock, has_freed) = (shard.state().wall, None, false);
        // A leader's first entry carries no timestamp, so use the epoch of the last applied command.
        let timestamped_epoch = shard.state().position().epoch;
        Ok(Self {
            config,
            recovery,
            shard,
            timestamps: VecDeque::new(),
            timestamped_epoch,
            last_wall,
            last_clock,
            checkpoints,
            unwritten,
            has_freed,
        })
    }

    /// Like [`Self::from_checkpoint`], but also records the file's length, so that the checkpoint can be offered to followers.
    pub(crate) fn from_loaded(config: NodeConfig, loaded: LoadedCheckpoint) -> Result<Self, NodeError> {
        let mut recovery = Self::from_checkpoint(config, &loaded.meta, loaded.snapshot)?;
        recovery.checkpoints = recovery.checkpoints.with_bytes(loaded.bytes);
        Ok(recovery)
    }

    /// Completes an interrupted snapshot install. Returns the batch that must be journaled before the node starts, or
    /// `None` if the journal already records the install.
    ///
    /// # Errors
    /// If the journal belongs to another node.
    pub(crate) fn begin_at_checkpoint(&mut self, now: Now) -> Result<Option<JournalBatch>, NodeError> {
        let begun = self.recovery.begin_at_checkpoint().map_err(NodeError::Recovery)?;
        let clock = Clock { boot_id: self.config.boot_id, boot_ms: now.monotonic.get() };
        Ok(begun.map(|(hard_state, entry)| {
            let hard_state =
                mortarmq_storage::HardState { term: hard_state.term, vote: hard_state.vote, commit: hard_state.commit };
            JournalBatch { number: 0, hard_state, clock, entries: vec![to_journal(entry)] }
        }))
    }

    /// The size in bytes at which segment and ledger files roll over; `None` until the cluster's defaults are known.
    #[must_use]
    pub fn segment_max_bytes(&self) -> Option<u64> {
        self.shard.state().defaults.as_ref().map(|defaults| defaults.segment_max_bytes)
    }

    /// The membership for the header of a new journal file: the checkpoint's, updated by the replayed entries.
    #[must_use]
    pub fn membership(&self) -> Bytes {
        self.recovery.members().encode()
    }

    /// Whether the membership so far has other nodes.
    pub(crate) fn has_peers(&self) -> bool {
        !self.recovery.members().is_alone()
    }

    /// Validates the membership in the header of the newest journal file. It may be out of date, but if it lacks this
    /// incarnation of the node, or names nodes that the cluster never had, the journal is foreign.
    ///
    /// # Errors
    /// [`NodeError::Foreign`].
    pub fn check_journal(&self, membership: &Bytes) -> Result<(), NodeError> {
        if Membership::decode(membership)
            .is_some_and(|members| self.config.is_listed_in(&members, &self.shard.state().nodes))
        {
            return Ok(());
        }
        let (found, expected) =
            (describe_owner(self.config.shard, membership), describe_owner(self.config.shard, &self.membership()));
        Err(NodeError::Foreign { file_kind: "journal", found, expected })
    }

    /// Replays one journal batch. The driver passes the returned work to the segment writer.
    ///
    /// # Errors
    /// If the batch does not follow the previous ones, or contains a command that this build does not know.
    pub fn handle_batch(&mut self, batch: JournalBatch) -> Result<Vec<SegmentWork>, NodeError> {
        let hard_state =
            HardState { term: batch.hard_state.term, vote: batch.hard_state.vote, commit: batch.hard_state.commit };
        let entries = batch.entries.into_iter().map(from_journal).collect::<Vec<_>>();
        let mut brings_timestamp = false;
        for entry in &entries {
            // Discard the timestamps of entries that a later leader overwrote.
            while self.timestamps.pop_back_if(|(last, ..)| *last >= entry.log_index).is_some() {}
            if entry.kind != EntryKind::Normal || entry.data.is_empty() {
                continue;
            }
            let Batch { stamp: timestamp, left: commands, .. } = Batch::open(entry.data.clone())
                .map_err(|source| NodeError::Command { log_index: entry.log_index, source })?;
            if entry.log_index > self.checkpoints.applied_index() {
                self.timestamps.push_back((entry.log_index, timestamp.time, commands));
                (self.timestamped_epoch, brings_timestamp) = (self.timestamped_epoch.max(Epoch::new(entry.term)), true);
            }
            // After a graceful stop, the checkpoint covers the last timestamp.
            brings_timestamp |= timestamp.time == self.shard.state().time;
            self.last_wall = if timestamp.time >= self.shard.state().time { timestamp.wall } else { self.last_wall };
        }
        // In a cluster, a batch without a timestamp may come from a failed election, so it does not prove contact with a leader.
        if brings_timestamp || !self.has_peers() {
            self.last_clock = Some(batch.clock);
        }
        let committed = self.recovery.handle_batch(hard_state, entries).map_err(NodeError::Recovery)?;
        self.apply_all(committed)
    }

    /// The commit index that the last command in the journal has, or gets once it is committed.
    pub(crate) fn last_command(&self) -> CommitIndex {
        let pending: u64 = self.timestamps.iter().map(|(.., commands)| u64::from(*commands)).sum();
        CommitIndex::new(self.shard.state().commit_index.get() + pending)
    }

    /// Applies the entries up to a command that an earlier process applied. The journal records a commit only with its next
    /// batch, so it may not show this one.
    pub(crate) fn commit_through(&mut self, command: CommitIndex) -> Result<Vec<SegmentWork>, NodeError> {
        let mut work = Vec::new();
        for log_index in self.timestamps.iter().map(|(log_index, ..)| *log_index).collect::<Vec<_>>() {
            if self.shard.state().commit_index >= command {
                break;
            }

            let committed = self.recovery.commit_to(log_index).map_err(NodeError::Recovery)?;
            work.append(&mut self.apply_all(committed)?);
        }
        Ok(work)
    }

    /// Makes the checks of [`Self::finish`] without starting a node.
    pub(crate) fn check_end(self) -> Result<(), NodeError> {
        self.recovery.finish().map(drop).map_err(NodeError::Recovery)
    }

    fn apply_all(&mut self, committed: Vec<Entry>) -> Result<Vec<SegmentWork>, NodeError> {
        let mut work = Vec::new();
        if committed.iter().any(|entry| entry.kind == EntryKind::ConfChange) {
            work.push(SegmentWork::HasPeers(self.has_peers()));
        }
        for entry in committed {
            self.checkpoints.note_applied(entry.log_index, entry.term, journal_bytes(&entry));
            while self.timestamps.pop_front_if(|(first, ..)| *first <= entry.log_index).is_some() {}

            self.apply(entry, &mut work)?;
        }
        Ok(work)
    }

    fn apply(&mut self, entry: Entry, work: &mut Vec<SegmentWork>) -> Result<(), NodeError> {
        if entry.kind != EntryKind::Normal || entry.data.is_empty() {
            return Ok(());
        }
        let epoch = Epoch::new(entry.term).max(self.shard.state().epoch);
        let log_index = entry.log_index;
        let applied = self.shard.apply(entry.data, epoch).map_err(|source| NodeError::Command { log_index, source })?;
        check_supported(&self.config, &self.shard)?;
        let mut batch = BatchWork::new((epoch, applied.stamp.wall), RECOVERY_TICKET, applied.effects.len());
        for effect in applied.effects {
            match effect {
                Effect::TopicDeleted(topic) => {
                    self.unwritten.recent.drop_topic(topic);
                    self.has_freed = true;
                }
                Effect::Trim { .. } => self.has_freed = true,
                // The previous process's connections are gone, so there is nobody to deliver to or notify.
                _ => {}
            }
            batch.add(effect, self.shard.state(), &mut self.unwritten.recent);
        }
        self.unwritten.bytes += batch.bytes;
        self.checkpoints.note_copied(batch.copied_bytes);
        work.append(&mut batch.finish());
        Ok(())
    }

    /// Reports that the segment writer has written all work so far. Call it periodically: unwritten records are kept in memory.
    pub fn handle_segments_written(&mut self) {
        self.unwritten = Unwritten::empty(&self.config);
    }

    /// Returns the recovered node. All segment work must be written first. A sole voter starts an election immediately.
    ///
    /// # Errors
    /// If the end of the journal is inconsistent with its beginning.
    pub fn finish(mut self, now: Now) -> Result<Node, NodeError> {
        self.handle_segments_written();
        self.into_node(now)
    }

    /// Like [`Self::finish`], for when the disk is full and the segment writer still has work (failure rule 8). Once
    /// that work is written, call [`Node::handle_segments_written`] with the returned ticket.
    ///
    /// # Errors
    /// Same as [`Self::finish`].
    pub fn finish_unwritten(mut self, now: Now) -> Result<(Node, u64), NodeError> {
        let Unwritten { recent, bytes } = std::mem::replace(&mut self.unwritten, Unwritten::empty(&self.config));
        let mut node = self.into_node(now)?;
        node.engine.reads.restore_recent(recent);
        let ticket = node.engine.base.segments.push(bytes);
        assert_eq!(ticket, RECOVERY_TICKET, "recovery issues the first ticket");
        Ok((node, RECOVERY_TICKET))
    }

    fn into_node(self, now: Now) -> Result<Node, NodeError> {
        // Within one boot, the boot clock measures how long the process was down. Across a reboot that is unknown.
        let is_comparable =
            |clock: &Clock| clock.boot_id == self.config.boot_id && clock.boot_ms <= now.monotonic.get();
        let measured = self.last_clock.filter(is_comparable);
        let received = measured.map_or(now.monotonic, |clock| MonotonicTime::new(clock.boot_ms));
        let received = if Mutant::DelayByWallClock.is_on() && self.last_wall > WallTime::ZERO {
            let down_ms = now.wall.get().saturating_sub(self.last_wall.get());
            MonotonicTime::new(now.monotonic.get().saturating_sub(down_ms))
        } else {
            received
        };
        let mut clock = ClusterClock::after((self.shard.state().time, self.timestamped_epoch), received, now.monotonic);
        if measured.is_none() && self.last_wall > WallTime::ZERO {
            clock.rebooted(self.last_wall);
        }
        // An only voter appends an entry as it starts. That entry must not look as if it overwrote these timestamps.
        let last_log_index = self.recovery.last_log_index();
        let replica = self.recovery.finish().map_err(NodeError::Recovery)?;
        let last_log_index =
            if Mutant::FirstEntryHidesTimestamps.is_on() { replica.last_log_index() } else { last_log_index };
        if last_log_index > replica.committed_log_index() {
            let timestamp = self.timestamps.back().map_or(clock.last_timestamp(), |(_, timestamp, _)| *timestamp);
            clock.note_uncommitted(last_log_index, timestamp, received.min(now.monotonic));
        }
        let mut node = Node::new(Base::new(self.config, self.shard, replica, clock), self.checkpoints);
        if self.has_freed {
            node.tasks.retention.note_trim();
        }
        if node.has_peers() {
            report_membership(&mut node.engine.base);
        }
        Ok(node)
    }
}

/// Formats a shard and its voters, each as node id and incarnation.
fn describe_owner(shard: ShardId, membership: &[u8]) -> String {
    let voter = |id: &[u8]| {
        let (node, incarnation) = id.split_at(id.len() / 2);
        let number = |bytes: &[u8]| bytes.iter().fold(0_u64, |number, byte| (number << 8) | u64::from(*byte));
        format!("node {}.{}", number(node), number(incarnation))
    };
    let voters: Vec<String> = membership.chunks(size_of::<u64>()).map(voter).collect();
    format!("shard {shard} of {}", voters.join(", "))
}

/// The ticket of the segment work that recovery left unwritten.
const RECOVERY_TICKET: u64 = 1;
