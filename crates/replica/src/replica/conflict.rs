//! Detects a leader whose log contradicts the local one in a way that Raft rules out.
//!
//! That happens only if a node was restored from an older copy of its data. The `raft` library would panic, commit the wrong
//! entries, or acknowledge entries that it does not have.

use raft::StateRole;
use raft::eraftpb::{Entry, Message, MessageType};

use super::Replica;
use crate::peer_message::PeerMessage;

/// A contradiction between the leader's log and the local one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// This replica acknowledged an entry to the leader and no longer has it.
    Lost {
        /// The entry's log index.
        log_index: u64,
    },
    /// The leader lacks an entry that is committed here, or two leaders wrote different entries in one epoch.
    Diverged {
        /// A log index at or before which the logs differ.
        log_index: u64,
    },
}

impl Replica {
    /// The conflict that a leader's message proves, if any. [`Replica::handle_message`] drops such a message.
    #[must_use]
    pub fn conflict(&self, message: &PeerMessage) -> Option<Conflict> {
        let (raft, message) = (&self.raw.raft, message.as_raft());
        let is_current = message.term > raft.term || (message.term == raft.term && raft.state != StateRole::Leader);
        if !is_current || message.to != self.id() || !self.members.may_speak(message.from) {
            return None;
        }
        match message.get_msg_type() {
            MessageType::MsgAppend => {
                let entry = |entry: &Entry| {
                    let own = self.raw.store().get(entry.index);
                    let is_other = own.is_some_and(|own| own.term == entry.term && own.data != entry.data);
                    let diverged = is_other.then_some(Conflict::Diverged { log_index: entry.index });
                    diverged.or_else(|| self.conflict_at(entry.index, entry.term))
                };
                self.conflict_at(message.index, message.log_term).or_else(|| message.entries.iter().find_map(entry))
            }
            // A heartbeat commits only entries that its receiver has acknowledged. Its term is 0 if the leader no longer has that entry.
            MessageType::MsgHeartbeat => {
                let (log_index, term) = (message.commit, message.commit_term);
                let is_other =
                    term > 0 && log_index > raft.raft_log.committed && !raft.raft_log.match_term(log_index, term);
                let lost = (is_other || log_index > self.last_log_index()).then_some(Conflict::Lost { log_index });
                (term > 0).then(|| self.conflict_at(log_index, term)).flatten().or(lost)
            }
            _ => None,
        }
    }

    /// The conflict, if the current leader's entry at `log_index` cannot have this term given the entries committed here.
    #[must_use]
    pub fn conflict_at(&self, log_index: u64, term: u64) -> Option<Conflict> {
        let log = &self.raw.raft.raft_log;
        // Terms never decrease along a log, so the nearest committed entry in memory bounds the term of any other.
        let nearest = log_index.min(log.committed).max(log.first_index() - 1);
        let own = log.term(nearest).ok()?;
        let is_possible = term == own || term.cmp(&own) == log_index.cmp(&nearest);
        (!is_possible).then_some(Conflict::Diverged { log_index: nearest })
    }

    /// Gives up any leadership or candidacy, and forgets the leader.
    pub fn withdraw(&mut self) {
        let term = self.raw.raft.term;
        self.raw.raft.become_follower(term, raft::INVALID_ID);
        self.after_input();
    }

    /// Whether the message acknowledges entries that this leader never had.
    pub(super) fn is_false_ack(&self, message: &Message) -> bool {
        let is_ack = message.get_msg_type() == MessageType::MsgAppendResponse && !message.reject;
        is_ack && message.term == self.raw.raft.term && message.index > self.last_log_index()
    }

    /// Ignores the commit index of a heartbeat without its term, unless the local log is known to match the leader's.
    pub(super) fn distrust_commit(&self, message: &mut Message) {
        let is_unproven = message.commit_term == 0 && self.raw.raft.raft_log.last_term() < message.term;
        if message.get_msg_type() == MessageType::MsgHeartbeat && is_unproven {
            message.commit = 0;
        }
    }
}
