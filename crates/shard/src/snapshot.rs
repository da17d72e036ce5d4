//! State snapshots: the data that a checkpoint writes and a shard restarts from.
//!
//! [`Shard::snapshot`] is copy-on-write and clones little more than pointers, so the loop continues immediately; data that
//! changes while the snapshot exists is copied in small pieces. [`StateSnapshot::encode`] runs on another thread.
//! [`Shard::from_snapshot`] restores the original state, or reports which section is corrupt.
//!
//! Only non-derivable data is stored: name lookups, a topic's groups, timers, indexes and sums are rebuilt on load. Equal states
//! encode to equal bytes on every replica, so snapshots can be compared by hash.
//!
//! # Layout
//! All numbers are big-endian.
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | magic | 4 | `MMQI` | another file mistaken for a snapshot |
//! | version | 1 | 1 to 6, as the apply version; others are rejected | a layout that this build would misread (P11) |
//! | sections | n | the shard; each topic with partitions and producers; each group with partitions; then those that the version has added | |
//!
//! A section:
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | kind | 1 | 1 shard, 2 topic, 3 partition, 4 producers, 5 group, 6 group partition; `snapshot/section.rs` has the others | misplacement |
//! | owner | 8 | topic incarnation or group id; 0 for the shard | as above |
//! | number | 2 | partition; 0 if not applicable | as above |
//! | length | 8 | size of the body in bytes | reading on from the wrong offset |
//! | body | n | see [`head`], [`topic`], [`group`], [`catalog`], [`links`], [`queues`], [`sources`], [`retention`], [`lineage`] | |
//! | checksum | 4 | CRC32C of all preceding fields | corruption of any byte (P11) |
//!
//! The section order is fixed and the shard section lists all topics and groups, so a missing, duplicate or extra section is
//! detected. Bodies are also validated field by field: an accepted snapshot passes [`Shard::check`], and its contents cannot make
//! a later command fail an assertion.

pub mod assignment;
pub mod catalog;
pub mod exchanges;
pub mod families;
pub mod forwarding;
pub mod group;
pub mod head;
pub mod image;
pub mod job_ids;
pub mod limits;
pub mod lineage;
pub mod links;
pub mod placement;
pub mod queues;
pub mod recurring;
pub mod retention;
pub mod section;
pub mod sources;
pub mod topic;

use crate::apply::Shard;
use crate::apply::empty_partition;
use crate::catalog::{Catalog, Listing};
use crate::exchange::ExchangeId;
use crate::exchange::traffic::{Routing, Traffic};
use crate::family::ties::Ties;
use crate::family::{Move, Tables, UnchangedRows};
use crate::forwarding::Forwarding;
use crate::move_task::MoveTasks;
use crate::names::name_key;
use crate::placement::{AppliedPlacement, Placement};
use crate::recurring::RecurringMessages;
use crate::state::groups::Groups;
use crate::state::links::Links;
use crate::state::pins::pins_of;
use crate::state::timers::{ByTopic, Timers};
use crate::state::{GROUP_PARTITIONS_MAX, Group, PARTITIONS_MAX, State, Topic, dead_letters_fault};
use bytes::{BufMut, Bytes, BytesMut};
use head::Head;
use imbl::OrdMap;
use mortarmq_delivery::{Granted, GroupPartition, GroupPartitionSnapshot};
use mortarmq_types::{CommitIndex, DeliveryId, GroupId, MemberId, MoveId, Mutant, Partition, TopicIncarnation};
use section::{Body, Reader, Section};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use section::SnapshotError;

/// The newest version of the layout. A state at an older apply version is written in that version, which older builds can install.
pub const SNAPSHOT_VERSION: u8 = 6;

/// The first bytes of a snapshot.
pub const SNAPSHOT_MAGIC: [u8; 4] = *b"MMQI";

/// The state at one commit index. It shares its sections with the shard until the shard changes them.
#[derive(Clone, Debug)]
pub struct StateSnapshot {
    head: Head,
    topics: BTreeMap<TopicIncarnation, Arc<Topic>>,
    groups: Vec<(GroupId, GroupSnapshot)>,
    catalog: Arc<Catalog>,
    traffic: BTreeMap<ExchangeId, Arc<Traffic>>,
    links: Links,
    forwarding: Forwarding,
    move_tasks: MoveTasks,
    recurring: RecurringMessages,
    ties: Ties,
    moves: BTreeMap<MoveId, Move>,
    placement: Arc<Placement>,
    applied_placement: Arc<AppliedPlacement>,
    dead_letter_ids: OrdMap<TopicIncarnation, TopicIncarnation>,
}

