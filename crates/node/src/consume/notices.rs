//! Notices of exclusive groups: sends them in order with a member's messages, and handles their confirmations.

use mortarmq_shard::command::EndRevocation;
use mortarmq_shard::{Command, Notice, NoticeKind, Refusal};
use mortarmq_types::{ConnectionId, PathId};

use crate::api::refusal::failure;
use crate::api::reply::Response;
use crate::consume::sends::{Destination, Pending};
use crate::consume::sessions::SessionKey;
use crate::node::Node;
use crate::write::open_batch::WaiterKind;

impl Node {
    /// Queues a notice. A member without a connection gets its current notices when it resumes.
    pub(crate) fn notify(&mut self, path: PathId, notice: Notice) {
        self.wake_path(path);
        let session = self.leading.as_ref().and_then(|leader| leader.dispatch.sessions.get((path, notice.member)));
        if let Some(destination) = session.and_then(|session| session.connection) {
            self.consumers.sends.push(destination, Pending::Notice(notice));
            self.advance(destination);
        }
    }

    /// Queues the current notices of a member that has joined or resumed.
    pub(super) fn notify_again(&mut self, (path, member): SessionKey, destination: Destination) {
        let Some(assignment) = &self.shard.state().paths[&path].assignment else { return };
        assignment
            .notices_for(member)
            .for_each(|notice| self.consumers.sends.push(destination, Pending::Notice(notice)));
    }

    /// Handles the confirmation of a notice. Only that of a revocation changes anything.
    pub(crate) fn confirm_notice(
        &mut self,
        (connection, slot): (ConnectionId, u64),
        (path, member): SessionKey,
        kind: NoticeKind,
        ownership_epoch: u64,
    ) {
        let assignment = self.shard.state().paths.get(&path).and_then(|path| path.assignment.as_ref());
        let owner = assignment.and_then(|assignment| assignment.find(member, ownership_epoch));
        match (kind, owner.map(|(_, owner)| owner.ends_at.is_some())) {
            (NoticeKind::Assign, Some(false)) => self.respond(connection, slot, Ok(Response::Heartbeat)),
            (NoticeKind::Revoke, Some(true)) => {
                let command = Command::EndRevocation(EndRevocation { path, member, ownership_epoch });
                self.add_command(&command, WaiterKind::Connection { connection, slot });
            }
            _ => self.respond(connection, slot, Err(failure(&Refusal::StaleNotice))),
        }
    }
}
