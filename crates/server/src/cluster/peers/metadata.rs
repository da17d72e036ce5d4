//! Node metadata sent with each link heartbeat: version, wall clock, peer list and storage device. It warns operators of
//! latent problems, and the version decides whether a peer is too old.
//!
//! Payload of the MAC-protected frame: wall clock (u64, milliseconds since 1970), digest of the peer list (8 bytes), digest of
//! the data directory's device (8 bytes), version (the rest, at most 32 bytes). An empty payload carries no metadata.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::{Buf as _, BufMut as _, BytesMut};
use sha2::{Digest as _, Sha256};

use crate::config::PeerAddress;
use crate::runtime::clock::boot_id;

/// A node's metadata, excluding its clock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeMetadata {
    /// A digest of the peer list, including addresses.
    pub(crate) peers: [u8; DIGEST_BYTES],
    /// A digest of the machine and device that hold the data; zeros if unknown.
    pub(crate) device: [u8; DIGEST_BYTES],
    /// The version of its binary.
    pub(crate) version: String,
}

impl NodeMetadata {
    /// Builds this node's metadata.
    pub(crate) fn own(peers: &[PeerAddress], data_dir: &Path) -> Self {
        Self {
            peers: peers_digest(peers),
            device: device_digest(data_dir),
            version: env!("CARGO_PKG_VERSION").to_owned(),
        }
    }

    /// Appends the metadata and the current time to `out`.
    pub(crate) fn put(&self, now_ms: u64, out: &mut BytesMut) {
        out.put_u64(now_ms);
        out.put_slice(&self.peers);
        out.put_slice(&self.device);
        out.put_slice(&self.version.as_bytes()[..self.version.len().min(VERSION_MAX)]);
    }

    /// Decodes a heartbeat into the sender's metadata and wall clock. Returns `None` if it is empty or unrecognized.
    pub(crate) fn read(mut heartbeat: &[u8]) -> Option<(Self, u64)> {
        if heartbeat.len() < HEAD_BYTES || heartbeat.len() > HEARTBEAT_BYTES_MAX {
            return None;
        }
        let now_ms = heartbeat.get_u64();
        let (mut peers, mut device) = ([0; DIGEST_BYTES], [0; DIGEST_BYTES]);
        heartbeat.copy_to_slice(&mut peers);
        heartbeat.copy_to_slice(&mut device);
        let version = std::str::from_utf8(heartbeat).ok()?.to_owned();
        Some((Self { peers, device, version }, now_ms))
    }

    /// Whether both nodes store their data on the same device of the same machine.
    pub(crate) fn shares_device(&self, other: &Self) -> bool {
        self.device == other.device && self.device != [0; DIGEST_BYTES]
    }
}

/// The wall clock.
///
/// # Units
/// Milliseconds since 1970.
pub(crate) fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Digests the peer list in its configured order.
fn peers_digest(peers: &[PeerAddress]) -> [u8; DIGEST_BYTES] {
    let mut hash = Sha256::new();
    for peer in peers {
        hash.update(peer.id.to_be_bytes());
        for address in [Some(&peer.peer), Some(&peer.client), peer.http.as_ref()] {
            // Terminate each address, so that different lists never produce the same bytes.
            hash.update(address.map_or("", String::as_str));
            hash.update([0]);
        }
    }
    truncate(hash)
}

/// Digests the boot id and device number. Containers on one machine share the first, and the second if they share a disk.
fn device_digest(data_dir: &Path) -> [u8; DIGEST_BYTES] {
    let (Ok(boot), Ok(dir)) = (boot_id(), std::fs::metadata(data_dir)) else { return [0; DIGEST_BYTES] };
    let mut hash = Sha256::new();
    hash.update(boot);
    hash.update(dir.dev().to_be_bytes());
    truncate(hash)
}

fn truncate(hash: Sha256) -> [u8; DIGEST_BYTES] {
    let whole = hash.finalize();
    std::array::from_fn(|position| whole[position])
}

const DIGEST_BYTES: usize = 8;
const HEAD_BYTES: usize = 8 + 2 * DIGEST_BYTES;
const VERSION_MAX: usize = 32;
/// The maximum size of a heartbeat.
pub(crate) const HEARTBEAT_BYTES_MAX: usize = HEAD_BYTES + VERSION_MAX;

#[cfg(test)]
mod tests {
    use super::{HEARTBEAT_BYTES_MAX, NodeMetadata};
    use crate::config::PeerAddress;
    use bytes::BytesMut;

    fn peers(client: &str, http: Option<&str>) -> Vec<PeerAddress> {
        let http = http.map(str::to_owned);
        vec![PeerAddress { id: 0, peer: "a:1".to_owned(), client: client.to_owned(), http }]
    }

    #[test]
    fn metadata_round_trips_and_rejects_garbage() {
        let dir = tempfile::tempdir().expect("a folder");
        let metadata = NodeMetadata { version: "9".repeat(40), ..NodeMetadata::own(&peers("a:2", None), dir.path()) };
        let mut out = BytesMut::new();
        metadata.put(1_700_000_000_123, &mut out);
        assert_eq!(out.len(), HEARTBEAT_BYTES_MAX);
        let (read, now_ms) = NodeMetadata::read(&out).expect("a card");
        assert_eq!((read.version.len(), now_ms), (32, 1_700_000_000_123));
        assert_eq!((read.peers, read.device), (metadata.peers, metadata.device));
        for length in 0..24 {
            assert_eq!(NodeMetadata::read(&out[..length]), None, "{length} bytes");
        }
        out.extend_from_slice(b"1");
        assert_eq!(NodeMetadata::read(&out), None, "too long");
        assert_eq!(NodeMetadata::read(&[0xff; 30]), None, "no text");
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
    fn digests_distinguish_peers_and_devices() {
        let dir = tempfile::tempdir().expect("a folder");
        let own = |peers: &[PeerAddress]| NodeMetadata::own(peers, dir.path());
        let metadata = own(&peers("a:2", None));
        assert_eq!(metadata, own(&peers("a:2", None)));
        for other in [peers("a:3", None), peers("a:2", Some("a:3")), [peers("a:2", None), peers("b:2", None)].concat()]
        {
            assert_ne!(metadata.peers, own(&other).peers);
        }
        assert!(metadata.shares_device(&own(&peers("a:3", None))));
        let elsewhere = NodeMetadata::own(&peers("a:2", None), std::path::Path::new("/proc"));
        assert!(!metadata.shares_device(&elsewhere));
        let nowhere = NodeMetadata::own(&[], std::path::Path::new("/nonexistent"));
        assert!(!nowhere.shares_device(&nowhere.clone()), "what cannot be told is not the same");
    }
}
