//! Snapshot section framing and fields: written with a length and checksum, read with full bounds checking.

use super::{SNAPSHOT_MAGIC, SNAPSHOT_VERSION};
use crate::settings::{Setting, SettingsPatch};
use crate::state::group::ids::is_future;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use mortarmq_delivery::{GroupPartition, Unchanged};
use mortarmq_types::{DeliveryId, GroupId, Partition, TopicIncarnation};

/// A part of a snapshot with its own checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    /// Clocks, counters, and the lists of topics and groups.
    Shard,
    /// A topic.
    Topic(TopicIncarnation),
    /// A partition of a topic.
    Partition(TopicIncarnation, Partition),
    /// The producer windows of a topic.
    Producers(TopicIncarnation),
    /// A group.
    Group(GroupId),
    /// A group's state in one partition.
    GroupPartition(GroupId, Partition),
    /// Owners, schemas and users.
    Catalog,
    /// Exchanges, bindings and their traffic.
    Exchanges,
    /// The links between topics.
    Links,
    /// Profiles and move tasks.
    Queues,
    /// The lifetimes of temporary topics.
    Lifetimes,
    /// The runs of unique and distinct messages.
    Uniqueness,
    /// The declarations of tasks.
    Declarations,
    /// The jobs that have children or wait for others.
    Parents,
    /// The schedules.
    Recurring,
    /// The presets, and the sources of settings.
    Sources,
    /// The positions of the dead-letter forwarder.
    Forwarding,
    /// Pauses and rate windows.
    Limits,
    /// The clusters that have held the data.
    Lineage,
    /// The key of the job ids, and the sealed topics.
    JobIds,
    /// The recorded ties between topics.
    Ties,
    /// The open moves of families.
    Moves,
    /// The placement table, and the result of its instructions.
    Placement,
    /// The incarnations that are reserved for dead-letter topics.
    Reserved,
}

impl std::fmt::Display for Section {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Shard => write!(formatter, "the shard"),
            Self::Topic(topic) => write!(formatter, "topic {}", topic.to_hex()),
            Self::Partition(topic, number) => write!(formatter, "partition {number} of topic {}", topic.to_hex()),
            Self::Producers(topic) => write!(formatter, "the producers of topic {}", topic.to_hex()),
            Self::Group(group) => write!(formatter, "group {group}"),
            Self::GroupPartition(group, number) => write!(formatter, "partition {number} of group {group}"),
            Self::Catalog => write!(formatter, "the catalog"),
            Self::Exchanges => write!(formatter, "the exchanges"),
            Self::Links => write!(formatter, "the links"),
            Self::Queues => write!(formatter, "the profiles and move tasks"),
            Self::Lifetimes => write!(formatter, "the lifetimes of temporary topics"),
            Self::Uniqueness => write!(formatter, "the uniqueness of messages"),
            Self::Parents => write!(formatter, "the parents"),
            Self::Declarations => write!(formatter, "the declarations"),
            Self::Recurring => write!(formatter, "the schedules"),
            Self::Sources => write!(formatter, "the sources of settings"),
            Self::Forwarding => write!(formatter, "the positions of the forwarder"),
            Self::Limits => write!(formatter, "the limits of groups"),
            Self::Lineage => write!(formatter, "the lineage"),
            Self::JobIds => write!(formatter, "the job ids"),
            Self::Ties => write!(formatter, "the ties between topics"),
            Self::Moves => write!(formatter, "the open moves"),
            Self::Reserved => write!(formatter, "the reserved incarnations"),
            Self::Placement => write!(formatter, "the placement of topics"),
        }
    }
}

