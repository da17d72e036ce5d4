//! The source of a move: reads the pieces of the copy, throttles the family's publishes if they outrun it, and exports the family.
//!
//! # Invariants
//! 1. No request for a family is in the batch of its `Export` or in a later one, where it would find its topics missing.

use std::collections::BTreeMap;

use bytes::BytesMut;
use mortarmq_admin_api::{MovePhase, TopicMoveView};
use mortarmq_calls::refusal::{back_pressure, cannot_move};
use mortarmq_calls::{Failure, MoveResponse, Needs, QueryResponse, Request};
use mortarmq_shard::State;
use mortarmq_shard::command::{Chunk, Import, MoveStep, Rows, StatePiece};
use mortarmq_shard::family::{Draft, Family, Image, Key, Move, Progress};
use mortarmq_storage::DamagedRange;
use mortarmq_types::{MonotonicTime, MoveId, Partition};

use super::pieces::{Encoded, empty_chunks, next_rows};
use super::{command, propose};
use crate::api::output::ReadJob;
use crate::base::Base;
use crate::engine::Engine;

/// The moves of which this leader is the source.
#[derive(Debug, Default)]
pub(crate) struct OutgoingMoves {
    /// The reads of pieces that are in flight, by read ticket.
    reads: BTreeMap<u64, Read>,
    drafts: BTreeMap<MoveId, Draft>,
    exports: BTreeMap<MoveId, Export>,
    throttled: BTreeMap<MoveId, Allowance>,
    sizes: BTreeMap<MoveId, CopySizes>,
    #[cfg(feature = "mutants")]
    pub(crate) planted: super::planted::Planted,
}

#[derive(Debug)]
struct Read {
    query: u64,
    id: MoveId,
    progress: Progress,
    live: Option<Family>,
    draft: Draft,
    /// The image, if the target lacks it and has all rows of the tables.
    image: Option<Image>,
    /// The next rows of the tables, and the size of the later ones; `None` before apply version 4.
    rows: Option<(Rows, u64)>,
}

/// The progress of a copy when its last piece was read.
#[derive(Clone, Copy, Debug)]
struct CopySizes {
    copied_bytes: u64,
    /// The bytes that the target lacks, including those of that piece.
    remaining_bytes: u64,
}

/// The progress of an `Export` into the log.
#[derive(Clone, Copy, Debug)]
enum Export {
    /// The export waits for the next batch, because the open one may have requests for the family. Holds the id of the query.
    Waiting(u64),
    InOpenBatch,
    /// The export is in the batch with this log index.
    Proposed(u64),
}

/// The publish budget of a throttled family.
#[derive(Debug)]
struct Allowance {
    family: Family,
    /// The bytes that may still be published; negative after a publish that exceeded them.
    bytes: i64,
    /// The time at which the throttling ends, in case the copy has stopped.
    until: MonotonicTime,
}

impl OutgoingMoves {
    /// Starts reading the piece that follows what the target has.
    pub(crate) fn read(
        &mut self,
        engine: &mut Engine,
        query: u64,
        id: MoveId,
        progress: Progress,
        allowance_bytes: Option<u64>,
    ) -> Result<(), Failure> {
        let state = engine.base.state();
        let (holder, family) = outgoing(state, id).ok_or_else(|| cannot_move(NOT_SENT))?;
        let chunks = empty_chunks(holder, &family, &progress);
        let rows = next_rows(&engine.base, holder, &family, &progress)?;

        #[cfg_attr(not(feature = "mutants"), expect(unused_mut))]
        let mut image = state.moves[&id].image().cloned();
        #[cfg(feature = "mutants")]
        mortarmq_types::mutant!(ImageBeforeExport, self.planted.outdate(&engine.base, id, &mut image));

        if let Some(bytes) = allowance_bytes {
            let debt = self.throttled.get(&id).map_or(0, |allowance| allowance.bytes.min(0));
            let until = engine.base.clock.last_turn().after_ms(ALLOWANCE_MS);
            self.throttled
                .insert(id, Allowance { family: family.clone(), bytes: debt.saturating_add_unsigned(bytes), until });
        }

        let live = image.is_none().then_some(family);
        let has_rows = rows.as_ref().is_none_or(|(_, later_bytes)| *later_bytes == 0);
        let image = image.filter(|_| has_rows && !progress.arrived.has_image);
        let draft = self.drafts.entry(id).or_default().clone();
        let max_bytes = engine.base.config.move_piece_bytes();
        let job = ReadJob::Piece { chunks, max_bytes, draft: draft.clone(), image: image.clone() };
        let ticket = engine.read(engine.base.segments.last_ticket(), job);
        self.reads.insert(ticket, Read { query, id, progress, live, draft, image, rows });
        Ok(())
    }

