//! The node that accepted a call: routes it to the leader, retries it where that is safe, and reports its outcome.
//!
//! # Invariants
//! 1. A call gets exactly one reply, unless it is abandoned. At most one attempt of it is in flight.
//! 2. Once an attempt has ended without a definite result, a failure of the call has the outcome `unknown` (failure rule 6), and
//!    only a call that cannot take effect twice is attempted again.
//! 3. Messages that are leased to a call reach its reply or are released.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_calls::{
    AdminOperation, Call, CallReply, CallResponse, CatalogChange, Failure, Query, Received, Settlement, ToLeader,
};
use mortarmq_shard::Refusal;
use mortarmq_types::{CommitIndex, MemberId, MonotonicTime, Mutant};
use mortarmq_wire::{ErrorCode, Outcome};

use super::serve::Caller;
use crate::admin::jobs::is_job_call;
use crate::api::config::Now;
use crate::api::output::Output;
use crate::api::refusal::{back_pressure, failure, not_leader, unknown};
use crate::node::Node;

/// The calls that this node has accepted and not finished.
#[derive(Debug, Default)]
pub(super) struct Origin {
    open: BTreeMap<u64, PendingCall>,
    bytes: usize,
    deadlines: BTreeSet<(MonotonicTime, u64)>,
    /// Calls that wait for their next attempt, and whether to make it now.
    unsent: BTreeSet<u64>,
    is_retry_due: bool,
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
    pub(super) fn is_idle(&self) -> bool {
        self.open.is_empty()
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
            Call::Admin(operation) => {
                use AdminOperation::{Backup, BeginBackup, Job, Transfer};
                matches!(operation, Transfer { .. } | BeginBackup | Backup(..) | Job(_))
            }
            Call::Receive(_) | Call::Settle { .. } | Call::Transaction { .. } | Call::Query(_) | Call::Sync => true,
        }
    }

    /// Whether its caller might not learn the outcome if an attempt were interrupted. A retried receive finds its leases.
    fn is_write(&self) -> bool {
        match self.call {
            Call::Publish(_) | Call::Settle { .. } | Call::Transaction { .. } | Call::Admin(AdminOperation::Job(_)) => {
                true
            }
            Call::Admin(_) => !self.is_repeatable(),
            Call::Receive(_) | Call::Query(_) | Call::Sync => false,
        }
    }

    const fn is_read_only(&self) -> bool {
        matches!(self.call, Call::Query(_) | Call::Sync)
    }
}

impl Node {
    /// Accepts a call. Its reply arrives as [`Output::Call`]. The id must be below 2^63 and new in this process.
    ///
    /// A call waits up to `publish_timeout_ms` for a leader and for its commit, and a receive also for its `wait_ms`.
    pub fn handle_call(&mut self, now: Now, id: u64, call: Call) {
        self.turn(now);
        // A query is answered from the local state, so that an operator can read the messages that only this node has.
        if let Some(failure) = self.divergence().filter(|_| !matches!(call, Call::Query(_))) {
            return self.engine.base.outputs.push(Output::Call { id, reply: self.failed(failure) });
        }
        // An older leader could not decode it.
        if matches!(
            call,
            Call::Admin(
                AdminOperation::SetPaused { .. }
                    | AdminOperation::Catalog(
                        CatalogChange::SetOwner { .. }
                            | CatalogChange::CreateGroup { .. }
                            | CatalogChange::Schedule { .. }
                            | CatalogChange::CreateTopic { omits_queue: true, .. }
                    )
            ) | Call::Query(crate::Query::Schedules(_))
        ) && let Some(failure) = self.engine.base.refusal_for_owners()
        {
            return self.engine.base.outputs.push(Output::Call { id, reply: self.failed(failure) });
        }
        if is_job_call(&call)
            && let Some(failure) = self.engine.base.refusal_for_owners()
        {
            return self.engine.base.outputs.push(Output::Call { id, reply: self.failed(failure) });
        }
        let backlog = self.calls.leader_channel.as_ref().map_or(0, |uplink| uplink.channel.backlog());
        let pending = self.calls.origin.bytes.max(backlog) + call.held_bytes();
        // Other calls are small, and refusing a settle would only keep memory in use for longer.
        if matches!(call, Call::Publish(_) | Call::Transaction { .. })
            && pending as u64 > self.engine.base.config.max_pending_bytes
        {
            let failure = back_pressure("too many writes are waiting for the leader; nothing was stored: retry");
            return self.engine.base.outputs.push(Output::Call { id, reply: self.failed(failure) });
        }
        self.open_call(now, id, call, true);
    }

