//! FIFO queue of a connection's in-flight requests. The node responds in request order, so the queue matches each response to
//! its request.

use std::collections::VecDeque;
use std::time::Instant;

/// The outstanding requests, oldest first. Pulls are answered out of order, so they are only counted.
#[derive(Debug)]
pub(crate) struct Outstanding {
    slots: VecDeque<ResponseSlot>,
    read_at: Instant,
    pulls: usize,
}

#[derive(Clone, Copy, Debug)]
struct ResponseSlot {
    request: Awaited,
    read_at: Instant,
}

/// What a response needs of its request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Awaited {
    pub(crate) op: u8,
    /// The number of items of a TXN, whose response has a code for each.
    pub(crate) acks: usize,
    /// The topic handle of a PUB whose response is to have the job id; otherwise 0.
    pub(crate) id_topic: u16,
}

impl Outstanding {
    pub(crate) fn new(now: Instant) -> Self {
        Self { slots: VecDeque::new(), read_at: now, pulls: 0 }
    }

    /// Sets the read time for requests pushed from now on.
    pub(crate) fn handle_read(&mut self, now: Instant) {
        self.read_at = now;
    }

    /// When the oldest outstanding request was read.
    pub(crate) fn oldest(&self) -> Option<Instant> {
        self.slots.front().map(|slot| slot.read_at)
    }

    /// Records a request that was added to the pipeline: its raw op, and the number of its items if it is a TXN.
    pub(crate) fn push(&mut self, op: u8, acks: usize) {
        self.slots.push_back(ResponseSlot { request: Awaited { op, acks, id_topic: 0 }, read_at: self.read_at });
    }

    /// Records a PUB whose response is to have the job id.
    pub(crate) fn push_for_id(&mut self, op: u8, id_topic: u16) {
        self.slots.push_back(ResponseSlot { request: Awaited { op, acks: 0, id_topic }, read_at: self.read_at });
    }

    /// Removes the oldest outstanding request.
    ///
    /// # Panics
    /// If no request is outstanding: the node responds to each request once.
    pub(crate) fn pop(&mut self) -> Awaited {
        self.slots.pop_front().expect("the node responds to each request once").request
    }

    /// Frees the queue if it is empty.
    pub(crate) fn free_if_empty(&mut self) {
        if self.slots.is_empty() {
            self.slots = VecDeque::new();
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
}
