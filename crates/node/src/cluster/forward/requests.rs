//! The forwarder's side: tracks the requests in flight to the leader and retransmits them (go-back-N).
//!
//! # Invariants
//! 1. In each epoch, requests are numbered from 1 in arrival order, without gaps. `front` is the first without a response.
//! 2. `front - 1 <= taken <= sent <= last`.
//! 3. Each request is answered once.

use std::collections::VecDeque;

use mortarmq_types::MonotonicTime;

use crate::api::address::Address;
use crate::api::reply::Reply;
use crate::api::request::Request;
use crate::cluster::forward::message::ForwardBody;

/// The requests in flight.
#[derive(Debug)]
pub(crate) struct ForwardedRequests {
    pending: VecDeque<Pending>,
    bytes: u64,
    /// The number of the first pending request.
    front: u64,
    /// The highest number that the leader has accepted.
    taken: u64,
    /// The highest number sent.
    sent: u64,
    /// The highest number ever sent in this epoch. Unlike `sent`, it is not reset to `taken` for a retransmission.
    left: u64,
    /// The highest number whose response has been acknowledged to the leader.
    told: u64,
    /// Whether to send a message even if no request is waiting.
    asks_again: bool,
    /// Start of the retransmission timer: the last retry, or the last progress by the leader.
    since: MonotonicTime,
}

#[derive(Debug)]
struct Pending {
    connection: Address,
    slot: u64,
    places: u64,
    request: Request,
    is_repeatable: bool,
    since: MonotonicTime,
    /// Whether the client was answered. The entry stays until the leader has answered it and all before it.
    is_answered: bool,
    /// Whether the leader has answered.
    is_done: bool,
}

/// The outcome of a forwarded request.
#[derive(Debug)]
pub(crate) struct Resolution {
    pub(crate) connection: Address,
    pub(crate) slot: u64,
    pub(crate) places: u64,
    /// The replies; `None` if the request may have been sent and its outcome is unknown.
    pub(crate) replies: Option<Vec<Reply>>,
}

/// A request that this node now serves itself, as the leader.
#[derive(Debug)]
pub(crate) struct Kept {
    pub(crate) connection: Address,
    pub(crate) slot: u64,
    pub(crate) request: Request,
}

impl Default for ForwardedRequests {
    fn default() -> Self {
        Self {
            pending: VecDeque::new(),
            bytes: 0,
            front: 1,
            taken: 0,
            sent: 0,
            left: 0,
            told: 0,
            asks_again: false,
            since: MonotonicTime::ZERO,
        }
    }
}

impl ForwardedRequests {
    /// Whether there is capacity for one more request.
    pub(crate) fn has_room(&self, request: &Request, most_bytes: u64) -> bool {
        let is_question = |request: &Request| matches!(request, Request::Metadata { .. });
        let questions = || self.pending.iter().filter(|pending| is_question(&pending.request)).count();
        let is_one_too_many = is_question(request) && questions() >= QUESTIONS_MAX;
        self.pending.len() < REQUESTS_MAX && self.bytes + held_bytes(request) <= most_bytes && !is_one_too_many
    }

    pub(crate) fn push(
        &mut self,
        now: MonotonicTime,
        (connection, slot): (Address, u64),
        request: Request,
        is_repeatable: bool,
    ) {
        let places = request.reply_slots();
        if self.pending.is_empty() {
            self.since = now;
        }
        self.bytes += held_bytes(&request);
        let (since, is_answered, is_done) = (now, false, false);
        self.pending.push_back(Pending {
            connection,
            slot,
            places,
            request,
            is_repeatable,
            since,
            is_answered,
            is_done,
        });
    }

    /// Whether a request was sent and the leader has not answered it.
    pub(crate) const fn has_in_flight(&self) -> bool {
        self.front <= self.left
    }

    /// The next message to the leader.
    pub(crate) fn poll(&mut self) -> Option<ForwardBody> {
        self.poll_up_to(u64::MAX)
    }

    /// As [`Self::poll`], but holds the requests that were never sent.
    pub(crate) fn poll_resend(&mut self) -> Option<ForwardBody> {
        self.poll_up_to(self.left)
    }

    fn poll_up_to(&mut self, last: u64) -> Option<ForwardBody> {
        let answered = self.front - 1;
        let first = self.sent + 1;
        let from = usize::try_from(first - self.front).expect("invariant 2: unsent requests are pending");
        let mut requests = Vec::new();
        let mut bytes = 0;
        for (_, pending) in (first..=last).zip(self.pending.range(from..)) {
            let more = held_bytes(&pending.request);
            if !requests.is_empty() && bytes + more > MESSAGE_BYTES {
                break;
            }
            bytes += more;
            requests.push(pending.request.clone());
        }
        if requests.is_empty() && !std::mem::take(&mut self.asks_again) {
            return None;
        }
        self.sent += requests.len() as u64;
        self.left = self.left.max(self.sent);
        self.told = answered;
        self.asks_again = false;
        self.assert_order();
        Some(ForwardBody::Ask { first, answered, requests })
    }

