//! Rebuilding from peers after the journal or checkpoint is corrupted, or the data is replaced by an older copy.
//!
//! The node may have acknowledged entries that it no longer has. It therefore neither votes nor acknowledges until it has
//! installed a leader's checkpoint at or after the last entry that leader had when it first heard of the loss. The leader's epoch
//! must not be below any that this node has known. docs/internals/repair.md explains why this is sufficient.
//!
//! # Invariants
//! 1. During the rebuild the replica sends nothing, is not ticked, and learns only the leader and epoch from messages.
//! 2. The rebuild ends with the install, once the data directory records it.
//!
//! # Source
//! Failure rule 3; P1; docs/internals/repair.md.

use mortarmq_replica::{CatchUpBody, PeerMessage, Snapshot};
use mortarmq_types::{Epoch, MonotonicTime, Mutant};

use crate::api::config::Now;
use crate::base::Base;
use crate::cluster::catch_up::CatchUp;

/// The progress of a rebuild.
#[derive(Debug, Default)]
pub(crate) struct Rejoin {
    /// The leader that was contacted, its epoch, and its last log index at that time.
    contact: Option<Contact>,
    next_report_at: MonotonicTime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Contact {
    leader: u64,
    epoch: Epoch,
    /// `None` until the leader has responded.
    last_log_index: Option<u64>,
}

impl CatchUp {
    /// Starts a rebuild from peers, because the local data is corrupt or lacks acknowledged entries.
    pub(crate) fn begin_rejoin(&mut self) {
        self.rejoin = Some(Rejoin::default());
    }

    /// Whether this node is rebuilding from peers after losing data. It neither votes nor acknowledges.
    pub(crate) fn is_rejoining(&self) -> bool {
        self.rejoin.is_some()
    }

    /// Handles a Raft message during a rebuild: notes the leader and ignores the rest.
    pub(super) fn handle_peer_while_rejoining(&mut self, base: &mut Base, now: Now, message: &PeerMessage) {
        let is_outdated = message.is_a_leaders() && message.epoch() < base.replica.epoch();
        if is_outdated && !Mutant::LaterEpochUntold.is_on() {
            // This node raised its epoch in an election no peer saw. It cannot follow an older leader, so it sends its epoch.
            return base.send_catch_up(message.from(), Snapshot::default(), CatchUpBody::Lost);
        }
        if self.fetching.is_installing() || !base.replica.follow(message) {
            return;
        }
        let found = Contact { leader: message.from(), epoch: message.epoch(), last_log_index: None };
        let Some(rejoin) = &mut self.rejoin else { return };
        if rejoin.contact.is_none_or(|known| (known.leader, known.epoch) != (found.leader, found.epoch)) {
            *rejoin = Rejoin { contact: Some(found), next_report_at: now.monotonic };
        }
        self.report_lost(base, now);
    }

    /// Periodically sends `Lost` to the leader, to report that this node has no data.
    pub(crate) fn report_lost(&mut self, base: &mut Base, now: Now) {
        let Some(rejoin) = &mut self.rejoin else { return };
        let Some(contact) = rejoin.contact.filter(|_| now.monotonic >= rejoin.next_report_at) else { return };
        rejoin.next_report_at = now.monotonic.after_ms(REPORT_INTERVAL_MS);
        base.send_catch_up(contact.leader, Snapshot::default(), CatchUpBody::Lost);
    }

    /// Handles the leader's reply to `Lost`: its last log index when it first received `Lost` from this node.
    pub(crate) fn handle_lost_reply(&mut self, base: &Base, from: u64, last_log_index: u64) {
        let epoch = base.replica.epoch();
        if let Some(contact) = self.rejoin.as_mut().and_then(|rejoin| rejoin.contact.as_mut())
            && (contact.leader, contact.epoch) == (from, epoch)
        {
            contact.last_log_index.get_or_insert(last_log_index);
        }
    }

    /// Whether the leader's snapshot is acceptable. A rebuilding node needs one that covers all it may have acknowledged.
    pub(crate) fn accepts_snapshot(&self, snapshot: Snapshot) -> bool {
        let Some(rejoin) = &self.rejoin else { return true };
        let last_log_index = rejoin.contact.and_then(|contact| contact.last_log_index);
        last_log_index.is_some_and(|last_log_index| snapshot.log_index >= last_log_index)
            || Mutant::RejoinTooEarly.is_on()
    }

    /// Ends the rebuild once the data directory records the install. The node then takes part normally.
    pub(super) fn end_rejoin(&mut self, base: &mut Base) {
        assert!(self.fetching.installed > 0, "invariant 2: no snapshot was installed");
        if self.rejoin.take().is_some() {
            base.conflict = None;
        }
    }
}

const REPORT_INTERVAL_MS: u64 = 500;
