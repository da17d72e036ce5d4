//! Notices of exclusive groups: sends them in order with a member's messages, and handles their confirmations.

use mortarmq_calls::refusal::failure;
use mortarmq_shard::command::EndRevocation;
use mortarmq_shard::{Command, Notice, NoticeKind, Refusal};
use mortarmq_types::GroupId;

use crate::api::address::{Destination, ReplySlot};
use crate::api::reply::Response;
use crate::base::Base;
use crate::consume::Consumers;
use crate::consume::sends::Pending;
use crate::consume::sessions::SessionKey;
use crate::engine::Engine;
use crate::write::waiter::WaiterKind;

impl Consumers {
    /// Queues a notice. A member without a connection gets its current notices when it resumes.
    pub(crate) fn notify(&mut self, engine: &mut Engine, group: GroupId, notice: Notice) {
        self.wake_group(group);
        let session = self.dispatch.as_ref().and_then(|dispatch| dispatch.sessions.get((group, notice.member)));
        if let Some(destination) = session.and_then(|session| session.connection) {
            self.sends.push(destination, Pending::Notice(notice));
            self.advance(engine, destination);
        }
    }

    /// Queues the current notices of a member that has joined or resumed.
    pub(super) fn notify_again(&mut self, base: &Base, (group, member): SessionKey, destination: Destination) {
        let Some(assignment) = &base.state().groups[&group].assignment else { return };
        assignment.notices_for(member).for_each(|notice| self.sends.push(destination, Pending::Notice(notice)));
    }
}

/// Handles the confirmation of a notice. Only that of a revocation changes anything.
pub(crate) fn confirm_notice(
    engine: &mut Engine,
    to: ReplySlot,
    (group, member): SessionKey,
    kind: NoticeKind,
    ownership_epoch: u64,
) {
    let assignment = engine.base.state().groups.get(&group).and_then(|group| group.assignment.as_ref());
    let owner = assignment.and_then(|assignment| assignment.find(member, ownership_epoch));
    match (kind, owner.map(|(_, owner)| owner.ends_at.is_some())) {
        (NoticeKind::Assign, Some(false)) => engine.respond(to, Ok(Response::Heartbeat)),
        (NoticeKind::Revoke, Some(true)) => {
            let command = Command::EndRevocation(EndRevocation { group, member, ownership_epoch });
            engine.writes.add_command(&command, WaiterKind::Connection(to));
        }
        _ => engine.respond(to, Err(failure(&Refusal::StaleNotice))),
    }
}
