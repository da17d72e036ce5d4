//! Free disk space, and the refusal of publishes while it is low (failure rule 8).

use mortarmq_calls::Failure;
use mortarmq_replica::NodeRole;
use mortarmq_shard::exchange::COPY_BYTES_MAX;
use mortarmq_types::{NodeId, ShardId};
use mortarmq_wire::ErrorCode;

use crate::base::fence::NodeDisk;
use crate::base::{Base, NO_MAJORITY_TICKS};

/// The driver's measurement of free disk space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskState {
    /// Whether space is low. It has hysteresis: the driver sets it at a threshold, and clears it only well above that.
    pub is_low: bool,
    /// Free space, excluding the reserve.
    ///
    /// # Units
    /// Bytes.
    pub free_bytes: u64,
    /// While space is low, the bytes that must be freed to end that.
    pub missing_bytes: u64,
    /// The free space below which it becomes low.
    pub low_bytes: u64,
    /// While space is low, the segment data that this replica's share of the disk and its reserve can take before a checkpoint would lose its room.
    /// `None` if space is not low, or there is no reserve.
    pub segment_room_bytes: Option<u64>,
}

impl DiskState {
    /// What an operator can do about low space.
    #[must_use]
    pub fn remedy(&self) -> String {
        let missing_mib = self.missing_bytes.div_ceil(1 << 20);
        format!("free {missing_mib} MiB on the data directory's disk, delete topics, or lower disk_reserve_bytes")
    }
}

/// The disk space that a copy of this many bytes of messages takes, with their indexes and history.
pub(crate) const fn space_for_copy(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / 4)
}

impl Base {
    /// The disk of this node or of a peer, if that is known.
    pub(crate) fn disk_of(&self, node: NodeId) -> Option<NodeDisk> {
        let reported = self.findings.disks.get(&node).copied();
        reported
            .map(|disk| NodeDisk { is_low: disk.is_low || (node == self.config.node_id && self.disk.is_low), ..disk })
    }

    /// The space that copies of replicas and families may take on a node, if that is known. They leave twice the amount below which
    /// publishes are refused, as far as this node's configuration tells.
    pub(crate) fn spare_space(&self, node: NodeId) -> Option<u64> {
        let disk = self.disk_of(node)?;
        Some(if disk.is_low { 0 } else { disk.free_bytes.saturating_sub(2 * self.disk.low_bytes) })
    }

    /// Checks that a copy of this size fits on a node. The error says why not.
    pub(crate) fn check_spare_space(&self, node: NodeId, bytes: u64) -> Result<(), String> {
        match self.spare_space(node) {
            Some(spare) if spare <= bytes => {
                let (needed_mib, spare_mib) = (bytes.div_ceil(1 << 20), spare >> 20);
                Err(format!("the copy needs {needed_mib} MiB on node {node}, which can spare {spare_mib} MiB"))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Whether this is a new replica of a further shard that must stop copying, because the node's other shards need the disk. It has
    /// written this many bytes since the last measurement.
    pub(crate) fn must_stop_joining(&self, unmeasured_bytes: u64) -> bool {
        self.config.shard != ShardId::ZERO
            && self.replica.members().role(self.replica.id()) != Some(NodeRole::Voter)
            && self.spare_space(self.config.node_id).is_some_and(|spare| spare <= unmeasured_bytes)
    }

    /// The error for a publish, a save or a result while disk space is low; nothing of the request is stored.
    pub(crate) fn refusal_for_space(&self) -> Option<Failure> {
        let text = if self.disk.is_low {
            let (free_mib, remedy) = (self.disk.free_bytes >> 20, self.disk.remedy());
            format!(
                "the broker's disk is nearly full ({free_mib} MiB free); nothing was stored: {remedy}; \
                 deliveries and acks without a result continue"
            )
        } else if self.is_leader() && self.has_peers() && !self.replica.has_majority_with_room(NO_MAJORITY_TICKS) {
            "too few nodes have free disk space to form a majority; nothing was stored: free space on the full \
             nodes, or delete topics; deliveries and acks without a result continue"
                .to_owned()
        } else {
            return None;
        };
        Some(Failure { retry_after_ms: RETRY_AFTER_MS, ..Failure::new(ErrorCode::StorageHighWatermark, text) })
    }

    /// Refuses a message whose copies could fill the disk at once, before the space is next checked.
    pub(crate) fn check_space_for_copies(&self, bytes: u64) -> Result<(), Failure> {
        let free_bytes = self.disk.free_bytes.saturating_sub(self.segments.unwritten_bytes());
        if bytes <= COPY_BYTES_MAX.max(free_bytes / 2) {
            return Ok(());
        }

        let text = format!(
            "the copies of this message need {} MiB, more than half of the {} MiB that are free; nothing was stored: \
             free space, or send a smaller message",
            bytes >> 20,
            free_bytes >> 20
        );
        Err(Failure::new(ErrorCode::TooLarge, text))
    }
}

/// The driver checks free space once a second.
const RETRY_AFTER_MS: u32 = 1000;
