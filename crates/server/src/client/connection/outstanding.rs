//! FIFO queue of a connection's in-flight requests. The node responds in request order, so the queue matches each response to
//! its request.

use std::collections::VecDeque;
use std::time::Instant;

use mortarmq_service::access::audit::Audit;

/// The outstanding requests, oldest first. Pulls are answered out of order, so they are only counted.
#[derive(Debug)]
pub(crate) struct Outstanding {
    slots: VecDeque<ResponseSlot>,
    bytes: u64,
    read_at: Instant,
    pulls: usize,
    /// One entry for each slot that is audited.
    audits: VecDeque<Audit>,
}

#[derive(Clone, Copy, Debug)]
struct ResponseSlot {
    op: u8,
    is_audited: bool,
    /// The number of items of a TXN, whose response has a code for each.
    acks: u16,
    bytes: u32,
    read_at: Instant,
}

impl Outstanding {
    pub(crate) fn new(now: Instant) -> Self {
        Self { slots: VecDeque::new(), bytes: 0, read_at: now, pulls: 0, audits: VecDeque::new() }
    }

    /// Sets the read time for requests pushed from now on.
    pub(crate) fn handle_read(&mut self, now: Instant) {
        self.read_at = now;
    }

    /// When the oldest outstanding request was read.
    pub(crate) fn oldest(&self) -> Option<Instant> {
        self.slots.front().map(|slot| slot.read_at)
    }

    /// Records a request that was passed to the node. `op` is the raw op and `bytes` the size of its frame.
    pub(crate) fn push(&mut self, op: u8, bytes: usize) {
        let bytes = u32::try_from(bytes).expect("a frame has at most 16 MiB");
        self.slots.push_back(ResponseSlot { op, is_audited: false, acks: 0, bytes, read_at: self.read_at });
        self.bytes += u64::from(bytes);
    }

    /// Records that the latest request is a TXN with this many items.
    pub(crate) fn note_acks(&mut self, acks: u16) {
        self.slots.back_mut().expect("the request was pushed").acks = acks;
    }

    /// The number of items of the oldest outstanding request, if it is a TXN.
    pub(crate) fn oldest_acks(&self) -> usize {
        self.slots.front().map_or(0, |slot| slot.acks.into())
    }

    /// Keeps the audit entry of the latest request until its response.
    pub(crate) fn note_audit(&mut self, audit: Audit) {
        self.slots.back_mut().expect("the request was pushed").is_audited = true;
        self.audits.push_back(audit);
    }

    /// Takes the audit entry of the oldest outstanding request, if it has one.
    pub(crate) fn take_audit(&mut self) -> Option<Audit> {
        if std::mem::take(&mut self.slots.front_mut()?.is_audited) { self.audits.pop_front() } else { None }
    }

    /// Removes the oldest outstanding request and returns its op.
    ///
    /// # Panics
    /// If no request is outstanding: the node responds to each request once.
    pub(crate) fn pop(&mut self) -> u8 {
        let slot = self.slots.pop_front().expect("the node responds to each request once");
        self.bytes -= u64::from(slot.bytes);
        slot.op
    }

    /// Frees the queue if it is empty.
    pub(crate) fn free_if_empty(&mut self) {
        if self.slots.is_empty() {
            self.slots = VecDeque::new();
            self.audits = VecDeque::new();
        }
    }

    /// Whether any pull is outstanding.
    pub(crate) fn has_pulls(&self) -> bool {
        self.pulls > 0
    }

    /// Records a pull that was passed to the node.
    pub(crate) fn push_pull(&mut self) {
        self.pulls += 1;
    }

    /// Records the response to a pull.
    ///
    /// # Panics
    /// If no pull is outstanding: the node responds to each pull once.
    pub(crate) fn pop_pull(&mut self) {
        self.pulls = self.pulls.checked_sub(1).expect("the node responds to each pull once");
    }

    /// Whether no request is outstanding, including pulls.
    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty() && self.pulls == 0
    }

    /// Whether reading must pause because 1024 requests or 8 MiB are outstanding.
    ///
    /// # Source
    /// docs/operating/sizing.md.
    pub(crate) fn is_full(&self) -> bool {
        self.slots.len() + self.pulls >= OPEN_REQUESTS_MAX || self.bytes >= OPEN_BYTES_MAX
    }
}

const OPEN_REQUESTS_MAX: usize = 1024;
const OPEN_BYTES_MAX: u64 = 8 << 20;
/// The size charged to a request whose response may be large. It pauses reading until the response arrives.
pub(crate) const LARGE_RESPONSE_BYTES: usize = OPEN_BYTES_MAX as usize;

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::{OPEN_BYTES_MAX, OPEN_REQUESTS_MAX, Outstanding};

    #[test]
    fn rule_9_a_connection_is_not_read_while_too_many_requests_are_open() {
        let mut outstanding = Outstanding::new(Instant::now());
        for _ in 1..OPEN_REQUESTS_MAX {
            outstanding.push(3, 10);
        }
        assert!(!outstanding.is_full());
        outstanding.push(7, 10);
        assert!(outstanding.is_full());
        assert_eq!(outstanding.pop(), 3);
        assert!(!outstanding.is_full());
        outstanding.push_pull();
        assert!(outstanding.is_full(), "a pull is a request too");
        for _ in 1..OPEN_REQUESTS_MAX {
            outstanding.pop();
        }
        assert!(!outstanding.is_empty(), "a pull is to be answered too");
        outstanding.pop_pull();
        assert!(outstanding.is_empty());
        assert!(!outstanding.is_full());
    }

    #[test]
    fn rule_9_a_connection_is_not_read_while_too_many_bytes_are_open() {
        let mut outstanding = Outstanding::new(Instant::now());
        outstanding.push(3, OPEN_BYTES_MAX as usize - 1);
        assert!(!outstanding.is_full());
        outstanding.push(3, 1);
        assert!(outstanding.is_full());
        assert_eq!((outstanding.pop(), outstanding.pop()), (3, 3));
        assert!(outstanding.is_empty() && !outstanding.is_full());
    }
}
