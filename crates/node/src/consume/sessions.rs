//! Consumer sessions on the leader: each member's connection, credit window and heartbeat deadline.
//!
//! The replicated state only records which members exist. Sessions are local to the leader, and a new leader gives
//! every member a full session timeout.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_admin_api::WorkerName;
use mortarmq_shard::command::EndMember;
use mortarmq_shard::state::Member;
use mortarmq_shard::{Command, GroupSettings, Role, Setting};
use mortarmq_types::{GroupId, MemberId, MonotonicTime, mutant};

use crate::api::address::Destination;
use crate::api::config::Now;
use crate::base::Base;
use crate::consume::Consumers;
use crate::engine::Engine;
use crate::write::waiter::WaiterKind;

/// A member of a group.
pub(crate) type SessionKey = (GroupId, MemberId);

/// All sessions.
///
/// # Invariants
/// 1. `by_deadline` holds each session once, under its deadline, unless its end is proposed.
/// 2. Deadlines are stored as monotonic time minus the total downtime (`extended_ms`), so extending all sessions after a
///    stall takes constant time.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    all: BTreeMap<SessionKey, Session>,
    by_deadline: BTreeSet<(MonotonicTime, SessionKey)>,
    /// The priorities other than 0, which few consumers have.
    priorities: BTreeMap<SessionKey, i32>,
    /// The total time during which no heartbeat could be received.
    extended_ms: u64,
}

/// One session.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    /// The identity of a member that joined in a role.
    pub(crate) client: Option<Box<WorkerName>>,
    /// The destination of its messages; `None` while disconnected.
    pub(crate) connection: Option<Destination>,
    /// The push credit window, in messages.
    pub(crate) window_messages: u32,
    /// The push credit window, in bytes.
    pub(crate) window_bytes: u64,
    /// The number of changes to the window.
    pub(crate) credit_epoch: u64,
    /// Whether the message window follows the group's setting.
    has_group_messages: bool,
    /// Whether the byte window follows the group's setting.
    has_group_bytes: bool,
    session_ms: u64,
    /// Offset as in invariant 2, once the session is in `Sessions`.
    deadline: MonotonicTime,
    /// Whether it has expired, and its end is proposed.
    pub(super) ending: bool,
}

impl Sessions {
    pub(crate) fn open(&mut self, key: SessionKey, session: Session) {
        let deadline = self.to_stored_time(session.deadline);
        if let Some(old) = self.all.insert(key, Session { deadline, ..session }) {
            self.by_deadline.remove(&(old.deadline, key));
        }
        self.by_deadline.insert((deadline, key));
    }

    pub(crate) fn close(&mut self, key: SessionKey) {
        self.priorities.remove(&key);
        if let Some(session) = self.all.remove(&key) {
            self.by_deadline.remove(&(session.deadline, key));
        }
    }

    pub(crate) fn get_mut(&mut self, key: SessionKey) -> Option<&mut Session> {
        self.all.get_mut(&key)
    }

