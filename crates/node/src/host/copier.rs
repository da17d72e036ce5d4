//! Drives the moves whose source this node leads, from the first piece to the decision.
//!
//! Each step follows from what the source and the target report, so the host of the next leader simply continues.

use std::collections::BTreeMap;

use mortarmq_calls::{AdminOperation, Call, CallReply, CallResponse, Failure, MoveCall, MoveResponse, QueryResponse};
use mortarmq_shard::command::PlacementCommand;
use mortarmq_shard::family::{Family, Progress};
use mortarmq_shard::placement::{MoveRow, REASON_BYTES_MAX};
use mortarmq_types::{MonotonicTime, MoveId, NodeId, ShardId};
use mortarmq_wire::ErrorCode;

use super::Purpose;
use super::mirrors::Mirrors;
use super::routers::Routers;
use crate::api::config::{NodeConfig, TICK_MS};

/// The moves that this node drives.
#[derive(Debug)]
pub(super) struct Copier {
    node: NodeId,
    bytes_per_s: u64,
    piece_bytes: u64,
    copies: BTreeMap<MoveId, FamilyCopy>,
    /// The time in microseconds up to which the pieces of all copies have used the rate.
    paced_until_us: u64,
    /// When a family was last seen paused, in any shard.
    paused_at: MonotonicTime,
}

#[derive(Debug)]
struct FamilyCopy {
    /// The next call of the copy; `None` while a call is in flight.
    next: Option<AdminOperation>,
    not_before: MonotonicTime,
    /// The call that replaces the next read, once the target has imported the current piece.
    after_piece: Option<MoveCall>,
    /// The number of pieces that the target had at its last reply, and its bytes of the image.
    pieces: u64,
    image_bytes: u64,
    /// Whether the rate limit applies, because much is left and the family is live.
    is_paced: bool,
    /// The time at which the copy was first ready for the export.
    ready_since: Option<MonotonicTime>,
    /// The time of the first failed step since the copy last advanced.
    failing_since: Option<MonotonicTime>,
    growth: GrowthMonitor,
}

/// Detects a family that grows nearly as fast as it is copied, so that the source can throttle its publishes.
#[derive(Debug, Default)]
struct GrowthMonitor {
    /// The start of the current interval, and the bytes that remained then.
    start: Option<(MonotonicTime, u64)>,
    copied_bytes: u64,
    /// How often the allowance for the family's publishes is halved; 0 if they are not throttled.
    halvings: u32,
}

impl Copier {
    pub(super) fn new(config: &NodeConfig) -> Self {
        Self {
            node: config.node_id,
            bytes_per_s: config.catch_up_bytes_per_s,
            piece_bytes: config.move_piece_bytes(),
            copies: BTreeMap::new(),
            paced_until_us: 0,
            paused_at: MonotonicTime::ZERO,
        }
    }

    /// Makes the calls that are due.
    pub(super) fn advance(&mut self, mirrors: &Mirrors, routers: &mut Routers<Purpose>) {
        let mut own = BTreeMap::new();
        for (id, row) in mirrors.placement().undecided() {
            let is_open = mirrors.has_applied_move(row.from, row) && mirrors.has_applied_move(row.to, row);
            if is_open && routers.leader(row.from) == Some(self.node) {
                own.insert(id, row);
            }
        }

        // A copy with a call in flight stays until the reply, even if its move has ended.
        self.copies.retain(|id, copy| own.contains_key(id) || copy.next.is_none());
        if !mirrors.are_families_live() {
            self.paused_at = routers.now;
        }

        for (id, row) in own {
            if let Some((shard, operation)) = self.next_call(id, row, routers) {
                routers.call(shard, Purpose::Copy(id), Call::Admin(operation));
            }
        }
    }

