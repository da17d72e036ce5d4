//! The roles of members, and the rules for who may join a group and receive from it.

use mortarmq_types::{CommitIndex, GroupId, MemberId};
use serde::{Deserialize, Serialize};

use crate::outcome::Refusal;
use crate::settings::Setting;
use crate::state::{Group, Member, State};

/// The purpose of a member. The numbers are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize, Serialize, strum::FromRepr)]
#[repr(u8)]
pub enum Role {
    /// It shares the group's messages with the other consumers.
    #[default]
    Consumer = 0,
    /// It is a consumer that excludes all others.
    Sole = 1,
    /// It pulls and holds leases, but does not count as a consumer.
    Passive = 2,
    /// It receives nothing, and its topic is deleted when it ends.
    Lock = 3,
}

/// The properties that a member chooses when it joins. The wire protocol uses the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize, Serialize)]
pub struct MemberTerms {
    pub role: Role,
    /// The duration of its leases; 0 for the group's.
    pub lease_ms: u32,
    /// Whether the messages that it fails keep their position and are not isolated, as in RabbitMQ.
    pub is_exempt: bool,
}

/// Orders consumers from the oldest to the newest.
pub type Seniority = (CommitIndex, MemberId);

impl Role {
    /// Whether a member with this role counts as a consumer.
    #[must_use]
    pub const fn is_consumer(self) -> bool {
        matches!(self, Self::Consumer | Self::Sole)
    }
}

impl Group {
    /// The consumer that joined first.
    #[must_use]
    pub fn oldest_consumer(&self) -> Option<MemberId> {
        self.consumers.first().map(|(_, member)| *member)
    }

    /// Whether only its oldest consumer receives messages.
    #[must_use]
    pub fn is_single_active(&self) -> bool {
        self.settings.get(Setting::SingleActive) != 0 && self.assignment.is_none()
    }

    /// Whether a member is a consumer that may be given messages now.
    #[must_use]
    pub fn is_active(&self, member: MemberId) -> bool {
        if self.is_single_active() {
            return self.oldest_consumer() == Some(member);
        }
        self.consumers.len() == self.members.len() || self.role_of(member).is_some_and(Role::is_consumer)
    }

    /// Whether a member's pulls may be given messages now.
    #[must_use]
    pub fn may_pull(&self, member: MemberId) -> bool {
        self.is_active(member) || self.role_of(member) == Some(Role::Passive)
    }

    /// The role of a current member.
    #[must_use]
    pub fn role_of(&self, member: MemberId) -> Option<Role> {
        self.members.get(&member).map(|found| found.terms.role)
    }

    /// Computes [`Group::consumers`] from the members.
    pub(crate) fn find_consumers(&self) -> impl Iterator<Item = Seniority> {
        let is_consumer = |(_, member): &(_, &Member)| member.terms.role.is_consumer();
        self.members.iter().filter(is_consumer).map(|(id, member)| (member.joined_at, *id))
    }
}

impl State {
    /// Checks that an existing group serves a receive that has no session.
    ///
    /// # Errors
    /// If its messages are reserved for some of its members.
    pub fn check_take(&self, id: GroupId) -> Result<(), Refusal> {
        let group = &self.groups[&id];
        if group.assignment.is_some() {
            return Err(Refusal::ExclusiveGroup);
        }

        self.topics[&group.topic].check_lock(None)?;
        // A receive cannot queue behind the active consumer, so it needs a group without any.
        self.check_role(id, if group.is_single_active() { Role::Sole } else { Role::Consumer })
    }

    /// Checks that a new member with this role fits a group's consumers.
    pub(crate) fn check_role(&self, id: GroupId, role: Role) -> Result<(), Refusal> {
        let group = &self.groups[&id];
        let Some(member) = group.oldest_consumer() else { return Ok(()) };

        if role == Role::Sole || (role == Role::Consumer && group.role_of(member) == Some(Role::Sole)) {
            return Err(Refusal::ConsumerConflict { group: id, member });
        }
        Ok(())
    }
}
