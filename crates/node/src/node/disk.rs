//! Passes the results of disk writes and reads to the subsystems that wait for them.

use crate::api::config::Now;
use crate::api::output::ReadResult;
use crate::node::Node;
use crate::read::ReadEffect;

impl Node {
    /// The journal has written and synced everything up to an append number.
    pub fn handle_journal_written(&mut self, now: Now, ready_number: u64) {
        self.turn(now);
        self.engine.writes.journal_written(&mut self.engine.base, now, ready_number);
        self.cluster.catch_up.fetching.end_install(&mut self.engine.base, &self.tasks.checkpoints);
        self.engine.writes.write_journal(&mut self.engine.base, now);
        self.close_batch_early(now);
    }

    /// The segment writer has written all work up to a ticket, so it can be read.
    pub fn handle_segments_written(&mut self, now: Now, ticket: u64) {
        self.turn(now);
        self.engine.base.segments.note_written(ticket);
        self.engine.reads.resume_reads(&mut self.engine.base);
    }

    /// Whether the segment writer should stop collecting and write: a read waits, or `enough_bytes` are unwritten.
    pub fn waits_for_segments(&self, enough_bytes: u64) -> bool {
        self.engine.reads.has_deferred() || self.engine.base.segments.unwritten_bytes() >= enough_bytes
    }

    /// Takes the result of a read, and passes it to the subsystem that started it.
    pub fn handle_read(&mut self, now: Now, ticket: u64, result: ReadResult) {
        self.turn(now);
        if matches!(result, ReadResult::Done) {
            return;
        }
        if let ReadResult::Piece(piece) = result {
            if let Some(range) = self.outgoing_moves.handle_read(&mut self.engine.base, ticket, piece) {
                self.cluster.repairs.request_repair(&self.engine.base, range, None);
            }
            return;
        }

        let Some(result) =
            self.cluster.serving.handle_read(&mut self.engine.base, &mut self.tasks.checkpoints, ticket, result)
        else {
            return;
        };
        let Some(result) = self.cluster.repairs.handle_read(&mut self.engine.base, ticket, result) else { return };
        let Some(result) = self.backups.handle_read(&mut self.engine.base, ticket, result) else { return };
        let Some(result) = self.admin.handle_list_read(&mut self.engine.base, ticket, result) else { return };
        let Some(result) = self.tasks.comparisons.handle_read(ticket, result) else { return };
        let Some(effect) = self.engine.reads.finish(&mut self.engine.base, ticket, result) else { return };

        match effect {
            ReadEffect::Wake(group) => self.wake_group(group),
            ReadEffect::Repair(range) => self.cluster.repairs.request_repair(&self.engine.base, range, None),
            ReadEffect::Unclaimed(result) if self.consumers.is_reading(ticket) => {
                for (range, held) in self.consumers.records_read(&mut self.engine, ticket, result) {
                    self.cluster.repairs.request_repair(&self.engine.base, range, Some(held));
                }
            }
            ReadEffect::Unclaimed(result) => self.handle_query_read(ticket, result),
        }
    }
}
