//! The parts of a snapshot that exist only once [families](crate::family) are tied or moved.
//!
//! # Clocks
//! It ends the section of a topic that has moved.
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | clock offsets | 3 × 8 | signed: of cluster, lease and delay time, ms | a lease that a move shortens (P5) |
//!
//! # Ties (kind 24)
//! A count (8), and then for each topic that is not its own label, ascending: its incarnation (8) and its label (8).
//!
//! # Reserved incarnations (kind 27)
//! A count (8), and then for each topic that has no dead letters yet, ascending: its incarnation (8) and theirs (8).
//!
//! # Moves (kind 25)
//! A count (8), and then for each open move, ascending:
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | id | 8 | the move's number | a command of another move |
//! | phase | 1 | 0 sending, 1 exported, 2 receiving, 3 prepared | a family that is live twice |
//! | entity | 1 + n | only if sending: as in its command | two moves of one family |
//! | copy | 8 + n | only if receiving: its progress and the parts of the image, as MessagePack | a piece that is stored twice |
//! | rows | n × (8 + n), 8 | likewise, from version 4 on: its tables in pieces as in their command, and a length of 0 | a forgotten key (P3) |
//! | draft | 8 + n | likewise: its id, its parts, and whether it and the image are whole, as MessagePack | a lost retry (P4) |
//! | image | 8 + n | only if exported or prepared: a snapshot | a family that is lost (P1) |
//! | since | 8 | likewise, from version 4 on: when the shard got the image, cluster time, ms | a pause that stops all clocks |

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use imbl::OrdMap;
use mortarmq_types::{ClusterTime, MoveId, TopicIncarnation};

use super::section::{self, Body, Reader, Section, put_sized};
use super::{SnapshotError, StateSnapshot, image};
use crate::command::Rows;
use crate::family::ties::Ties;
use crate::family::{Entity, Image, IncomingFamily, MOVES_MAX, Move, Progress, ReceivedDraft, Tables};
use crate::message_pack::{pack, unpack};
use crate::state::clock::ClockOffsets;
use crate::state::{State, Topic};

pub(super) fn take_topic_clock(body: &mut Body, topic: &mut Topic) -> Result<(), SnapshotError> {
    if body.is_empty() {
        return Ok(());
    }

    topic.clock = take_clock(body)?;
    if topic.clock == ClockOffsets::default() {
        return Err(body.wrong("clock offsets", 0));
    }
    Ok(())
}

pub(super) fn put_clock(out: &mut BytesMut, clock: ClockOffsets) {
    for offset_ms in [clock.cluster_ms, clock.lease_ms, clock.delay_ms] {
        out.put_i64(offset_ms);
    }
}

pub(super) fn take_clock(body: &mut Body) -> Result<ClockOffsets, SnapshotError> {
    let mut next = || body.u64().map(u64::cast_signed);
    Ok(ClockOffsets { cluster_ms: next()?, lease_ms: next()?, delay_ms: next()? })
}

pub(super) fn put_ties(out: &mut BytesMut, ties: &Ties) {
    put_pairs(out, Section::Ties, &ties.pairs().collect::<Vec<_>>());
}

fn put_pairs(out: &mut BytesMut, section: Section, pairs: &[(TopicIncarnation, TopicIncarnation)]) {
    if pairs.is_empty() {
        return;
    }

    section::put(out, section, |out| {
        out.put_u64(pairs.len() as u64);
        for (topic, other) in pairs {
            out.put_u64(topic.get());
            out.put_u64(other.get());
        }
    });
}

pub(super) fn take_ties(reader: &mut Reader, state: &mut State) -> Result<(), SnapshotError> {
    let Some(mut body) = reader.optional_section(Section::Ties)? else { return Ok(()) };

    let mut topic = TopicIncarnation::ZERO;
    for _ in 0..body.u64_in("ties", 1, u64::MAX)? {
        topic = TopicIncarnation::new(body.u64_in("topic", topic.get() + 1, state.last_topic.get())?);
        let label = TopicIncarnation::new(body.u64_in("label", 0, topic.get() - 1)?);

        let is_lowest = state.ties.label(label).is_none_or(|found| found == label);
        if !is_lowest || !state.topics.contains_key(&topic) || !state.topics.contains_key(&label) {
            return Err(body.wrong("tie", topic.get()));
        }
        state.ties.tie([label, topic]);
    }
    body.finish()
}

pub(super) fn put_reserved(out: &mut BytesMut, ids: &OrdMap<TopicIncarnation, TopicIncarnation>) {
    put_pairs(out, Section::Reserved, &ids.clone().into_iter().collect::<Vec<_>>());
}

