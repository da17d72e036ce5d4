//! Purge and seek in the naive model, one message at a time.

use mortarmq_delivery::{DropReason, End, Ended, Fate};
use mortarmq_types::Cause;

use crate::model::jobs::Job;
use crate::model::naive::{Model, Reposition, Status};

impl Model {
    /// Starts a purge or a seek. Returns the total numbers of replayed and dropped messages, or `None` for a seek while
    /// another reposition is in progress.
    pub(crate) fn begin(&mut self, to: Option<u64>) -> Option<(u64, u64)> {
        if self.reposition.is_some() && to.is_some() {
            return None;
        }
        let end = self.last_seq() + 1;
        let target = to.map_or(end, |to| to.clamp(1, end).max(self.kept_from));
        let reason = match to {
            None => Some(DropReason::Purge),
            Some(_) if target >= self.position => Some(DropReason::Seek),
            Some(_) => None,
        };
        self.reposition = Some(Reposition { to: target, from: 1, reason });
        let count = |range: std::ops::Range<u64>, test: &dyn Fn(u64, Status) -> bool| {
            range.filter(|seq| test(*seq, self.message(*seq).status)).count() as u64
        };
        let is_purge = reason == Some(DropReason::Purge);
        let is_dropped = |_: u64, status: Status| !status.is_settled() && (is_purge || status != Status::Leased);
        let is_replayed = |seq: u64, status: Status| seq < self.start || status.is_settled();
        Some(match reason {
            Some(_) => (0, count(self.start..target, &is_dropped)),
            None => (count(target..self.replay_end, &is_replayed), 0),
        })
    }

    /// Continues a reposition. Returns the fate of each message in sequence order.
    pub(crate) fn go_on(&mut self, budget: &mut u32, ended: &mut Vec<Ended>) -> Vec<(u64, Fate)> {
        let mut affected = Vec::new();
        let is_done = match self.reposition {
            None => false,
            Some(Reposition { reason: Some(reason), .. }) => self.go_forwards(reason, budget, &mut affected, ended),
            Some(Reposition { to, reason: None, .. }) => self.go_backwards(to, budget, &mut affected),
        };
        if is_done {
            self.reposition = None;
        }
        affected.sort_unstable_by_key(|(seq, _)| *seq);
        affected
    }

    /// Applies retention below `below`, within the budget. Returns the fate of each message.
    pub(crate) fn trim(&mut self, below: u64, budget: &mut u32) -> Vec<(u64, Fate)> {
        let mut affected = Vec::new();
        let below = below.min(self.last_seq() + 1);
        if self.reposition.is_some() || below <= self.kept_from {
            return affected;
        }
        let position = self.position;
        while self.kept_from < below {
            let seq = self.kept_from;
            let is_skipped = (self.due_start..position).contains(&seq) && self.stands(seq);
            let status = self.message(seq).status;
            let is_above = (position..self.replay_end).contains(&seq);
            let is_deferred = self.message(seq).job.was_deferred && !self.is_offered(seq);
            let is_mark = seq >= position && (status.is_settled() || is_deferred);
            let is_offered = seq >= self.start && self.is_offered(seq);
            let cost = u32::from(is_skipped) + u32::from(is_mark) + u32::from(is_offered) * (1 + u32::from(is_above));
            *budget = match budget.checked_sub(cost) {
                Some(left) => left,
                None => break,
            };
            if seq >= self.start && !status.is_settled() && status != Status::Leased {
                self.drop_message(seq, DropReason::Retention, &mut affected);
                if !std::mem::take(&mut self.message_mut(seq).packed) && is_offered {
                    self.unpack_next(seq);
                }
            }
            self.kept_from += 1;
            self.position = self.position.max(self.kept_from);
            self.replay_end = self.replay_end.max(self.position);
            self.due_start = self.due_start.max(self.kept_from);
        }
        affected
    }

