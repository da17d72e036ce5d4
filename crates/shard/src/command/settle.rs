//! The `Settle` command and its encoding.

use super::codec::{CommandError, Fields, put_long_text, put_text};
use super::field::Field;
use super::{ITEMS_MAX, StartStep};
use crate::ledger::{JobResult, SaveEvent};
use crate::parents::JobRun;
use bytes::{BufMut, BytesMut};
use mortarmq_types::{DeliveryId, GroupId, Partition, Seq};

/// Ends or extends deliveries of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settle {
    /// The group.
    pub group: GroupId,
    /// The items, in order. Together they name at most [`ITEMS_MAX`] deliveries.
    pub items: Vec<SettleItem>,
}

/// Consecutive deliveries of consecutive messages, all settled in the same way.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub struct SettleItem {
    pub partition: Partition,
    /// The first message.
    pub first_seq: Seq,
    /// The first message's delivery.
    pub first_delivery: DeliveryId,
    /// The number of deliveries.
    pub count: u32,
    /// The action.
    pub kind: SettleKind,
}

/// The action that a settle applies to its deliveries.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub enum SettleKind {
    /// Finishes the message: it is never delivered again.
    Ack,
    /// Schedules a retry and counts an attempt.
    Nack {
        /// The wait before the retry; 0 uses the group's backoff.
        delay_ms: u32,
        /// The consumer's error text.
        error: String,
    },
    /// Dead-letters the message, whatever its attempt.
    DeadLetter {
        /// The consumer's error text.
        error: String,
    },
    /// Makes the message available again without counting an attempt.
    Release,
    /// Restarts the lease, with the group's `lease_ms`.
    Extend,
    /// Restarts the lease with this duration, which may shorten it. Needs apply version 2.
    ExtendFor {
        /// At most [`LEASE_MAX_MS`](crate::settings::LEASE_MAX_MS). 0 is a nack without backoff.
        lease_ms: u32,
    },
    /// Issued by the broker: holds a message whose record is unreadable (failure rule 3).
    Hold {
        /// The read error, with file and offset.
        error: String,
    },
    /// Issued by the broker: retries a held message. The item names the delivery that found it unreadable.
    Resume,
    /// Acks the message, also if the delivery has ended or another has followed it. Needs apply version 2.
    AckMessage,
    /// Acks the message if the delivery is live, or was its last and the message is still hidden. Needs apply version 2.
    AckHidden,
    /// Hides the message from now on, if the delivery is its last. Needs apply version 2.
    Hide {
        /// At most [`LEASE_MAX_MS`](crate::settings::LEASE_MAX_MS). For a live delivery, 0 is a nack without backoff.
        for_ms: u32,
    },
    /// Releases the message, and delivers it again after a delay. Needs apply version 3.
    Postpone {
        /// The delay; 0 is a plain release.
        delay_ms: u64,
    },
    /// As [`Self::Ack`], and keeps a result in the message's history. Needs apply version 4, or 5 for one over 4 KiB.
    AckWith {
        /// An encoded [`JobResult`].
        result: String,
    },
    /// As [`Self::Extend`], and keeps values in the message's history. Needs apply version 5, or 6 with anything but values.
    Save {
        /// At most [`ITEMS_MAX`] encoded [`SaveEvent`]s.
        values: Vec<String>,
        /// Whether a step has succeeded, so that the message's attempts and backoff start again. Needs apply version 6.
        // A leader of the previous release must still be able to decode a plain save.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_advanced: bool,
    },
    /// Only in a transaction, whose messages it makes the job's children: as [`Self::Save`], with their positions as the value.
    /// Needs apply version 6.
    Start(Box<StartStep>),
    /// As [`Self::Postpone`], and the leader ends the delay once some jobs of this shard have ended. Needs apply version 6.
    Await {
        /// The longest wait.
        delay_ms: u64,
        /// At most [`ITEMS_MAX`] runs.
        jobs: Box<[JobRun]>,
        /// Whether any signal also ends the delay, even one that has arrived during the lease. Without jobs, nothing else then does.
        on_signal: bool,
    },
    /// As [`Self::Postpone`], and in a fair group no message with its key is leased during the delay. Needs apply version 6.
    PostponeKey {
        /// The delay of the message, and the length of the pause.
        delay_ms: u64,
    },
}

impl SettleKind {
    /// Whether it acks exactly the delivery that it names.
    #[must_use]
    pub const fn is_ack(&self) -> bool {
        matches!(self, Self::Ack | Self::AckWith { .. })
    }

    /// Whether a transaction can hold it.
    #[must_use]
    pub const fn is_transactional(&self) -> bool {
        self.is_ack() || matches!(self, Self::Start(_))
    }

    /// The error text or result that the ledger keeps; empty for none.
    #[must_use]
    pub fn text(&self) -> &str {
        match self {
            Self::Nack { error, .. } | Self::DeadLetter { error } | Self::Hold { error } => error,
            Self::AckWith { result } => result,
            _ => "",
        }
    }

