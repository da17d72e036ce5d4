//! The state of a node's storage, which it sends to every peer so that any node can show it to operators, and leaders
//! can tell where a copy fits.
//! It has a timer of its own, because the link between two followers is idle and carries no heartbeats.
//!
//! Payload of the MAC-protected frame: kind (u8, 1), disk is low (u8), free and total bytes (u64 each), corrupt ranges (u32).
//! It is shorter than any heartbeat with metadata.

use std::time::Duration;

use bytes::{Buf as _, BufMut as _, BytesMut};
use mortarmq_admin_api::NodeHealth;

pub(super) fn put(health: NodeHealth, out: &mut BytesMut) {
    out.put_u8(KIND);
    out.put_u8(health.disk_low.into());
    out.put_u64(health.disk_free_bytes);
    out.put_u64(health.disk_total_bytes);
    out.put_u32(health.corrupt_ranges);
}

/// Decodes a report; `None` if the frame is anything else.
pub(super) fn read(mut frame: &[u8]) -> Option<NodeHealth> {
    (frame.len() == BYTES && frame.get_u8() == KIND).then(|| NodeHealth {
        disk_low: frame.get_u8() != 0,
        disk_free_bytes: frame.get_u64(),
        disk_total_bytes: frame.get_u64(),
        corrupt_ranges: frame.get_u32(),
    })
}

/// The time between two reports.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// The age at which a report is no longer shown. An idle link does not notice that its peer is cut off.
pub(super) const MAX_AGE: Duration = Duration::from_secs(5);
const KIND: u8 = 1;
const BYTES: usize = 22;

#[cfg(test)]
mod tests {
    use super::{BytesMut, NodeHealth, put, read};
    use crate::cluster::peers::metadata::NodeMetadata;

    #[test]
    fn report_round_trips_and_differs_from_metadata() {
        let health = NodeHealth { disk_free_bytes: 2, disk_total_bytes: 1 << 40, disk_low: true, corrupt_ranges: 3 };
        let mut frame = BytesMut::new();
        put(health, &mut frame);
        assert_eq!(*frame, [1, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 3]);
        assert_eq!((read(&frame), NodeMetadata::read(&frame)), (Some(health), None));
        assert!((0..frame.len()).all(|length| read(&frame[..length]).is_none()));
        assert_eq!((read(&[1; 24]), read(&[2; 22])), (None, None));
    }
}