/// A snapshot of a group and its per-partition state.
#[derive(Clone, Debug)]
struct GroupSnapshot {
    /// The group without its partitions.
    group: Group,
    /// The partitions with allocated state, in ascending order.
    partitions: Vec<(Partition, GroupPartitionSnapshot)>,
}

/// A little more than an index entry or a remembered publish takes in a snapshot.
const ENTRY_BYTES_ESTIMATE: usize = 24;

impl StateSnapshot {
    fn of(state: &State) -> Self {
        let group = |(id, group): (&GroupId, &Group)| {
            let snapshot = |(number, it): (usize, &GroupPartition)| (Partition::from_index(number), it.snapshot());
            let partitions = group.partitions.made().map(snapshot).collect();
            (*id, GroupSnapshot { group: group.without_partitions(), partitions })
        };
        Self {
            head: Head::of(state),
            topics: state.topics.clone(),
            groups: state.groups.iter().map(group).collect(),
            catalog: Arc::clone(&state.catalog),
            traffic: state.routing.traffic.clone(),
            links: state.links.clone(),
            forwarding: state.forwarding.clone(),
            move_tasks: state.move_tasks.clone(),
            recurring: state.recurring.clone(),
            ties: state.ties.clone(),
            moves: state.moves.clone(),
            placement: Arc::clone(&state.placement),
            applied_placement: Arc::clone(&state.applied_placement),
            dead_letter_ids: state.dead_letter_ids.clone(),
        }
    }

    /// The last command that the snapshot includes.
    #[must_use]
    pub fn commit_index(&self) -> CommitIndex {
        self.head.commit_index
    }

    /// Appends the encoded snapshot to `out`. This is slow, so call it on a separate thread.
    pub fn encode(&self, out: &mut BytesMut) {
        // Growing by doubling would copy the bytes again and leave as many in discarded buffers.
        let entries: u64 = self.topics.values().map(|topic| topic.facts + topic.producers.entries()).sum();
        out.reserve(entries as usize * ENTRY_BYTES_ESTIMATE);
        out.put_slice(&SNAPSHOT_MAGIC);
        let version = self.head.layout_version();
        out.put_u8(version);
        let groups = self.groups.iter().map(|(id, _)| id);
        section::put(out, Section::Shard, |out| head::put(out, &self.head, self.topics.keys(), groups));
        topic::put_all(out, &self.topics, version);
        for (id, found) in &self.groups {
            let numbers = found.partitions.iter().map(|(number, _)| *number);
            section::put(out, Section::Group(*id), |out| {
                group::put(out, &found.group, numbers);
                if version >= 3 {
                    group::put_version_3(out, &found.group);
                }
                if version >= 4 {
                    group::put_version_4(out, &found.group);
                }
            });
            for (number, partition) in &found.partitions {
                let place = Section::GroupPartition(*id, *number);
                section::put(out, place, |out| partition.encode(out));
            }
        }
        if version >= 2 {
            section::put(out, Section::Catalog, |out| catalog::put(out, &self.catalog));
            section::put(out, Section::Links, |out| links::put(out, &self.links));
            section::put(out, Section::Queues, |out| {
                for (id, topic) in &self.topics {
                    let listing = self.catalog.topic(&topic.name).expect("catalog invariant 1: every topic is listed");
                    queues::put(out, topic, &listing.profile, self.move_tasks.of(*id));
                }
            });
        }
        if version >= 3 {
            section::put(out, Section::Sources, |out| sources::put(out, self));
            forwarding::put(out, &self.forwarding);
            limits::put(out, self);
            exchanges::put(out, self);
            recurring::put(out, &self.recurring, version);
            topic::put_extras(out, self);
            families::put_ties(out, &self.ties);
            families::put_reserved(out, &self.dead_letter_ids);
            section::put(out, Section::Lineage, |out| lineage::put(out, &self.catalog.lineage));
            job_ids::put(out, &self.catalog);
            placement::put(out, self);
            families::put_moves(out, &self.moves, version);
        }
    }
}

