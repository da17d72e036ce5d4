//! Out-of-band replica messages and their wire format: snapshot transfer when the log alone cannot catch a follower up,
//! repair of corrupt data, announcement of the `apply` version that a build supports, and draining before a leadership transfer.
//!
//! Integers are big-endian. Like a Raft message (`peer_message/codec.rs`), each states its length and ends with a checksum;
//! the magic tells the two apart. Kinds: 1 `Offer`, 2 `Fetch`, 3 `Piece`, 4 `Gone`, 5 `Ask`, 6 `Intact`, 7 `None`, 8
//! `Lost`, 9 `Reaches`, 10 `Stuck`, 11 `Supports`, 12 `Drain`, 13 `Drained`.
//!
//! | offset | field | meaning, or the fault it detects |
//! |---|---|---|
//! | 0 | magic `MMQU`, version u16 | wrong protocol or version |
//! | 6 | kind u8, reserved u8 | an unknown kind or a nonzero reserved byte is rejected |
//! | 8 | bytes u32, shard u32 | total length; a message for another shard |
//! | 16 | from u64, to u64 | nonzero Raft ids (failure rule 4) |
//! | 32 | epoch u64 | the leader's epoch; a message from another epoch is stale |
//! | 40 | log_index u64, term u64, snapshot_bytes u64 | identifies the checkpoint and gives its file size; 0 for kinds 5 and up |
//! | 64 | offset u64 | kinds 2, 3: file offset; 5 to 7: start of the damage; 9, 10: log index; 11: version |
//! | 72 | wanted_bytes u32 | `Fetch`: at most [`PIECE_BYTES_MAX`]; `None`: 1 if the sender's copy is damaged too |
//! | 76 | file_bytes u16, reserved u16 | path length, at most [`FILE_BYTES_MAX`] |
//! | 80 | data_bytes u32 | `Piece`: at most [`PIECE_BYTES_MAX`]; `Intact`: at most [`SOUND_BYTES_MAX`] |
//! | 84 | file, data | UTF-8 path relative to the data directory; the payload |
//! | end − 4 | crc u32 | CRC32C of all preceding bytes |

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mortarmq_types::{Epoch, ShardId};

use crate::peer_message::PeerBytesError;
use crate::peer_message::envelope::{CRC_BYTES, MAGIC_AND_VERSION_BYTES, VERSION, open};

/// Identifies a leader's checkpoint together with the files that it lists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The index of the last log entry that it covers.
    pub log_index: u64,
    /// That entry's term.
    pub term: u64,
    /// The size of the checkpoint file in bytes.
    pub bytes: u64,
}

/// An out-of-band message for snapshot transfer, repair or version announcement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatchUpMessage {
    /// The sender's Raft id.
    pub from: u64,
    /// The receiver's Raft id.
    pub to: u64,
    /// The leader's epoch.
    pub epoch: Epoch,
    /// The snapshot that the message refers to; all zeros if it is not about a snapshot.
    pub snapshot: Snapshot,
    /// The message body.
    pub word: CatchUpBody,
}

/// The body of a catch-up message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatchUpBody {
    /// From the leader: this snapshot is available, and appends alone cannot catch the follower up.
    Offer,
    /// From a follower: requests a byte range of a snapshot file.
    Fetch {
        /// The file's path in the data directory.
        file: String,
        /// The offset of the first byte.
        offset: u64,
        /// The number of bytes, from 1 to [`PIECE_BYTES_MAX`].
        bytes: u32,
    },
    /// The leader's reply to `Fetch`.
    Piece {
        /// The file's path in the data directory.
        file: String,
        /// The offset of the first byte.
        offset: u64,
        /// The bytes, exactly as many as requested.
        data: Bytes,
    },
    /// From the leader: the snapshot is no longer available. From a follower: the fetched files do not match the checkpoint.
    Gone,
    /// From any node: the sender's data at this position is corrupt, and it requests an intact copy.
    Ask {
        /// Identifies the file or directory.
        file: String,
        /// The position within it.
        at: u64,
    },
    /// Reply to `Ask`: as much of the data as is intact and needed at once.
    Intact {
        /// Echoed from the request.
        file: String,
        /// Echoed from the request.
        at: u64,
        /// The bytes.
        data: Bytes,
    },
    /// Reply to `Ask`: the sender has no intact copy.
    None {
        /// Echoed from the request.
        file: String,
        /// Echoed from the request.
        at: u64,
        /// Whether the sender has the data but cannot read it.
        is_damaged: bool,
    },
    /// From a node to its leader: its data was corrupt, and it now has none.
    Lost,
    /// Leader's reply to `Lost`: its last log index when it first received `Lost` from this node in this epoch.
    Reaches {
        /// The leader's last log index at that time.
        log_index: u64,
    },
    /// From a node to its leader: it needs a snapshot. It accepts no more entries, as its writes wait for data that no node has.
    Stuck {
        /// The node's last log index.
        log_index: u64,
    },
    /// From a node to its leader: its build supports a later `apply` version than the active one.
    Supports {
        /// The latest version that it supports.
        apply_version: u32,
    },
    /// From the leader: it is about to transfer leadership, so the follower should hold its clients' new writes.
    Drain,
    /// Reply to `Drain`: the follower awaits no reply to a write.
    Drained,
}

