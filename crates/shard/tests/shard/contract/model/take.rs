//! Model of takes: leases for a holder that has no session. `deliver` models which messages they get.

use super::ends::Failure;
use super::{Model, Path, Seen, Verdict};
use mortarmq_shard::command::Deliver;
use mortarmq_shard::{Command, Grant, Outcome, Refusal, SettleKind, Take};
use mortarmq_types::MemberId;

pub(super) fn is_of_version_2(command: &Command) -> bool {
    match command {
        Command::CreateGroup(_)
        | Command::CreateQueue(_)
        | Command::ChangeQueue(_)
        | Command::DeleteIncarnation { .. }
        | Command::ChangeUser(_) => true,
        Command::Deliver(deliver) => matches!(deliver.grant, Grant::Take(_)),
        Command::Settle(settle) => settle.items.iter().any(|item| matches!(item.kind, SettleKind::ExtendFor { .. })),
        _ => false,
    }
}

/// The command that granted a consumer's first lease, if it has one.
pub(super) fn granted_to(path: &Path, holder: MemberId) -> Option<u64> {
    let mut leases = path.partitions.iter().flat_map(|partition| partition.leases());
    leases.find(|(_, lease)| lease.member == holder).map(|(_, lease)| lease.granted_at)
}

impl Model {
    pub(super) fn take(&mut self, deliver: &Deliver, take: Take, seen: &Seen<'_>) -> Verdict {
        let refused = |refusal| seen.expect(&Outcome::Refused(refusal));
        let Some(path) = self.paths.get_mut(&deliver.path) else { return refused(Refusal::UnknownGroup) };
        let partitions = u16::try_from(path.partitions.len()).expect("few");
        if let Some(requested) = take.partition.filter(|partition| partition.get() >= partitions) {
            return refused(Refusal::UnknownPartition { requested, partitions });
        }
        if deliver.member == MemberId::ZERO || path.members.contains_key(&deliver.member) {
            return refused(Refusal::HolderInUse);
        }
        path.idle_since = self.time;
        let path = path.clone();
        if let Some(granted_at) = granted_to(&path, deliver.member) {
            self.reach("take repeated while it holds leases");
            return self.expect_same_leases(deliver, &path, Some(granted_at), seen).map(drop);
        }
        self.lease_next(deliver, &path, seen)?;
        if granted_to(&self.paths[&deliver.path], deliver.member).is_some() {
            self.reach(if take.partition.is_some() { "take from one partition" } else { "take from any partition" });
        }
        if take.lease_ms == Some(0) {
            for number in 0..path.partitions.len() {
                while let Some((seq, _)) = self.first_held(deliver.path, number, deliver.member) {
                    self.reach("lease of 0 ms");
                    self.fail_without_backoff(deliver.path, number, seq, Failure::Expired);
                }
            }
        }
        Ok(())
    }
}