    /// The values that it saves.
    #[must_use]
    pub fn saved(&self) -> &[String] {
        if let Self::Save { values, .. } = self { values } else { &[] }
    }

    /// Whether it is a save that resets the attempts.
    #[must_use]
    pub const fn is_advanced(&self) -> bool {
        matches!(self, Self::Save { is_advanced: true, .. })
    }

    /// The bytes of the values that it saves.
    #[must_use]
    pub fn saved_bytes(&self) -> usize {
        self.saved().iter().map(String::len).sum()
    }

    /// Whether it stores a result or saved values, which a full disk refuses (failure rule 8).
    #[must_use]
    pub fn has_values(&self) -> bool {
        matches!(self, Self::AckWith { .. }) || !self.saved().is_empty()
    }

    /// The first apply version that has it.
    #[must_use]
    pub fn apply_version(&self) -> u32 {
        match self {
            Self::Save { is_advanced: true, .. } | Self::Start(_) | Self::Await { .. } | Self::PostponeKey { .. } => 6,
            Self::Save { values, .. } if values.iter().any(|detail| SaveEvent::is_of_version_6(detail)) => 6,
            Self::Save { .. } => 5,
            Self::AckWith { result } if result.len() > JobResult::SHORT_BYTES_MAX => 5,
            Self::AckWith { .. } => 4,
            Self::Postpone { .. } => 3,
            Self::ExtendFor { .. } | Self::AckMessage | Self::AckHidden | Self::Hide { .. } => 2,
            Self::Ack
            | Self::Nack { .. }
            | Self::DeadLetter { .. }
            | Self::Release
            | Self::Extend
            | Self::Hold { .. }
            | Self::Resume => 1,
        }
    }
}

impl Field for Settle {
    fn write(&self, out: &mut BytesMut) {
        out.put_u64(self.group.get());
        out.put_u16(u16::try_from(self.items.len()).expect("a settle has at most ITEMS_MAX items"));
        for item in &self.items {
            out.put_u16(item.partition.get());
            out.put_u64(item.first_seq.get());
            out.put_u64(item.first_delivery.get());
            out.put_u16(u16::try_from(item.count).expect("a settle has at most ITEMS_MAX deliveries"));
            match &item.kind {
                SettleKind::Ack => out.put_u8(0),
                SettleKind::Nack { delay_ms, error } => {
                    out.put_u8(1);
                    out.put_u32(*delay_ms);
                    put_text(out, error);
                }
                SettleKind::Release => out.put_u8(2),
                SettleKind::Extend => out.put_u8(3),
                SettleKind::Hold { error } => {
                    out.put_u8(4);
                    put_text(out, error);
                }
                SettleKind::Resume => out.put_u8(5),
                SettleKind::DeadLetter { error } => {
                    out.put_u8(6);
                    put_text(out, error);
                }
                SettleKind::ExtendFor { lease_ms } => {
                    out.put_u8(7);
                    out.put_u32(*lease_ms);
                }
                SettleKind::AckMessage => out.put_u8(8),
                SettleKind::AckHidden => out.put_u8(9),
                SettleKind::Hide { for_ms } => {
                    out.put_u8(10);
                    out.put_u32(*for_ms);
                }
                SettleKind::Postpone { delay_ms } => {
                    out.put_u8(11);
                    out.put_u64(*delay_ms);
                }
                SettleKind::PostponeKey { delay_ms } => {
                    out.put_u8(19);
                    out.put_u64(*delay_ms);
                }
                SettleKind::Start(step) => {
                    out.put_u8(16);
                    step.write(out);
                }
                SettleKind::Await { delay_ms, jobs, on_signal } => {
                    out.put_u8(if *on_signal { 18 } else { 17 });
                    out.put_u64(*delay_ms);
                    jobs.to_vec().write(out);
                }
                SettleKind::AckWith { result } if item.kind.apply_version() < 5 => {
                    out.put_u8(12);
                    put_text(out, result);
                }
                SettleKind::AckWith { result } => {
                    out.put_u8(13);
                    put_long_text(out, result);
                }
                SettleKind::Save { values, is_advanced } => {
                    out.put_u8(if *is_advanced { 15 } else { 14 });
                    out.put_u16(u16::try_from(values.len()).expect("a save has at most ITEMS_MAX values"));
                    for value in values {
                        put_long_text(out, value);
                    }
                }
            }
        }
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        let group = GroupId::new(fields.u64()?);
        let count = fields.count("items", ITEMS_MAX)?;
        let mut items = Vec::with_capacity(count);
        let mut deliveries = 0_usize;
        for _ in 0..count {
            let item = SettleItem {
                partition: Partition::new(fields.u16()?),
                first_seq: Seq::new(fields.u64()?),
                first_delivery: DeliveryId::new(fields.u64()?),
                count: u32::from(fields.u16()?),
                kind: match fields.u8()? {
                    0 => SettleKind::Ack,
                    1 => SettleKind::Nack { delay_ms: fields.u32()?, error: fields.text()? },
                    2 => SettleKind::Release,
                    3 => SettleKind::Extend,
                    4 => SettleKind::Hold { error: fields.text()? },
                    5 => SettleKind::Resume,
                    6 => SettleKind::DeadLetter { error: fields.text()? },
                    7 => SettleKind::ExtendFor { lease_ms: fields.lease_ms()? },
                    8 => SettleKind::AckMessage,
                    9 => SettleKind::AckHidden,
                    10 => SettleKind::Hide { for_ms: fields.lease_ms()? },
                    11 => SettleKind::Postpone { delay_ms: fields.u64()? },
                    12 => SettleKind::AckWith { result: fields.text()? },
                    13 => SettleKind::AckWith { result: fields.long_text()? },
                    kind @ (14 | 15) => {
                        let values = (0..fields.count("values", ITEMS_MAX)?).map(|_| fields.long_text());
                        SettleKind::Save { values: values.collect::<Result<_, _>>()?, is_advanced: kind == 15 }
                    }
                    16 => SettleKind::Start(fields.read("step")?),
                    kind @ (17 | 18) => SettleKind::Await {
                        delay_ms: fields.u64()?,
                        jobs: fields.read::<Vec<_>>("jobs")?.into(),
                        on_signal: kind == 18,
                    },
                    19 => SettleKind::PostponeKey { delay_ms: fields.u64()? },
                    found => return Err(CommandError::Field { field: "kind", found: u64::from(found) }),
                },
            };
            deliveries += item.count as usize;
            if deliveries > ITEMS_MAX {
                return Err(CommandError::Field { field: "deliveries", found: deliveries as u64 });
            }
            items.push(item);
        }
        Ok(Self { group, items })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, codec};