    /// Makes a call whose reply nobody waits for, such as the release of messages that could not be sent.
    pub fn handle_detached_call(&mut self, now: Now, call: Call) {
        self.turn(now);
        self.calls.origin.own_calls += 1;
        self.open_call(now, FIRST_OWN_ID + self.calls.origin.own_calls, call, false);
    }

    /// The caller has gone, and the call gets no reply. A receive stops waiting and releases what it leased, and a redrive stops.
    /// A publish or settle may still take effect.
    pub fn handle_call_abandoned(&mut self, now: Now, id: u64) {
        self.turn(now);
        let Some(open) = self.calls.origin.open.get_mut(&id) else { return };
        open.is_awaited = false;
        if let Call::Receive(receive) = &mut open.call {
            // A retry then only collects the leases of earlier attempts.
            (receive.max_messages, receive.wait_ms) = (0, 0);
        }
        match open.attempt {
            Some((true, _)) => {
                self.calls.leader_channel.iter_mut().for_each(|link| link.channel.send(&ToLeader::Abandon { id }))
            }
            Some((false, _)) => self.abandon_served(now, Caller { channel: None, id }),
            None if open.is_uncertain && matches!(open.call, Call::Receive(_)) => {}
            None => drop(self.calls.origin.remove(id)),
        }
    }

    fn open_call(&mut self, now: Now, id: u64, call: Call, is_awaited: bool) {
        let wait_ms = if let Call::Receive(receive) = &call { receive.wait_ms } else { 0 };
        let (accepted_at, origin) = (now.monotonic, &mut self.calls.origin);
        let deadline = accepted_at.after_ms(wait_ms.saturating_add(self.engine.base.config.publish_timeout_ms));
        origin.bytes += call.held_bytes();
        origin.deadlines.insert((deadline, id));
        let open = PendingCall {
            call,
            accepted_at,
            deadline,
            attempt: None,
            is_uncertain: false,
            is_awaited,
            last_failure: None,
        };
        assert!(origin.open.insert(id, open).is_none(), "invariant 1: call id {id} is reused");
        self.attempt(now, id);
    }

    /// Starts an attempt of a call, or queues it until one can start.
    fn attempt(&mut self, now: Now, id: u64) {
        let (is_enabled, has_leader) = (self.supports_calls(), self.leader().is_some());
        let Some(open) = self.calls.origin.open.get(&id) else { return };
        if !matches!(open.call, Call::Query(_))
            && let Some(failure) = self.fence()
        {
            return self.finish_call(now, id, self.failed(failure));
        }

        let (mut call, is_retry) = (open.call.clone(), open.is_uncertain);
        if let Call::Receive(receive) = &mut call {
            receive.wait_ms = receive.wait_ms.saturating_sub(now.monotonic.since_ms(open.accepted_at));
            if is_retry && Mutant::RetriedReceiveLeasesTwice.is_on() {
                receive.holder = next_holder(receive.holder);
            }
        }
        let is_remote = match &call {
            // Without a leader, a query is answered from the local state and marked as stale.
            Call::Query(query) if !has_leader || *query == Query::Leader => Some(false),
            // Under version 1 the leader may not understand calls, and the driver proxies these requests instead.
            Call::Query(_) | Call::Admin(_) if !is_enabled => Some(false),
            _ if !is_enabled => None,
            Call::Query(_) if self.is_leader() => Some(false),
            _ if self.is_leader() => self.is_ready().then_some(false),
            _ if self.cluster.drain.holds_writes(now) && !open.is_read_only() => None,
            _ => self.leader_channel().map(|_| true),
        };
        let Some(is_remote) = is_remote else { return self.retry_later(id) };
        self.calls.origin.open.get_mut(&id).expect("looked up above").attempt = Some((is_remote, now.monotonic));
        self.calls.counts.retries += u64::from(is_retry);
        match &mut self.calls.leader_channel {
            Some(uplink) if is_remote => uplink.channel.send(&ToLeader::Call { id, call, is_retry }),
            _ => self.serve_call(now, Caller { channel: None, id }, call, is_retry),
        }
    }

