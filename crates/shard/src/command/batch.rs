//! A batch: one log entry holding a timestamp and many commands.
//!
//! | field | bytes | meaning |
//! |---|---|---|
//! | version | 1 | [`BATCH_VERSION`]; an unknown version is rejected |
//! | count | 4 | number of commands |
//! | time | 8 | cluster time of the batch, milliseconds |
//! | gap | 8 | downtime before the batch, in which no client could settle or renew, milliseconds |
//! | wall | 8 | the leader's wall clock, for display |
//! | commands | n | each: length u32 (of the rest), kind u8, fields |
//!
//! All numbers are big-endian. The journal's checksum covers these bytes.

use super::codec::{self, CommandError, Fields};
use super::field::Field;
use super::publish::PublishRun;
use super::{Command, Kind, Settle};
use bytes::{BufMut, Bytes, BytesMut};
use mortarmq_types::{ClusterTime, WallTime};

/// The version of the batch layout.
pub const BATCH_VERSION: u8 = 1;

// The kinds that are also written or read outside the table's dispatch.
pub(super) const KIND_PUBLISH: u8 = Kind::Publish as u8;
pub(super) const KIND_PUBLISH_BATCH: u8 = Kind::PublishBatch as u8;
pub(super) const KIND_ROUTE: u8 = Kind::Route as u8;

const HEADER_BYTES: usize = 1 + 4 + 8 + 8 + 8;

/// The minimum size of the buffer that consecutive batches share.
const SHARED_BYTES: usize = 1 << 20;
/// The maximum size of that buffer, which grows after large batches.
const SHARED_MAX_BYTES: usize = 6 << 20;
/// A new buffer is allocated when the free space falls below this or below the expected size of the next batch.
const SHARED_LEAST_BYTES: usize = 4096;

/// The timestamp of a batch, assigned by the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchTime {
    /// Cluster time.
    pub time: ClusterTime,
    /// Milliseconds of downtime before the batch, when no client could settle or renew. Leases and sessions are extended by it.
    pub gap_ms: u64,
    /// The leader's wall clock.
    pub wall: WallTime,
}

/// Collects encoded commands into a batch, which is timestamped when it is closed.
#[derive(Debug)]
pub struct BatchBuilder {
    buffer: BytesMut,
    count: u32,
}

impl Default for BatchBuilder {
    fn default() -> Self {
        let mut buffer = BytesMut::new();
        buffer.put_bytes(0, HEADER_BYTES);
        Self { buffer, count: 0 }
    }
}

impl BatchBuilder {
    /// Adds one command.
    ///
    /// # Panics
    /// If the command has messages. The connection encodes those: use [`Self::add_run`] or [`Self::add_transaction`].
    pub fn add(&mut self, command: &Command) {
        codec::encode(&mut self.buffer, command);
        self.count += 1;
    }

    /// Adds commands before all others, which it copies.
    pub fn add_first(&mut self, commands: &[Command]) {
        let others = self.buffer.split_off(HEADER_BYTES);
        for command in commands {
            self.add(command);
        }
        self.buffer.extend_from_slice(&others);
    }

    /// Adds the publishes of a run.
    pub fn add_run(&mut self, run: &PublishRun) {
        self.buffer.extend_from_slice(&run.commands);
        self.count += run.count;
    }

    /// Adds a transaction. All items must be acks, and the run must be one batch publish.
    pub fn add_transaction(&mut self, acks: &Settle, run: &PublishRun) {
        let start = open_command(&mut self.buffer, Kind::Transaction as u8);
        acks.write(&mut self.buffer);
        self.buffer.extend_from_slice(&run.commands);
        close_command(&mut self.buffer, start);
        self.count += 1;
    }

    /// The size of the batch so far, in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.buffer.len()
    }

    /// The number of commands added so far.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Whether there are no commands.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Timestamps and returns the batch, leaving the builder empty.
    pub fn close(&mut self, stamp: BatchTime) -> Bytes {
        let mut header = &mut self.buffer[..HEADER_BYTES];
        header.put_u8(BATCH_VERSION);
        header.put_u32(self.count);
        header.put_u64(stamp.time.get());
        header.put_u64(stamp.gap_ms);
        header.put_u64(stamp.wall.get());
        let bytes = self.buffer.split().freeze();
        // A slice of a batch keeps the whole allocation alive, including unused capacity, so batches share one buffer.
        // A batch that outgrows the buffer is copied, usually twice, so reserve space for one 1.5 times the size of this one.
        let expected = bytes.len() + bytes.len() / 2;
        if self.buffer.capacity() < expected.max(SHARED_LEAST_BYTES) {
            self.buffer = BytesMut::with_capacity((2 * expected).clamp(SHARED_BYTES, SHARED_MAX_BYTES));
        }
        self.buffer.put_bytes(0, HEADER_BYTES);
        self.count = 0;
        bytes
    }
}

/// A batch being read.
#[derive(Debug)]
pub struct Batch {
    /// The batch's timestamp.
    pub stamp: BatchTime,
    /// The number of unread commands.
    pub left: u32,
    fields: Fields,
}

impl Batch {
    /// Reads the header of a batch.
    ///
    /// # Errors
    /// If the batch is too short or has an unknown version.
    pub fn open(bytes: Bytes) -> Result<Self, CommandError> {
        let mut fields = Fields::new(bytes);
        let version = fields.u8()?;
        if version != BATCH_VERSION {
            return Err(CommandError::UnknownVersion { found: version });
        }
        let left = fields.u32()?;
        let stamp = BatchTime {
            time: ClusterTime::new(fields.u64()?),
            gap_ms: fields.u64()?,
            wall: WallTime::new(fields.u64()?),
        };
        Ok(Self { stamp, left, fields })
    }

    /// The next command; `None` after the last.
    ///
    /// # Errors
    /// If the bytes are not a valid command. The rest of the batch is then unreadable.
    pub fn next_command(&mut self) -> Result<Option<Command>, CommandError> {
        if self.left == 0 {
            return if self.fields.is_empty() { Ok(None) } else { Err(CommandError::TrailingBytes) };
        }
        self.left -= 1;
        let command = self.fields.long_bytes()?;
        codec::decode(command).map(Some)
    }
}

/// Starts a command in `out`; [`close_command`] fills in its length.
pub(super) fn open_command(out: &mut BytesMut, kind: u8) -> usize {
    let start = out.len();
    out.put_u32(0);
    out.put_u8(kind);
    start
}

pub(super) fn close_command(out: &mut BytesMut, start: usize) {
    let length = u32::try_from(out.len() - start - 4).expect("a command is bounded by the frame it came in");
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}