/// An error decoding a snapshot. Offsets are in bytes, from the start of the snapshot to the start of the section.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The magic number is wrong.
    #[error("not a state snapshot")]
    NotAnImage,
    /// This build does not know the format version.
    #[error("unsupported state snapshot version {found}")]
    UnknownVersion {
        /// The version found.
        found: u8,
    },
    /// The bytes end inside a section, or a section inside a field.
    #[error("the section for {section} at offset {offset} is truncated")]
    TooShort {
        section: Section,
        /// Where it begins.
        offset: u64,
    },
    /// A different section was found where this one is expected.
    #[error("expected the section for {section} at offset {offset}")]
    WrongSection {
        /// The section expected.
        section: Section,
        /// Where it should begin.
        offset: u64,
    },
    /// The section's bytes changed since they were written.
    #[error("the section for {section} at offset {offset} fails its checksum")]
    Checksum {
        section: Section,
        /// Where it begins.
        offset: u64,
    },
    /// Bytes follow the last field of a section.
    #[error("the section for {section} at offset {offset} has trailing bytes")]
    TrailingBytes {
        section: Section,
        /// Where it begins.
        offset: u64,
    },
    /// Bytes follow the last section.
    #[error("trailing bytes after the last section, at offset {offset}")]
    TrailingSection {
        /// Where the last section ends.
        offset: u64,
    },
    /// A field has an invalid value, or contradicts another field.
    #[error("the section for {section} at offset {offset} has invalid value {found} in field {field}")]
    Field {
        section: Section,
        /// Where it begins.
        offset: u64,
        field: &'static str,
        /// The value found, or a number that identifies it.
        found: u64,
    },
    /// A group's delivery state in a partition is invalid.
    #[error("cannot decode the section for {section} at offset {offset}")]
    Deliveries {
        section: Section,
        /// Where it begins.
        offset: u64,
        /// The decoding error.
        source: mortarmq_delivery::SnapshotError,
    },
    /// A redriven message's dead letter is missing, or is also the source of another message.
    #[error("group {group}: dead letter {letter} is missing, or is the source of more than one redriven message")]
    Source {
        /// The group.
        group: GroupId,
        /// The dead letter.
        letter: mortarmq_types::Seq,
    },
    /// A dead-letter topic is inconsistent with its source.
    #[error("dead-letter topic {}: invalid {what}", topic.to_hex())]
    DeadLetters {
        topic: TopicIncarnation,
        /// The inconsistent property.
        what: &'static str,
    },
    /// Two live deliveries of a group have the same id.
    #[error("two live deliveries have id {delivery}")]
    DeliveredTwice { delivery: DeliveryId },
}

impl Section {
    /// Kind, owner and number.
    fn tag(self) -> [u8; TAG_BYTES] {
        let (kind, owner, number) = match self {
            Self::Shard => (1, 0, 0),
            Self::Topic(topic) => (2, topic.get(), 0),
            Self::Partition(topic, number) => (3, topic.get(), number.get()),
            Self::Producers(topic) => (4, topic.get(), 0),
            Self::Group(group) => (5, group.get(), 0),
            Self::GroupPartition(group, number) => (6, group.get(), number.get()),
            Self::Catalog => (7, 0, 0),
            Self::Exchanges => (20, 0, 0),
            Self::Links => (8, 0, 0),
            Self::Queues => (9, 0, 0),
            Self::Lifetimes => (23, 0, 0),
            Self::Recurring => (15, 0, 0),
            Self::Sources => (12, 0, 0),
            Self::Forwarding => (22, 0, 0),
            Self::Limits => (14, 0, 0),
            Self::Lineage => (10, 0, 0),
            Self::Ties => (24, 0, 0),
            Self::Moves => (25, 0, 0),
            Self::Placement => (26, 0, 0),
            Self::Reserved => (27, 0, 0),
            Self::Uniqueness => (28, 0, 0),
            Self::Declarations => (29, 0, 0),
            Self::Parents => (30, 0, 0),
            Self::JobIds => (31, 0, 0),
        };
        let mut tag = [kind; TAG_BYTES];
        tag[1..9].copy_from_slice(&u64::to_be_bytes(owner));
        tag[9..].copy_from_slice(&u16::to_be_bytes(number));
        tag
    }
}

/// Appends a section whose body `fill` writes.
pub(super) fn put(out: &mut BytesMut, section: Section, fill: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_slice(&section.tag());
    out.put_u64(0);
    let body = out.len();
    fill(out);
    let length = (out.len() - body) as u64;
    out[start + TAG_BYTES..body].copy_from_slice(&length.to_be_bytes());
    let checksum = crc32c::crc32c(&out[start..]);
    out.put_u32(checksum);
}

/// Reads the sections of a snapshot in order.
pub(super) struct Reader {
    bytes: Bytes,
    offset: u64,
    /// The layout version.
    pub(super) version: u8,
}

impl Reader {
    /// Checks the magic number and version.
    pub(super) fn open(mut bytes: Bytes) -> Result<Self, SnapshotError> {
        if !bytes.starts_with(&SNAPSHOT_MAGIC) {
            return Err(SnapshotError::NotAnImage);
        }
        bytes.advance(SNAPSHOT_MAGIC.len());
        match bytes.try_get_u8() {
            Ok(version @ 1..=SNAPSHOT_VERSION) => Ok(Self { bytes, offset: SNAPSHOT_MAGIC.len() as u64 + 1, version }),
            Ok(found) => Err(SnapshotError::UnknownVersion { found }),
            Err(_) => Err(SnapshotError::NotAnImage),
        }
    }

