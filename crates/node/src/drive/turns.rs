//! The state that a driver's loop keeps between turns, and the decisions based on it: when to tick, the group commit linger,
//! slow-reader detection, and when a shutdown is complete.
//!
//! One turn: pass the inputs to the node; [`Turns::relieve`]; [`Turns::before_outputs`]; execute the outputs. If a
//! [tick is due](Turns::is_tick_due), call [`Turns::tick`] and execute the outputs again. Exit if the node
//! [is stopped](Turns::is_stopped); otherwise sleep for [`Turns::sleep_timeout_ms`], or for [`Turns::linger`] while the node
//! [waits for producers](Turns::awaited_producers).

use std::collections::BTreeSet;
use std::time::Duration;

use mortarmq_types::{ConnectionId, MonotonicTime};

use crate::api::config::{Now, TICK_MS};
use crate::node::Node;

/// The thresholds at which a connection counts as slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowReader {
    /// A connection with more queued bytes than this gets no more deliveries.
    pub congested_bytes: usize,
    /// Deliveries resume once fewer bytes than this are queued.
    pub relieved_bytes: usize,
}

/// The loop's state between turns. Parameters named `at` are readings of a steady clock with an arbitrary origin.
#[derive(Debug)]
pub struct Turns {
    slow_reader: SlowReader,
    next_tick: MonotonicTime,
    journal_writes: u32,
    /// The next batch may linger until this time.
    linger_until: Duration,
    /// Whether the node was told to linger in this turn.
    lingers: bool,
    /// Connections that read messages more slowly than they arrive.
    congested: BTreeSet<ConnectionId>,
    /// The shutdown deadline, once a shutdown is requested.
    stop_by: Option<MonotonicTime>,
    /// The deadline for the leadership transfer during a shutdown.
    transferring_until: Option<MonotonicTime>,
}

impl Turns {
    /// Creates the state for the first turn.
    #[must_use]
    pub const fn new(slow_reader: SlowReader) -> Self {
        Self {
            slow_reader,
            next_tick: MonotonicTime::ZERO,
            journal_writes: 0,
            linger_until: Duration::ZERO,
            lingers: false,
            congested: BTreeSet::new(),
            stop_by: None,
            transferring_until: None,
        }
    }

    /// Reports that a journal write has started.
    pub const fn journal_begun(&mut self) {
        self.journal_writes += 1;
    }

    /// Reports that a batch is durable. The write time `took` bounds how long the next batch may linger.
    ///
    /// # Panics
    /// If no batch is in flight.
    pub fn journal_written(&mut self, node: &mut Node, now: Now, at: Duration, took: Duration, ready_number: u64) {
        self.journal_writes = self.journal_writes.checked_sub(1).expect("a journal write was in flight");
        self.linger_until = at + (took * LINGER_WRITES).min(LINGER_MAX);
        node.handle_journal_written(now, ready_number);
    }

    /// Whether a journal write is in flight.
    #[must_use]
    pub const fn is_journal_busy(&self) -> bool {
        self.journal_writes > 0
    }

    /// Tells the node whether the next batch should linger. It never does during a shutdown.
    pub const fn before_outputs(&mut self, node: &mut Node, at: Duration) {
        self.lingers = self.stop_by.is_none() && !self.linger(at).is_zero();
        node.handle_linger(self.lingers);
    }

    /// The remaining linger time of the next batch.
    #[must_use]
    pub const fn linger(&self, at: Duration) -> Duration {
        self.linger_until.saturating_sub(at)
    }

    /// The number of connections that a batch is lingering for; 0 if it is not lingering. This stays nonzero after the
    /// deadline, because the node was told to linger and must still be told to stop.
    #[must_use]
    pub fn awaited_producers(&self, node: &Node) -> u64 {
        if self.lingers && !self.is_journal_busy() { node.awaited_producers() } else { 0 }
    }

    /// How long the loop may sleep, in milliseconds. At least 1, the clock's resolution: an earlier turn would find nothing due.
    #[must_use]
    pub fn sleep_timeout_ms(&self, node: &Node, now: MonotonicTime) -> u64 {
        let wake = node.next_wake().map_or(self.next_tick, |wake| wake.min(self.next_tick));
        wake.since_ms(now).clamp(1, TICK_MS)
    }

    /// Whether it is time to tick. Execute the outputs of this turn's inputs first. Otherwise a pull that does not wait would
    /// expire before the node looked for messages.
    #[must_use]
    pub fn is_tick_due(&self, node: &Node, now: Now) -> bool {
        now.monotonic >= self.next_tick || node.next_wake().is_some_and(|wake| wake <= now.monotonic)
    }

    /// Ticks the node and schedules the next tick.
    pub fn tick(&mut self, node: &mut Node, now: Now) {
        node.handle_tick(now);
        self.next_tick = now.monotonic.after_ms(TICK_MS);
    }

    /// Reports a connection's queued bytes after a delivery. Returns whether it has just become congested.
    pub fn congest(&mut self, node: &mut Node, now: Now, connection: ConnectionId, queued_bytes: usize) -> bool {
        let is_new = queued_bytes > self.slow_reader.congested_bytes && self.congested.insert(connection);
        if is_new {
            node.handle_congestion(now, connection, true);
        }
        is_new
    }

    /// Notifies the node of congested connections that have caught up. `queued_bytes` returns `None` for a closed connection.
    pub fn relieve(&mut self, node: &mut Node, now: Now, queued_bytes: impl Fn(ConnectionId) -> Option<usize>) {
        let bound = self.slow_reader.relieved_bytes;
        let keeps_up = |connection: &ConnectionId| queued_bytes(*connection).is_none_or(|queued| queued < bound);
        let relieved: Vec<_> = self.congested.iter().copied().filter(keeps_up).collect();
        for connection in relieved {
            self.congested.remove(&connection);
            node.handle_congestion(now, connection, false);
        }
    }

    /// Begins a shutdown. From now on, the loop waits only for work in flight.
    pub fn stop(&mut self, node: &mut Node, now: Now) {
        self.stop_by = Some(now.monotonic.after_ms(STOP_MS));
        // Transfer leadership, so that peers need not wait for an election timeout. Only a leader with peers can.
        if !node.has_planned_transfer() && node.handle_transfer(now, None).is_ok() {
            self.transferring_until = Some(now.monotonic.after_ms(TRANSFER_MS));
        }
        // Take a checkpoint, so that the next start need not replay the applied entries.
        node.handle_checkpoint_request(now);
    }

    /// Whether a shutdown was requested and all work in flight is written or has timed out.
    #[must_use]
    pub fn is_stopped(&self, node: &Node, now: Now) -> bool {
        let is_written =
            !self.is_journal_busy() && !node.is_collecting() && (self.stop_by.is_none() || !node.has_writing_calls());
        let transfers = self.transferring_until.is_some_and(|until| now.monotonic < until) && node.is_ready();
        let is_idle = is_written && !node.is_writing_checkpoint() && !transfers && !node.has_planned_transfer();
        self.stop_by.is_some_and(|stop_by| is_idle || now.monotonic >= stop_by)
    }
}

/// A batch lingers for returning producers for this many write times. Each producer that joins saves about one write, and
/// with many connections it takes several write times to respond to them all and receive their next requests.
const LINGER_WRITES: u32 = 8;
/// Upper bound on the linger, however slow the disk is.
const LINGER_MAX: Duration = Duration::from_millis(1);
/// How long a shutdown waits for the journal and the final checkpoint.
const STOP_MS: u64 = 5000;
/// The replica aborts a leadership transfer after 500 ms.
const TRANSFER_MS: u64 = 600;
