//! Admission control, and the commands of requests that publish or create topics.

use mortarmq_calls::refusal::{back_pressure, not_leader};
use mortarmq_calls::{Failure, Request, Source};
use mortarmq_shard::command::{CreateTopic, Settle};
use mortarmq_shard::{Command, PublishRun, SettingsPatch, SettleItem};
use mortarmq_wire::ErrorCode;

use crate::api::address::ReplySlot;
use crate::engine::Engine;
use crate::write::waiter::WaiterKind;

impl Engine {
    /// The reason to reject requests that need the log, if any: this node is fenced or not the leader, has no majority, or a
    /// proposal has waited too long for one.
    pub(crate) fn refusal_to_serve(&self) -> Option<Failure> {
        if let Some(failure) = self.base.fence() {
            return Some(failure);
        }
        if !self.base.is_leader() {
            return self.base.divergence().or_else(|| Some(not_leader(self.base.leadership.leader)));
        }
        let text = if !self.base.has_majority() {
            "no quorum: too few nodes are reachable and able to accept writes; nothing was stored: retry shortly"
        } else if self.writes.is_halted(&self.base, self.base.clock.last_turn()) {
            "no quorum: too few nodes have acknowledged earlier writes; nothing was stored: retry shortly"
        } else {
            return None;
        };
        Some(Failure { retry_after_ms: RETRY_AFTER_MS, ..Failure::new(ErrorCode::InSyncReplicasNotEnough, text) })
    }

    /// Returns the error for a request that is refused before it is proposed. Nothing is stored, so a retry is safe (P2).
    pub(crate) fn refuse_early(&mut self, request: &Request) -> Option<Failure> {
        // A pipeline has no timer for a retry, so its resume waits for the quorum.
        if matches!(request, Request::Resume(_)) && self.base.is_leader() {
            return None;
        }
        let is_local =
            matches!(request, Request::Ping | Request::Refused(_) | Request::Absent(_) | Request::Credit { .. });
        if !is_local && let Some(failure) = self.refusal_to_serve() {
            return Some(failure);
        }
        let (count, bytes) = request.growth()?;
        self.refusal_to_grow(count, bytes)
    }

    /// Admits a signal like a publish. An operation cannot be parked, so a full batch refuses it: peers take no larger entry.
    pub(crate) fn admit_signal(&mut self, bytes: usize) -> Result<(), Failure> {
        if self.writes.batch().is_full() {
            self.writes.back_pressure += 1;
            return Err(back_pressure(JOURNAL_IS_BUSY));
        }
        self.refusal_to_grow(1, bytes as u64).map_or(Ok(()), Err)
    }

    fn refusal_to_grow(&mut self, count: u64, bytes: u64) -> Option<Failure> {
        if let Some(failure) = self.base.refusal_for_space() {
            return Some(failure);
        }
        let pending = self.writes.proposer().pending_bytes() + bytes;
        if pending > self.base.config.max_pending_bytes {
            self.writes.back_pressure += count;
            return Some(back_pressure(JOURNAL_IS_BUSY));
        }
        self.refusal_for_lag(count)
    }

    pub(super) fn refusal_for_lag(&mut self, count: u64) -> Option<Failure> {
        if self.base.segments.unwritten_bytes() > self.base.config.unwritten_bytes_max {
            self.writes.back_pressure += count;
            return Some(back_pressure("the segment writer is lagging; nothing was stored: retry"));
        }
        None
    }

    pub(crate) fn add_publish(&mut self, to: ReplySlot, run: &PublishRun) -> Result<(), Failure> {
        // Disk space may have run low while the request was parked.
        if let Some(failure) = self.base.refusal_for_space() {
            return Err(failure);
        }

        #[cfg(feature = "mutants")]
        if mortarmq_types::Mutant::DedupBeforeCommit.is_on()
            && let Some(responses) = self.writes.proposer().staged_duplicates(&self.base, run)
        {
            for (offset, response) in (0..).zip(responses) {
                self.respond(to.plus(offset), Ok(response));
            }
            return Ok(());
        }

        self.writes.proposer_mut().open.add_run(run, WaiterKind::Connection(to));
        Ok(())
    }

    pub(crate) fn add_transaction(
        &mut self,
        to: ReplySlot,
        source: Source,
        items: Vec<SettleItem>,
        run: &PublishRun,
    ) -> Result<(), Failure> {
        if let Some(failure) = self.base.refusal_for_space() {
            return Err(failure);
        }

        let group = match source {
            Source::Group(group) => group,
            Source::Subscription(id) => self.connections.find_member(to.address, id)?.0,
        };
        self.writes.proposer_mut().open.add_transaction(&Settle { group, items }, run, WaiterKind::Connection(to));
        Ok(())
    }

    pub(crate) fn add_declare(&mut self, to: ReplySlot, name: String, settings: SettingsPatch) -> Result<(), Failure> {
        let command = Command::CreateTopic(CreateTopic { name, settings });
        self.base.check_apply_version(&command)?;

        self.writes.add_command(&command, WaiterKind::Connection(to));
        Ok(())
    }
}

/// About the duration of an election.
const RETRY_AFTER_MS: u32 = 500;

const JOURNAL_IS_BUSY: &str = "too many writes are waiting for the journal; nothing was stored: retry";