    /// Reads the next section, which must be `section`. Verifies its checksum before the body is read.
    pub(super) fn section(&mut self, section: Section) -> Result<Body, SnapshotError> {
        let offset = self.offset;
        let too_short = SnapshotError::TooShort { section, offset };
        let Some((tag, mut rest)) = self.bytes.split_at_checked(TAG_BYTES) else { return Err(too_short) };
        if tag != section.tag() {
            return Err(SnapshotError::WrongSection { section, offset });
        }
        let length = rest.try_get_u64().ok().and_then(|length| usize::try_from(length).ok());
        let Some(length) = length.filter(|length| rest.len().checked_sub(CHECKSUM_BYTES) >= Some(*length)) else {
            return Err(too_short);
        };
        let whole = self.bytes.split_to(HEADER_BYTES + length);
        let checksum = self.bytes.get_u32();
        if crc32c::crc32c(&whole) != checksum {
            return Err(SnapshotError::Checksum { section, offset });
        }
        self.offset += (whole.len() + CHECKSUM_BYTES) as u64;
        Ok(Body { bytes: whole.slice(HEADER_BYTES..), section, offset })
    }

    /// Reads the next section if it is `section`.
    pub(super) fn optional_section(&mut self, section: Section) -> Result<Option<Body>, SnapshotError> {
        if self.bytes.starts_with(&section.tag()) { self.section(section).map(Some) } else { Ok(None) }
    }

    /// Checks that nothing is left.
    pub(super) fn finish(self) -> Result<(), SnapshotError> {
        if self.bytes.is_empty() { Ok(()) } else { Err(SnapshotError::TrailingSection { offset: self.offset }) }
    }
}

/// A bounds-checked reader of a section's fields.
#[derive(Debug)]
pub(super) struct Body {
    bytes: Bytes,
    section: Section,
    offset: u64,
}

impl Body {
    pub(super) fn u8(&mut self) -> Result<u8, SnapshotError> {
        self.bytes.try_get_u8().map_err(|_| self.too_short())
    }

    pub(super) fn u16(&mut self) -> Result<u16, SnapshotError> {
        self.bytes.try_get_u16().map_err(|_| self.too_short())
    }

    pub(super) fn u32(&mut self) -> Result<u32, SnapshotError> {
        self.bytes.try_get_u32().map_err(|_| self.too_short())
    }

    pub(super) fn u64(&mut self) -> Result<u64, SnapshotError> {
        self.bytes.try_get_u64().map_err(|_| self.too_short())
    }

    /// Reads a number in `least..=most`.
    pub(super) fn u64_in(&mut self, field: &'static str, least: u64, most: u64) -> Result<u64, SnapshotError> {
        let found = self.u64()?;
        if found < least || found > most { Err(self.wrong(field, found)) } else { Ok(found) }
    }

    /// Reads a count of items of at least `least_bytes` each. Rejects a count that the remaining bytes cannot hold.
    pub(super) fn count(&mut self, field: &'static str, least_bytes: usize) -> Result<usize, SnapshotError> {
        let most = self.bytes.len().saturating_sub(8) / least_bytes;
        let found = self.u64()?;
        usize::try_from(found).ok().filter(|count| *count <= most).ok_or_else(|| self.wrong(field, found))
    }

    /// Reads UTF-8 text with a u16 length prefix.
    pub(super) fn text(&mut self, field: &'static str) -> Result<String, SnapshotError> {
        let length = usize::from(self.u16()?);
        self.text_of(field, length)
    }

    /// Reads UTF-8 text with a u64 length prefix.
    pub(super) fn long_text(&mut self, field: &'static str) -> Result<String, SnapshotError> {
        let length = self.count(field, 1)?;
        self.text_of(field, length)
    }

    /// Reads bytes with a u64 length prefix.
    pub(super) fn long_bytes(&mut self, field: &'static str) -> Result<Bytes, SnapshotError> {
        let length = self.count(field, 1)?;
        Ok(self.bytes.split_to(length))
    }

    fn text_of(&mut self, field: &'static str, length: usize) -> Result<String, SnapshotError> {
        if length > self.bytes.len() {
            return Err(self.too_short());
        }
        let bytes = self.bytes.split_to(length);
        String::from_utf8(bytes.to_vec()).map_err(|error| self.wrong(field, error.utf8_error().valid_up_to() as u64))
    }

