//! The parts of a snapshot that exist only once [families](crate::family) are tied or moved, and the decoding of images.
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
//! | image | 8 + n | only if exported or prepared: a snapshot | a family that is lost (P1) |

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use imbl::OrdMap;
use mortarmq_types::{MoveId, TopicIncarnation};

use super::section::{self, Body, Reader, Section};
use super::{SnapshotError, take_state};
use crate::family::ties::Ties;
use crate::family::{Entity, IMAGE_BYTES_MAX, Image, MOVES_MAX, Move, MoveError, Progress};
use crate::message_pack::{pack, unpack};
use crate::state::clock::ClockOffsets;
use crate::state::{State, Topic};

impl Image {
    /// Decodes and validates an image.
    pub(crate) fn decode(bytes: Bytes) -> Result<Self, MoveError> {
        if bytes.len() > IMAGE_BYTES_MAX {
            return Err(MoveError::TooLarge(bytes.len()));
        }

        // An image has no section of moves, so images cannot nest.
        let decode = || {
            let mut reader = Reader::open(bytes.clone())?;
            let state = take_state(&mut reader)?;
            reader.finish().map(|()| state)
        };
        let state = decode().map_err(|error: SnapshotError| MoveError::Invalid(error.to_string()))?;

        match image_fault(&state) {
            Some(fault) => Err(MoveError::Invalid(fault.to_owned())),
            None => Ok(Self { bytes, state: Arc::new(state) }),
        }
    }
}

/// The reason why a state cannot be adopted whole, if there is one.
fn image_fault(state: &State) -> Option<&'static str> {
    let has_more =
        state.catalog.users().len() > 0 || state.catalog.lineage.cluster_id().is_some() || state.nodes.is_in_use();
    let clocks = state.topics.values().map(|topic| topic.clock);
    let mut clocks = clocks.chain(state.routing.traffic.values().map(|traffic| traffic.clock));

    if state.defaults().apply_version < 3 {
        Some("its apply version is too old")
    } else if has_more {
        Some("it holds more than a family")
    } else {
        clocks.any(|clock| !ClockOffsets::can_reach(state.read_clock(clock))).then_some("a clock is out of range")
    }
}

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

pub(super) fn put_moves(out: &mut BytesMut, moves: &BTreeMap<MoveId, Move>) {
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
                Move::Receiving(progress, parts) => {
                    let mut packed = BytesMut::new();
                    pack(&mut packed, &(progress, parts));

                    out.put_u8(2);
                    out.put_u64(packed.len() as u64);
                    out.put_slice(&packed);
                }
                Move::Prepared(_) => out.put_u8(3),
            }

            if let Some(image) = found.image() {
                out.put_u64(image.bytes.len() as u64);
                out.put_slice(&image.bytes);
            }
        }
    });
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
            2 => take_copy(&mut body, id)?,
            3 => Move::Prepared(take_image(&mut body, state, id)?),
            found => return Err(body.wrong("phase", found.into())),
        };
        state.moves.insert(id, found);
    }

    state.list_exports();
    body.finish()
}

fn take_copy(body: &mut Body, id: MoveId) -> Result<Move, SnapshotError> {
    match unpack::<(Progress, Vec<Bytes>)>(&body.long_bytes("copy")?) {
        Some((progress, parts)) if progress.image_bytes == parts.iter().map(|part| part.len() as u64).sum::<u64>() => {
            Ok(Move::Receiving(progress, parts))
        }
        _ => Err(body.wrong("copy", id.get())),
    }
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

    match Image::decode(bytes) {
        Ok(image) if image.state.last_topic <= state.last_topic && state.check_adoptable(&image.state).is_ok() => {
            Ok(image)
        }
        _ => Err(body.wrong("image", id.get())),
    }
}
