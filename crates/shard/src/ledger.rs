//! The ledger: the delivery history that a trace reads. It is stored per partition, separately from the records, and the live
//! state does not depend on it. Events are run-length encoded: one covers consecutive messages with similar deliveries, so a busy
//! group costs a few bytes per message.
//!
//! | field | bytes | meaning |
//! |---|---|---|
//! | version | 1 | [`LEDGER_VERSION`]; an unknown version is rejected (P11) |
//! | kind | 1 | 1 leased, 2 extended, 3 lease ended, 4 acked, 5 dead, 6 dropped, 7 redriven, 8 replayed, 12 rescheduled, 13 postponed, |
//! | | | 14 dead by TTL, 15 dead by overflow, 16 saved, 17 signaled, 18 canceled while leased |
//! | cause | 1 | leased, lease ended: its cause; dead: the last attempt's, 0 if rejected; dropped: reason number; else 0 |
//! | group | 8 | the group's id |
//! | first_seq, count | 8, 4 | the range of messages; up to 2³² − 1 in one dropped or replayed event |
//! | first_delivery | 8 | delivery id of the first message; the others are consecutive. 0 if there is none (dropped, replayed) |
//! | attempt | 4 | the attempt of each delivery |
//! | member | 8 | the lease holder |
//! | previous | 8 | the preceding delivery (leased, dropped, redriven; runs of one only); 0 for none |
//! | time, wall | 8, 8 | cluster time of the batch; the leader's wall clock, for display |
//! | commit_index, epoch | 8, 8 | log position of the command |
//! | detail | n | UTF-8. Nack: the error text. Dead message: its [`DeathDetail`]. |
//! | | | Redriven message: the dead letter it came from. Redriven dead letter: the message it became. |
//! | | | Rescheduled or postponed message: its delay. Acked message: its [`JobResult`], if it has one. |
//! | | | Superseded message: `by sequence N`. Save: its [`SaveEvent`]. Signal: its [`Signal`]. |

mod death_detail;
mod output;
mod saved_value;
mod signal;
mod started_children;

pub use death_detail::DeathDetail;
pub use output::{OutputContent, OutputPart};
pub use saved_value::{PROGRESS, SaveError, SaveEvent, SavedValue, VALUE_BYTES_MAX};
pub use signal::{Signal, UNUSED_SIGNALS_MAX};
pub use started_children::StartedChildren;

use crate::rule::Rule;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use mortarmq_delivery::{Death, DropReason};
use mortarmq_types::{Attempt, Cause, CommitIndex, DeliveryId, Epoch, GroupId, MemberId, Seq, TopicTime, WallTime};

/// The version of the event layout.
pub const LEDGER_VERSION: u8 = 1;
/// Precedes the sequence of the later message in the detail of a superseded one.
pub const SUCCESSOR_PREFIX: &str = "by sequence ";

/// The detail of a reschedule that makes its message due at once.
pub const DUE_NOW: &str = "due in 0 ms";

/// The longest error text of a settle, in bytes. Before apply version 5, it is also the longest result.
pub const TEXT_BYTES_MAX: usize = 4096;

/// The longest detail kept, in bytes. From apply version 4 on, it holds a settle's whole text after the location of a dead letter.
/// A value is never cut.
pub(crate) fn detail_bytes_max(kind: LedgerKind, apply_version: u32) -> usize {
    match kind {
        LedgerKind::Acked | LedgerKind::Saved | LedgerKind::Signaled => usize::MAX,
        _ if Rule::LongLedgerDetails.is_in_force(apply_version) => TEXT_BYTES_MAX + 512,
        _ => 1024,
    }
}

/// The result that an ack has stored with a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobResult<'a> {
    /// A value, as JSON text.
    Value(&'a str),
    /// The reason why the worker could not store its value.
    Error(&'a str),
}

impl<'a> JobResult<'a> {
    /// No JSON text starts like this.
    const ERROR_PREFIX: &'static str = "error: ";
    /// The longest encoding before apply version 5.
    pub(crate) const SHORT_BYTES_MAX: usize = Self::ERROR_PREFIX.len() + TEXT_BYTES_MAX;

    /// The detail of the ack's event.
    #[must_use]
    pub fn encode(self) -> String {
        match self {
            Self::Value(json) => json.to_owned(),
            Self::Error(text) => [Self::ERROR_PREFIX, text].concat(),
        }
    }

    /// Reads the detail of an ack's event. An ack without a result has the value `null`.
    #[must_use]
    pub fn decode(detail: &'a str) -> Self {
        match detail.strip_prefix(Self::ERROR_PREFIX) {
            Some(text) => Self::Error(text),
            None if detail.is_empty() => Self::Value("null"),
            None => Self::Value(detail),
        }
    }
}

/// The kind of a delivery event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LedgerKind {
    /// The delivery began, for this cause.
    Leased(Cause),
    /// The lease was restarted.
    Extended,
    /// The delivery ended for this cause, without finishing the message.
    LeaseEnded(Cause),
    /// The delivery ended with an ack.
    Acked,
    /// The message was dead-lettered in this group.
    Dead(Death),
    /// The messages were dropped from the group for this reason.
    Dropped(DropReason),
    /// The message was enqueued again because an operator redrove its dead letter.
    Redriven,
    /// The messages were enqueued again by an operator's backward seek.
    Replayed,
    /// The message was given a new due time.
    Rescheduled,
    /// The consumer that has just released the message gave it a new due time.
    Postponed,
    /// The job's saved values changed. A consumer's save also restarted the lease.
    Saved,
    /// The job got a signal.
    Signaled,
    /// The job was canceled while it ran. It is dropped when that lease ends.
    Canceled,
}