    pub(crate) fn is_offered(&self, seq: u64) -> bool {
        (self.start..self.replay_end).contains(&seq) && seq <= self.last_seq() && self.message(seq).status.is_passed()
    }

    fn go_forwards(
        &mut self,
        reason: DropReason,
        budget: &mut u32,
        affected: &mut Vec<(u64, Fate)>,
        ended: &mut Vec<Ended>,
    ) -> bool {
        let mut reposition = self.reposition.unwrap();
        for seq in self.due_start..self.position {
            if self.stands(seq) {
                *budget = match budget.checked_sub(1) {
                    Some(left) => left,
                    None => return false,
                };
                if self.message(seq).status == Status::Delayed {
                    self.drop_message(seq, reason, affected);
                }
                self.due_start = seq + 1;
            }
        }
        self.due_start = self.position;
        while self.position < reposition.to {
            let seq = self.position;
            self.due_start = seq;
            if self.is_offered(seq) || self.message(seq).status.is_settled() {
                if *budget == 0 {
                    return false;
                }
                *budget -= 1;
            } else {
                let Some(left) = budget.checked_sub(self.message(seq).job.was_deferred.into()) else { return false };
                *budget = left;
                self.drop_message(seq, reason, affected);
            }
            self.position += 1;
            self.replay_end = self.replay_end.max(self.position);
            self.due_start = self.position;
        }
        for seq in reposition.from..reposition.to {
            if !self.is_offered(seq) {
                continue;
            }
            if *budget == 0 {
                self.reposition = Some(reposition);
                return false;
            }
            *budget -= 1;
            reposition.from = seq + 1;
            let is_leased = self.message(seq).status == Status::Leased;
            if is_leased && reason == DropReason::Seek {
                continue;
            }
            if is_leased {
                ended.push(self.ended(seq, End::Ended(Cause::Released)));
            }
            let is_canceled = is_leased && self.message(seq).deliveries.last().unwrap().is_canceled;
            self.drop_message(seq, if is_canceled { DropReason::Canceled } else { reason }, affected);
            if !std::mem::take(&mut self.message_mut(seq).packed) {
                self.unpack_next(seq);
            }
        }
        true
    }

    fn go_backwards(&mut self, to: u64, budget: &mut u32, affected: &mut Vec<(u64, Fate)>) -> bool {
        for seq in self.position..self.replay_end {
            if self.message(seq).status.is_settled() {
                if *budget == 0 {
                    return false;
                }
                *budget -= 1;
                self.replay(seq, affected);
            }
        }
        loop {
            let stands = |seq: u64| seq >= self.due_start && self.stands(seq);
            let before = (to..self.position).rev().find(|seq| self.is_offered(*seq) || stands(*seq));
            if before.is_some() && *budget == 0 {
                return false;
            }
            for seq in before.unwrap_or(to)..self.position {
                // Unsettled messages below the start were never enqueued.
                let status = self.message(seq).status;
                if seq < self.start || status.is_settled() {
                    self.replay(seq, affected);
                }
            }
            self.position = before.unwrap_or(to);
            self.due_start = self.due_start.min(self.position);
            if before.is_none() {
                self.start = self.start.min(to);
                return true;
            }
            *budget -= 1;
        }
    }

    fn drop_message(&mut self, seq: u64, reason: DropReason, affected: &mut Vec<(u64, Fate)>) {
        self.message_mut(seq).status = Status::Dropped;
        self.dropped.push(reason);
        affected.push((seq, Fate::Dropped(reason)));
    }

    fn replay(&mut self, seq: u64, affected: &mut Vec<(u64, Fate)>) {
        self.message_mut(seq).job = Job::default();
        let is_due =
            self.message(seq).is_withdrawn || self.message(seq).due.is_none_or(|due| (due, seq) <= self.fallen);
        // No message is delivered early, and one that was not due has no deliveries.
        self.message_mut(seq).status = if is_due { Status::ToReplay } else { Status::Delayed };
        self.replayed += 1;
        affected.push((seq, Fate::Replayed));
    }
}
