//! A node's failure zone, which it reports to each peer that opens a link.
//!
//! Payload of the MAC-protected frame: kind (u8, 2), the name (empty for none), and 0xFF up to the size of the largest heartbeat.
//! That padding is not UTF-8, so the frame is not taken for metadata.

use bytes::{BufMut as _, BytesMut};

use super::metadata::HEARTBEAT_BYTES_MAX;

/// Whether a name fits a report, and can be shown on a terminal.
pub(crate) fn is_zone(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    (1..=ZONE_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

pub(super) fn put(zone: Option<&str>, out: &mut BytesMut) {
    let name = zone.unwrap_or_default();

    out.put_u8(KIND);
    out.put_slice(name.as_bytes());
    out.put_bytes(PADDING, HEARTBEAT_BYTES_MAX - 1 - name.len());
}

/// Decodes a report into the name, which is empty for none; `None` if the frame is anything else.
pub(super) fn read(frame: &[u8]) -> Option<&str> {
    let [KIND, padded @ .., PADDING] = frame else { return None };
    let name = std::str::from_utf8(padded.split(|byte| *byte == PADDING).next()?).ok()?;

    (frame.len() == HEARTBEAT_BYTES_MAX && (name.is_empty() || is_zone(name))).then_some(name)
}

/// Leaves space for the kind and one byte of padding.
pub(crate) const ZONE_BYTES_MAX: usize = HEARTBEAT_BYTES_MAX - 2;
const KIND: u8 = 2;
const PADDING: u8 = 0xFF;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::peers::health_report;
    use crate::cluster::peers::metadata::NodeMetadata;

    fn report(name: &str) -> BytesMut {
        let mut frame = BytesMut::new();
        put(Some(name), &mut frame);
        frame
    }

    #[test]
    fn zone_round_trips_and_differs_from_other_frames() {
        assert_eq!(*report("a1"), [&[2, b'a', b'1'][..], &[0xFF; 53]].concat());
        assert_eq!(read(&report("a\x1b[2J")), None);

        for length in 0..=ZONE_BYTES_MAX {
            let name = "z".repeat(length);
            let frame = report(&name);

            assert_eq!(read(&frame), Some(&*name));
            assert_eq!(read(&frame[..length]), None);
            assert_eq!((NodeMetadata::read(&frame), health_report::read(&frame)), (None, None));
        }
    }
}