/// The maximum number of bytes in one fetch.
pub const PIECE_BYTES_MAX: u32 = 1 << 20;
/// The maximum number of bytes in one repair reply. The largest record is a 16 MiB frame.
pub const SOUND_BYTES_MAX: u32 = (16 << 20) + (1 << 10);
/// The longest path of a file, in bytes.
pub const FILE_BYTES_MAX: usize = 255;

impl CatchUpMessage {
    /// Whether the bytes start with the magic of a catch-up message rather than a Raft message.
    #[must_use]
    pub fn is_one(bytes: &[u8]) -> bool {
        bytes.starts_with(&MAGIC.to_be_bytes())
    }

    /// Appends the encoded message to `out`.
    ///
    /// # Panics
    /// If the file path or the piece exceeds its limit.
    pub fn encode(&self, shard: ShardId, out: &mut BytesMut) {
        let nothing = ("", 0, 0, &[][..]);
        let (kind, (file, offset, wanted_bytes, data)) = match &self.word {
            CatchUpBody::Offer => (KIND_OFFER, nothing),
            CatchUpBody::Fetch { file, offset, bytes } => (KIND_FETCH, (file.as_str(), *offset, *bytes, &[][..])),
            CatchUpBody::Piece { file, offset, data } => (KIND_PIECE, (file.as_str(), *offset, 0, &data[..])),
            CatchUpBody::Gone => (KIND_GONE, nothing),
            CatchUpBody::Ask { file, at } => (KIND_ASK, (file.as_str(), *at, 0, &[][..])),
            CatchUpBody::Intact { file, at, data } => (KIND_SOUND, (file.as_str(), *at, 0, &data[..])),
            CatchUpBody::None { file, at, is_damaged } => {
                (KIND_NONE, (file.as_str(), *at, u32::from(*is_damaged), &[][..]))
            }
            CatchUpBody::Lost => (KIND_LOST, nothing),
            CatchUpBody::Drain => (KIND_DRAIN, nothing),
            CatchUpBody::Drained => (KIND_DRAINED, nothing),
            CatchUpBody::Reaches { log_index } => (KIND_REACHES, ("", *log_index, 0, &[][..])),
            CatchUpBody::Stuck { log_index } => (KIND_STUCK, ("", *log_index, 0, &[][..])),
            CatchUpBody::Supports { apply_version } => (KIND_SUPPORTS, ("", u64::from(*apply_version), 0, &[][..])),
        };
        let most = if kind == KIND_SOUND { SOUND_BYTES_MAX } else { PIECE_BYTES_MAX };
        assert!(file.len() <= FILE_BYTES_MAX, "file path too long: {} bytes", file.len());
        assert!(data.len() <= most as usize && wanted_bytes <= PIECE_BYTES_MAX, "the piece exceeds its size limit");
        let begin = out.len();
        let bytes = HEADER_BYTES + file.len() + data.len() + CRC_BYTES;
        out.reserve(bytes);
        out.put_u32(MAGIC);
        out.put_u16(VERSION);
        out.put_u8(kind);
        out.put_u8(0);
        out.put_u32(u32::try_from(bytes).expect("every field is bounded"));
        out.put_u32(shard.get());
        let Snapshot { log_index, term, bytes: snapshot_bytes } = self.snapshot;
        for number in [self.from, self.to, self.epoch.get(), log_index, term, snapshot_bytes, offset] {
            out.put_u64(number);
        }
        out.put_u32(wanted_bytes);
        out.put_u16(u16::try_from(file.len()).expect("checked above"));
        out.put_u16(0);
        out.put_u32(u32::try_from(data.len()).expect("checked above"));
        out.put_slice(file.as_bytes());
        out.put_slice(data);
        let crc = crc32c::crc32c(&out[begin..]);
        out.put_u32(crc);
    }

