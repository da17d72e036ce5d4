//! The commands `Deliver`, `LookAhead` and `ComparedKeys`, and their encoding.

use super::STEPS_MAX;
use super::codec::{CommandError, Fields};
use super::field::{Field, fields};
use bytes::{BufMut, BytesMut};
use mortarmq_delivery::{Comparison, MessageMeta};
use mortarmq_types::{GroupId, KeyHash, MemberId, Partition, Seq};

/// Leases a group's next messages to a consumer. It names no sequences: apply chooses the messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deliver {
    /// The group.
    pub group: GroupId,
    /// The member, or the holder of a [`Take`].
    pub member: MemberId,
    /// The terms of the leases.
    pub grant: Grant,
    /// The maximum number of messages.
    pub max_messages: u32,
    /// Index entries that the state no longer caches, which the leader has read from the segment index.
    pub range: Option<IndexRange>,
}

/// Offers the next messages of a fair group in one partition without leasing them, for at most [`STEPS_MAX`] steps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LookAhead {
    /// The group.
    pub group: GroupId,
    pub partition: Partition,
    /// As in [`Deliver`].
    pub range: Option<IndexRange>,
}

fields!(LookAhead { group, partition, range });

/// Tells a group which messages with one key hash have the same key. The leader has read that from their records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ComparedKeys {
    /// The group.
    pub group: GroupId,
    pub partition: Partition,
    pub comparisons: Vec<Comparison>,
}

fields!(ComparedKeys { group, partition, comparisons });
fields!(Comparison { earlier, later, is_same });

/// The terms on which messages are leased.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grant {
    /// Fills the member's credit window.
    Push {
        /// The window in messages.
        window_messages: u32,
        /// The window in bytes.
        window_bytes: u64,
    },
    /// Serves one pull of a member.
    Pull {
        /// Identifies the process that received the pull.
        node_incarnation: u64,
        /// The pull's id in that process.
        pull_id: u64,
        /// The byte limit; 0 is no limit.
        max_bytes: u64,
    },
    /// Serves a caller that is not a member of the group. Needs apply version 2.
    Take(Take),
}

impl Grant {
    /// The terms of the take, if this is one.
    pub(crate) const fn as_take(self) -> Option<Take> {
        if let Self::Take(take) = self { Some(take) } else { None }
    }
}

/// The terms of leases that no session holds. [`Deliver::member`] is then a *holder*: a random id that the caller generates for
/// one call and repeats when it retries that call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Take {
    /// The byte limit; 0 is no limit. The first message may exceed it.
    pub max_bytes: u64,
    /// The lease duration, at most [`LEASE_MAX_MS`](crate::settings::LEASE_MAX_MS); `None` uses the group's `lease_ms`. With 0,
    /// the same command also expires the leases.
    pub lease_ms: Option<u32>,
    /// The only partition to lease from, if any.
    pub partition: Option<Partition>,
    /// The kind of leases.
    pub style: LeaseStyle,
}

/// The kind of leases that a take grants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub enum LeaseStyle {
    /// Leases like those of a member.
    #[default]
    Plain,
    /// [Visibility timeouts](mortarmq_delivery::visibility).
    Visibility,
    /// Visibility timeouts whose holder the client chose, so that it can repeat the request. A repeat restarts the leases if all
    /// are live and unchanged, and is rejected if only some are.
    Repeatable,
    /// As `Plain`, but under key order only the first message of each key. Needs apply version 6.
    Heads,
}

impl LeaseStyle {
    /// Whether the leases are visibility timeouts.
    #[must_use]
    pub const fn is_visibility(self) -> bool {
        matches!(self, Self::Visibility | Self::Repeatable)
    }
}

/// Index entries of consecutive messages in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexRange {
    pub partition: Partition,
    /// The sequence of the first entry.
    pub first: Seq,
    /// The entries, at most [`STEPS_MAX`].
    pub facts: Vec<MessageMeta>,
}

impl Field for Deliver {
    fn write(&self, out: &mut BytesMut) {
        out.put_u64(self.group.get());
        out.put_u64(self.member.get());
        match self.grant {
            Grant::Push { window_messages, window_bytes } => {
                out.put_u8(0);
                out.put_u32(window_messages);
                out.put_u64(window_bytes);
            }
            Grant::Pull { node_incarnation, pull_id, max_bytes } => {
                out.put_u8(1);
                out.put_u64(node_incarnation);
                out.put_u64(pull_id);
                out.put_u64(max_bytes);
            }
            Grant::Take(take) => {
                out.put_u8(match take.style {
                    LeaseStyle::Plain => 2,
                    LeaseStyle::Visibility => 3,
                    LeaseStyle::Repeatable => 4,
                    LeaseStyle::Heads => 5,
                });
                out.put_u64(take.max_bytes);
                out.put_u16(take.partition.unwrap_or(Partition::ANY).get());
                out.put_u8(u8::from(take.lease_ms.is_some()));
                take.lease_ms.into_iter().for_each(|lease_ms| out.put_u32(lease_ms));
            }
        }
        out.put_u32(self.max_messages);
        self.range.write(out);
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        let group = GroupId::new(fields.u64()?);
        let member = MemberId::new(fields.u64()?);
        let grant = match fields.u8()? {
            0 => Grant::Push { window_messages: fields.u32()?, window_bytes: fields.u64()? },
            1 => Grant::Pull { node_incarnation: fields.u64()?, pull_id: fields.u64()?, max_bytes: fields.u64()? },
            kind @ 2..=5 => Grant::Take(Take {
                style: match kind {
                    2 => LeaseStyle::Plain,
                    3 => LeaseStyle::Visibility,
                    4 => LeaseStyle::Repeatable,
                    _ => LeaseStyle::Heads,
                },
                max_bytes: fields.u64()?,
                partition: Some(Partition::new(fields.u16()?)).filter(|partition| *partition != Partition::ANY),
                lease_ms: if fields.flag("has lease_ms")? { Some(fields.lease_ms()?) } else { None },
            }),
            found => return Err(CommandError::Field { field: "grant", found: u64::from(found) }),
        };
        Ok(Self { group, member, grant, max_messages: fields.u32()?, range: fields.read("range")? })
    }
}

impl Field for IndexRange {
    fn write(&self, out: &mut BytesMut) {
        out.put_u16(self.partition.get());
        out.put_u64(self.first.get());
        out.put_u16(u16::try_from(self.facts.len()).expect("a range has at most STEPS_MAX index entries"));
        for fact in &self.facts {
            out.put_u64(fact.key_hash.get());
            out.put_u32(fact.size_bytes);
            out.put_u64(fact.expires_at_ms);
        }
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        let partition = Partition::new(fields.u16()?);
        let first = Seq::new(fields.u64()?);
        let count = fields.count("index entries", STEPS_MAX as usize)?;
        // The end of a range is computed from its start, and must not overflow.
        if first == Seq::ZERO || first.get() > u64::MAX - u64::from(STEPS_MAX) {
            return Err(CommandError::Field { field: "first", found: first.get() });
        }
        let fact = |fields: &mut Fields| {
            Ok(MessageMeta {
                key_hash: KeyHash::new(fields.u64()?),
                size_bytes: fields.u32()?,
                expires_at_ms: fields.u64()?,
            })
        };
        let facts = (0..count).map(|_| fact(fields)).collect::<Result<_, CommandError>>()?;
        Ok(Self { partition, first, facts })
    }
}
