//! The encoding in which an [`Image`](crate::family::Image) travels to its target.
//!
//! Before apply version 4, that is a snapshot. From then on, the [`Tables`] and a [draft](crate::family::Draft) travel ahead of it:
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | magic `MMQF` | 4 | | |
//! | length, checksum | 8, 4 | of the header, which is the next three fields; CRC32C | corruption (P11) |
//! | draft | 8 | the id of the draft; 0 for none | changes to another draft (P4) |
//! | gone | n | the rows of that draft that have left or changed | a lost or repeated message (P4, P6) |
//! | outline | n | the rows that the tables have, as MessagePack | a forgotten key (P3), a message that is due twice (P4) |
//! | snapshot | n | of the state without the tables and the unchanged rows of the draft | |

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mortarmq_delivery::GroupPartitionSnapshot;
use mortarmq_types::{GroupId, Partition, Seq};

use super::head::Head;
use super::section::Reader;
use super::{SnapshotError, StateSnapshot, take_state};
use crate::exchange::RouteResult;
use crate::family::{Draft, Entity, Family, MoveError, ReceivedDraft, Tables};
use crate::idempotency::Keys;
use crate::message_pack::{pack, unpack};
use crate::rule::Rule;
use crate::state::clock::ClockOffsets;
use crate::state::{State, topic_of};

/// Encodes an image for a target that has this draft.
pub(crate) fn encode(state: &State, draft: &Draft) -> Bytes {
    let mut out = BytesMut::new();
    let mut snapshot = StateSnapshot::of(state);

    if state.copies_tables() {
        let mut header = BytesMut::new();
        header.put_u64(draft.encoded().0);
        draft.reduce(snapshot.deliveries_mut(), &mut header);
        pack(&mut header, &Tables::of(state, &Family(state.entities().collect())).outline());

        out.put_slice(MAGIC);
        out.put_u64(header.len() as u64);
        out.put_u32(crc32c::crc32c(&header));
        out.put_slice(&header);
        snapshot.remove_tables();
    }

    snapshot.encode(&mut out);
    out.freeze()
}

/// Decodes and validates an image, given the rows that were copied for it.
pub(crate) fn decode(mut bytes: Bytes, copied: Tables, draft: &ReceivedDraft) -> Result<Arc<State>, MoveError> {
    let invalid = |fault: &str| MoveError::Invalid(fault.to_owned());
    let (mut tables, mut unchanged) = Default::default();
    if bytes.starts_with(MAGIC) {
        let corrupt = || invalid("its header is corrupt");
        let mut header = take_header(&mut bytes).ok_or_else(corrupt)?;

        let rows = (header.try_get_u64() == Ok(draft.id)).then(|| draft.unchanged(&mut header));
        unchanged = rows.flatten().ok_or_else(|| invalid("it does not follow its draft"))?;
        let outline = unpack(&header).ok_or_else(corrupt)?;
        tables = copied.cut_to(outline).ok_or_else(|| invalid("the copy lacks keys or delayed messages"))?;
    }

    // An image has no section of moves, so images cannot nest.
    let mut decode = || {
        let mut reader = Reader::open(bytes.clone())?;
        let state = take_state(&mut reader, &mut tables, &mut unchanged)?;
        reader.finish().map(|()| state)
    };
    let mut state = decode().map_err(|error: SnapshotError| MoveError::Invalid(error.to_string()))?;

    let have_places = tables.keys.into_iter().all(|(owner, keys)| add_keys(&mut state, &owner, &keys).is_some());
    if !have_places || !tables.delayed.is_empty() || !unchanged.is_empty() {
        return Err(invalid("its keys or waiting messages do not fit its topics"));
    }
    fault(&state).map_or_else(|| Ok(Arc::new(state)), |fault| Err(invalid(fault)))
}

impl StateSnapshot {
    fn deliveries_mut(&mut self) -> impl Iterator<Item = ((GroupId, Partition), &mut GroupPartitionSnapshot)> {
        self.groups
            .iter_mut()
            .flat_map(|(id, group)| group.partitions.iter_mut().map(|(number, partition)| ((*id, *number), partition)))
    }

    fn remove_tables(&mut self) {
        for topic in self.topics.values_mut().map(Arc::make_mut) {
            topic.keys.share(&Keys::default());
            for partition in topic.partitions.iter_mut().filter(|partition| !partition.schedule.is_empty()) {
                Arc::make_mut(partition).schedule.share(&Default::default());
            }
        }
        for traffic in self.traffic.values_mut().map(Arc::make_mut) {
            traffic.keys.share(&Keys::default());
        }
    }
}

fn take_header(bytes: &mut Bytes) -> Option<Bytes> {
    bytes.advance(MAGIC.len());
    let length = usize::try_from(bytes.try_get_u64().ok()?).ok()?;
    let checksum = bytes.try_get_u32().ok()?;

    let header = (length <= bytes.len()).then(|| bytes.split_to(length))?;
    (crc32c::crc32c(&header) == checksum).then_some(header)
}

/// Gives a topic or exchange its keys; `None` if it has some, or could not have these.
fn add_keys(state: &mut State, owner: &Entity, keys: &Keys) -> Option<()> {
    let head = Head::of(state);
    let fit = |own: &Keys, last_seqs: &[Seq], clock: ClockOffsets| {
        own.is_empty()
            && keys.iter().all(|(_, used)| used.is_past(last_seqs, head.commit_index, head.now(clock).cluster))
    };

    match owner {
        Entity::Topic(id) => {
            let topic = topic_of(&mut state.topics, *id)?;
            let last_seqs: Vec<_> = topic.partitions.iter().map(|partition| partition.last_seq).collect();
            fit(&topic.keys, &last_seqs, topic.clock).then(|| topic.keys.share(keys))?;

            state.entries.keys += keys.len();
            state.entries.age_keys(*id, topic);
        }
        Entity::Exchange(name) => {
            let id = state.catalog.exchanges.get(name)?.id;
            let traffic = state.routing.traffic.get(&id)?;
            fit(&traffic.keys, &RouteResult::packed_limits(state.last_topic), traffic.clock).then_some(())?;
            state.change_route_keys(id, |own, _| own.share(keys));
        }
    }
    Some(())
}

/// The reason why a state cannot be adopted whole, if there is one.
fn fault(state: &State) -> Option<&'static str> {
    let has_more =
        state.catalog.users().len() > 0 || state.catalog.lineage.cluster_id().is_some() || state.nodes.is_in_use();
    let clocks = state.topics.values().map(|topic| topic.clock);
    let mut clocks = clocks.chain(state.routing.traffic.values().map(|traffic| traffic.clock));

    if !state.has(Rule::Shards) {
        Some("its apply version is too old")
    } else if has_more {
        Some("it holds more than a family")
    } else {
        clocks.any(|clock| !ClockOffsets::can_reach(state.read_clock(clock))).then_some("a clock is out of range")
    }
}

const MAGIC: &[u8] = b"MMQF";