    pub(crate) fn get(&self, key: SessionKey) -> Option<&Session> {
        self.all.get(&key)
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn set_priority(&mut self, key: SessionKey, priority: i32) {
        if priority != 0 {
            self.priorities.insert(key, priority);
        }
    }

    pub(crate) fn priority(&self, key: SessionKey) -> i32 {
        self.priorities.get(&key).copied().unwrap_or(0)
    }

    pub(crate) fn has_priorities(&self, group: GroupId) -> bool {
        self.priorities.range((group, MemberId::ZERO)..=(group, MemberId::MAX)).next().is_some()
    }

    /// The sessions of one group that messages can be pushed to.
    pub(crate) fn pushable(&self, group: GroupId) -> impl Iterator<Item = (MemberId, &Session)> {
        self.rotated(group, MemberId::ZERO).filter(|(_, session)| session.is_pushable())
    }

    /// The sessions of one group: those from the member `first` on, followed by those below it.
    pub(crate) fn rotated(&self, group: GroupId, first: MemberId) -> impl Iterator<Item = (MemberId, &Session)> {
        let later = self.all.range((group, first)..=(group, MemberId::MAX));
        let earlier = self.all.range((group, MemberId::ZERO)..(group, first));
        later.chain(earlier).map(|((_, member), session)| (*member, session))
    }

    /// All sessions of one group.
    pub(crate) fn of_group(&self, group: GroupId) -> Vec<SessionKey> {
        self.all.range((group, MemberId::ZERO)..=(group, MemberId::MAX)).map(|(key, _)| *key).collect()
    }

    /// Restarts a session's timeout. Returns `true` if it is too late, because the session's end is already proposed.
    pub(crate) fn renew(&mut self, key: SessionKey, now: MonotonicTime) -> bool {
        let now = self.to_stored_time(now);
        let Some(session) = self.all.get_mut(&key) else { return false };
        if session.ending {
            return true;
        }
        self.by_deadline.remove(&(session.deadline, key));
        session.deadline = now.after_ms(session.session_ms);
        self.by_deadline.insert((session.deadline, key));
        false
    }

    /// Applies a group's changed settings: updates the windows that follow the group, and restarts each session's timeout.
    pub(crate) fn change(&mut self, group: GroupId, settings: &GroupSettings, now: MonotonicTime) {
        for key in self.of_group(group) {
            let session = self.all.get_mut(&key).expect("the group's index lists only existing sessions");
            session.follow(settings);
            session.session_ms = settings.get(Setting::SessionMs);
            self.renew(key, now);
        }
    }

    /// Returns an expired session, each only once. The caller proposes its end.
    pub(crate) fn poll_lost(&mut self, now: MonotonicTime) -> Option<SessionKey> {
        let &(deadline, key) = self.by_deadline.first()?;
        if deadline > self.to_stored_time(now) {
            return None;
        }
        self.by_deadline.remove(&(deadline, key));
        self.all.get_mut(&key).expect("invariant 1: every indexed session exists").ending = true;
        Some(key)
    }

    /// When the next session expires.
    pub(crate) fn next_deadline(&self) -> Option<MonotonicTime> {
        self.by_deadline.first().map(|(deadline, _)| deadline.after_ms(self.extended_ms))
    }

    /// Extends every session by a time in which no heartbeat could be received.
    pub(crate) const fn extend_all(&mut self, stalled_ms: u64) {
        self.extended_ms += stalled_ms;
    }

    /// Asserts invariant 1.
    pub(super) fn check(&self) {
        let waiting = self.all.iter().filter(|(_, session)| !session.ending);
        let expected: BTreeSet<_> = waiting.map(|(key, session)| (session.deadline, *key)).collect();
        assert_eq!(self.by_deadline, expected, "invariant 1: each session is indexed once, under its deadline");
    }

    /// Converts monotonic time to the scale of stored deadlines. The downtime has already elapsed, so this cannot go below zero.
    fn to_stored_time(&self, moment: MonotonicTime) -> MonotonicTime {
        MonotonicTime::new(moment.since_ms(MonotonicTime::new(self.extended_ms)))
    }
}

impl Session {
    /// A session that begins now.
    pub(crate) fn new(connection: Option<Destination>, session_ms: u64, now: MonotonicTime) -> Self {
        let deadline = now.after_ms(session_ms);
        Self {
            client: None,
            connection,
            window_messages: 0,
            window_bytes: 0,
            credit_epoch: 0,
            has_group_messages: false,
            has_group_bytes: false,
            session_ms,
            deadline,
            ending: false,
        }
    }

    /// Whether messages can be pushed to it, given credit.
    pub(crate) const fn is_pushable(&self) -> bool {
        self.connection.is_some() && self.window_messages > 0 && !self.ending
    }

    /// Whether the window has space for more than the member holds.
    pub(crate) const fn has_credit(&self, member: &Member) -> bool {
        member.held_messages < self.window_messages && member.held_bytes < self.window_bytes
    }

