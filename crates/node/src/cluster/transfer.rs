//! Leadership transfer without losing requests. An operator who requested the transfer receives its result.
//!
//! The replica drops proposals during a transfer. The leader therefore first drains its followers (`drain.rs`), then proposes its
//! open batch, and starts the Raft transfer once that is applied. Requests that arrive meanwhile wait at their origin
//! for the next leader. Producers see a pause of a few milliseconds and no error.

use std::collections::BTreeSet;

use mortarmq_calls::refusal::not_leader;
use mortarmq_calls::{Failure, QueryResponse};
use mortarmq_replica::TransferError;
use mortarmq_types::{MonotonicTime, NodeId};
use mortarmq_wire::ErrorCode;

use crate::api::config::{Now, node_of};
use crate::base::{Base, NO_MAJORITY_TICKS};
use crate::cluster::Cluster;
use crate::cluster::drain::request_drain;
use crate::cluster::peers::{PeerState, PeerView, leader_view};
use crate::engine::Engine;

/// This leader's transfer, and what outlives its leadership: the waiting operators, and the wait for the transferee.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    outgoing: Option<OutgoingTransfer>,
    /// From this time on, a full disk, a stuck repair or a removal may start a transfer.
    pub(crate) not_before: MonotonicTime,
    waiting: Vec<Waiting>,
    /// Until this time, streams wait for the transferee to become leader.
    transferee_awaited_until: Option<MonotonicTime>,
}

#[derive(Clone, Copy, Debug)]
struct Waiting {
    query: u64,
    to: NodeId,
    since: MonotonicTime,
}

/// A transfer that this leader is making.
#[derive(Debug)]
struct OutgoingTransfer {
    /// The transferee; `None` keeps trying whichever follower can take over soonest.
    to: Option<NodeId>,
    stage: Stage,
    /// When the first stage began or, after it, the second.
    since: MonotonicTime,
    /// The followers that have answered `Drain`.
    drained: BTreeSet<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The leader serves as usual, until the followers have the replies to their writes.
    DrainingFollowers,
    /// The leader admits no requests, until its batches are applied and its streams are closed.
    DrainingLeader,
    /// The transferee was asked to lead.
    Started,
}

impl Transfers {
    /// Removes a query whose requester has gone.
    pub(crate) fn forget(&mut self, query: u64) {
        self.waiting.retain(|waiting| waiting.query != query);
    }

    /// Has requests wait for the next leader while none is known.
    pub(super) const fn await_transferee(&mut self, now: MonotonicTime) {
        self.transferee_awaited_until = Some(now.after_ms(AWAIT_TRANSFEREE_MS));
    }

    /// Whether a transferee was asked to lead and may be about to.
    pub(crate) fn awaits_transferee(&self, now: MonotonicTime) -> bool {
        self.transferee_awaited_until.is_some_and(|until| now < until)
    }

    /// Starts a planned transfer: once the requests in flight are answered, the transferee is asked to lead.
    pub(crate) fn start_transfer(&mut self, base: &mut Base, now: Now, to: Option<NodeId>) {
        // A node that is stopping transfers to any node, which overrides an earlier choice.
        if !base.is_leader() || base.replica.is_only_voter() || (self.outgoing.is_some() && to.is_some()) {
            return;
        }

        let stage = if self.is_transferring() {
            Stage::DrainingLeader
        } else {
            request_drain(base);
            Stage::DrainingFollowers
        };
        self.outgoing = Some(OutgoingTransfer { to, stage, since: now.monotonic, drained: BTreeSet::new() });
    }

    /// Whether this leader has begun a planned transfer.
    pub(crate) const fn is_planned(&self) -> bool {
        self.outgoing.is_some()
    }

    /// Whether this leader has begun a planned transfer that can still succeed.
    pub(crate) fn has_planned_transfer(&self, base: &Base) -> bool {
        self.is_planned() && base.has_majority()
    }

    /// Whether this leader is transferring leadership, and leaves new requests to the next leader.
    pub(crate) fn is_transferring(&self) -> bool {
        self.outgoing.as_ref().is_some_and(|transfer| transfer.stage != Stage::DrainingFollowers)
    }

    pub(crate) fn handle_drained(&mut self, follower: u64) {
        if let Some(transfer) = self.outgoing.as_mut() {
            transfer.drained.insert(node_of(follower));
        }
    }

    /// A leader whose disk is nearly full transfers leadership to a node that has free space.
    pub(crate) fn transfer_if_disk_low(&mut self, base: &mut Base, now: Now) {
        let may = base.is_leader() && base.disk.is_low && now.monotonic >= self.not_before;
        if may && base.replica.has_transferee_with_room(NO_MAJORITY_TICKS) && base.replica.transfer(None).is_ok() {
            self.not_before = now.monotonic.after_ms(TRANSFER_RETRY_MS);
        }
    }

