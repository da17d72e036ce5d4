//! Saves the intact entries of a damaged partition file, for a backup or a restore.
//!
//! The file keeps its listed length and every entry its offset. Lost entries fail their checksums, so none is served (P11).

use bytes::Bytes;
use mortarmq_types::{KeyHash, Partition, Seq, TopicIncarnation};

use super::IndexEntry;
use super::layout::{
    FILE_HEADER_BYTES, FileIdentity, HeaderCheck, INDEX_ENTRY_BYTES, IndexRow, Kind, POSITION_BYTES, PositionHeader,
    record_fault,
};
use crate::checkpoint::CheckpointFile;
use crate::ledger;

/// A partition file that was corrupt, truncated or missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedFile {
    /// Its path in the data directory.
    pub path: String,
    pub topic: TopicIncarnation,
    pub partition: Partition,
    /// A description of what its copy lacks.
    pub loss: String,
}

/// Decodes the key hash and payload size of a record.
pub type KeyAndSize = fn(&Bytes) -> Option<(KeyHash, u32)>;

/// A damaged file in memory, which `segment_max_bytes` bounds.
pub(crate) struct Salvage<'a> {
    listed: &'a CheckpointFile,
    identity: FileIdentity,
    pub(crate) contents: Vec<u8>,
}

impl<'a> Salvage<'a> {
    /// Takes contents of the listed length, and rewrites a damaged header, which follows from the file's name.
    pub(crate) fn new(listed: &'a CheckpointFile, mut contents: Vec<u8>) -> Self {
        let identity = FileIdentity::of_relative_path(&listed.path).expect("the list was validated");
        let header = contents.first_chunk_mut().expect("a listed file has a header");
        if let HeaderCheck::Damaged(_) = identity.check(header) {
            *header = identity.header();
        }
        Self { listed, identity, contents }
    }

    /// Whether the contents have the listed checksum again.
    pub(crate) fn is_intact(&self) -> bool {
        crc32c::crc32c(&self.contents) == self.listed.crc
    }

    /// Takes all bytes of an earlier copy, which is no longer than this one, except for entries that are intact only here.
    pub(crate) fn merge(&mut self, earlier: &[u8]) {
        let mut offset = FILE_HEADER_BYTES;
        while offset < earlier.len() {
            let intact_bytes = self.intact_bytes(earlier, offset);
            if intact_bytes.is_none()
                && let Some(bytes) = self.intact_bytes(&self.contents, offset)
            {
                offset += bytes;
                continue;
            }

            let end = offset + intact_bytes.unwrap_or(1);
            self.contents[offset..end].copy_from_slice(&earlier[offset..end]);
            offset = end;
        }
    }

    /// The path of the segment, if this file is an index.
    pub(crate) fn indexed_segment(&self) -> Option<String> {
        (self.identity.kind == Kind::Index).then(|| self.identity.of_kind(Kind::Segment).relative_path())
    }

    /// Rebuilds the damaged entries of an index, with the expiry times that can be recovered. A lost record gets an entry
    /// without a key, so that groups hold it as unreadable and go on.
    pub(crate) fn rebuild_index(&mut self, segment: &Bytes, key_and_size: KeyAndSize) {
        let FileIdentity { topic, partition, number, .. } = self.identity;
        let rows = self.contents[FILE_HEADER_BYTES..].as_chunks_mut::<INDEX_ENTRY_BYTES>().0.iter_mut();
        let mut next_offset = FILE_HEADER_BYTES;
        for (row, seq) in rows.zip((number..).map(Seq::new)) {
            let intact = IndexRow::parse(row, seq, topic, partition);
            let offset = intact.map_or(next_offset, |row| row.offset as usize);
            let record = record_at(self.identity, segment, offset).filter(|(position, _)| position.seq == seq);
            next_offset = offset + record.map_or(0, |(_, record)| POSITION_BYTES + record.len());

            if intact.is_none() {
                let decoded = record.and_then(|(_, record)| key_and_size(&segment.slice_ref(record)));
                let (key_hash, payload_bytes) = decoded.unwrap_or((KeyHash::NONE, 0));
                let entry = IndexEntry { seq, key_hash, payload_bytes, expires_at_ms: 0 };
                let rebuilt = IndexRow { entry, offset: offset as u32 }.with_expiry_of(row, (topic, partition));
                row.copy_from_slice(&rebuilt.encode(topic, partition));
            }
        }
    }

    /// Describes what is still lost.
    pub(crate) fn report(&self) -> DamagedFile {
        let range = format!("sequences {} to {}", self.listed.first_seq, self.listed.end_seq.get().saturating_sub(1));
        let loss = match self.identity.kind {
            _ if self.is_intact() => "it was rebuilt without loss".to_owned(),
            Kind::Segment => format!("unreadable messages among {range}: {}", self.lost_records()),
            Kind::Index => format!("a restore rebuilds it from its segment, but {range} may lose their TTL"),
            Kind::Ledger => format!("the delivery history of {range} is incomplete"),
        };
        DamagedFile {
            path: self.listed.path.clone(),
            topic: self.identity.topic,
            partition: self.identity.partition,
            loss,
        }
    }

    fn lost_records(&self) -> u64 {
        let mut lost = self.listed.end_seq.above(self.listed.first_seq);
        let mut offset = FILE_HEADER_BYTES;
        while offset < self.contents.len() {
            let intact_bytes = self.intact_bytes(&self.contents, offset);
            lost = lost.saturating_sub(intact_bytes.is_some().into());
            offset += intact_bytes.unwrap_or(1);
        }
        lost
    }

    /// The length of the entry at an offset of a copy of this file, if an intact one starts there.
    fn intact_bytes(&self, copy: &[u8], offset: usize) -> Option<usize> {
        let FileIdentity { topic, partition, kind, number, .. } = self.identity;
        let rest = &copy[offset..];
        // Records and ledger entries start with their length. That rules out most offsets without a checksum.
        let has_length = (1..rest.len()).contains(&(u32::from_le_bytes(*rest.first_chunk()?) as usize));

        match kind {
            Kind::Segment if has_length => {
                let (position, record) = record_at(self.identity, copy, offset)?;
                let is_listed = (self.listed.first_seq..self.listed.end_seq).contains(&position.seq);
                (is_listed && record_fault(record, &position).is_none()).then_some(POSITION_BYTES + record.len())
            }
            Kind::Ledger if has_length => ledger::intact_entry_bytes(rest, self.identity),
            Kind::Index if (offset - FILE_HEADER_BYTES).is_multiple_of(INDEX_ENTRY_BYTES) => {
                let seq = Seq::new(number + ((offset - FILE_HEADER_BYTES) / INDEX_ENTRY_BYTES) as u64);
                IndexRow::parse(rest.get(..INDEX_ENTRY_BYTES)?, seq, topic, partition).map(|_| INDEX_ENTRY_BYTES)
            }
            Kind::Segment | Kind::Ledger | Kind::Index => None,
        }
    }
}

/// The intact position header at an offset of a segment, and its unchecked record.
fn record_at(identity: FileIdentity, segment: &[u8], offset: usize) -> Option<(PositionHeader, &[u8])> {
    let (header, rest) = segment.get(offset..)?.split_at_checked(POSITION_BYTES)?;
    let position = PositionHeader::parse(header, identity.topic, identity.partition)?;
    Some((position, rest.get(..position.record_bytes as usize)?))
}
