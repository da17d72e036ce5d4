//! A member of a group, and its most recent pull that was granted leases.

pub(super) mod roles;

use self::roles::MemberTerms;
use crate::command::Grant;
use crate::rule::Rule;
use crate::state::State;
use mortarmq_types::{CommitIndex, GroupId, MemberId, Position};
use std::cmp::Ordering;

/// One consumer's session in a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Hash of the secret that resumes the session.
    pub secret_hash: u64,
    /// Its role and the terms of its leases.
    pub terms: MemberTerms,
    /// The command that created it; 0 if that was before apply version 3.
    pub joined_at: CommitIndex,
    /// The command of its client's latest SUB; 0 if that was before apply version 3.
    pub subscribed_at: CommitIndex,
    /// The number of pushed messages that the member holds.
    pub held_messages: u32,
    /// The total bytes of those messages.
    pub held_bytes: u64,
    /// The member's most recent pull that was granted leases.
    pub pulled: Option<Pulled>,
}

/// A pull that was granted leases. Only a member's latest one is kept, and it is removed with the member, so this costs
/// 32 bytes per member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pulled {
    /// The incarnation of the node that received the pull.
    pub node_incarnation: u64,
    /// The pull's id on that node.
    pub pull_id: u64,
    /// The command that served the pull. Its leases record the same position.
    pub granted_at: Position,
}

/// How a `Deliver` relates to the member's earlier pulls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GrantKind {
    /// A new request.
    New,
    /// A repeat of the latest pull. It gets the same leases.
    Again(Position),
    /// A repeat of an older pull. It gets nothing, and in particular no new leases.
    Stale,
}

impl Member {
    /// Classifies a grant. Pull ids increase within a node incarnation; a pull from another node or incarnation is new.
    pub(crate) fn asks(&self, grant: &Grant) -> GrantKind {
        let Grant::Pull { node_incarnation, pull_id, .. } = *grant else { return GrantKind::New };
        let Some(last) = self.pulled.filter(|last| last.node_incarnation == node_incarnation) else {
            return GrantKind::New;
        };
        match pull_id.cmp(&last.pull_id) {
            Ordering::Less => GrantKind::Stale,
            Ordering::Equal => GrantKind::Again(last.granted_at),
            Ordering::Greater => GrantKind::New,
        }
    }
}

impl State {
    /// Records the current command as the latest SUB of an existing member.
    pub(crate) fn note_subscribed(&mut self, group: GroupId, member: MemberId) {
        if !self.has(Rule::MembersRecordSubscribe) {
            return;
        }

        let commit_index = self.commit_index;
        let member = self.group_mut(group).and_then(|group| group.members.get_mut(&member));
        member.expect("looked up by the caller").subscribed_at = commit_index;
    }
}