    /// Ends the outgoing transfer when leadership ends.
    pub(crate) fn end_leadership(&mut self, base: &mut Base, now: Now) {
        match self.outgoing.take() {
            Some(OutgoingTransfer { stage: Stage::Started, .. }) => self.await_transferee(now.monotonic),
            // This stopping node lost leadership before the transfer started, and must not be re-elected.
            Some(OutgoingTransfer { to: None, .. }) => base.replica.stand_aside(),
            Some(_) | None => {}
        }
    }

    /// Responds to waiting operators after the leader has changed or become known.
    pub(crate) fn respond_to_transfers(&mut self, engine: &mut Engine) {
        let Some(leader) = engine.base.leadership.leader else { return };
        self.transferee_awaited_until = None;
        for waiting in std::mem::take(&mut self.waiting) {
            match leader {
                leader if leader == waiting.to => reply_with_leader(engine, waiting.query),
                // The transfer has not happened yet.
                leader if leader == engine.base.config.node_id => self.waiting.push(waiting),
                leader => {
                    let text = format!("node {leader} was elected instead of node {}", waiting.to);
                    engine.base.reply(waiting.query, Err(transfer_failed(&text)));
                }
            }
        }
    }

    /// Repeats `Drain`, and times out the waiting operators.
    pub(crate) fn tick(&mut self, base: &mut Base, now: Now) {
        if self.outgoing.is_some() {
            request_drain(base);
        }

        let is_kept = base.is_leader() && self.outgoing.is_none();
        for waiting in std::mem::take(&mut self.waiting) {
            if is_kept {
                let text =
                    format!("node {} did not become the leader in time; this node is still the leader", waiting.to);
                base.reply(waiting.query, Err(transfer_failed(&text)));
            } else if now.monotonic.since_ms(waiting.since) >= REQUEST_TIMEOUT_MS {
                let text = format!("this node knows of no leader after {REQUEST_TIMEOUT_MS} ms");
                base.reply(waiting.query, Err(transfer_failed(&text)));
            } else {
                self.waiting.push(waiting);
            }
        }
    }
}

impl Cluster {
    /// Handles an operator's transfer request, and responds once `to` is the leader.
    pub(crate) fn begin_transfer(&mut self, engine: &mut Engine, now: Now, query: u64, to: NodeId) {
        if let Err(failure) = self.check_transferee(&engine.base, to) {
            return engine.base.reply(query, Err(failure));
        }
        if engine.base.leadership.leader == Some(to) {
            return reply_with_leader(engine, query);
        }
        self.transfers.waiting.push(Waiting { query, to, since: now.monotonic });
        self.transfers.start_transfer(&mut engine.base, now, Some(to));
    }

    /// Moves the outgoing transfer to its next stage, if the current one is over. Returns whether it did.
    pub(crate) fn poll_transfer(&mut self, engine: &mut Engine, now: Now, are_origins_busy: bool) -> bool {
        if !self
            .transfers
            .outgoing
            .as_ref()
            .is_some_and(|transfer| self.is_stage_over(engine, now, transfer, are_origins_busy))
        {
            return false;
        }

        let transfer = self.transfers.outgoing.as_mut().expect("checked above");
        if transfer.stage == Stage::DrainingFollowers {
            transfer.stage = Stage::DrainingLeader;
            transfer.since = now.monotonic;
            return true;
        }

        transfer.stage = Stage::Started;
        match transfer.to {
            None => engine.base.replica.stand_aside(),
            // An error needs no handling: `advance_transfer` soon ends the transfer.
            to => _ = transfer_now(&mut engine.base, to),
        }
        true
    }

    fn is_stage_over(&self, engine: &Engine, now: Now, transfer: &OutgoingTransfer, are_origins_busy: bool) -> bool {
        let elapsed_ms = now.monotonic.since_ms(transfer.since);
        match transfer.stage {
            Stage::DrainingFollowers => {
                let is_drained =
                    |peer: &PeerView| peer.state == PeerState::Silent || transfer.drained.contains(&peer.node_id);
                elapsed_ms >= DRAIN_FOLLOWERS_MS
                    || (!are_origins_busy && self.peers(&engine.base).iter().all(is_drained))
            }
            Stage::DrainingLeader => {
                let is_applied = engine.writes.batch().is_empty() && !engine.writes.proposer().has_proposed();
                elapsed_ms >= DRAIN_MS || (is_applied && !are_origins_busy)
            }
            Stage::Started => false,
        }
    }

