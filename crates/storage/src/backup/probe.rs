//! Finds the readable parts of a file with reads that either succeed or fail as a whole.

use super::PIECE_BYTES;
use crate::disk::DiskFile;

/// Chooses the size of each read. It narrows a failure down to its first byte, then skips ahead until reads work again.
#[derive(Default)]
pub(super) struct Probe {
    /// `None` until a read fails.
    limit_bytes: Option<u32>,
    /// The bytes skipped since the last successful read.
    gap_bytes: u64,
}

impl Probe {
    /// The size of the next read, of a file that has `left_bytes` more.
    pub(super) fn next_bytes(&self, left_bytes: u64) -> u32 {
        left_bytes.min(self.limit_bytes.unwrap_or(PIECE_BYTES).into()) as u32
    }

    pub(super) fn handle_success(&mut self) {
        self.limit_bytes = self.limit_bytes.map(|bytes| (2 * bytes).min(PIECE_BYTES));
        self.gap_bytes = 0;
    }

    /// Returns how many bytes at `offset` to give up; 0 to try a smaller read.
    pub(super) fn handle_failure(&mut self, offset: u64, left_bytes: u64) -> u64 {
        let failed_bytes = self.next_bytes(left_bytes);
        self.limit_bytes = Some(failed_bytes.div_ceil(2));
        if failed_bytes > 1 {
            return 0;
        }

        // The steps grow with the gap, so that a missing file does not take a read per page.
        let step_bytes = (self.gap_bytes / 16).clamp(1, PIECE_BYTES.into());
        let skipped_bytes = ((offset + step_bytes).next_multiple_of(PAGE_BYTES) - offset).min(left_bytes);
        self.gap_bytes += skipped_bytes;
        skipped_bytes
    }
}

/// Reads the first `bytes` of a file, with zeros for those that are missing or unreadable.
pub(crate) fn read_with_gaps(file: &dyn DiskFile, bytes: u64) -> Vec<u8> {
    let mut contents = vec![0; bytes as usize];
    let mut probe = Probe::default();
    let mut offset = 0;
    while offset < bytes {
        let piece = &mut contents[offset as usize..][..probe.next_bytes(bytes - offset) as usize];
        if file.read_exact_at(piece, offset).is_ok() {
            probe.handle_success();
            offset += piece.len() as u64;
        } else {
            piece.fill(0);
            offset += probe.handle_failure(offset, bytes - offset);
        }
    }
    contents
}

/// The unit in which cached reads fail.
const PAGE_BYTES: u64 = 4096;
