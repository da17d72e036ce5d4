//! Graceful shutdown, in the same order as the server: first the connections, after their last responses; then the shard loop,
//! once its pending writes are done; then the I/O threads, after finishing their queued work.

use super::World;
use super::event::{Event, Input};
use super::node::{JournalState, Process, SegmentsState, Stopping};
use crate::plan::FaultKind;

impl World {
    /// Begins a graceful shutdown of the node.
    pub(super) fn stop(&mut self, node: usize, kind: FaultKind, down_ms: u64) {
        let has_peers = self.has_peers();
        let machine = &mut self.nodes[node];
        let life = machine.life;
        let is_up = |process: &&mut Process| process.stopping.is_none() && (process.was_ready || has_peers);
        let Some(process) = machine.process.as_mut().filter(is_up) else {
            return;
        };
        process.stopping = Some(Stopping { down_ms, is_loop_told: false });
        self.tally.fault(kind);
        if self.nodes[node].process.as_ref().is_some_and(|process| process.node.has_peers()) {
            self.give(node, Input::StandAside);
        }
        for connection in self.links_of(node) {
            // Stop reading now, without waiting for requests in flight.
            self.take_no_more(connection);
            self.half_closed(connection);
        }
        self.abandon_calls(node, |is_receive| is_receive);
        self.at(self.now_us + CLOSE_TIME_US, Event::StopConnections { node, life });
        self.stop_loop_if_closed(node);
    }

    /// Stops the loop if the node is shutting down and its last connection has closed.
    pub(super) fn stop_loop_if_closed(&mut self, node: usize) {
        let is_stopping = self.nodes[node].process.as_ref().is_some_and(|process| process.stopping.is_some());
        if is_stopping && !self.has_links(node) {
            self.stop_loop(node);
        }
    }

    /// Tells the loop to stop, once all connections have closed or the wait for them has timed out.
    pub(super) fn stop_loop(&mut self, node: usize) {
        let Some(process) = &mut self.nodes[node].process else { return };
        let Some(stopping) = process.stopping.as_mut().filter(|stopping| !stopping.is_loop_told) else { return };
        stopping.is_loop_told = true;
        self.give(node, Input::Stop);
    }

    /// Ends the process once its loop has exited and its threads have written all queued work that fits on the disk.
    pub(super) fn end_if_stopped(&mut self, node: usize) {
        let Some(process) = self.nodes[node].process.as_ref().filter(|process| process.is_loop_over) else { return };
        let Some(stopping) = process.stopping else { return };
        let is_journal_over = match process.journal_state {
            JournalState::Idle => process.journal_jobs.is_empty(),
            JournalState::Busy => false,
            JournalState::NoRoom { .. } => true,
        };
        let is_writer_over = match process.segments_state {
            SegmentsState::Idle => process.segment_jobs.is_empty(),
            SegmentsState::Busy => process.segment_jobs.is_empty() && process.segments.has_unwritten(),
        };
        if is_journal_over && is_writer_over {
            let is_answered = !self.has_links(node);
            self.tally.reach(if is_answered { "graceful shutdown completed" } else { "graceful shutdown timed out" });
            self.end_process(node, stopping.down_ms);
        }
    }
}

/// How long a shutdown waits for connections, as in the server.
const CLOSE_TIME_US: u64 = 10_000_000;