    /// Whether a write is in flight, whose caller would not learn its outcome if this node or the leader stopped now.
    #[must_use]
    pub fn has_writing_calls(&self) -> bool {
        self.calls.origin.open.values().any(|open| open.is_write() && open.attempt.is_some())
    }

    fn retry_later(&mut self, id: u64) {
        self.calls.origin.unsent.insert(id);
    }

    /// Has the waiting calls attempted at once, because the leader has changed or become ready.
    pub(crate) const fn retry_calls(&mut self) {
        self.calls.origin.is_retry_due = true;
    }

    /// Handles the result of an attempt. Lease times in it count from the start of the attempt.
    pub(super) fn attempt_ended(&mut self, now: Now, id: u64, mut reply: CallReply) {
        let is_enabled = self.supports_calls();
        let Some(open) = self.calls.origin.open.get_mut(&id) else { return self.discard(now, reply) };
        let Some((_, began_at)) = open.attempt.take() else { return };
        match &mut reply.result {
            Err(failure) if is_transient(failure) && is_enabled => {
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
                    && received.messages.iter().any(|message| message.send_before <= now.monotonic)
                {
                    // Failure rule 7. The old holder would get these leases again if its take overtook their release.
                    // Repeatable leases are not released. The retry restarts them, and the client's repeats must find them.
                    if !received.is_repeatable {
                        receive.holder = next_holder(receive.holder);
                        self.calls.counts.released_late += 1;
                    }
                    self.retry_later(id);
                    return self.discard(now, reply);
                }
            }
            Ok(CallResponse::Settled(results)) if open.is_uncertain => {
                for result in results {
                    *result = match *result {
                        Settlement::Done | Settlement::Retried | Settlement::Duplicate => Settlement::Retried,
                        Settlement::Gone | Settlement::Unknown => Settlement::Unknown,
                        Settlement::Foreign => Settlement::Foreign,
                    };
                }
            }
            // The interrupted attempt may be that transaction, so the call must not end as refused (P2).
            Ok(response @ CallResponse::AlreadyAcked { is_committed: true }) if open.is_uncertain => {
                *response = CallResponse::Settled(vec![Settlement::Retried]);
            }
            Ok(CallResponse::Synced) => {
                self.calls.origin.syncing.insert((reply.position.commit_index, id));
                return;
            }
            Ok(_) | Err(_) => {}
        }
        self.finish_call(now, id, reply);
    }