impl Shard {
    /// Captures the current state, so that another thread can encode it. This is cheap: it copies pointers, consumers
    /// and a few numbers per group, but no entries.
    #[must_use]
    pub fn snapshot(&self) -> StateSnapshot {
        StateSnapshot::of(self.state())
    }

    /// Restores a shard from an encoded snapshot.
    ///
    /// # Errors
    /// If the bytes are corrupt or not a snapshot of a known version. The error names the section, offset and field (P11).
    pub fn from_snapshot(bytes: Bytes) -> Result<Self, SnapshotError> {
        let mut reader = Reader::open(bytes)?;
        let mut state = take_state(&mut reader, &mut Tables::default(), &mut UnchangedRows::new())?;
        if reader.version >= 3 {
            placement::take(&mut reader, &mut state)?;
            families::take_moves(&mut reader, &mut state)?;
        }

        reader.finish()?;
        Ok(Self::of(state))
    }
}

/// Decodes every section but those of the moves and the placement. It takes the rows that came apart out of `tables` and `unchanged`.
fn take_state(reader: &mut Reader, tables: &mut Tables, unchanged: &mut UnchangedRows) -> Result<State, SnapshotError> {
    let mut body = reader.section(Section::Shard)?;
    let (head, topic_ids, group_ids) = head::take(&mut body)?;
    if reader.version != head.layout_version() {
        return Err(body.wrong("version", u64::from(reader.version)));
    }
    body.finish()?;
    let mut loading = Loading { head, ..Loading::default() };
    for id in topic_ids {
        loading.take_topic(reader, id, tables)?;
    }
    for id in group_ids {
        loading.take_group(reader, id, unchanged)?;
    }
    if reader.version >= 2 {
        loading.take_catalog(reader)?;
    }
    loading.check_deliveries()?;
    loading.check_dead_letters()?;
    loading.pin()?;
    let mut state = loading.into_state();
    if reader.version >= 2 {
        let mut body = reader.section(Section::Links)?;
        links::take(&mut body, &mut state)?;
        body.finish()?;
        let mut body = reader.section(Section::Queues)?;
        queues::take(&mut body, &mut state)?;
        body.finish()?;
    }
    if reader.version >= 3 {
        let mut body = reader.section(Section::Sources)?;
        sources::take(&mut body, &mut state)?;
        body.finish()?;
        forwarding::take(reader, &mut state)?;
        limits::take(reader, &mut state)?;
        exchanges::take(reader, &mut state)?;
        recurring::take(reader, &mut state)?;
        topic::take_extras(reader, &mut state)?;
        families::take_ties(reader, &mut state)?;
        families::take_reserved(reader, &mut state)?;
        lineage::take(reader, &mut state)?;
        job_ids::take(reader, &mut state)?;
    }
    Ok(state)
}

/// A state that is being restored from a snapshot.
#[derive(Debug, Default)]
struct Loading {
    head: Head,
    topics: BTreeMap<TopicIncarnation, Topic>,
    names: BTreeMap<String, TopicIncarnation>,
    catalog: Catalog,
    groups: Groups,
    partitions_total: usize,
    groups_total: usize,
    group_partitions_total: usize,
    /// The live deliveries of all groups.
    live: Vec<(DeliveryId, GroupId)>,
}

impl Loading {
    fn take_topic(
        &mut self,
        reader: &mut Reader,
        id: TopicIncarnation,
        tables: &mut Tables,
    ) -> Result<(), SnapshotError> {
        let mut body = reader.section(Section::Topic(id))?;
        let mut found = topic::take(&mut body, &self.head)?;
        let partitions = topic::partitions_of(&found.settings);
        if !found.holds_dead_letters() {
            self.partitions_total += usize::from(partitions);
        }
        if self.partitions_total > PARTITIONS_MAX + self.head.priorities_max() {
            return Err(body.wrong("partitions", u64::from(partitions)));
        }
        if self.names.insert(name_key(&found.name), id).is_some() {
            return Err(body.wrong("name", id.get()));
        }
        let has_flags = self.head.layout_version() >= 4;
        let is_stored = |_| if has_flags { retention::take_flag(&mut body, "is_stored") } else { Ok(true) };
        let are_stored = (0..partitions).map(is_stored).collect::<Result<Vec<_>, _>>()?;
        body.finish()?;

        let now = self.head.now(found.clock);
        let empty = Arc::new(empty_partition(self.head.layout_version().into()));
        for (number, is_stored) in (0..).zip(are_stored) {
            if !is_stored {
                found.partitions.push(Arc::clone(&empty));
                continue;
            }
            let mut body = reader.section(Section::Partition(id, Partition::new(number)))?;
            let copied = tables.delayed.remove(&(id, Partition::new(number)));
            found.partitions.push(Arc::new(topic::take_partition(&mut body, &self.head, now, copied)?));
            body.finish()?;
        }
        let mut body = reader.section(Section::Producers(id))?;
        let last_seqs: Vec<_> = found.partitions.iter().map(|partition| partition.last_seq).collect();
        found.producers = topic::take_producers(&mut body, &last_seqs, now)?;
        found.keys = topic::take_keys(&mut body, &last_seqs, &self.head, now)?;
        body.finish()?;
        self.catalog.list(found.name.clone(), Listing { id, ..Listing::default() });
        self.topics.insert(id, found);
        Ok(())
    }