    fn next_call(
        &mut self,
        id: MoveId,
        row: &MoveRow,
        routers: &Routers<Purpose>,
    ) -> Option<(ShardId, AdminOperation)> {
        let now = routers.now;
        let copy = self.copies.entry(id).or_insert_with(|| FamilyCopy::new(id));
        let awaits_table = copy.ready_since.is_some() && routers.leader(ShardId::ZERO).is_none();
        if now < copy.not_before || awaits_table {
            return None;
        }

        let shard = match copy.next.as_ref()? {
            AdminOperation::Move(_, MoveCall::Read { .. })
                if copy.is_paced && now.get() < self.paced_until_us / 1000 =>
            {
                return None;
            }
            AdminOperation::Move(_, MoveCall::Read { .. }) => row.from,
            AdminOperation::Move(_, MoveCall::Export(_)) => {
                // A move for a tie exports at once, because a client may be waiting. Other moves leave time between their pauses, in
                // which all topics can be listed.
                let waited_ms = now.since_ms(*copy.ready_since.get_or_insert(now));
                let may_pause = row.beside.is_some()
                    || now.since_ms(self.paused_at) >= PAUSE_SPACING_MS
                    || waited_ms >= EXPORT_WAIT_MS_MAX;
                if !may_pause || routers.leader(ShardId::ZERO).is_none() {
                    copy.start_over(now, id);
                    return None;
                }
                row.from
            }
            AdminOperation::Move(..) => row.to,
            _ => ShardId::ZERO,
        };
        Some((shard, copy.next.take()?))
    }

    pub(super) fn handle_reply(&mut self, now: MonotonicTime, id: MoveId, reply: CallReply) {
        let copy = self.copies.get_mut(&id).expect("a copy is kept while its call is in flight");
        let response = match reply.result {
            Ok(CallResponse::Query(response)) => *response,
            Ok(_) => return copy.start_over(now, id),
            Err(failure) => return copy.handle_failure(now, id, &failure),
        };

        copy.next = Some(match response {
            QueryResponse::Move(MoveResponse::Receiving(progress)) => {
                AdminOperation::Move(id, copy.continue_from(now, progress, self.piece_bytes))
            }
            QueryResponse::Move(MoveResponse::Prepared(family)) => {
                AdminOperation::Placement(PlacementCommand::CommitMove(id, family))
            }
            QueryResponse::Move(MoveResponse::Piece { import, remaining_bytes, live }) => {
                let spent_us = (import.len() as u64 * 1_000_000).checked_div(self.bytes_per_s).unwrap_or(0);
                self.paced_until_us = self.paced_until_us.max(now.get().saturating_sub(BURST_MS) * 1000) + spent_us;

                copy.plan(live, remaining_bytes, self.piece_bytes);
                if copy.is_paced {
                    copy.growth.record(now, import.len() as u64, remaining_bytes);
                }
                AdminOperation::Move(id, MoveCall::Import(import))
            }
            _ => AdminOperation::Move(id, MoveCall::Status),
        });
    }
}

impl FamilyCopy {
    fn new(id: MoveId) -> Self {
        Self {
            next: Some(AdminOperation::Move(id, MoveCall::Status)),
            not_before: MonotonicTime::ZERO,
            after_piece: None,
            pieces: 0,
            image_bytes: 0,
            is_paced: false,
            ready_since: None,
            failing_since: None,
            growth: GrowthMonitor::default(),
        }
    }

    /// Decides what follows the piece that was just read.
    fn plan(&mut self, live: Option<Family>, remaining_bytes: u64, piece_bytes: u64) {
        self.is_paced = live.is_some() && remaining_bytes > piece_bytes;
        self.after_piece = match live {
            Some(family) => (!self.is_paced).then_some(MoveCall::Export(family)),
            None => (remaining_bytes == 0).then_some(MoveCall::Prepare),
        };
    }

