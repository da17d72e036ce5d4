//! Whom a batch waits for before it is closed.

use crate::node::Node;

impl Node {
    /// The driver waits for more, or does so no longer, before the next batch is written.
    ///
    /// # Source
    /// DESIGN section 2: the writer may wait until about as many requests are there as the last batch answered; decision 013
    /// says for whom and how long.
    pub const fn handle_linger(&mut self, lingers: bool) {
        self.lingers = lingers;
    }

    /// For how many connections a batch waits while the driver gathers, before they publish; 0 if it is closed at once.
    #[must_use]
    pub fn missing(&self) -> u64 {
        let missing = self.connections.missing();
        // The first batch of an office waits for nobody, and when nothing that could come would go into it, it is over.
        let is_over = self.open.len() >= GATHERED_BYTES || self.open.has_others() || !self.overflow.is_empty();
        if missing == 0 || self.first_batch_due || is_over || self.is_anyone_waiting() { 0 } else { missing }
    }

    /// Whether somebody with credit waits for messages that are there, or that an ack in the open batch lets go. An ack of a
    /// consumer that keeps up lets nothing go. More paths than a few are not looked at one by one.
    fn is_anyone_waiting(&self) -> bool {
        let mut moved = self.attention.iter().chain(self.open.settled.keys());
        self.attention.len() + self.open.settled.len() > PATHS_LOOKED_AT || moved.any(|id| self.is_awaited(*id))
    }

    /// Whether anything that was asked is not proposed yet: it is in the batch that is collected, or waits for room in one.
    #[must_use]
    pub fn is_collecting(&self) -> bool {
        !self.open.is_empty() || !self.overflow.is_empty()
    }
}

/// A batch of that size waits for nobody: its bytes cost more than the write that more of them would share.
const GATHERED_BYTES: usize = 128 << 10;
/// Before a batch is held back, at most so many paths are looked at for who waits.
const PATHS_LOOKED_AT: usize = 16;
