//! The node that accepted a call: routes it to the leader, retries it where that is safe, and reports its outcome.
//!
//! # Invariants
//! 1. A call gets exactly one reply, unless it is abandoned. At most one attempt of it is in flight.
//! 2. Once an attempt has ended without a definite result, a failure of the call has the outcome `unknown` (failure rule 6), and
//!    only a call that cannot take effect twice is attempted again.
//! 3. Messages that are leased to a call reach its reply or are released.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_calls::refusal::{not_leader, unknown};
use mortarmq_calls::{AdminOperation, Call, CallReply, CallResponse, Failure, Query, Settlement, ToLeader};
use mortarmq_types::{CommitIndex, MemberId, MonotonicTime, Mutant, Position};
use mortarmq_wire::{ErrorCode, Outcome};

use super::router::{Leader, Router, View};
use super::serve::Caller;
use super::{Effect, overloaded};
use crate::api::output::{Output, UnfinishedCall};

/// The calls that this node has accepted and not finished.
#[derive(Debug, Default)]
pub(super) struct Origin {
    open: BTreeMap<u64, PendingCall>,
    bytes: usize,
    deadlines: BTreeSet<(MonotonicTime, u64)>,
    /// Calls that wait for their next attempt.
    unsent: BTreeSet<u64>,
    /// [`Call::Sync`]s that wait for this node to apply a command.
    syncing: BTreeSet<(CommitIndex, u64)>,
    /// The number of calls that the node has made itself.
    own_calls: u64,
}

#[derive(Debug)]
struct PendingCall {
    call: Call,
    accepted_at: MonotonicTime,
    deadline: MonotonicTime,
    /// The attempt in flight: whether another node serves it, and when it began.
    attempt: Option<(bool, MonotonicTime)>,
    /// Whether an attempt has ended without a definite result.
    is_uncertain: bool,
    /// Whether the driver still expects the reply.
    is_awaited: bool,
    /// Why the last attempt failed.
    last_failure: Option<Failure>,
}

impl Origin {
    /// A sync that is complete at this position.
    pub(super) fn next_synced(&self, applied: Position) -> Option<u64> {
        self.syncing.first().filter(|(needed, _)| *needed <= applied.commit_index).map(|(_, id)| *id)
    }

    fn remove(&mut self, id: u64) -> Option<PendingCall> {
        let open = self.open.remove(&id)?;
        self.bytes -= open.call.held_bytes();
        self.deadlines.remove(&(open.deadline, id));
        self.unsent.remove(&id);
        Some(open)
    }

    pub(super) fn check(&self) {
        assert_eq!(self.bytes, self.open.values().map(|open| open.call.held_bytes()).sum::<usize>());
        assert!(self.unsent.iter().all(|id| self.open[id].attempt.is_none()), "invariant 1: two attempts at once");
    }
}

impl PendingCall {
    /// Whether a second attempt cannot take effect in addition to the first.
    fn is_repeatable(&self) -> bool {
        match &self.call {
            Call::Publish(run) => run.check().unwrap_or(false),
            Call::Admin(AdminOperation::ShardBackup(..)) => true,
            Call::Admin(operation) => {
                use AdminOperation::{
                    Backup, BeginBackup, CancelMove, Declare, Heartbeat, Job, Move, Placement, Signal, Transfer,
                    TransferShard,
                };
                matches!(
                    operation,
                    Transfer { .. }
                        | TransferShard { .. }
                        | BeginBackup
                        | Backup(..)
                        | Job(_)
                        | Signal { .. }
                        | Heartbeat(..)
                        | Declare(_)
                        | Placement(_)
                        | Move(..)
                        | CancelMove(_)
                )
            }
            Call::Receive(_)
            | Call::Settle { .. }
            | Call::Transaction { .. }
            | Call::Query(_)
            | Call::Sync
            | Call::SyncTopic(_) => true,
        }
    }

    /// Whether its caller might not learn the outcome if an attempt were interrupted. A retried receive finds its leases.
    fn is_write(&self) -> bool {
        match self.call {
            Call::Publish(_)
            | Call::Settle { .. }
            | Call::Transaction { .. }
            | Call::Admin(AdminOperation::Job(_) | AdminOperation::Signal { .. }) => true,
            Call::Admin(_) => !self.is_repeatable(),
            Call::Receive(_) | Call::Query(_) | Call::Sync | Call::SyncTopic(_) => false,
        }
    }