    /// Ends the attempts that were in flight on a link that has closed.
    pub(super) fn interrupt_remote_calls(&mut self, now: Now) {
        let remote = self.calls.origin.open.iter().filter(|(_, open)| matches!(open.attempt, Some((true, _))));
        for id in remote.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.attempt_ended(now, id, self.failed(unknown(ErrorCode::QuorumLost, INTERRUPTED)));
        }
    }

    fn finish_call(&mut self, now: Now, id: u64, mut reply: CallReply) {
        let Some(open) = self.calls.origin.remove(id).filter(|open| open.is_awaited) else {
            return self.discard(now, reply);
        };
        match &mut reply.result {
            Err(failure) if open.is_uncertain && failure.outcome == Outcome::Refused => {
                let code = if is_transient(failure) { ErrorCode::QuorumLost } else { failure.code };
                *failure = unknown(code, &format!("{INTERRUPTED} (a retry failed with {})", failure.code));
            }
            Err(failure) if open.is_read_only() && is_transient(failure) && failure.outcome == Outcome::Unknown => {
                *failure = not_leader(None);
            }
            Err(_) | Ok(_) => {}
        }
        self.engine.base.outputs.push(Output::Call { id, reply });
    }

    /// Drops a reply, and releases its messages (invariant 3).
    fn discard(&mut self, now: Now, reply: CallReply) {
        if let Ok(CallResponse::Received(received)) = reply.result
            && let Some(release) = Received::release(received)
        {
            self.calls.counts.released += 1;
            self.handle_detached_call(now, release);
        }
    }

    /// Starts the attempts that are due, and finishes a sync whose command is applied. Returns whether there was any.
    pub(super) fn poll_origin(&mut self, now: Now) -> bool {
        let (position, origin) = (self.position(), &mut self.calls.origin);
        if let Some(&(_, id)) = origin.syncing.first().filter(|(needed, _)| *needed <= position.commit_index) {
            origin.syncing.pop_first();
            self.finish_call(now, id, CallReply { position, is_stale: false, result: Ok(CallResponse::Synced) });
            return true;
        }
        if !std::mem::take(&mut origin.is_retry_due) {
            return false;
        }
        let unsent = std::mem::take(&mut origin.unsent);
        unsent.iter().for_each(|id| self.attempt(now, *id));
        !unsent.is_empty()
    }

    /// Times out calls, and has the others that wait attempted again.
    pub(super) fn tick_origin(&mut self, now: Now) {
        while let Some(&(_, id)) = self.calls.origin.deadlines.first().filter(|(at, _)| *at <= now.monotonic) {
            self.calls.origin.deadlines.pop_first();
            self.time_out(now, id);
        }
        self.retry_calls();
    }

    fn time_out(&mut self, now: Now, id: u64) {
        let active = self.engine.base.state().defaults().apply_version;
        let needs_upgrade = !self.supports_calls() && self.leader().is_some();
        let open = self.calls.origin.open.get_mut(&id).expect("a deadline is removed with its call");
        let failure = match (open.attempt, &open.call) {
            // These may take long, as a redrive does. They end with a reply or with the link, and may then be retried briefly.
            (Some(_), Call::Query(_) | Call::Admin(_)) => {
                open.deadline = now.monotonic.after_ms(self.engine.base.config.publish_timeout_ms);
                self.calls.origin.deadlines.insert((open.deadline, id));
                return;
            }
            (Some(_), _) => unknown(ErrorCode::QuorumLost, INTERRUPTED),
            (None, _) if needs_upgrade => failure(&Refusal::ApplyVersion { needed: 2, active }),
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
        self.finish_call(now, id, self.failed(Failure { retry_after_ms, ..failure }));
        if let Some((call, attempt)) = cleanup {
            let (origin, deadline) =
                (&mut self.calls.origin, now.monotonic.after_ms(self.engine.base.config.publish_timeout_ms));
            origin.bytes += call.held_bytes();
            origin.deadlines.insert((deadline, id));
            origin.unsent.extend(attempt.is_none().then_some(id));
            let accepted_at = now.monotonic;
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
            self.handle_call_abandoned(now, id);
        }
    }

    pub(crate) fn failed(&self, failure: Failure) -> CallReply {
        CallReply { position: self.position(), is_stale: false, result: Err(failure) }
    }
}

/// Whether a failure comes from a change of leader or a missing quorum, so that another attempt may succeed.
const fn is_transient(failure: &Failure) -> bool {
    matches!(failure.code, ErrorCode::ReadOnlyDegraded | ErrorCode::InSyncReplicasNotEnough | ErrorCode::QuorumLost)
}

/// Another holder, as unlikely to be in use as a random one.
fn next_holder(holder: MemberId) -> MemberId {
    MemberId::new((xxhash_rust::xxh3::xxh3_64(&holder.get().to_be_bytes()) >> 1).max(1))
}

const FIRST_OWN_ID: u64 = 1 << 63;
const RETRY_AFTER_MS: u32 = 1000;
const INTERRUPTED: &str = "the leader did not report the result, so the change may still be applied";