    /// Decodes a message that spans exactly these bytes. The payload is shared, not copied.
    ///
    /// # Errors
    /// [`PeerBytesError`] for any input that [`CatchUpMessage::encode`] would not produce.
    /// # Source
    /// P11.
    pub fn decode(bytes: Bytes) -> Result<(ShardId, Self), PeerBytesError> {
        let mut left = open(bytes, MAGIC, HEADER_BYTES)?;
        left.advance(MAGIC_AND_VERSION_BYTES);
        let (kind, reserved) = (left.get_u8(), left.get_u8());
        if reserved != 0 {
            return Err(PeerBytesError::Unknown { field: "flags", found: reserved });
        }
        left.advance(size_of::<u32>());
        let shard = ShardId::new(left.get_u32());
        let (from, to, epoch) = (left.get_u64(), left.get_u64(), Epoch::new(left.get_u64()));
        let snapshot = Snapshot { log_index: left.get_u64(), term: left.get_u64(), bytes: left.get_u64() };
        let (offset, wanted_bytes) = (left.get_u64(), left.get_u32());
        let (file_bytes, reserved, data_bytes) = (left.get_u16() as usize, left.get_u16(), left.get_u32() as usize);
        let is_whole = left.len() == file_bytes + data_bytes && reserved == 0;
        let most = if kind == KIND_SOUND { SOUND_BYTES_MAX } else { PIECE_BYTES_MAX };
        if !is_whole || file_bytes > FILE_BYTES_MAX || data_bytes > most as usize {
            return Err(PeerBytesError::Pieces);
        }
        let file = String::from_utf8(left.split_to(file_bytes).to_vec()).map_err(|_| PeerBytesError::Pieces)?;
        let is_bare = file.is_empty() && left.is_empty() && offset == 0 && wanted_bytes == 0;
        let is_damage = !file.is_empty() && snapshot == Snapshot::default();
        let is_number = file.is_empty() && left.is_empty() && wanted_bytes == 0 && snapshot == Snapshot::default();
        let is_within = |bytes: u64| offset.checked_add(bytes).is_some();
        let word = match kind {
            KIND_OFFER if is_bare => CatchUpBody::Offer,
            KIND_GONE if is_bare => CatchUpBody::Gone,
            KIND_FETCH if (1..=PIECE_BYTES_MAX).contains(&wanted_bytes) && left.is_empty() => {
                CatchUpBody::Fetch { file, offset, bytes: wanted_bytes }
            }
            KIND_PIECE if wanted_bytes == 0 && !left.is_empty() => CatchUpBody::Piece { file, offset, data: left },
            KIND_ASK if is_damage && wanted_bytes == 0 && left.is_empty() => CatchUpBody::Ask { file, at: offset },
            KIND_SOUND if is_damage && wanted_bytes == 0 && !left.is_empty() => {
                CatchUpBody::Intact { file, at: offset, data: left }
            }
            KIND_NONE if is_damage && wanted_bytes <= 1 && left.is_empty() => {
                CatchUpBody::None { file, at: offset, is_damaged: wanted_bytes == 1 }
            }
            KIND_LOST if is_bare && snapshot == Snapshot::default() => CatchUpBody::Lost,
            KIND_REACHES if is_number => CatchUpBody::Reaches { log_index: offset },
            KIND_STUCK if is_number => CatchUpBody::Stuck { log_index: offset },
            KIND_SUPPORTS if is_number => {
                CatchUpBody::Supports { apply_version: u32::try_from(offset).map_err(|_| PeerBytesError::Pieces)? }
            }
            KIND_DRAIN if is_bare && snapshot == Snapshot::default() => CatchUpBody::Drain,
            KIND_DRAINED if is_bare && snapshot == Snapshot::default() => CatchUpBody::Drained,
            KIND_OFFER..=KIND_DRAINED => return Err(PeerBytesError::Pieces),
            found => return Err(PeerBytesError::Unknown { field: "kind", found }),
        };
        let is_named = from != 0 && to != 0;
        if !is_named || !is_within(u64::from(PIECE_BYTES_MAX)) {
            return Err(PeerBytesError::Pieces);
        }
        Ok((shard, Self { from, to, epoch, snapshot, word }))
    }
}

const MAGIC: u32 = u32::from_be_bytes(*b"MMQU");
const KIND_OFFER: u8 = 1;
const KIND_FETCH: u8 = 2;
const KIND_PIECE: u8 = 3;
const KIND_GONE: u8 = 4;
const KIND_ASK: u8 = 5;
const KIND_SOUND: u8 = 6;
const KIND_NONE: u8 = 7;
const KIND_LOST: u8 = 8;
const KIND_REACHES: u8 = 9;
const KIND_STUCK: u8 = 10;
const KIND_SUPPORTS: u8 = 11;
const KIND_DRAIN: u8 = 12;
const KIND_DRAINED: u8 = 13;
const HEADER_BYTES: usize = 84;
const _: () = assert!(HEADER_BYTES == 8 + 2 * 4 + 7 * 8 + 4 + 2 * 2 + 4);

