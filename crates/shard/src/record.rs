//! Record format: one message as stored in the journal, peer frames and segments. Encoded once on arrival and never re-encoded.
//!
//! | field | bytes | meaning, and the fault it guards against |
//! |---|---|---|
//! | version | 1 | [`RECORD_VERSION`]; an unknown version is rejected, not guessed at (P11) |
//! | flags | 1 | bit 0: the body contains a headers block |
//! | producer_id | 8 | big-endian; included in every delivery, so that a consumer can identify the sender |
//! | producer_seq | 8 | big-endian |
//! | body | n | key, headers, value: exactly the bytes that PUB carried and MSG will carry |
//! | checksum | 4 | CRC32C of all preceding bytes, little-endian: detects a bit flip anywhere end to end |

use crate::dead_letter::Header;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use hash32::Hasher as _;
use mortarmq_types::{KeyHash, ProducerId, ProducerSeq};
use std::hash::Hasher as _;

/// The version of the record layout.
pub const RECORD_VERSION: u8 = 1;
/// The size of a record excluding its body, in bytes.
pub const RECORD_OVERHEAD_BYTES: usize = HEADER_BYTES + CHECKSUM_BYTES;

const HEADER_BYTES: usize = 18;
const CHECKSUM_BYTES: usize = 4;
const FLAG_HEADERS: u8 = 1;
const _: () = assert!(HEADER_BYTES == 1 + 1 + 8 + 8);

/// A message as its producer sent it, before it has a partition and sequence.
#[derive(Clone, Copy, Debug)]
pub struct NewRecord<'a> {
    /// The producer; 0 if anonymous.
    pub producer_id: ProducerId,
    /// The producer's sequence number.
    pub producer_seq: ProducerSeq,
    /// The key inside `body`; empty for none.
    pub key: &'a [u8],
    /// Whether `body` holds a headers block.
    pub has_headers: bool,
    /// Key, headers and value with their lengths, as on the wire.
    pub body: &'a [u8],
}

/// The record metadata that the state machine needs, so that it never reads the body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordSummary {
    /// Determines the message's partition and ordering.
    pub key_hash: KeyHash,
    /// Distinguishes a retry from a different message with the same sequence number.
    pub content_hash: u64,
    /// Bytes of the encoded record.
    pub record_bytes: u32,
}

/// A stored record that has been verified.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub struct Record {
    pub producer_id: ProducerId,
    /// The producer's sequence number.
    pub producer_seq: ProducerSeq,
    /// Whether [`Record::body`] holds a headers block.
    pub has_headers: bool,
    body: Bytes,
}

/// An error decoding a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// Fewer bytes than the smallest record has.
    #[error("a record of {found} bytes is shorter than the smallest one ({RECORD_OVERHEAD_BYTES} bytes)")]
    TooShort {
        /// The number of bytes found.
        found: usize,
    },
    /// A layout that this build does not know.
    #[error("record version {found} is unknown here (this build knows {RECORD_VERSION})")]
    UnknownVersion {
        /// The version found.
        found: u8,
    },
    /// The record is corrupt.
    #[error("record checksum {found:08x} differs from the computed {expected:08x}")]
    Checksum {
        /// The computed checksum.
        expected: u32,
        /// The stored checksum.
        found: u32,
    },
}

/// Appends one record to `out`.
///
/// # Panics
/// Never for bodies that fit a frame (16 MiB).
pub fn write_record(out: &mut BytesMut, record: &NewRecord<'_>) -> RecordSummary {
    let start = out.len();
    out.reserve(RECORD_OVERHEAD_BYTES + record.body.len());
    out.put_u8(RECORD_VERSION);
    out.put_u8(if record.has_headers { FLAG_HEADERS } else { 0 });
    out.put_u64(record.producer_id.get());
    out.put_u64(record.producer_seq.get());
    out.put_slice(record.body);
    let checksum = crc32c::crc32c(&out[start..]);
    out.put_u32_le(checksum);
    RecordSummary {
        key_hash: key_hash(record.key),
        content_hash: xxhash_rust::xxh3::xxh3_64_with_seed(record.body, u64::from(record.has_headers)),
        record_bytes: u32::try_from(out.len() - start)
            .expect("a record fits in a frame, so its length fits in 32 bits"),
    }
}

/// Verifies a record's version and checksum, and decodes it.
///
/// # Errors
/// If the bytes are not a complete, intact record of a known version (P11).
pub fn open_record(bytes: &Bytes) -> Result<Record, RecordError> {
    if bytes.len() < RECORD_OVERHEAD_BYTES {
        return Err(RecordError::TooShort { found: bytes.len() });
    }
    let (content, tail) = bytes.split_at(bytes.len() - CHECKSUM_BYTES);
    let found = u32::from_le_bytes(tail.try_into().expect("the tail is CHECKSUM_BYTES long"));
    let expected = crc32c::crc32c(content);
    if found != expected {
        return Err(RecordError::Checksum { expected, found });
    }
    if content[0] != RECORD_VERSION {
        return Err(RecordError::UnknownVersion { found: content[0] });
    }
    let number = |at: usize| u64::from_be_bytes(content[at..at + 8].try_into().expect("eight bytes"));
    Ok(Record {
        producer_id: ProducerId::new(number(2)),
        producer_seq: ProducerSeq::new(number(10)),
        has_headers: content[1] & FLAG_HEADERS != 0,
        body: bytes.slice(HEADER_BYTES..bytes.len() - CHECKSUM_BYTES),
    })
}