    /// Sets the message window, and whether it follows the group's setting.
    pub(crate) const fn set_messages(&mut self, messages: u32, is_the_groups: bool) {
        (self.window_messages, self.has_group_messages) = (messages, is_the_groups);
    }

    /// Sets the byte window, and whether it follows the group's setting.
    pub(crate) const fn set_bytes(&mut self, bytes: u64, is_the_groups: bool) {
        (self.window_bytes, self.has_group_bytes) = (bytes, is_the_groups);
    }

    /// Updates the windows that follow the group's settings.
    pub(crate) fn follow(&mut self, settings: &GroupSettings) {
        if self.has_group_messages {
            let messages = settings.get(Setting::CreditCount);
            self.window_messages = u32::try_from(messages).expect("the range of credit_count fits 32 bits");
        }
        if self.has_group_bytes {
            self.window_bytes = settings.get(Setting::CreditBytes);
        }
    }
}

impl Consumers {
    /// Gives every member without a session a full session time on this leader.
    pub(crate) fn begin_sessions(&mut self, base: &Base, now: Now) {
        let Some(dispatch) = &mut self.dispatch else { return };
        let sessions = &mut dispatch.sessions;
        for (id, group) in &base.state().groups {
            for member in group.members.keys() {
                let mut session_ms = group.settings.get(Setting::SessionMs);
                mutant!(MembersLostOnFailover, session_ms = 0);
                mutant!(LockLostOnFailover, session_ms *= u64::from(group.role_of(*member) != Some(Role::Lock)));

                if sessions.get((*id, *member)).is_none() {
                    sessions.open((*id, *member), Session::new(None, session_ms, now.monotonic));
                }
            }
        }
    }

    /// Applies the changed settings of a group to its sessions.
    pub(crate) fn follow_settings(&mut self, base: &Base, now: Now, group: GroupId) {
        if let (Some(dispatch), Some(found)) = (&mut self.dispatch, base.state().groups.get(&group)) {
            dispatch.sessions.change(group, &found.settings, now.monotonic);
        }
    }

    /// Proposes the end of each member that was silent for its session time. Heartbeats themselves are not logged.
    pub(crate) fn add_lost_members(&mut self, engine: &mut Engine, now: Now) {
        while !engine.writes.batch().is_full() {
            let Some((group, member)) = self.dispatch_mut().sessions.poll_lost(now.monotonic) else { return };
            engine.writes.add_command(&Command::EndMember(EndMember { group, member, lost: true }), WaiterKind::Nobody);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Session, Sessions};
    use mortarmq_types::{GroupId, MemberId, MonotonicTime};

    #[test]
    fn session_expires_unless_renewed_or_extended() {
        let mut sessions = Sessions::default();
        let at = MonotonicTime::new;
        let keys = [1, 2, 3].map(|member| (GroupId::new(1), MemberId::new(member)));
        for key in keys {
            sessions.open(key, Session::new(None, 1000, at(0)));
        }
        sessions.renew(keys[1], at(600));
        assert_eq!(sessions.poll_lost(at(999)), None);
        assert_eq!(sessions.poll_lost(at(1000)), Some(keys[0]));
        sessions.extend_all(5000);
        assert_eq!(sessions.poll_lost(at(5999)), None);
        assert_eq!(sessions.poll_lost(at(6000)), Some(keys[2]));
        assert_eq!(sessions.poll_lost(at(6600)), Some(keys[1]));
        assert_eq!(sessions.poll_lost(at(60_000)), None, "each is lost once");
        // Downtime before a session began does not extend it.
        sessions.open(keys[0], Session::new(None, 1000, at(61_000)));
        assert_eq!(sessions.next_deadline(), Some(at(62_000)));
        sessions.extend_all(500);
        sessions.renew(keys[0], at(61_700));
        assert_eq!(sessions.next_deadline(), Some(at(62_700)));
        sessions.extend_all(500);
        assert_eq!((sessions.next_deadline(), sessions.poll_lost(at(63_199))), (Some(at(63_200)), None));
        assert_eq!(sessions.poll_lost(at(63_200)), Some(keys[0]));
    }
}