    fn take_catalog(&mut self, reader: &mut Reader) -> Result<(), SnapshotError> {
        let mut body = reader.section(Section::Catalog)?;
        catalog::take(&mut body, &mut self.catalog)?;
        for (_, listing) in self.catalog.topics() {
            self.topics.get_mut(&listing.id).expect("listed when it was read").schema_version =
                listing.schema_version();
        }
        body.finish()
    }

    fn take_group(
        &mut self,
        reader: &mut Reader,
        id: GroupId,
        unchanged: &mut UnchangedRows,
    ) -> Result<(), SnapshotError> {
        let mut body = reader.section(Section::Group(id))?;
        let (mut found, numbers) = group::take(&mut body, &self.topics, &self.head)?;
        let incarnation = found.topic;
        let Some(of_topic) = self.topics.get_mut(&incarnation) else {
            return Err(body.wrong("topic", incarnation.get()));
        };
        if of_topic.groups.insert(found.name.clone(), id).is_some() {
            return Err(body.wrong("group", id.get()));
        }
        if found.counts(of_topic) {
            self.groups_total += 1;
            self.group_partitions_total += of_topic.partitions.len();
        }
        if self.group_partitions_total > GROUP_PARTITIONS_MAX + self.head.priorities_max() {
            return Err(body.wrong("group partitions", self.group_partitions_total as u64));
        }
        if let Some(number) = group::left_out(of_topic, &numbers) {
            return Err(body.wrong("omitted partition", number as u64));
        }

        let now = self.head.now(of_topic.clock);
        for number in numbers {
            let mut body = reader.section(Section::GroupPartition(id, number))?;
            let taken = body.deliveries(unchanged.remove(&(id, number)).unwrap_or_default())?;
            group::check_partition(&body, &taken, &of_topic.partitions[number.index()], &self.head, now)?;
            body.finish()?;
            found.partitions.push(number.index(), taken);
        }
        let partitions = of_topic.partitions.len();
        self.check_members(&body, id, &found)?;
        if let Some(what) = found.alone_fault().or_else(|| found.assignment.as_ref()?.fault(&found)) {
            return Err(body.wrong(what, id.get()));
        }
        body.finish()?;
        if Mutant::LeaseForgotten.is_on() {
            found.members.values_mut().for_each(|member| (member.held_messages, member.held_bytes) = (0, 0));
            (0..partitions)
                .filter_map(|number| found.partitions.get_mut(number).map(GroupPartition::forget_leases))
                .count();
        }
        self.groups.insert(id, found);
        Ok(())
    }

    /// Checks that each member's credit counters match its leases, and that every other lease belongs to a member that is
    /// leaving or to the holder of a take.
    fn check_members(&mut self, body: &Body, id: GroupId, group: &Group) -> Result<(), SnapshotError> {
        let leaving: BTreeSet<MemberId> =
            self.head.ending.iter().filter(|(group, ..)| *group == id).map(|(_, member, _)| *member).collect();
        if let Some(member) = group.members.keys().find(|member| leaving.contains(*member)) {
            return Err(body.wrong("member", member.get()));
        }
        let has_takes = self.head.defaults.as_ref().is_some_and(|defaults| defaults.apply_version >= 2);
        let mut held: BTreeMap<MemberId, (u32, u64)> = BTreeMap::new();
        let of_all = group.partitions.made().flat_map(|(_, it)| it.leases().map(move |(seq, lease)| (it, seq, lease)));
        for (partition, seq, lease) in of_all {
            let Granted { member, grant, .. } = partition.granted(&lease);
            self.live.push((lease.delivery_id, id));
            if !group.members.contains_key(&member) {
                if leaving.contains(&member) || (has_takes && grant == mortarmq_delivery::Grant::Pull) {
                    continue;
                }
                return Err(body.wrong("holder", member.get()));
            }
            if grant == mortarmq_delivery::Grant::Push {
                let (messages, bytes) = held.entry(member).or_default();
                *messages = messages.saturating_add(1);
                *bytes += partition.lease_of(seq).map_or(0, |entry| u64::from(entry.size_bytes));
            }
        }
        for (member, told) in &group.members {
            let (messages, bytes) = held.get(member).copied().unwrap_or_default();
            if told.held_messages != messages {
                return Err(body.wrong("held_messages", u64::from(told.held_messages)));
            }
            if told.held_bytes != bytes {
                return Err(body.wrong("held_bytes", told.held_bytes));
            }
        }
        Ok(())
    }

