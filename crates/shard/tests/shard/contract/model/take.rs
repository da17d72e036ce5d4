//! Model of takes: leases for a holder that has no session. `deliver` models which messages they get.

use super::ends::Failure;
use super::{Group, Model, Seen, Verdict};
use mortarmq_shard::command::Deliver;
use mortarmq_shard::{Command, Grant, LeaseStyle, Outcome, Refusal, Setting, SettleKind, Take};
use mortarmq_types::MemberId;

pub(super) fn is_of_version_2(command: &Command) -> bool {
    match command {
        Command::CreateGroup(_)
        | Command::CreateQueue(_)
        | Command::ChangeQueue(_)
        | Command::DeleteIncarnation { .. }
        | Command::StartMoveTask(_)
        | Command::MoveTaskPage(_)
        | Command::EndMoveTask(_)
        | Command::SetNodes(_)
        | Command::Restored
        | Command::Transaction(_)
        | Command::EndRevocation(_)
        | Command::ChangeUser(_) => true,
        Command::JoinGroup(join) => join.settings.get(Setting::Type) == Some(1),
        Command::Deliver(deliver) => matches!(deliver.grant, Grant::Take(_)),
        Command::Settle(settle) => settle.items.iter().any(|item| {
            matches!(
                item.kind,
                SettleKind::ExtendFor { .. } | SettleKind::AckMessage | SettleKind::AckHidden | SettleKind::Hide { .. }
            )
        }),
        _ => false,
    }
}

/// The command that granted a consumer's first lease, if it has one.
pub(super) fn granted_to(group: &Group, holder: MemberId) -> Option<u64> {
    let mut leases = group.partitions.iter().flat_map(|partition| partition.leases());
    leases.find(|(_, lease)| lease.member == holder).map(|(_, lease)| lease.granted_at)
}

impl Model {
    pub(super) fn take(&mut self, deliver: &Deliver, take: Take, seen: &Seen<'_>) -> Verdict {
        let refused = |refusal| seen.expect(&Outcome::Refused(refusal));
        let Some(group) = self.groups.get(&deliver.group) else { return refused(Refusal::UnknownGroup) };
        if group.is_exclusive() {
            return refused(Refusal::ExclusiveGroup);
        }
        let partitions = u16::try_from(group.partitions.len()).expect("few");
        if let Some(requested) = take.partition.filter(|partition| partition.get() >= partitions) {
            return refused(Refusal::UnknownPartition { requested, partitions });
        }
        if deliver.member == MemberId::ZERO || group.members.contains_key(&deliver.member) {
            return refused(Refusal::HolderInUse);
        }
        let is_repeatable = take.style == LeaseStyle::Repeatable;
        if is_repeatable && !self.is_unchanged(deliver.group, deliver.member) {
            self.reach("repeat of a take whose leases have changed");
            return refused(Refusal::HolderInUse);
        }
        self.groups.get_mut(&deliver.group).expect("looked up above").idle_since = self.time;
        self.note_consumer(deliver.group);
        self.note_use(deliver.group);
        let group = self.groups[&deliver.group].clone();
        match granted_to(&group, deliver.member) {
            Some(granted_at) if is_repeatable => {
                self.restart(deliver, take);
                self.expect_same_leases(deliver, &self.groups[&deliver.group], Some(granted_at), seen)?;
            }
            Some(granted_at) => {
                self.reach("take repeated while it holds leases");
                return self.expect_same_leases(deliver, &group, Some(granted_at), seen).map(drop);
            }
            None => {
                self.lease_next(deliver, &group, seen)?;
                let held = self.held(deliver.group, deliver.member);
                if !held.is_empty() {
                    self.reach(if take.partition.is_some() {
                        "take from one partition"
                    } else {
                        "take from any partition"
                    });
                }
                self.repeatable
                    .insert((deliver.group, deliver.member), held.into_iter().filter(|_| is_repeatable).collect());
            }
        }
        if take.lease_ms == Some(0) {
            for number in 0..group.partitions.len() {
                while let Some((seq, _)) = self.first_held(deliver.group, number, deliver.member) {
                    self.reach("lease of 0 ms");
                    self.fail_without_backoff(deliver.group, number, seq, Failure::Expired);
                }
            }
        }
        Ok(())
    }
}