    fn continue_from(&mut self, now: MonotonicTime, progress: Progress, piece_bytes: u64) -> MoveCall {
        let has_advanced = std::mem::replace(&mut self.pieces, progress.pieces) < progress.pieces;
        let has_more_image = std::mem::replace(&mut self.image_bytes, progress.image_bytes) < progress.image_bytes;
        if (has_advanced && self.is_paced) || has_more_image {
            self.failing_since = None;
        }

        // The copy keeps up meanwhile, but the pause would have to wait for the target.
        if progress.arrived.is_decoding_draft && matches!(self.after_piece, Some(MoveCall::Export(_))) {
            self.after_piece = None;
            self.not_before = now.after_ms(TICK_MS / 2);
        }

        let allowance_bytes = (self.growth.halvings > 0).then(|| piece_bytes.unbounded_shr(self.growth.halvings));
        self.after_piece.take().unwrap_or(MoveCall::Read { progress, allowance_bytes })
    }

    fn handle_failure(&mut self, now: MonotonicTime, id: MoveId, failure: &Failure) {
        self.start_over(now, id);

        let failing_ms = now.since_ms(*self.failing_since.get_or_insert(now));
        let is_permanent = failure.code == ErrorCode::LinkConflict;
        if !is_permanent && failing_ms < STALL_MS {
            return;
        }

        let reason = if is_permanent {
            failure.message.clone()
        } else {
            format!("it made no progress for {} s: {}", STALL_MS / 1000, failure.message)
        };
        let reason = reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].to_owned();
        self.next = Some(AdminOperation::Placement(PlacementCommand::AbortMove(id, reason)));
    }

    /// Discards the planned step, and queries the target's progress again at the next tick.
    fn start_over(&mut self, now: MonotonicTime, id: MoveId) {
        self.next = Some(AdminOperation::Move(id, MoveCall::Status));
        self.after_piece = None;
        self.not_before = now.after_ms(TICK_MS / 2);
    }
}

impl GrowthMonitor {
    fn record(&mut self, now: MonotonicTime, piece_bytes: u64, remaining_bytes: u64) {
        self.copied_bytes += piece_bytes;
        let (since, before) = *self.start.get_or_insert((now, remaining_bytes + piece_bytes));

        if now.since_ms(since) >= GROWTH_INTERVAL_MS {
            // A throttled family stays so until its move ends, because one unthrottled interval could undo many others.
            let shrunk_bytes = before.saturating_sub(remaining_bytes);
            let halvings = if shrunk_bytes < self.copied_bytes / 4 {
                self.halvings + 1
            } else if shrunk_bytes > self.copied_bytes / 4 * 3 && self.halvings > 1 {
                self.halvings - 1
            } else {
                self.halvings
            };
            *self = Self { start: Some((now, remaining_bytes)), copied_bytes: 0, halvings };
        }
    }
}

/// A move that cannot continue for this long aborts. That leaves time for a restart, or for the repair of a record.
pub(super) const STALL_MS: u64 = 30_000;
/// The unused rate that a copy may save up: two ticks, so that it reaches its rate although it sleeps a tick at a time.
const BURST_MS: u64 = 100;
const GROWTH_INTERVAL_MS: u64 = 2000;
/// An export waits until no family has been paused for this long.
const PAUSE_SPACING_MS: u64 = 100;
/// The longest that an export waits for [`PAUSE_SPACING_MS`].
const EXPORT_WAIT_MS_MAX: u64 = 2000;

#[cfg(test)]
mod tests {
    use mortarmq_types::MonotonicTime;

    use super::{GROWTH_INTERVAL_MS, GrowthMonitor};

    #[test]
    fn throttle_follows_the_growth_but_never_ends() {
        let mut monitor = GrowthMonitor::default();
        let (mut now, mut remaining) = (MonotonicTime::ZERO, 10_000);
        monitor.record(now, 0, remaining);

        let halvings = [50, 90, 200, 80, 50, 10, 0, 0].map(|published| {
            now = now.after_ms(GROWTH_INTERVAL_MS);
            remaining = remaining + published - 100;
            monitor.record(now, 100, remaining);
            monitor.halvings
        });
        assert_eq!(halvings, [0, 1, 2, 3, 3, 2, 1, 1]);
    }
}