    /// Checks that no two live deliveries of a group have the same id (P5). Those of two shards may, and can meet in a move.
    fn check_deliveries(&mut self) -> Result<(), SnapshotError> {
        self.live.sort_unstable();
        match self.live.windows(2).find(|pair| pair[0] == pair[1]) {
            Some(pair) => Err(SnapshotError::DeliveredTwice { delivery: pair[0].0 }),
            None => Ok(()),
        }
    }

    /// Checks that dead-letter topics are consistent with their sources.
    fn check_dead_letters(&self) -> Result<(), SnapshotError> {
        for (id, topic) in &self.topics {
            if let Some(what) = dead_letters_fault(topic, &self.topics, &self.names, &self.groups) {
                return Err(SnapshotError::DeadLetters { topic: *id, what });
            }
        }
        Ok(())
    }

    /// Pins the dead letters that redriven messages are read from.
    fn pin(&mut self) -> Result<(), SnapshotError> {
        let found = pins_of(&self.topics, &self.names, &self.groups);
        let pins = found.map_err(|(group, letter)| SnapshotError::Source { group, letter })?;
        for ((id, number), pins) in pins {
            let topic = self.topics.get_mut(&id).expect("looked up above");
            Arc::make_mut(&mut topic.partitions[number]).pins = pins;
        }
        Ok(())
    }

    fn into_state(self) -> State {
        let head = self.head;
        let partitions = self.topics.values().flat_map(|topic| &topic.partitions);
        let delayed: usize = partitions.map(|partition| partition.schedule.len()).sum();
        let mut state = State {
            commit_index: head.commit_index,
            epoch: head.epoch,
            time: head.time,
            wall: head.wall,
            gaps_ms: head.gaps_ms,
            missed_ms: head.missed_ms,
            last_delivery: match self.live.last() {
                live if Mutant::DeliveryIdReused.is_on() => live.map(|(id, _)| *id).unwrap_or_default(),
                _ => head.last_delivery,
            },
            defaults: head.defaults,
            producer_entries: self.topics.values().map(|topic| topic.producers.entries()).sum(),
            topics: self.topics.into_iter().map(|(id, topic)| (id, Arc::new(topic))).collect(),
            names: self.names,
            catalog: Arc::new(self.catalog),
            groups: self.groups,
            links: Links::default(),
            forwarding: Forwarding::default(),
            move_tasks: MoveTasks::default(),
            recurring: RecurringMessages::default(),
            moves: BTreeMap::new(),
            ties: Ties::default(),
            nodes: head.nodes,
            placement: Arc::default(),
            applied_placement: Arc::default(),
            dead_letter_ids: OrdMap::new(),
            last_topic: head.last_topic,
            last_group_id: head.last_group_id,
            routing: Routing::default(),
            timers: ByTopic::default(),
            delays: ByTopic::default(),
            delayed: delayed as u64,
            idle: ByTopic::default(),
            handovers: ByTopic::default(),
            deletions: Timers::default(),
            groups_expired: head.groups_expired,
            ending: head.ending,
            entries: crate::state::entries::Entries::default(),
            partitions_total: self.partitions_total,
            priorities_total: 0,
            groups_total: self.groups_total,
            group_partitions_total: self.group_partitions_total,
            unpinned: BTreeSet::new(),
            room: BTreeMap::new(),
        };
        state.retime_all();
        state.recount_topics();
        state
    }
}

#[cfg(test)]
mod tests;