    const fn is_read_only(&self) -> bool {
        matches!(self.call, Call::Query(_) | Call::Sync | Call::SyncTopic(_))
    }
}

impl Router {
    /// Accepts a call of the driver.
    pub(crate) fn handle_call(&mut self, view: &View, id: u64, unfinished: UnfinishedCall) {
        let call = &unfinished.call;
        let pending = self.origin.bytes.max(self.backlog()) + call.held_bytes();
        let failure = match call {
            // Other calls are small, and refusing a settle would only keep memory in use for longer.
            Call::Publish(_) | Call::Transaction { .. } | Call::Admin(AdminOperation::Signal { .. })
                if pending as u64 > self.max_pending_bytes =>
            {
                overloaded()
            }
            _ => return self.open_call(view, id, unfinished, true),
        };

        let failure = if unfinished.is_uncertain { after_uncertain_attempt(&failure) } else { failure };
        self.effects.push_back(Effect::Output(Output::Call { id, reply: view.failed(failure) }));
    }

    pub(crate) fn handle_detached_call(&mut self, view: &View, call: Call) {
        self.origin.own_calls += 1;
        self.open_call(view, FIRST_OWN_ID + self.origin.own_calls, UnfinishedCall::new(view.now, call), false);
    }

    pub(crate) fn handle_call_abandoned(&mut self, view: &View, id: u64) {
        let Some(open) = self.origin.open.get_mut(&id) else { return };
        open.is_awaited = false;
        if let Call::Receive(receive) = &mut open.call {
            // A retry then only collects the leases of earlier attempts.
            (receive.max_messages, receive.wait_ms) = (0, 0);
        }
        match open.attempt {
            Some((true, _)) => self.send(view, &ToLeader::Abandon { id }),
            Some((false, _)) => self.effects.push_back(Effect::Abandon(Caller { channel: None, id })),
            None if open.is_uncertain && matches!(open.call, Call::Receive(_)) => {}
            None => drop(self.origin.remove(id)),
        }
    }

    fn open_call(&mut self, view: &View, id: u64, unfinished: UnfinishedCall, is_awaited: bool) {
        let deadline = unfinished.deadline(self.timeout_ms);
        let UnfinishedCall { call, accepted_at, is_uncertain } = unfinished;

        let origin = &mut self.origin;
        origin.bytes += call.held_bytes();
        origin.deadlines.insert((deadline, id));

        let open =
            PendingCall { call, accepted_at, deadline, attempt: None, is_uncertain, is_awaited, last_failure: None };
        assert!(origin.open.insert(id, open).is_none(), "invariant 1: call id {id} is reused");
        self.attempt(view, id);
    }

    /// Starts an attempt of a call, or queues it until one can start.
    fn attempt(&mut self, view: &View, id: u64) {
        let Some(open) = self.origin.open.get(&id) else { return };
        // An operator can still read the messages that only this node has.
        if !matches!(open.call, Call::Query(_))
            && let Some(failure) = view.fence.clone()
        {
            return self.finish_call(view, id, view.failed(failure));
        }

        let mut call = open.call.clone();
        let is_retry = open.is_uncertain;
        if let Call::Receive(receive) = &mut call {
            receive.wait_ms = receive.wait_ms.saturating_sub(view.now.since_ms(open.accepted_at));
            if is_retry && Mutant::RetriedReceiveLeasesTwice.is_on() {
                receive.holder = next_holder(receive.holder);
            }
        }

        let is_remote = match (&call, view.leader) {
            // Without a leader, a query is answered from the local state and marked as stale.
            (Call::Query(_), Leader::Unknown | Leader::Local { .. }) | (Call::Query(Query::Leader), _)
                if view.has_replica =>
            {
                Some(false)
            }
            (_, Leader::Unknown) => None,
            (_, Leader::Local { is_ready }) => is_ready.then_some(false),
            (_, Leader::Remote { .. }) => (!self.holds_writes(view) || open.is_read_only()).then_some(true),
        };
        let Some(is_remote) = is_remote else { return self.retry_later(id) };
        self.origin.open.get_mut(&id).expect("looked up above").attempt = Some((is_remote, view.now));
        self.counts.retries += u64::from(is_retry);

        if is_remote {
            self.send(view, &ToLeader::Call { id, call, is_retry });
        } else {
            self.effects.push_back(Effect::Call { caller: Caller { channel: None, id }, call, is_retry });
        }
    }