    /// Reads a list of settings.
    pub(super) fn settings(&mut self) -> Result<SettingsPatch, SnapshotError> {
        let count = self.u8()?;
        let mut patch = SettingsPatch::default();
        for _ in 0..count {
            let number = self.u8()?;
            let rises = |setting: &Setting| patch.values.last().is_none_or(|(before, _)| before < setting);
            let Some(setting) =
                Setting::from_number(number).filter(|found| Setting::ALL.contains(found) && rises(found))
            else {
                return Err(self.wrong("setting", u64::from(number)));
            };
            let value = self.u64()?;
            if !setting.accepts(value) {
                return Err(self.wrong(setting.key(), value));
            }
            patch.values.push((setting, value));
        }

        for &setting in Setting::ALL.iter().filter(|setting| setting.apply_version() >= 3) {
            patch.add(setting, setting.default_value());
        }
        Ok(patch)
    }

    /// Reads a group's delivery state, which the delivery crate decodes from the front of the body.
    pub(super) fn deliveries(&mut self, unchanged: Unchanged) -> Result<GroupPartition, SnapshotError> {
        let (section, offset) = (self.section, self.offset);
        GroupPartition::decode_around(&mut self.bytes, unchanged).map_err(|source| SnapshotError::Deliveries {
            section,
            offset,
            source,
        })
    }

    /// Reads the id of a group or link that follows `previous`. `last` is the last one that the shard has assigned.
    pub(super) fn group_id(
        &mut self,
        field: &'static str,
        previous: GroupId,
        last: GroupId,
    ) -> Result<GroupId, SnapshotError> {
        let id = GroupId::new(self.u64_in(field, previous.get() + 1, NUMBER_MAX)?);
        if is_future(id, last) { Err(self.wrong(field, id.get())) } else { Ok(id) }
    }

    /// Whether every byte was read.
    pub(super) const fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Takes the unread bytes, if there are any.
    pub(super) fn rest(&mut self) -> Option<Bytes> {
        Some(std::mem::take(&mut self.bytes)).filter(|rest| !rest.is_empty())
    }

    /// The error for an invalid field value.
    pub(super) fn wrong(&self, field: &'static str, found: u64) -> SnapshotError {
        SnapshotError::Field { section: self.section, offset: self.offset, field, found }
    }

    /// Checks that every byte was read.
    pub(super) fn finish(self) -> Result<(), SnapshotError> {
        let (section, offset) = (self.section, self.offset);
        if self.bytes.is_empty() { Ok(()) } else { Err(SnapshotError::TrailingBytes { section, offset }) }
    }

    fn too_short(&self) -> SnapshotError {
        SnapshotError::TooShort { section: self.section, offset: self.offset }
    }
}

/// Appends what `fill` writes, after its length (8).
pub(super) fn put_sized(out: &mut BytesMut, fill: impl FnOnce(&mut BytesMut)) {
    out.put_u64(0);
    let start = out.len();
    fill(out);

    let length = (out.len() - start) as u64;
    out[start - size_of::<u64>()..start].copy_from_slice(&length.to_be_bytes());
}

/// Writes text of at most 65,535 bytes with a length prefix. It is only used for names, which are much shorter.
pub(super) fn put_text(out: &mut BytesMut, text: &str) {
    out.put_u16(u16::try_from(text.len()).expect("the text came from a command, with a 16-bit length"));
    out.put_slice(text.as_bytes());
}

/// Writes all settings in ascending order: the count (1 byte), then each one's number (1) and value (8). Those of apply
/// version 3 are omitted at their built-in value, so an older state keeps its encoding.
pub(super) fn put_settings(out: &mut BytesMut, value: impl Fn(Setting) -> u64) {
    let is_written = |setting: &&Setting| setting.apply_version() < 3 || value(**setting) != setting.default_value();
    let settings = Setting::ALL.iter().filter(is_written);

    out.put_u8(u8::try_from(settings.clone().count()).expect("a setting's number has 8 bits"));
    for setting in settings {
        out.put_u8(*setting as u8);
        out.put_u64(value(*setting));
    }
}

/// No counter ever reaches this value, so a larger one is corruption. The bound keeps the state's arithmetic from overflowing.
pub(super) const NUMBER_MAX: u64 = 1 << 62;

const TAG_BYTES: usize = 1 + 8 + 2;
const HEADER_BYTES: usize = TAG_BYTES + 8;
const CHECKSUM_BYTES: usize = 4;