    #[test]
    fn results_and_saves_keep_their_bytes() {
        let long = "7".repeat(1 << 16);
        assert_encoding(SettleKind::AckWith { result: "[]".to_owned() }, b"\x0c\0\x02[]", 4);
        assert_encoding(
            SettleKind::AckWith { result: long.clone() },
            &[b"\x0d\0\x01\0\0", long.as_bytes()].concat(),
            5,
        );
        assert_encoding(SettleKind::PostponeKey { delay_ms: 5 }, b"\x13\0\0\0\0\0\0\0\x05", 6);
        assert_encoding(save(false), b"\x0e\0\x01\0\0\0\x051 a\n2", 5);
        assert_encoding(save(true), b"\x0f\0\x01\0\0\0\x051 a\n2", 6);
        let drop = SettleKind::Save { values: vec!["drop 1 a\n".to_owned()], is_advanced: false };
        assert_encoding(drop, b"\x0e\0\x01\0\0\0\x09drop 1 a\n", 6);
    }

    #[test]
    fn plain_save_in_a_call_has_no_new_field() {
        assert_eq!(rmp_serde::to_vec(&save(false)).unwrap(), b"\x81\xa4Save\x91\x91\xa51 a\n2");
        for kind in [save(false), save(true)] {
            assert_eq!(rmp_serde::from_slice::<SettleKind>(&rmp_serde::to_vec(&kind).unwrap()).unwrap(), kind);
        }
    }

    fn save(is_advanced: bool) -> SettleKind {
        SettleKind::Save { values: vec!["1 a\n2".to_owned()], is_advanced }
    }

    #[test]
    fn starts_and_waits_keep_their_bytes() {
        let step = StartStep { number: 1, name: "a".to_owned(), digest: "ff".to_owned() };
        assert_encoding(SettleKind::Start(step.into()), b"\x10\0\0\0\x01\0\x01a\0\x02ff", 6);

        let run = JobRun { topic: 2.into(), partition: 3.into(), first_seq: 4.into(), count: 5 };
        let golden = b"\x11\0\0\0\0\0\0\0\x01\0\x01\0\0\0\0\0\0\0\x02\0\x03\0\0\0\0\0\0\0\x04\0\x05";
        assert_encoding(SettleKind::Await { delay_ms: 1, jobs: [run].into(), on_signal: false }, golden, 6);
        assert_encoding(
            SettleKind::Await { delay_ms: 1, jobs: [].into(), on_signal: true },
            b"\x12\0\0\0\0\0\0\0\x01\0\0",
            6,
        );
    }

    fn assert_encoding(kind: SettleKind, golden: &[u8], apply_version: u32) {
        let item = SettleItem { partition: 2.into(), first_seq: 3.into(), first_delivery: 4.into(), count: 1, kind };
        let command = Command::Settle(Settle { group: 1.into(), items: vec![item] });
        let mut encoded = BytesMut::new();
        codec::encode(&mut encoded, &command);

        let head = b"\0\0\0\0\0\0\0\x01\0\x01\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x04\0\x01";
        assert_eq!(encoded[5..], [head, golden].concat());
        assert_eq!(command.apply_version(), apply_version);
        assert_eq!(codec::decode(encoded.freeze().slice(4..)), Ok(command));
    }
}