    /// Responds with a piece that was read. Returns the range that needs a repair, if any.
    pub(crate) fn handle_read(
        &mut self,
        base: &mut Base,
        ticket: u64,
        result: Result<(Vec<Chunk>, u64), (DamagedRange, String)>,
    ) -> Option<DamagedRange> {
        let Read { query, id, progress, live, draft, image, rows } = self.reads.remove(&ticket)?;
        let (mut chunks, remaining_bytes) = match result {
            Ok(piece) => piece,
            Err((range, reason)) => {
                base.reply(query, Err(back_pressure(&reason)));
                return Some(range);
            }
        };

        // The first chunk of a topic is sent even if it is empty, because it introduces the topic to the target.
        chunks.retain(|chunk| {
            let begins_topic = chunk.partition == Partition::ZERO && !progress.has_topic(chunk.topic);
            begins_topic || chunk.end() != progress.cursor(chunk.key())
        });
        let max_bytes = base.config.move_piece_bytes();
        let Encoded { draft, image, later_bytes } = Encoded::after(&progress, &draft, image.as_ref(), max_bytes);
        let ends_image = !image.is_empty() && later_bytes == 0;
        let remaining_bytes = remaining_bytes + later_bytes + rows.as_ref().map_or(0, |(_, later)| *later);
        let remaining_bytes = remaining_bytes + self.plan_draft(base, id, remaining_bytes <= max_bytes);

        let piece_bytes: u64 = chunks.iter().map(Chunk::bytes).sum();
        let sizes = CopySizes { copied_bytes: progress.copied_bytes, remaining_bytes: remaining_bytes + piece_bytes };
        self.sizes.insert(id, sizes);

        let state = rows.map(|(rows, _)| StatePiece { rows, remaining_bytes, ends_image, draft });
        let mut import = BytesMut::new();
        Import { after: progress.pieces, as_of: base.state().commit_index, image, chunks, state }.encode(&mut import);
        base.reply(
            query,
            Ok(QueryResponse::Move(MoveResponse::Piece { import: import.freeze(), remaining_bytes, live })),
        );
        None
    }

    /// The size of the draft that a live family still needs, which exceeds a piece; 0 if it needs none. The draft is taken once the
    /// rest of the copy has caught up, so that little changes until the pause, and again if it has less than half of the rows.
    fn plan_draft(&mut self, base: &Base, id: MoveId, has_caught_up: bool) -> u64 {
        let state = base.state();
        let is_live = state.copies_tables() && matches!(state.moves.get(&id), Some(Move::Sending(_)));
        let Some((_, family)) = outgoing(state, id).filter(|_| is_live) else { return 0 };

        let draft = Draft::of(state, &family);
        let drafted = self.drafts.get(&id).map_or(0, |earlier| earlier.rows_for(&draft));
        let (rows, piece_bytes) = (draft.rows(), base.config.move_piece_bytes());
        if rows <= 2 * drafted + piece_bytes / UNDRAFTED_COST_BYTES {
            return 0;
        }
        if has_caught_up {
            self.drafts.insert(id, draft);
        }
        piece_bytes + rows * DRAFTED_BYTES_MAX
    }

    /// Charges a publish to its family's allowance, if the family is throttled.
    pub(crate) fn charge(&mut self, base: &Base, request: &Request) -> Result<(), Failure> {
        let Some((_, added)) = request.growth() else { return Ok(()) };
        self.throttled.retain(|_, allowance| base.clock.last_turn() < allowance.until);

        for Allowance { family, bytes, .. } in self.throttled.values_mut() {
            let keys = Needs::of_request(request).keys;
            if !keys.iter().filter_map(|key| base.state().entity_of(key)).any(|entity| family.0.contains(&entity)) {
                continue;
            }
            if *bytes <= 0 {
                return Err(back_pressure(
                    "the topic grows faster than its move can copy it; nothing was stored: retry",
                ));
            }
            *bytes -= added.cast_signed();
        }
        Ok(())
    }

    /// Stops admitting requests for a family. Its `Export` follows the open batch.
    pub(crate) fn export(
        &mut self,
        engine: &mut Engine,
        query: u64,
        id: MoveId,
        family: Family,
    ) -> Result<(), Failure> {
        if self.exports.contains_key(&id) || !matches!(engine.base.state().moves.get(&id), Some(Move::Sending(_))) {
            return Err(back_pressure("the family is already exported"));
        }

        self.exports.insert(id, Export::Waiting(query));
        let previous = engine.base.exporting.insert(id, family);
        assert!(previous.is_none(), "invariant 1: move {id} blocked its family without an export");
        engine.writes.proposer_mut().force_batch();
        Ok(())
    }

