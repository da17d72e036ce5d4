//! Expiry of offered messages, wherever they wait: behind their key, packed, in backoff or deferred. A lease or a hold suspends it.

use mortarmq_types::{Seq, TopicTime};

use crate::admin::drop_reason::DropReason;
use crate::collections::delta_set::{DeltaSet, Numbers};
use crate::group_partition::GroupPartition;
use crate::lease::Dropped;

/// The messages that have a TTL, by its end.
pub(crate) type Expiries = DeltaSet<Expiry, 2>;

/// The end of a message's TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Expiry {
    at: TopicTime,
    seq: Seq,
}

impl Expiry {
    /// Returns `None` for a message without a TTL.
    #[inline]
    pub(crate) fn of(seq: Seq, expires_at_ms: u64) -> Option<Self> {
        (expires_at_ms != 0).then_some(Self { at: TopicTime::new(expires_at_ms), seq })
    }
}

impl Numbers<2> for Expiry {
    fn to_numbers(self) -> [u64; 2] {
        [self.at.get(), self.seq.get()]
    }

    fn from_numbers([at, seq]: [u64; 2]) -> Self {
        Self { at: TopicTime::new(at), seq: Seq::new(seq) }
    }
}

impl GroupPartition {
    /// When the first offered message expires. `None` during a reposition, which must end first.
    #[must_use]
    pub fn next_expiry(&self) -> Option<TopicTime> {
        if self.is_repositioning() { None } else { self.first_expiry().map(|first| first.at) }
    }

    /// Drops the message that [expires next](Self::next_expiry).
    ///
    /// # Panics
    /// If there is none.
    /// # Source
    /// P4, P9.
    pub fn expire_next(&mut self) -> Dropped {
        let seq = self.first_expiry().expect("the caller has found an expiry").seq;
        let entry = self.entries.get(seq).or_else(|| Some(self.packed.get(seq)?.entry()));
        let source = self.source_of(seq);

        self.remove_single(seq);
        Dropped { source, ..self.count_drop(seq, &entry.expect("an indexed message is offered"), DropReason::Ttl) }
    }

    fn first_expiry(&self) -> Option<Expiry> {
        self.entries.first_expiry().into_iter().chain(self.packed.first_expiry()).min()
    }
}
