//! Free disk space, and the refusal of publishes while it is low (failure rule 8).

use mortarmq_calls::Failure;
use mortarmq_shard::exchange::COPY_BYTES_MAX;
use mortarmq_wire::ErrorCode;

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
}

impl DiskState {
    /// What an operator can do about low space.
    #[must_use]
    pub fn remedy(&self) -> String {
        let missing_mib = self.missing_bytes.div_ceil(1 << 20);
        format!("free {missing_mib} MiB on the data directory's disk, delete topics, or lower disk_reserve_bytes")
    }
}

impl Base {
    /// The error for a publish while disk space is low; nothing of the publish is stored.
    pub(crate) fn refusal_for_space(&self) -> Option<Failure> {
        let text = if self.disk.is_low {
            let (free_mib, remedy) = (self.disk.free_bytes >> 20, self.disk.remedy());
            format!(
                "the broker's disk is nearly full ({free_mib} MiB free); nothing was stored: {remedy}; acks \
                 and deliveries continue"
            )
        } else if self.is_leader() && self.has_peers() && !self.replica.has_majority_with_room(NO_MAJORITY_TICKS) {
            "too few nodes have free disk space to form a majority; nothing was stored: free space on the full \
             nodes, or delete topics; acks and deliveries continue"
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