    /// Handles responses from the leader of this epoch.
    pub(crate) fn answered(
        &mut self,
        now: MonotonicTime,
        taken: u64,
        answers: Vec<(u64, Vec<Reply>)>,
    ) -> Vec<Resolution> {
        let last = self.front + self.pending.len() as u64 - 1;
        if taken > last {
            // The leader cannot have accepted more than exists, so the message is not from this stream.
            return Vec::new();
        }
        if taken > self.taken {
            self.since = now;
        }
        self.taken = self.taken.max(taken);
        self.sent = self.sent.max(self.taken);
        let mut told = Vec::new();
        for (number, replies) in answers {
            let place = number.checked_sub(self.front).and_then(|place| usize::try_from(place).ok());
            let Some(pending) = place.and_then(|place| self.pending.get_mut(place)) else { continue };
            if number > self.taken || std::mem::replace(&mut pending.is_done, true) {
                continue;
            }
            self.since = now;
            if !std::mem::replace(&mut pending.is_answered, true) {
                let Pending { connection, slot, places, .. } = *pending;
                let is_whole = replies.len() as u64 == places;
                told.push(Resolution { connection, slot, places, replies: Some(replies).filter(|_| is_whole) });
            }
        }
        while let Some(done) = self.pending.pop_front_if(|pending| pending.is_done) {
            assert!(done.is_answered, "invariant 3: request {} is dropped without a response", self.front);
            self.bytes -= held_bytes(&done.request);
            self.front += 1;
        }
        self.assert_order();
        told
    }

    /// Times out overdue requests, and schedules a retransmission of those that the leader has not answered.
    pub(crate) fn tick(&mut self, now: MonotonicTime, timeout_ms: u64) -> Vec<Resolution> {
        let is_due = now.since_ms(self.since) >= ASK_AGAIN_MS;
        if is_due && (!self.pending.is_empty() || self.told < self.front - 1) {
            (self.sent, self.asks_again, self.since) = (self.taken, true, now);
        }
        let mut told = Vec::new();
        for pending in &mut self.pending {
            if now.since_ms(pending.since) < timeout_ms {
                // Requests are in arrival order, so the rest are newer.
                break;
            }
            if !std::mem::replace(&mut pending.is_answered, true) {
                let Pending { connection, slot, places, .. } = *pending;
                // Even an unsent request may still go to this leader, to keep the numbering free of gaps.
                told.push(Resolution { connection, slot, places, replies: None });
            }
        }
        told
    }

    /// Restarts the numbering when a new epoch begins or its leader becomes known. Returns the requests with an unknown outcome
    /// and, if this node is the leader, those that it must serve itself.
    pub(crate) fn begin_anew(&mut self, leads: bool) -> (Vec<Resolution>, Vec<Kept>) {
        let (left, front) = (self.left, self.front);
        let (mut lost, mut kept) = (Vec::new(), Vec::new());
        for (number, pending) in (front..).zip(std::mem::take(self).pending) {
            let Pending { connection, slot, places, .. } = pending;
            if pending.is_answered {
                continue;
            }
            // A sent publish is not retried here: if it was stored and the retry were rejected, the producer would be told that
            // nothing was stored (P2). The producer retries it with the same sequence number.
            let may_be_stored = number <= left && matches!(pending.request, Request::Publish(_));
            if may_be_stored || (number <= left && !pending.is_repeatable) {
                lost.push(Resolution { connection, slot, places, replies: None });
            } else if leads {
                kept.push(Kept { connection, slot, request: pending.request });
            } else {
                self.bytes += held_bytes(&pending.request);
                self.pending.push_back(Pending { is_done: false, ..pending });
            }
        }
        (lost, kept)
    }

    /// Asserts the invariants that can be checked from the current state.
    pub(crate) fn check(&self) {
        self.assert_order();
        assert_eq!(self.bytes, self.pending.iter().map(|pending| held_bytes(&pending.request)).sum::<u64>());
    }

    fn assert_order(&self) {
        let last = self.front + self.pending.len() as u64 - 1;
        assert!(self.front > 0 && self.taken <= self.sent && self.sent <= last, "invariant 2: {self:?}");
        assert!(self.front <= self.taken + 1, "invariant 2: {self:?}");
    }
}

fn held_bytes(request: &Request) -> u64 {
    (request.held_bytes() + size_of::<Pending>() - size_of::<Request>()) as u64
}

/// Maximum pending requests, equal to the number of responses that the leader keeps per stream.
pub(crate) const REQUESTS_MAX: usize = 4096;
/// Maximum pending metadata requests. Their responses can be large, and the leader keeps them until acknowledged.
const QUESTIONS_MAX: usize = 64;
/// Approximate maximum size of a message. A larger request is sent alone.
const MESSAGE_BYTES: u64 = 1 << 20;
/// Retransmission timeout: twice the leader's heartbeat interval.
const ASK_AGAIN_MS: u64 = 200;

#[cfg(test)]
mod tests;
