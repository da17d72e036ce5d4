//! Model of repeated pulls: they get the same leases, never new ones.

use super::deliver::{Hand, handed};
use super::{Group, Model, Seen, Stands, Verdict, allowed};
use mortarmq_delivery::Leased;
use mortarmq_shard::command::Deliver;
use mortarmq_shard::{Effect, Grant, Outcome};
use mortarmq_types::{Attempt, DeliveryId, LeaseTime, Seq};

/// A member's last nonempty pull.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pulled {
    node_incarnation: u64,
    pull_id: u64,
    granted_at: u64,
}

impl Model {
    /// Checks the leases of a repeated pull. Returns whether the command is one.
    pub(super) fn pulled_again(&mut self, deliver: &Deliver, group: &Group, seen: &Seen<'_>) -> Verdict<bool> {
        let Grant::Pull { node_incarnation, pull_id, .. } = deliver.grant else { return Ok(false) };
        let Some(last) = self.pulled.get(&(deliver.group, deliver.member)).copied() else { return Ok(false) };
        if last.node_incarnation != node_incarnation || last.pull_id < pull_id {
            return Ok(false);
        }
        let granted_at = (last.pull_id == pull_id).then_some(last.granted_at);
        let count = self.expect_same_leases(deliver, group, granted_at, seen)?;
        self.reach(if count > 0 { "a pull came again" } else { "a pull came again, and nothing of it is live" });
        Ok(true)
    }

    /// Checks that a command returns exactly the consumer's live leases from the command `granted_at`, and counts them.
    pub(super) fn expect_same_leases(
        &self,
        deliver: &Deliver,
        group: &Group,
        granted_at: Option<u64>,
        seen: &Seen<'_>,
    ) -> Verdict<u32> {
        let found = handed(seen, deliver, group, self)?;
        let mut expected = Hand::new();
        for (number, obligation) in group.partitions.iter().enumerate() {
            let messages = &self.topics[&group.topic].partitions[number];
            let mut leased = Vec::new();
            for (seq, lease) in obligation.leases() {
                if lease.member != deliver.member || Some(lease.granted_at) != granted_at {
                    continue;
                }
                let open = obligation.open(seq).expect("it is leased");
                allowed!(matches!(open.stands, Stands::Leased(_)), "{seq} is leased");
                leased.push(Leased {
                    seq: Seq::new(seq),
                    delivery_id: DeliveryId::new(lease.delivery),
                    attempt: Attempt::new(open.attempt),
                    cause: open.cause,
                    previous: DeliveryId::new(open.previous),
                    size_bytes: messages.get(seq).size,
                    deadline: LeaseTime::new(lease.deadline),
                    source: open.source.map(Seq::new),
                    first_received: open.first_received,
                });
            }
            leased.sort_by_key(|lease| lease.delivery_id);
            if !leased.is_empty() {
                expected.push((number, leased));
            }
        }
        if self.has_priorities(group.topic) {
            expected.reverse();
        }
        allowed!(found == expected, "P5: a repeated request got {found:?}\n  expected {expected:?}");
        check_granted_at(seen, granted_at)?;
        let count = u32::try_from(expected.iter().map(|(_, leased)| leased.len()).sum::<usize>()).expect("few");
        seen.expect(&Outcome::Delivered { count, too_large: None })?;
        Ok(count)
    }

    /// Records a nonempty pull.
    pub(super) fn note_pull(&mut self, deliver: &Deliver) {
        if let Grant::Pull { node_incarnation, pull_id, .. } = deliver.grant {
            let pulled = Pulled { node_incarnation, pull_id, granted_at: self.commit_index };
            self.pulled.insert((deliver.group, deliver.member), pulled);
        }
    }
}

/// Checks which command granted the delivered leases.
pub(super) fn check_granted_at(seen: &Seen<'_>, expected: Option<u64>) -> Verdict {
    for effect in &seen.effects {
        let Effect::Deliver(found) = effect else { continue };
        let granted_at = found.granted_at.commit_index.get();
        allowed!(Some(granted_at) == expected, "granted at {granted_at}, expected {expected:?}");
    }
    Ok(())
}