    /// Advances the exports after a batch was proposed. The new open batch has no requests yet.
    pub(crate) fn batch_proposed(&mut self, engine: &mut Engine) {
        for (id, export) in &mut self.exports {
            assert!(engine.base.exporting.contains_key(id), "invariant 1: move {id} admits requests while {export:?}");

            match *export {
                Export::Waiting(query) => {
                    propose(engine, query, *id, &command(*id, MoveStep::Export(engine.base.exporting[id].clone())));
                    *export = Export::InOpenBatch;
                }
                Export::InOpenBatch => *export = Export::Proposed(engine.base.replica.last_log_index()),
                Export::Proposed(_) => {}
            }
        }
    }

    /// Ends the exports up to an applied batch. From here on, the state shows whether each has succeeded.
    pub(crate) fn batch_applied(&mut self, base: &mut Base, log_index: u64) {
        for (id, _) in
            self.exports.extract_if(.., |_, export| matches!(export, Export::Proposed(at) if *at <= log_index))
        {
            let family = base.exporting.remove(&id);
            assert!(family.is_some(), "invariant 1: move {id} admitted requests before its export was applied");
        }

        self.drafts.retain(|id, _| base.state().moves.contains_key(id));
        self.sizes.retain(|id, _| base.state().moves.contains_key(id));
        self.throttled.retain(|id, _| base.state().moves.contains_key(id));
    }

    /// Fails the steps that are in progress.
    pub(crate) fn end_leadership(&mut self, base: &mut Base, failure: &Failure) {
        let Self { reads, exports, .. } = std::mem::take(self);
        base.exporting.clear();

        for read in reads.into_values() {
            base.reply(read.query, Err(failure.clone()));
        }
        for export in exports.into_values() {
            if let Export::Waiting(query) = export {
                base.reply(query, Err(failure.clone()));
            }
        }
    }

    /// Describes what only the source knows of its moves. The host adds the rest from the placement table.
    pub(crate) fn views(&self, state: &State) -> Vec<TopicMoveView> {
        state.moves.keys().filter_map(|id| self.view(state, *id)).collect()
    }

    fn view(&self, state: &State, id: MoveId) -> Option<TopicMoveView> {
        let (holder, family) = outgoing(state, id)?;
        let topics = family.topics().map(|id| &holder.topics[&id]).filter(|topic| !topic.holds_dead_letters());
        let CopySizes { copied_bytes, remaining_bytes } = match self.sizes.get(&id) {
            Some(sizes) => *sizes,
            None => CopySizes { copied_bytes: 0, remaining_bytes: holder.family_bytes(&family) },
        };

        Some(TopicMoveView {
            id: id.get(),
            topics: topics.take(LISTED_TOPICS_MAX).map(|topic| topic.name.clone()).collect(),
            phase: if state.moves[&id].image().is_some() { MovePhase::Paused } else { MovePhase::Copying },
            copied_bytes,
            total_bytes: copied_bytes + remaining_bytes,
            ..TopicMoveView::default()
        })
    }
}

/// The cost of moving a family, in bytes; `None` if it is moving or not here. An empty topic or an exchange counts too.
pub(crate) fn family_size(state: &State, key: &Key) -> Option<u64> {
    let family = state.family_of(&state.entity_of(key)?)?;
    (!state.is_sending(&family)).then(|| state.family_bytes(&family) + family.0.len() as u64 * ENTITY_BYTES)
}

/// The family that a move takes from this shard, and the state that holds it now.
fn outgoing(state: &State, id: MoveId) -> Option<(&State, Family)> {
    match state.moves.get(&id)? {
        Move::Sending(entity) => Some((state, state.family_of(entity)?)),
        Move::Exported(image) => Some((&image.state, image.family())),
        Move::Receiving(..) | Move::Prepared(_) => None,
    }
}

const NOT_SENT: &str = "the topic was deleted, or another move has taken its family";
/// The lifetime of an allowance, which exceeds the time between two pieces at any useful rate.
const ALLOWANCE_MS: u64 = 2000;
/// A family needs no draft with up to one waiting row for this many bytes of a piece. They take a few ms of the pause.
const UNDRAFTED_COST_BYTES: u64 = 1024;
/// A high estimate, because a copy whose rest seems to grow throttles the family's publishes.
const DRAFTED_BYTES_MAX: u64 = 80;
const ENTITY_BYTES: u64 = 4096;
const LISTED_TOPICS_MAX: usize = 100;