    pub(crate) fn has_calls(&self) -> bool {
        !self.origin.open.is_empty()
    }

    pub(crate) fn has_writing_calls(&self) -> bool {
        self.origin.open.values().any(|open| open.is_write() && open.attempt.is_some())
    }

    fn retry_later(&mut self, id: u64) {
        self.origin.unsent.insert(id);
    }

    /// Handles the result of an attempt. Lease times in it count from the start of the attempt.
    pub(crate) fn attempt_ended(&mut self, view: &View, id: u64, mut reply: CallReply) {
        let Some(open) = self.origin.open.get_mut(&id) else { return self.discard(view, reply) };
        let Some((_, began_at)) = open.attempt.take() else { return };
        match &mut reply.result {
            Err(failure) if failure.lacks_leader() => {
                open.is_uncertain |= failure.outcome == Outcome::Unknown && !open.is_read_only();
                let is_wanted = match open.call {
                    _ if open.is_awaited => true,
                    Call::Receive(_) => open.is_uncertain,
                    _ => id >= FIRST_OWN_ID,
                };
                if is_wanted && (!open.is_uncertain || open.is_repeatable()) {
                    open.last_failure = Some(failure.clone());
                    return self.retry_later(id);
                }
            }
            Ok(CallResponse::Received(received)) => {
                // The attempt began here before it reached the leader, so these times are never too late.
                for message in &mut received.messages {
                    message.lease_until = began_at.after_ms(message.lease_until.get());
                    message.send_before = began_at.after_ms(message.send_before.get());
                }
                if let Call::Receive(receive) = &mut open.call
                    && (open.is_awaited && receive.lease_ms != Some(0))
                    && received.messages.iter().any(|message| message.send_before <= view.now)
                {
                    // Failure rule 7. The old holder would get these leases again if its take overtook their release.
                    // Repeatable leases are not released. The retry restarts them, and the client's repeats must find them.
                    if !received.is_repeatable {
                        receive.holder = next_holder(receive.holder);
                        self.counts.released_late += 1;
                    }
                    self.retry_later(id);
                    return self.discard(view, reply);
                }
            }
            Ok(CallResponse::Settled(results)) if open.is_uncertain => {
                for result in results {
                    *result = match *result {
                        Settlement::Done | Settlement::Retried | Settlement::Duplicate => Settlement::Retried,
                        Settlement::Gone | Settlement::Unknown => Settlement::Unknown,
                        certain @ (Settlement::Foreign | Settlement::Canceled) => certain,
                    };
                }
            }
            // The interrupted attempt may be that transaction, so the call must not end as refused (P2).
            Ok(response @ CallResponse::AlreadyAcked { is_committed: true }) if open.is_uncertain => {
                *response = CallResponse::Settled(vec![Settlement::Retried]);
            }
            Ok(CallResponse::Moved) => return self.give_back(id),
            Ok(CallResponse::Synced) => {
                self.origin.syncing.insert((reply.position.commit_index, id));
                return;
            }
            Ok(_) | Err(_) => {}
        }
        self.finish_call(view, id, reply);
    }