impl Record {
    /// A record without a producer, key or value.
    #[must_use]
    pub const fn empty() -> Self {
        let body = Bytes::from_static(&[0; 6]);
        Self { producer_id: ProducerId::ZERO, producer_seq: ProducerSeq::ZERO, has_headers: false, body }
    }

    /// Assembles a record that another node has verified.
    #[must_use]
    pub const fn from_verified(
        producer_id: ProducerId,
        producer_seq: ProducerSeq,
        has_headers: bool,
        body: Bytes,
    ) -> Self {
        Self { producer_id, producer_seq, has_headers, body }
    }

    /// Key, headers and value with their lengths: the bytes a delivery carries.
    #[must_use]
    pub fn body(&self) -> &Bytes {
        &self.body
    }
}

/// The headers of an encoded record, read in place. They end early if the record is malformed.
pub(crate) fn headers(record: &[u8]) -> impl Iterator<Item = Header<'_>> {
    let (count, mut rest) = headers_block(record).unwrap_or_default();
    (0..count).map_while(move |_| Some((split_prefixed(&mut rest, 1)?, split_prefixed(&mut rest, 2)?)))
}

/// The key of an encoded record. It is empty if the record is malformed.
#[must_use]
pub fn key(record: &[u8]) -> &[u8] {
    record.get(HEADER_BYTES..).and_then(|mut body| split_prefixed(&mut body, 2)).unwrap_or_default()
}

/// The value of an encoded record, which ends its body.
pub(crate) fn value(record: &[u8], value_bytes: u32) -> &[u8] {
    let end = record.len().saturating_sub(CHECKSUM_BYTES);
    &record[end.saturating_sub(value_bytes as usize)..end]
}

/// The number of a record's headers, and its bytes from the first header on.
fn headers_block(record: &[u8]) -> Option<(u16, &[u8])> {
    let (header, mut body) = record.split_at_checked(HEADER_BYTES)?;
    if header[1] & FLAG_HEADERS == 0 {
        return None;
    }

    let _key = split_prefixed(&mut body, 2)?;
    Some((body.try_get_u16().ok()?, body))
}

/// Takes a length-prefixed field from the front of `bytes`.
#[inline]
pub(crate) fn split_prefixed<'a>(bytes: &mut &'a [u8], prefix_bytes: usize) -> Option<&'a [u8]> {
    let length = bytes.try_get_uint(prefix_bytes).ok()?;
    bytes.split_off(..length as usize)
}

/// Hashes a key; 0 if there is none. The lower half is `fnv1a32` and selects the partition; the upper half makes collisions rare.
#[must_use]
pub fn key_hash(key: &[u8]) -> KeyHash {
    if key.is_empty() {
        return KeyHash::NONE;
    }
    let mut fnv = hash32::FnvHasher::default();
    fnv.write(key);
    let upper = xxhash_rust::xxh3::xxh3_64(key) & 0xFFFF_FFFF_0000_0000;
    let hash = upper | u64::from(fnv.finish32());
    // 0 means no key, so replace it. Setting a bit in the upper half does not change the partition.
    KeyHash::new(if hash == 0 { 1 << 63 } else { hash })
}

#[cfg(test)]
mod tests {
    use super::{NewRecord, RecordError, key_hash, open_record, write_record};
    use bytes::BytesMut;
    use mortarmq_types::{KeyHash, ProducerId, ProducerSeq};
    use std::assert_matches;

    fn sample() -> BytesMut {
        let mut out = BytesMut::new();
        let record = NewRecord {
            producer_id: ProducerId::new(9),
            producer_seq: ProducerSeq::new(3),
            key: b"k",
            has_headers: false,
            body: b"\x00\x01k\x00\x00\x00\x02hi",
        };
        write_record(&mut out, &record);
        out
    }

    #[test]
    fn version_1_keeps_its_bytes() {
        let hex: String = sample().iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "01000000000000000009000000000000000300016b0000000268694c28c627");
    }

    #[test]
    fn p11_a_record_with_any_flipped_bit_is_refused() {
        let good = sample();
        let record = open_record(&good.clone().freeze()).expect("the record is whole");
        assert_eq!((record.producer_id.get(), record.producer_seq.get()), (9, 3));
        assert_eq!(record.body().as_ref(), b"\x00\x01k\x00\x00\x00\x02hi");
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            let error = open_record(&bad.freeze()).expect_err("a flipped bit must be found");
            assert_matches!(error, RecordError::Checksum { .. }, "bit {bit}: {error}");
        }
    }

    #[test]
    fn the_lower_half_of_a_key_hash_is_fnv1a32() {
        // Reference values of the published FNV-1a test vectors.
        assert_eq!(key_hash(b"a").get() as u32, 0xe40c_292c);
        assert_eq!(key_hash(b"foobar").get() as u32, 0xbf9c_f968);
        assert_eq!(key_hash(b""), KeyHash::NONE);
    }
}