impl LedgerKind {
    /// Whether the event settles its messages.
    #[must_use]
    pub const fn is_end(self) -> bool {
        matches!(self, Self::Acked | Self::Dead(_) | Self::Dropped(_))
    }
}

/// One event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LedgerEvent {
    /// The group.
    pub group: GroupId,
    /// The kind of event.
    pub kind: LedgerKind,
    /// The first message.
    pub first_seq: Seq,
    /// The number of messages.
    pub count: u32,
    /// The delivery of the first message; the others are consecutive.
    pub first_delivery: DeliveryId,
    /// The attempt of each delivery.
    pub attempt: Attempt,
    /// The lease holder.
    pub member: MemberId,
    /// The delivery that this one follows; 0 for none.
    pub previous: DeliveryId,
    /// The cluster time of the event.
    pub time: TopicTime,
    /// The wall clock time, for display.
    pub wall: WallTime,
    /// The command, or the last applied command if no command caused the event.
    pub commit_index: CommitIndex,
    /// The leader's epoch.
    pub epoch: Epoch,
    /// For an ack, its result. For a nack, the error text. For a dead-lettered message, its dead letter's location and the error text. For a redriven
    /// message, the dead letter that it came from; for that dead letter, the message that it became.
    pub detail: String,
}

/// An error decoding a ledger event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LedgerError {
    /// The bytes end inside a field.
    #[error("the ledger event is truncated")]
    TooShort,
    /// A format version or value that this build does not know.
    #[error("invalid value {found} in ledger event field {field}")]
    Field {
        field: &'static str,
        /// The value found.
        found: u8,
    },
}

