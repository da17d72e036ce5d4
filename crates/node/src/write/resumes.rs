//! The resumes that are proposed and not answered. Each will send its member's leases again, so a release that follows it in the log
//! would take away a lease which the new connection has just got.

use std::collections::btree_map::Entry;

use mortarmq_shard::Command;
use mortarmq_types::MemberId;

use crate::write::Writes;
use crate::write::waiter::WaiterKind;

impl Writes {
    /// As [`Self::add_command`], for a resume.
    pub(crate) fn add_resume(&mut self, command: &Command, waiter: WaiterKind) {
        if let Some(member) = waiter.replaces() {
            *self.proposer_mut().resumes.entry(member).or_default() += 1;
        }
        self.add_command(command, waiter);
    }

    /// Notes that a waiter is being answered, with its outcome or with a failure.
    pub(crate) fn end_wait(&mut self, waiter: &WaiterKind) {
        if let (Some(member), Some(proposer)) = (waiter.replaces(), &mut self.proposer)
            && let Entry::Occupied(mut count) = proposer.resumes.entry(member)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    pub(crate) fn is_resuming(&self, member: MemberId) -> bool {
        self.proposer.as_ref().is_some_and(|proposer| proposer.resumes.contains_key(&member))
    }
}
