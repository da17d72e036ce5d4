//! The reasons why a message waits.

use mortarmq_delivery::{Limit, ReachedLimit};
use mortarmq_types::{MemberId, Partition, Seq};

/// A reason why messages are not being delivered, most serious first. Its name is part of the HTTP API and the metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum WaitReason {
    /// The node cannot commit leases.
    Unavailable,
    /// The segment writer is too far behind (failure rule 8).
    Disk,
    /// An operator or a job has paused the group.
    Paused,
    /// Neither the index nor the record gives the next message's key, so nothing may overtake it (P8, P11).
    UnreadableIndex,
    /// A message is held because its record is corrupt (failure rule 3).
    Unreadable,
    /// The next message waits for its key, and the shard has no capacity to pass over it.
    StateEntriesMax,
    /// The setting of this name is reached.
    MaxAckedAhead,
    /// The setting of this name is reached.
    MaxPassedOver,
    /// The fixed limit on the waiting messages of hot keys is reached.
    HotKeyLimit,
    /// The fixed limit on the holders of leases is reached.
    HolderLimit,
    /// The setting of this name is reached.
    RateLimit,
    /// The setting of this name is reached.
    MaxLeases,
    /// The setting of this name is reached.
    MaxInFlight,
    /// A seek, purge, trim or change of order is in progress.
    #[strum(serialize = "moving")]
    Repositioning,
    /// The partition of an exclusive group is between two owners.
    Handover,
    /// Messages of a higher priority go first.
    Priority,
    /// A possible poison message needs a consumer to itself.
    Isolation,
    /// The group has no members, leases or waiting receives.
    NoConsumer,
    /// The consumer has a session, but no connection.
    Disconnected,
    /// The consumer's connection is congested.
    SlowConsumer,
    /// The next message does not fit the consumer's credit window.
    NoCredit,
    /// The group has consumers, but none has a pull or receive waiting.
    NotPolling,
    /// A key has as many leases as the setting of this name allows.
    MaxLeasesPerKey,
    /// A job has paused its key.
    KeyPaused,
    /// A key has had a lease within `key_interval_ms`.
    KeyInterval,
    /// A unique job that has begun holds its key until it ends.
    UniqueJob,
    /// Messages wait for another one of their key (P8).
    KeyOrder,
    /// A retry is not due.
    Backoff,
    /// A message that was published with a delay is not due.
    Delayed,
    /// A consumer holds the message.
    Leased,
}

/// A reason that applies to one partition of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait {
    pub reason: WaitReason,
    pub partition: Partition,
    /// The message that delivery waits for.
    pub seq: Option<Seq>,
    /// The value of the limit that is reached, or the priority that goes first.
    pub limit: Option<u64>,
    /// The consumer that delivery waits for.
    pub member: Option<MemberId>,
}

impl WaitReason {
    /// The name in views and metrics.
    pub(crate) fn name(self) -> &'static str {
        self.into()
    }

    /// Whether this is a limit or a fault.
    pub(crate) fn is_blocking(self) -> bool {
        self <= Self::MaxInFlight
    }
}

impl Wait {
    pub(super) const fn new(reason: WaitReason, partition: Partition) -> Self {
        Self { reason, partition, seq: None, limit: None, member: None }
    }

    pub(super) const fn at_limit(reached: ReachedLimit, partition: Partition) -> Self {
        let reason = match reached.limit {
            Limit::InFlight => WaitReason::MaxInFlight,
            Limit::Holders => WaitReason::HolderLimit,
            Limit::PassedOver => WaitReason::MaxPassedOver,
            Limit::Packed => WaitReason::HotKeyLimit,
            Limit::AckedAhead => WaitReason::MaxAckedAhead,
            Limit::KeyLeases => WaitReason::MaxLeasesPerKey,
            Limit::KeyInterval => WaitReason::KeyInterval,
            Limit::KeyPause => WaitReason::KeyPaused,
            Limit::UniqueJob => WaitReason::UniqueJob,
        };
        let limit = if matches!(reason, WaitReason::KeyPaused) { None } else { Some(reached.value) };
        Self { reason, partition, seq: reached.blocker, limit, member: None }
    }
}

#[cfg(test)]
mod tests {
    use strum::VariantNames;

    use super::WaitReason;

    #[test]
    fn reference_lists_every_reason() {
        let page = include_str!("../../../../docs/reference/delivery.md");
        let (_, section) = page.split_once("## Why messages wait").expect("the page has the section");

        for name in WaitReason::VARIANTS {
            assert!(section.contains(&format!("| `{name}` |")), "{name}");
        }
    }
}