    /// Advances the outgoing transfer. Returns whether no node took over, so that the parked requests must be served here.
    pub(crate) fn advance_transfer(&mut self, engine: &mut Engine, now: Now) -> bool {
        // Only a timeout ends a stage here.
        self.poll_transfer(engine, now, true);
        let is_over = |transfer: &mut OutgoingTransfer| {
            let is_given_up =
                transfer.stage == Stage::Started && transfer.to.is_some() && !engine.base.replica.is_transferring();
            is_given_up || now.monotonic.since_ms(transfer.since) >= TRANSFER_TIMEOUT_MS
        };
        self.transfers.is_transferring() && self.transfers.outgoing.take_if(is_over).is_some()
    }

    /// Checks that `to` could become the leader.
    fn check_transferee(&self, base: &Base, to: NodeId) -> Result<(), Failure> {
        self.raft_id_of(base, to, ErrorCode::MalformedPayload)?;
        if base.leadership.leader == Some(to) {
            return Ok(());
        }
        if !base.is_leader() {
            return Err(not_leader(base.leadership.leader));
        }
        let view = self.peers(base).into_iter().find(|view| view.node_id == to);
        view.and_then(|view| ineligibility(&view)).map_or(Ok(()), |text| Err(transfer_failed(&text)))
    }
}

/// Starts the Raft transfer immediately, without draining.
pub(crate) fn transfer_now(base: &mut Base, to: Option<NodeId>) -> Result<NodeId, TransferError> {
    // An unknown node maps to id 0, which the replica rejects.
    let to = to.map(|node| base.replica.members().life_of(node.get().into()).unwrap_or(0));
    base.replica.transfer(to).map(node_of)
}

fn reply_with_leader(engine: &mut Engine, query: u64) {
    let view = leader_view(engine);
    engine.base.reply(query, Ok(QueryResponse::Leader(view)));
}

/// The reason why a follower cannot become the leader now, if any.
pub(crate) fn ineligibility(view: &PeerView) -> Option<String> {
    let node = view.node_id;
    if view.is_learner {
        return Some(format!("node {node} is still joining and cannot be the leader yet"));
    }
    match view.state {
        PeerState::Current => None,
        PeerState::Silent => Some(match view.silent_ms {
            Some(ms) => format!("node {node} last responded {ms} ms ago: it is down or unreachable"),
            None => format!("node {node} has not responded to this leader: it is down or unreachable"),
        }),
        PeerState::Lagging => Some(format!(
            "node {node} is {} MiB behind the log: writes would stall until it catches up",
            view.lag_bytes.unwrap_or_default().div_ceil(1 << 20)
        )),
        PeerState::CatchUpRequired => {
            Some(format!("node {node} is catching up from a snapshot and cannot be the leader yet"))
        }
    }
}

/// The error for a transfer that did not happen; nothing else has changed.
fn transfer_failed(why: &str) -> Failure {
    Failure::new(ErrorCode::MutationFenced, format!("leadership was not transferred: {why}"))
}

/// Time for the followers' writes to be answered. With a transfer that then fails, writes still pause for less than 2 s (P12).
const DRAIN_FOLLOWERS_MS: u64 = 800;
/// Time for a batch in flight to be applied, unless the disk or the peers are slow.
const DRAIN_MS: u64 = 100;
/// Timeout of the transfer, once the followers are drained. The replica aborts its part after 500 ms.
const TRANSFER_TIMEOUT_MS: u64 = DRAIN_MS + 600;
/// A transferee announces itself immediately; otherwise an election finishes in about this time.
const AWAIT_TRANSFEREE_MS: u64 = 1000;
/// Longer than any election takes.
const REQUEST_TIMEOUT_MS: u64 = 3000;

/// A transfer request may be lost. It blocks proposals for 500 ms, so acks get twice that time before the next attempt.
const TRANSFER_RETRY_MS: u64 = 1500;

#[cfg(test)]
mod tests {
    use super::ineligibility;
    use crate::cluster::peers::{PeerState, PeerView};
    use mortarmq_types::NodeId;

    #[test]
    fn ineligible_transferee_has_a_reason() {
        let view = |state, silent_ms| PeerView {
            node_id: NodeId::new(2),
            is_learner: false,
            state,
            lag_bytes: Some(65 << 20),
            lag_entries: 7,
            silent_ms,
        };
        assert_eq!(ineligibility(&view(PeerState::Current, Some(0))), None);
        for (state, silent_ms, expected) in [
            (PeerState::Silent, Some(450), "last responded 450 ms ago"),
            (PeerState::Silent, None, "has not responded"),
            (PeerState::Lagging, Some(0), "is 65 MiB behind"),
            (PeerState::CatchUpRequired, Some(0), "from a snapshot"),
        ] {
            let text = ineligibility(&view(state, silent_ms)).expect(expected);
            assert!(text.starts_with("node 2 ") && text.contains(expected), "{text}");
        }
    }
}
