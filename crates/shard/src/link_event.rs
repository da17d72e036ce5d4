//! The ledger events of links, which lead from a message to its copies and back (P7). They share the ledger and its version with
//! the events of [`crate::ledger`], and occur only from apply version 2 on.
//!
//! | field | bytes | meaning |
//! |---|---|---|
//! | version | 1 | [`LEDGER_VERSION`] |
//! | kind | 1 | 9 copied to a child, 10 copied from the parent, 11 dropped by the end of the link |
//! | topic | 8 | the incarnation of the link's other topic |
//! | first_seq, count | 8, 4 | the range of messages |
//! | wall, commit_index | 8, 8 | the leader's wall clock, for display; the command |
//! | runs | n × 14 | the messages' counterparts in the other topic, in order: partition (2), first sequence (8), count (4) |

use crate::ledger::{LEDGER_VERSION, LedgerError};
use crate::state::State;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use mortarmq_types::{CommitIndex, Partition, Seq, TopicIncarnation, WallTime};

/// What a link did with some messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkEventKind {
    /// The messages were copied into a child.
    CopiedTo = 9,
    /// The messages are copies from the parent.
    CopiedFrom = 10,
    /// The link ended before it had copied the messages.
    Dropped = 11,
}

/// An event of consecutive messages in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkEvent {
    /// The kind of event.
    pub kind: LinkEventKind,
    /// The link's other topic.
    pub topic: TopicIncarnation,
    /// The first message.
    pub first_seq: Seq,
    /// The number of messages.
    pub count: u32,
    /// The wall clock time, for display.
    pub wall: WallTime,
    /// The command.
    pub commit_index: CommitIndex,
    /// The counterparts as runs of partition, first sequence and count. Dropped messages have none.
    runs: Vec<(Partition, Seq, u32)>,
}

impl LinkEvent {
    /// An event of the command that is being applied, without counterparts.
    pub(crate) fn new(state: &State, kind: LinkEventKind, topic: TopicIncarnation, first_seq: Seq, count: u32) -> Self {
        Self { kind, topic, first_seq, count, wall: state.wall, commit_index: state.commit_index, runs: Vec::new() }
    }

    /// Extends the event by one message with this counterpart.
    pub(crate) fn push(&mut self, partition: Partition, seq: Seq) {
        self.count += 1;
        match self.runs.last_mut() {
            Some((of, first, count)) if *of == partition && first.plus(u64::from(*count)) == seq => *count += 1,
            _ => self.runs.push((partition, seq, 1)),
        }
    }

    /// The location of a message's copy or original in the other topic.
    #[must_use]
    pub fn counterpart(&self, seq: Seq) -> Option<(Partition, Seq)> {
        let mut offset = seq.get().checked_sub(self.first_seq.get())?;
        for &(partition, first, count) in &self.runs {
            if offset < u64::from(count) {
                return Some((partition, Seq::new(first.get().checked_add(offset)?)));
            }
            offset -= u64::from(count);
        }
        None
    }

    /// The event's bytes.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(FIXED_BYTES + RUN_BYTES * self.runs.len());
        out.put_slice(&[LEDGER_VERSION, self.kind as u8]);
        out.put_u64(self.topic.get());
        out.put_u64(self.first_seq.get());
        out.put_u32(self.count);
        out.put_u64(self.wall.get());
        out.put_u64(self.commit_index.get());
        for (partition, first, count) in &self.runs {
            out.put_u16(partition.get());
            out.put_u64(first.get());
            out.put_u32(*count);
        }
        out.freeze()
    }

    /// Reads a ledger payload; `None` if it is not the event of a link.
    ///
    /// # Errors
    /// If the event is truncated.
    pub fn decode(bytes: &[u8]) -> Result<Option<Self>, LedgerError> {
        let kind = match bytes {
            [LEDGER_VERSION, 9, ..] => LinkEventKind::CopiedTo,
            [LEDGER_VERSION, 10, ..] => LinkEventKind::CopiedFrom,
            [LEDGER_VERSION, 11, ..] => LinkEventKind::Dropped,
            _ => return Ok(None),
        };
        let parts = bytes.split_at_checked(FIXED_BYTES).filter(|(_, runs)| runs.len() % RUN_BYTES == 0);
        let (mut fixed, runs) = parts.ok_or(LedgerError::TooShort)?;
        fixed.advance(2);
        let run = |mut run: &[u8]| (Partition::new(run.get_u16()), Seq::new(run.get_u64()), run.get_u32());
        Ok(Some(Self {
            kind,
            topic: TopicIncarnation::new(fixed.get_u64()),
            first_seq: Seq::new(fixed.get_u64()),
            count: fixed.get_u32(),
            wall: WallTime::new(fixed.get_u64()),
            commit_index: CommitIndex::new(fixed.get_u64()),
            runs: runs.as_chunks::<RUN_BYTES>().0.iter().map(|bytes| run(bytes)).collect(),
        }))
    }
}

const FIXED_BYTES: usize = 2 + 8 + 8 + 4 + 8 + 8;
const RUN_BYTES: usize = 2 + 8 + 4;

#[cfg(test)]
mod tests {
    use super::{FIXED_BYTES, LinkEvent, LinkEventKind};
    use crate::state::State;
    use mortarmq_types::{CommitIndex, Partition, Seq, TopicIncarnation, WallTime};

    const COUNTERPARTS: [(u16, u64); 4] = [(1, 20), (1, 21), (0, 22), (1, 22)];

    fn event() -> LinkEvent {
        let state = State { wall: WallTime::new(5), commit_index: CommitIndex::new(6), ..State::default() };
        let mut event = LinkEvent::new(&state, LinkEventKind::CopiedTo, TopicIncarnation::new(2), Seq::new(3), 0);
        COUNTERPARTS.into_iter().for_each(|(partition, seq)| event.push(Partition::new(partition), Seq::new(seq)));
        event
    }

    #[test]
    fn version_1_keeps_its_bytes_and_a_truncated_event_is_rejected() {
        let bytes = event().encode();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let golden = concat!(
            "0109000000000000000200000000000000030000000400000000000000050000000000000006",
            "000100000000000000140000000200000000000000000016000000010001000000000000001600000001",
        );
        assert_eq!(hex, golden);
        assert_eq!(LinkEvent::decode(&bytes), Ok(Some(event())));
        for length in (2..FIXED_BYTES).chain([bytes.len() - 1]) {
            assert!(LinkEvent::decode(&bytes[..length]).is_err(), "cut to {length}");
        }
    }

    #[test]
    fn p7_each_message_of_an_event_has_its_own_counterpart() {
        let of = |seq| event().counterpart(Seq::new(seq)).map(|(partition, seq)| (partition.get(), seq.get()));
        assert_eq!([3, 4, 5, 6].map(of), COUNTERPARTS.map(Some));
        assert_eq!([2, 7].map(of), [None, None]);
    }
}