impl LedgerEvent {
    /// The event's bytes.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(FIXED_BYTES + self.detail.len());
        let (kind, cause) = match self.kind {
            LedgerKind::Leased(cause) => (1, cause.number()),
            LedgerKind::Extended => (2, 0),
            LedgerKind::LeaseEnded(cause) => (3, cause.number()),
            LedgerKind::Acked => (4, 0),
            LedgerKind::Dead(Death::Exhausted(cause)) => (5, cause.number()),
            LedgerKind::Dead(Death::Rejected) => (5, Cause::First.number()),
            LedgerKind::Dropped(reason) => (6, reason.number()),
            LedgerKind::Redriven => (7, 0),
            LedgerKind::Replayed => (8, 0),
            // Link events use the kinds 9 to 11.
            LedgerKind::Rescheduled => (12, 0),
            LedgerKind::Postponed => (13, 0),
            LedgerKind::Dead(Death::Expired) => (14, 0),
            LedgerKind::Dead(Death::Overflow) => (15, 0),
            LedgerKind::Saved => (SAVED, 0),
            LedgerKind::Signaled => (SIGNALED, 0),
            LedgerKind::Canceled => (18, 0),
        };
        out.put_slice(&[LEDGER_VERSION, kind, cause]);
        out.put_u64(self.group.get());
        out.put_u64(self.first_seq.get());
        out.put_u32(self.count);
        out.put_u64(self.first_delivery.get());
        out.put_u32(self.attempt.get());
        out.put_u64(self.member.get());
        out.put_u64(self.previous.get());
        out.put_u64(self.time.get());
        out.put_u64(self.wall.get());
        out.put_u64(self.commit_index.get());
        out.put_u64(self.epoch.get());
        out.put_slice(self.detail.as_bytes());
        out.freeze()
    }

    /// Reads an event.
    ///
    /// # Errors
    /// If the bytes are not an event of a known version.
    pub fn decode(mut bytes: Bytes) -> Result<Self, LedgerError> {
        if bytes.len() < FIXED_BYTES {
            return Err(LedgerError::TooShort);
        }
        let version = bytes.get_u8();
        if version != LEDGER_VERSION {
            return Err(LedgerError::Field { field: "version", found: version });
        }
        let kind = bytes.get_u8();
        let number = bytes.get_u8();
        let unknown = LedgerError::Field { field: "cause", found: number };
        let cause = || Cause::from_number(number).ok_or(unknown);
        let kind = match kind {
            1 => LedgerKind::Leased(cause()?),
            2 => LedgerKind::Extended,
            3 => LedgerKind::LeaseEnded(cause()?),
            4 => LedgerKind::Acked,
            5 => match cause()? {
                Cause::First => LedgerKind::Dead(Death::Rejected),
                cause => LedgerKind::Dead(Death::Exhausted(cause)),
            },
            6 => LedgerKind::Dropped(DropReason::from_number(number).ok_or(unknown)?),
            7 => LedgerKind::Redriven,
            8 => LedgerKind::Replayed,
            12 => LedgerKind::Rescheduled,
            13 => LedgerKind::Postponed,
            14 => LedgerKind::Dead(Death::Expired),
            15 => LedgerKind::Dead(Death::Overflow),
            SAVED => LedgerKind::Saved,
            SIGNALED => LedgerKind::Signaled,
            18 => LedgerKind::Canceled,
            found => return Err(LedgerError::Field { field: "kind", found }),
        };
        Ok(Self {
            kind,
            group: GroupId::new(bytes.get_u64()),
            first_seq: Seq::new(bytes.get_u64()),
            count: bytes.get_u32(),
            first_delivery: DeliveryId::new(bytes.get_u64()),
            attempt: Attempt::new(bytes.get_u32()),
            member: MemberId::new(bytes.get_u64()),
            previous: DeliveryId::new(bytes.get_u64()),
            time: TopicTime::new(bytes.get_u64()),
            wall: WallTime::new(bytes.get_u64()),
            commit_index: CommitIndex::new(bytes.get_u64()),
            epoch: Epoch::new(bytes.get_u64()),
            detail: String::from_utf8_lossy(&bytes).into_owned(),
        })
    }

    /// Reads an event if it is a save or a signal, and costs little if it is not.
    #[must_use]
    pub fn decode_save_or_signal(bytes: &Bytes) -> Option<Self> {
        matches!(bytes[..], [LEDGER_VERSION, SAVED | SIGNALED, ..]).then(|| Self::decode(bytes.clone()).ok())?
    }

    /// The event for a single message of the run; `None` if `seq` is outside the run.
    #[must_use]
    pub fn of_message(&self, seq: Seq) -> Option<Self> {
        let place = seq.get().checked_sub(self.first_seq.get()).filter(|place| *place < u64::from(self.count))?;
        let first_delivery = self.delivery_after(place)?;
        Some(Self { first_seq: seq, count: 1, first_delivery, ..self.clone() })
    }

    /// Merges `next` into this event if it continues the run. Returns whether it did.
    #[inline(always)]
    pub fn absorb(&mut self, next: &Self) -> bool {
        let follows = next.first_seq.get() == self.first_seq.get() + u64::from(self.count)
            && Some(next.first_delivery) == self.delivery_after(u64::from(self.count));
        let alike = self.kind == next.kind
            && self.group == next.group
            && self.attempt == next.attempt
            && self.member == next.member
            && self.previous == DeliveryId::ZERO
            && next.previous == DeliveryId::ZERO
            && self.commit_index == next.commit_index
            && is_same(&self.detail, &next.detail);
        if follows && alike {
            self.count += next.count;
        }
        follows && alike
    }

    /// The delivery id at an offset into the run; 0 if the event has no deliveries.
    fn delivery_after(&self, place: u64) -> Option<DeliveryId> {
        match self.first_delivery {
            DeliveryId::ZERO => Some(DeliveryId::ZERO),
            first => first.get().checked_add(place).map(DeliveryId::new),
        }
    }
}

/// Compares two strings, skipping the byte comparison if they are empty, as most details are. Comparing zero bytes at a
/// dangling pointer costs hundreds of cycles on some processors.
fn is_same(one: &str, other: &str) -> bool {
    one.len() == other.len() && (one.is_empty() || one == other)
}

/// The longest prefix of `text` that has at most `bytes` bytes and ends at a character boundary.
#[must_use]
pub fn longest_start(text: &str, bytes: usize) -> &str {
    &text[..text.floor_char_boundary(bytes)]
}

/// The numbers of [`LedgerKind::Saved`] and [`LedgerKind::Signaled`].
const SAVED: u8 = 16;
const SIGNALED: u8 = 17;
const FIXED_BYTES: usize = 3 + 8 + 8 + 4 + 8 + 4 + 8 + 8 + 8 + 8 + 8 + 8;

#[cfg(test)]
mod tests {
    use super::{LedgerEvent, LedgerKind};
    use mortarmq_delivery::{Death, DropReason};
    use mortarmq_types::{Attempt, Cause, CommitIndex, DeliveryId, Epoch, GroupId, MemberId, Seq, TopicTime, WallTime};