    /// Ends the attempts that were in flight on a link that has closed.
    pub(super) fn interrupt_remote_calls(&mut self, view: &View) {
        let remote = self.origin.open.iter().filter(|(_, open)| matches!(open.attempt, Some((true, _))));
        for id in remote.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.attempt_ended(view, id, view.failed(unknown(ErrorCode::QuorumLost, INTERRUPTED)));
        }
    }

    /// Gives a call back if it waits for its next attempt, which is then safe to make elsewhere.
    pub(crate) fn recall(&mut self, id: u64) {
        if self.origin.unsent.contains(&id) {
            self.give_back(id);
        }
    }

    /// Returns a call that belongs to another shard to whoever awaits it.
    fn give_back(&mut self, id: u64) {
        if let Some(PendingCall { call, accepted_at, is_uncertain, is_awaited: true, .. }) = self.origin.remove(id) {
            let call = Box::new(UnfinishedCall { call, accepted_at, is_uncertain });
            self.effects.push_back(Effect::Output(Output::Misrouted { id, call }));
        }
    }

    fn finish_call(&mut self, view: &View, id: u64, mut reply: CallReply) {
        let Some(open) = self.origin.remove(id).filter(|open| open.is_awaited) else {
            return self.discard(view, reply);
        };
        match &mut reply.result {
            Err(failure) if open.is_uncertain && failure.outcome == Outcome::Refused => {
                *failure = after_uncertain_attempt(failure);
            }
            Err(failure) if open.is_read_only() && failure.lacks_leader() && failure.outcome == Outcome::Unknown => {
                *failure = not_leader(None);
            }
            Err(_) | Ok(_) => {}
        }
        self.effects.push_back(Effect::Output(Output::Call { id, reply }));
    }

    /// Drops a reply, and releases its messages (invariant 3).
    pub(crate) fn discard(&mut self, view: &View, reply: CallReply) {
        if let Some(release) = reply.release() {
            self.counts.released += 1;
            self.handle_detached_call(view, release);
        }
    }

    /// Finishes a sync whose command is applied. Returns whether there was one.
    pub(super) fn finish_sync(&mut self, view: &View) -> bool {
        let position = view.position;
        let Some(id) = self.origin.next_synced(position) else { return false };

        self.origin.syncing.pop_first();
        self.finish_call(view, id, CallReply { position, is_stale: false, result: Ok(CallResponse::Synced) });
        true
    }

    pub(super) fn attempt_unsent(&mut self, view: &View) {
        for id in std::mem::take(&mut self.origin.unsent) {
            self.attempt(view, id);
        }
    }

    pub(super) fn time_out_calls(&mut self, view: &View) {
        while let Some(&(_, id)) = self.origin.deadlines.first().filter(|(at, _)| *at <= view.now) {
            self.origin.deadlines.pop_first();
            self.time_out(view, id);
        }
    }

    fn time_out(&mut self, view: &View, id: u64) {
        let open = self.origin.open.get_mut(&id).expect("a deadline is removed with its call");
        let failure = match (open.attempt, &open.call) {
            // These may take long, as a redrive does. They end with a reply or with the link, and may then be retried briefly.
            (Some(_), Call::Query(_) | Call::Admin(_)) => {
                open.deadline = view.now.after_ms(self.timeout_ms);
                self.origin.deadlines.insert((open.deadline, id));
                return;
            }
            (Some(_), _) => unknown(ErrorCode::QuorumLost, INTERRUPTED),
            (None, _) => open.last_failure.take().unwrap_or_else(|| not_leader(None)),
        };
        // The holder may have leases. Keep asking for them for another timeout, in order to release them.
        let cleanup = match &open.call {
            Call::Receive(receive) if open.is_awaited && (open.is_uncertain || open.attempt.is_some()) => {
                Some((Call::Receive(receive.clone()), open.attempt))
            }
            _ => None,
        };
        let retry_after_ms = if failure.outcome == Outcome::Refused { RETRY_AFTER_MS } else { 0 };
        self.finish_call(view, id, view.failed(Failure { retry_after_ms, ..failure }));
        if let Some((call, attempt)) = cleanup {
            let origin = &mut self.origin;
            let deadline = view.now.after_ms(self.timeout_ms);
            origin.bytes += call.held_bytes();
            origin.deadlines.insert((deadline, id));
            origin.unsent.extend(attempt.is_none().then_some(id));
            let accepted_at = view.now;
            let open = PendingCall {
                call,
                accepted_at,
                deadline,
                attempt,
                is_uncertain: true,
                is_awaited: false,
                last_failure: None,
            };
            origin.open.insert(id, open);
            self.handle_call_abandoned(view, id);
        }
    }
}

/// The error for a call whose retry has failed, although an earlier attempt may have taken effect (invariant 2).
pub(crate) fn after_uncertain_attempt(failure: &Failure) -> Failure {
    let code = if failure.lacks_leader() { ErrorCode::QuorumLost } else { failure.code };
    unknown(code, &format!("{INTERRUPTED} (a retry failed with {})", failure.code))
}

/// Another holder, as unlikely to be in use as a random one.
fn next_holder(holder: MemberId) -> MemberId {
    MemberId::new((xxhash_rust::xxh3::xxh3_64(&holder.get().to_be_bytes()) >> 1).max(1))
}

const FIRST_OWN_ID: u64 = 1 << 63;
const RETRY_AFTER_MS: u32 = 1000;
const INTERRUPTED: &str = "the leader did not report the result, so the change may still be applied";