pub(super) fn take_reserved(reader: &mut Reader, state: &mut State) -> Result<(), SnapshotError> {
    let Some(mut body) = reader.optional_section(Section::Reserved)? else { return Ok(()) };

    let mut topic = TopicIncarnation::ZERO;
    for _ in 0..body.u64_in("reserved incarnations", 1, u64::MAX)? {
        topic = TopicIncarnation::new(body.u64_in("topic", topic.get() + 1, state.last_topic.get())?);
        state.dead_letter_ids.insert(topic, body.u64()?.into());
    }

    match state.placement_fault() {
        Some(what) => Err(body.wrong(what, 0)),
        None => body.finish(),
    }
}

pub(super) fn put_moves(out: &mut BytesMut, moves: &BTreeMap<MoveId, Move>, version: u8) {
    if moves.is_empty() {
        return;
    }

    section::put(out, Section::Moves, |out| {
        out.put_u64(moves.len() as u64);
        for (id, found) in moves {
            out.put_u64(id.get());
            match found {
                Move::Sending(entity) => {
                    out.put_u8(0);
                    entity.encode(out);
                }
                Move::Exported(_) => out.put_u8(1),
                Move::Receiving(progress, incoming) => {
                    out.put_u8(2);
                    put_sized(out, |out| pack(out, &(progress, &incoming.parts)));
                    if version >= 4 {
                        let draft = &incoming.draft;
                        put_tables(out, &incoming.tables);
                        put_sized(out, |out| pack(out, &(draft.id, &draft.parts, draft.is_whole, incoming.has_image)));
                    }
                }
                Move::Prepared(_) => out.put_u8(3),
            }

            if let Some(image) = found.image() {
                put_sized(out, |out| StateSnapshot::of(&image.state).encode(out));
                if version >= 4 {
                    out.put_u64(image.since.get());
                }
            }
        }
    });
}

fn put_tables(out: &mut BytesMut, tables: &Tables) {
    for rows in tables.pieces() {
        put_sized(out, |out| rows.encode(out));
    }
    out.put_u64(0);
}

pub(super) fn take_moves(reader: &mut Reader, state: &mut State) -> Result<(), SnapshotError> {
    let Some(mut body) = reader.optional_section(Section::Moves)? else { return Ok(()) };

    for _ in 0..body.u64_in("moves", 1, MOVES_MAX as u64)? {
        let id = MoveId::new(body.u64()?);
        if state.moves.last_key_value().is_some_and(|(last, _)| *last >= id) {
            return Err(body.wrong("move", id.get()));
        }

        let found = match body.u8()? {
            0 => Move::Sending(take_entity(&mut body)?),
            1 => Move::Exported(take_image(&mut body, state, id)?),
            2 => take_copy(&mut body, state, id)?,
            3 => Move::Prepared(take_image(&mut body, state, id)?),
            found => return Err(body.wrong("phase", found.into())),
        };
        state.moves.insert(id, found);
    }

    state.list_exports();
    body.finish()
}

fn take_copy(body: &mut Body, state: &State, id: MoveId) -> Result<Move, SnapshotError> {
    let copy = unpack::<(Progress, Vec<Bytes>)>(&body.long_bytes("copy")?).filter(|(progress, parts)| {
        progress.image_bytes == parts.iter().map(|part| part.len() as u64).sum::<u64>() && progress.arrived.is_nothing()
    });
    let (progress, parts) = copy.ok_or_else(|| body.wrong("copy", id.get()))?;

    let mut incoming = IncomingFamily::default();
    incoming.parts = parts;
    if !state.copies_tables() {
        return Ok(Move::Receiving(progress, incoming));
    }

    while let Some(piece) = Some(body.long_bytes("rows")?).filter(|piece| !piece.is_empty()) {
        let rows = Rows::decode(piece).filter(|rows| incoming.tables.are_continued_by(rows));
        incoming.tables.add(rows.ok_or_else(|| body.wrong("rows", id.get()))?);
    }

    let draft = unpack(&body.long_bytes("draft")?);
    (incoming.draft.id, incoming.draft.parts, incoming.draft.is_whole, incoming.has_image) =
        draft.ok_or_else(|| body.wrong("draft", id.get()))?;
    Ok(Move::Receiving(progress, incoming))
}

fn take_entity(body: &mut Body) -> Result<Entity, SnapshotError> {
    match body.u8()? {
        0 => Ok(Entity::Topic(body.u64()?.into())),
        1 => Ok(Entity::Exchange(body.text("exchange")?.into())),
        found => Err(body.wrong("entity", found.into())),
    }
}

fn take_image(body: &mut Body, state: &State, id: MoveId) -> Result<Image, SnapshotError> {
    // A slice would keep the whole checkpoint in memory.
    let bytes = Bytes::copy_from_slice(&body.long_bytes("image")?);

    let image = image::decode(bytes, Tables::default(), &ReceivedDraft::default()).ok();
    let image = image.filter(|image| image.last_topic <= state.last_topic && state.check_adoptable(image).is_ok());
    let image = image.ok_or_else(|| body.wrong("image", id.get()))?;

    let since = if state.copies_tables() { body.u64_in("since", 0, state.time.get())? } else { 0 };
    Ok(Image { state: image, since: ClusterTime::new(since) })
}