    fn event(seq: u64, delivery: u64) -> LedgerEvent {
        LedgerEvent {
            group: GroupId::new(1),
            kind: LedgerKind::LeaseEnded(Cause::Nacked),
            first_seq: Seq::new(seq),
            count: 1,
            first_delivery: DeliveryId::new(delivery),
            attempt: Attempt::FIRST,
            member: MemberId::new(5),
            previous: DeliveryId::ZERO,
            time: TopicTime::new(6),
            wall: WallTime::new(7),
            commit_index: CommitIndex::new(8),
            epoch: Epoch::new(9),
            detail: "no such customer".to_owned(),
        }
    }

    #[test]
    fn version_1_keeps_its_bytes() {
        let hex: String = event(3, 4).encode().iter().map(|byte| format!("{byte:02x}")).collect();
        let golden = concat!(
            "0103020000000000000001000000000000000300000001000000000000000400000001000000000000000500",
            "0000000000000000000000000000060000000000000007000000000000000800000000000000096e6f207375",
            "636820637573746f6d6572",
        );
        assert_eq!(hex, golden);
    }

    #[test]
    fn p7_an_event_survives_its_bytes_and_no_prefix_of_them_does() {
        for death in [Death::Rejected, Death::Expired, Death::Overflow, Death::Exhausted(Cause::ConsumerLost)] {
            let dead = LedgerEvent { kind: LedgerKind::Dead(death), ..event(3, 4) };
            assert_eq!(LedgerEvent::decode(dead.encode()), Ok(dead));
        }
        let bytes = event(3, 4).encode();
        assert_eq!(LedgerEvent::decode(bytes.clone()), Ok(event(3, 4)));
        for length in 0..super::FIXED_BYTES {
            assert!(LedgerEvent::decode(bytes.slice(..length)).is_err());
        }
    }

    #[test]
    fn p7_a_run_tells_each_of_its_messages_and_takes_in_only_what_follows() {
        let mut run = event(3, 10);
        assert!(run.absorb(&event(4, 11)));
        assert!(!run.absorb(&event(6, 12)), "a hole in the sequences ends a run");
        assert!(!run.absorb(&event(5, 13)), "a hole in the deliveries ends a run");
        assert_eq!(run.count, 2);
        let second = run.of_message(Seq::new(4)).expect("the run holds message 4");
        assert_eq!(second.first_delivery, DeliveryId::new(11));
        assert_eq!(run.of_message(Seq::new(5)), None);
        assert_eq!(run.of_message(Seq::new(2)), None);
    }

    #[test]
    fn p4_messages_that_were_dropped_one_after_the_other_are_one_event() {
        let kind = LedgerKind::Dropped(DropReason::Ttl);
        let dropped = |seq| LedgerEvent { kind, member: MemberId::ZERO, ..event(seq, 0) };
        let mut run = dropped(3);
        assert!(run.absorb(&dropped(4)) && !run.absorb(&dropped(6)));
        assert_eq!((run.count, LedgerEvent::decode(run.encode())), (2, Ok(run.clone())));
        let second = run.of_message(Seq::new(4)).expect("the run holds message 4");
        assert_eq!((second.kind, second.first_delivery), (kind, DeliveryId::ZERO));
        let delivered = LedgerEvent { previous: DeliveryId::new(9), ..dropped(5) };
        assert!(!run.absorb(&delivered), "its last delivery is its own");
    }

    #[test]
    fn p7_a_range_that_was_dropped_or_replayed_tells_each_of_its_messages_and_names_no_delivery() {
        for (kind, bytes) in [(LedgerKind::Dropped(DropReason::Seek), [6, 3]), (LedgerKind::Replayed, [8, 0])] {
            let range = LedgerEvent { kind, count: u32::MAX, ..event(3, 0) };
            assert_eq!(range.encode()[1..3], bytes);
            assert_eq!(LedgerEvent::decode(range.encode()), Ok(range.clone()));
            let last = range.of_message(Seq::new(u64::from(u32::MAX) + 2)).expect("the range holds it");
            assert_eq!((last.kind, last.first_delivery), (kind, DeliveryId::ZERO));
            assert_eq!(range.of_message(Seq::new(u64::from(u32::MAX) + 3)), None);
        }
        let redriven = LedgerEvent { kind: LedgerKind::Redriven, previous: DeliveryId::new(9), ..event(3, 0) };
        assert_eq!((redriven.encode()[1], LedgerEvent::decode(redriven.encode())), (7, Ok(redriven)));
        let mut bytes = event(3, 0).encode().to_vec();
        for (kind, reason) in [(6, 10), (9, 0), (19, 0)] {
            bytes[1..3].copy_from_slice(&[kind, reason]);
            assert!(LedgerEvent::decode(bytes.clone().into()).is_err(), "kind {kind}, reason {reason}");
        }
    }
}
