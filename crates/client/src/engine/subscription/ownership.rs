//! The partitions that a member of an exclusive group owns, and the steps of giving one up.

use std::collections::{BTreeMap, VecDeque};

use mortarmq_types::Partition;
use mortarmq_wire::ops::{ControlAck, Notice, NoticeKind};

use super::{Effects, Link, Sent, Subscription};
use crate::event::{Event, Ownership, Revocation};

/// The owned partitions, and the changes that the application has yet to see.
#[derive(Debug, Default)]
pub(super) struct Partitions {
    owned: BTreeMap<Partition, Owned>,
    changes: VecDeque<(Ownership, Change)>,
}

#[derive(Debug)]
struct Owned {
    /// The latest notice.
    notice: Notice,
    /// Whether the application has finished with the revocation.
    is_let_go: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Assigned,
    Revoked,
    Lost,
}

impl Subscription {
    /// Whether the application has yet to see a change of ownership.
    pub(crate) fn has_changes(&self) -> bool {
        !self.partitions.changes.is_empty()
    }

    /// Handles a NOTICE. The messages of a revoked partition that the application has not seen are released.
    pub(crate) fn noticed(&mut self, notice: Notice, effects: &mut Effects) {
        let ownership = Ownership { partition: notice.partition, epoch: notice.ownership_epoch };
        self.partitions.owned.insert(notice.partition, Owned { notice, is_let_go: false });
        if notice.kind == NoticeKind::Assign {
            return self.partitions.changes.push_back((ownership, Change::Assigned));
        }
        self.partitions.changes.push_back((ownership, Change::Revoked));
        self.hand_over.release_buffered(|partition| partition == notice.partition);
        self.record_revocation(effects);
    }

    /// Whether a delivery must be released because its partition is revoked. A resume sends such deliveries again.
    pub(super) fn is_revoked(&self, partition: Partition) -> bool {
        let is_assigned = |owned: &Owned| owned.notice.kind == NoticeKind::Assign;
        self.settings.is_exclusive && !self.partitions.owned.get(&partition).is_some_and(is_assigned)
    }

    /// Gives up all partitions when the subscription's handle ends. A resume assigns those again that the member still owns.
    pub(super) fn lose_partitions(&mut self, effects: &mut Effects) {
        let owned = std::mem::take(&mut self.partitions.owned);
        if owned.is_empty() {
            return;
        }
        for Owned { notice, .. } in owned.into_values().filter(|owned| owned.notice.kind == NoticeKind::Assign) {
            let ownership = Ownership { partition: notice.partition, epoch: notice.ownership_epoch };
            self.partitions.changes.push_back((ownership, Change::Lost));
        }
        self.hand_over.interrupt();
        self.record_revocation(effects);
        effects.wake(&self.ready);
    }

    /// Takes the oldest change of ownership.
    pub(super) fn next_change(&mut self) -> Option<Event> {
        let (ownership, change) = self.partitions.changes.pop_front()?;
        Some(match change {
            Change::Assigned => Event::Assigned(ownership),
            Change::Revoked | Change::Lost => {
                Event::Revoked(Revocation { ownership, is_lost: change == Change::Lost, home: self.home.clone() })
            }
        })
    }

    /// Records that the application has finished with a revocation.
    pub(crate) fn let_go(&mut self, ownership: Ownership) {
        // A resume has announced this revocation again, and the application has yet to see that.
        if self.partitions.changes.iter().any(|(changed, _)| *changed == ownership) {
            return;
        }
        let owned = self.partitions.owned.get_mut(&ownership.partition);
        if let Some(owned) = owned.filter(|owned| owned.notice.ownership_epoch == ownership.epoch) {
            owned.is_let_go = owned.notice.kind == NoticeKind::Revoke;
        }
    }

    /// Discards the changes if the application does not read them, so that a busy handler does not delay a revocation.
    pub(super) fn skip_changes(&mut self) {
        while let Some((ownership, _)) = self.partitions.changes.pop_front() {
            self.let_go(ownership);
        }
    }

    /// Confirms each revocation whose deliveries are all settled.
    pub(super) fn confirm_revocations(&mut self, link: &mut Link) {
        let is_done =
            |partition: &Partition, owned: &mut Owned| owned.is_let_go && !self.hand_over.holds_any(*partition);
        for (_, owned) in self.partitions.owned.extract_if(.., is_done) {
            ControlAck::of(&owned.notice).encode(&mut link.out);
            link.sent.push_back(Sent::ControlAck { subscription: self.home.subscription });
        }
    }

    /// Records that the broker may release this consumer's leases. The client cannot know since when.
    fn record_revocation(&self, effects: &mut Effects) {
        effects.tell(
            self.event_builder
                .as_ref()
                .map(|event_builder| event_builder.revoked(self.first_asked_ns.unwrap_or_default())),
        );
    }
}
