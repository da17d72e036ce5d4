//! Model of the order of ready messages, with requeued retries and batches by key. No history acks 1,000 messages while a retry
//! waits, so an example in `apply` covers that limit.

use super::{Call, InPartition, Limits, Messages, Obligation, Stands, Stop, is_blocked, is_full};
use mortarmq_delivery::Leased;

/// The sequence that a message waits behind, its failed delivery and its own sequence.
type Turn = (u64, u64, u64);

/// The deliverable messages of a partition.
#[derive(Default)]
pub(super) struct Queue {
    /// The due time and sequence of each message that has kept its place.
    in_place: Vec<(u64, u64)>,
    requeued: Vec<Turn>,
    isolated: Vec<Turn>,
    position: u64,
    is_full: bool,
}

impl Queue {
    pub(super) fn new(
        obligation: &Obligation,
        messages: &Messages,
        limits: Limits,
        may_pass: bool,
        before: u64,
    ) -> Self {
        let is_full = !may_pass || is_full(obligation, limits);
        let mut queue = Self { position: obligation.position, is_full, ..Self::default() };
        for (seq, open) in obligation.unsettled() {
            let is_waiting = open.offered && !open.packed && open.stands == Stands::Waiting;
            if !is_waiting || is_blocked(obligation, messages, limits.order, seq, before) {
                continue;
            }
            match (open.alone, open.behind) {
                (false, 0) => queue.in_place.push((open.due, seq)),
                (true, 0) => queue.isolated.push((0, 0, seq)),
                (false, behind) => queue.requeued.push((behind, open.previous, seq)),
                (true, behind) => queue.isolated.push((behind, open.previous, seq)),
            }
        }
        queue
    }

    pub(super) fn first_in_place(&self) -> Option<u64> {
        self.in_place.iter().min().map(|(_, seq)| *seq)
    }

    pub(super) fn first_requeued(&self) -> Option<u64> {
        self.requeued.iter().min().map(|(.., seq)| *seq)
    }

    /// The requeued message whose turn has come.
    pub(super) fn due_retry(&self) -> Option<u64> {
        let (behind, _, seq) = *self.requeued.iter().min()?;
        (seq < self.position && behind <= self.front()).then_some(seq)
    }

    /// The isolated message whose turn has come. One above the position waits for the replay, if that can continue.
    pub(super) fn next_isolated(&self) -> Option<u64> {
        let turn @ (behind, _, seq) = *self.isolated.iter().min()?;
        let is_first = self.requeued.iter().min().is_none_or(|other| turn < *other || other.2 >= self.position);
        (is_first && behind <= self.front() && (seq < self.position || self.is_full)).then_some(seq)
    }

    /// The next message that is neither requeued nor isolated.
    fn front(&self) -> u64 {
        let next_new = if self.is_full { u64::MAX } else { self.position };
        self.first_in_place().filter(|seq| *seq < self.position).unwrap_or(next_new)
    }
}

impl InPartition<'_> {
    pub(super) fn queue(&self, call: &Call) -> Queue {
        Queue::new(self.obligation, self.messages, self.limits, call.passing[self.number], call.before)
    }

    /// For a batch by key, offers the 1,000 messages from the oldest ready one on.
    pub(super) fn look_ahead(&mut self, call: &mut Call, left_behind: bool) {
        if !call.by_key || call.lone || !call.passing[self.number] || (1..1000).contains(&self.limits.acked_ahead) {
            return;
        }

        // Sizes do not matter until a message is leased.
        let bytes = std::mem::replace(&mut call.room.bytes, u64::MAX);
        while call.room.steps > call.room.messages && self.passed_over() < self.limits.passed / 2 {
            let queue = self.queue(call);
            let delayed = queue.in_place.iter().filter(|(due, _)| *due != 0).min().map(|(_, seq)| *seq);
            if queue.first_in_place().into_iter().chain(delayed).any(|seq| seq + 1000 <= queue.position) {
                break;
            }
            match self.next_new(call, left_behind, true) {
                Ok(seq) if self.messages.get(seq).has_expired(call.now) => self.expire(seq, call),
                Ok(seq) => self.pack(seq, call),
                Err(Stop::Again) => continue,
                Err(Stop::Nothing | Stop::Full | Stop::Spent) => break,
            }
            call.room.steps -= 1;
        }
        call.room.bytes = bytes;
    }

    /// For a batch by key, the deliverable message that has the key of the latest lease.
    pub(super) fn same_key(&self, call: &Call, leased: &[Leased]) -> Option<u64> {
        let key = self.messages.get(leased.last()?.seq.get()).key;
        if !call.by_key || !key.is_some() {
            return None;
        }

        let queue = self.queue(call);
        let mut ready = queue.in_place.iter().map(|it| it.1).chain(queue.requeued.iter().map(|it| it.2));
        ready.find(|seq| *seq < queue.position && self.messages.get(*seq).key == key)
    }
}