#[cfg(test)]
mod tests {
    use super::{CatchUpBody, CatchUpMessage, PIECE_BYTES_MAX, PeerBytesError, Snapshot};
    use crate::peer_message::PeerMessage;
    use bytes::{Bytes, BytesMut};
    use mortarmq_types::{Epoch, ShardId};
    use proptest::prelude::*;

    const SHARD: ShardId = ShardId::new(7);

    fn all() -> Vec<CatchUpMessage> {
        let file = || "topics/0000000000000001/0/0001.ledger".to_owned();
        let words = [
            CatchUpBody::Offer,
            CatchUpBody::Fetch { file: file(), offset: 5, bytes: PIECE_BYTES_MAX },
            CatchUpBody::Piece { file: file(), offset: 5, data: Bytes::from_static(b"abc") },
            CatchUpBody::Gone,
        ];
        let about_damage = [
            CatchUpBody::Ask { file: "topics/0000000000000001/0".to_owned(), at: 77 },
            CatchUpBody::Intact { file: file(), at: 32, data: Bytes::from_static(b"abc") },
            CatchUpBody::None { file: file(), at: 32, is_damaged: true },
            CatchUpBody::Lost,
            CatchUpBody::Reaches { log_index: 99 },
            CatchUpBody::Stuck { log_index: 99 },
            CatchUpBody::Supports { apply_version: 2 },
            CatchUpBody::Drain,
            CatchUpBody::Drained,
        ];
        let snapshot = Snapshot { log_index: 100, term: 3, bytes: 4096 };
        let (from, to, epoch) = (0x1_0000_0001, 0x2_0000_0001, Epoch::new(9));
        let message = |(word, snapshot)| CatchUpMessage { from, to, epoch, snapshot, word };
        let words = words.into_iter().map(|word| (word, snapshot));
        words.chain(about_damage.into_iter().map(|word| (word, Snapshot::default()))).map(message).collect()
    }

    fn bytes_of(message: &CatchUpMessage) -> Bytes {
        let mut out = BytesMut::new();
        message.encode(SHARD, &mut out);
        out.freeze()
    }

    #[test]
    fn version_1_keeps_its_bytes_and_comes_back_as_it_was() {
        let hex: String =
            all().iter().flat_map(|message| bytes_of(message).to_vec()).map(|b| format!("{b:02x}")).collect();
        assert_eq!(hex, include_str!("catch_up/v1.hex").split_whitespace().collect::<String>());
        for message in all() {
            let bytes = bytes_of(&message);
            assert!(CatchUpMessage::is_one(&bytes) && PeerMessage::decode(bytes.clone()).is_err());
            assert_eq!(CatchUpMessage::decode(bytes), Ok((SHARD, message)));
        }
    }

    #[test]
    fn p11_a_message_that_is_cut_goes_on_or_was_changed_is_refused() {
        for message in all() {
            let whole = bytes_of(&message);
            for length in 0..whole.len() {
                assert!(CatchUpMessage::decode(whole.slice(..length)).is_err(), "{length}");
                let mut changed = whole.to_vec();
                changed[length] ^= 1;
                assert!(CatchUpMessage::decode(changed.into()).is_err(), "{length}");
            }
        }
    }

    #[test]
    fn p11_what_no_replica_says_is_refused_though_its_checksum_fits() {
        let sealed_of = |message: usize, at: usize, value: u8| {
            let mut bytes = bytes_of(&all()[message]).to_vec();
            let end = bytes.len() - 4;
            bytes[at] = value;
            let crc = crc32c::crc32c(&bytes[..end]).to_be_bytes();
            bytes[end..].copy_from_slice(&crc);
            CatchUpMessage::decode(bytes.into())
        };
        let sealed = |at, value| sealed_of(1, at, value);
        // Each case sets a field to a value that is invalid for its message kind.
        for (message, at, value) in
            [(4, 47, 1), (4, 75, 1), (4, 6, 6), (5, 6, 5), (6, 75, 2), (7, 71, 1), (7, 47, 1), (8, 47, 1), (8, 75, 1)]
        {
            assert_eq!(sealed_of(message, at, value), Err(PeerBytesError::Pieces), "{message} {at}");
        }
        assert_eq!(sealed(6, 99), Err(PeerBytesError::Unknown { field: "kind", found: 99 }));
        assert_eq!(sealed(7, 1), Err(PeerBytesError::Unknown { field: "flags", found: 1 }));
        // A wrong kind, a fetch larger than one piece, inconsistent lengths, and invalid UTF-8.
        for (at, value) in
            [(6, 1), (6, 3), (6, 5), (6, 6), (6, 7), (6, 8), (6, 9), (6, 10), (72, 1), (77, 1), (80, 1), (84, 0xFF)]
        {
            assert_eq!(sealed(at, value), Err(PeerBytesError::Pieces), "{at}");
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = CatchUpMessage::decode(bytes.into());
        }
    }
}
