//! When a pull or receive that has no messages may end.

use mortarmq_types::MonotonicTime;

use crate::engine::Engine;
use crate::read::read_index::PendingQuery;

/// The end of a long poll.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    pub(super) at: MonotonicTime,
    pub(super) confirmation: Confirmation,
}

/// The evidence that this node was still the leader after the wait had ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Confirmation {
    Missing,
    Requested,
    Present,
}

impl Deadline {
    pub(super) const fn new(at: MonotonicTime) -> Self {
        Self { at, confirmation: Confirmation::Missing }
    }

    /// When the poll ends even if its group may still have messages for it.
    pub(super) const fn latest(self) -> MonotonicTime {
        self.at.after_ms(CHECK_GRACE_MS)
    }

    /// Whether an empty reply may be sent. In a cluster, that needs a read index, because a deposed leader does not know what has
    /// been published since. The first call requests one for `query`.
    pub(super) fn confirm_empty(&mut self, engine: &mut Engine, query: PendingQuery) -> bool {
        if self.confirmation == Confirmation::Missing && engine.base.has_peers() {
            self.confirmation = Confirmation::Requested;
            engine.reads.await_read_index(query);
        }
        self.confirmation != Confirmation::Requested
    }
}

/// How long an expired pull or receive may still wait for messages that exist, when the disk is slow.
const CHECK_GRACE_MS: u64 = 1000;
