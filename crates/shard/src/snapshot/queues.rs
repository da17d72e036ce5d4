//! The queues section of a snapshot: profiles and move tasks. Version 1 lacks it. Each topic has a part, by ascending incarnation.
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | version | 8 | of the profile; if 0, the fields up to `task count` are absent | a change based on an old profile |
//! | changed_at | 8 | wall clock, ms since 1970, for display | |
//! | attributes, tags | 2 × (8 + n) | each a count, then ascending names with their values (2 + n, 2 + n) | exceeded limits |
//! | dead_letter_topic | 2 + n | empty for none | |
//! | has_strict_keys | 1 | 0 or 1 | a window that is too short (P3) |
//! | keys cleared | 8 | commit index of the last purge that cleared the keys | a new message taken for a duplicate (P4) |
//! | task count | 1 | number of move tasks, which follow oldest first | |
//! | id | 8 | ascending | |
//! | destination, rate | 2 + n, 4 | empty and 0 for none | |
//! | started_at, to_move, moved | 3 × 8 | see [`MoveTask`] | |
//! | status | 1 | 0 running, 1 completed, 2 canceled, 3 to 6 failed | |
//! | range count, ranges | 8, n × 18 | only a running task has any: partition (2), start (8), end (8) | a skipped message |

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use mortarmq_types::{CommitIndex, Partition, Seq, TopicIncarnation, WallTime};

use super::SnapshotError;
use super::section::{Body, NUMBER_MAX, put_text};
use crate::move_task::{HISTORY_MAX, MoveTask, MoveTaskStatus, RUNNING_MAX};
use crate::profile::Profile;
use crate::state::{State, Topic, topic_of};

pub(super) fn put(out: &mut BytesMut, topic: &Topic, profile: &Profile, tasks: &[MoveTask]) {
    out.put_u64(profile.version);
    if profile.version != 0 {
        out.put_u64(profile.changed_at.get());
        for pairs in [&profile.attributes, &profile.tags] {
            out.put_u64(pairs.len() as u64);
            pairs.iter().flat_map(|(name, value)| [name, value]).for_each(|text| put_text(out, text));
        }
        put_text(out, profile.dead_letter_topic.as_deref().unwrap_or_default());
        out.put_u8(u8::from(profile.has_strict_keys));
        out.put_u64(topic.keys.cleared_at.get());
    }
    out.put_u8(u8::try_from(tasks.len()).expect("at most HISTORY_MAX"));
    for task in tasks.iter().rev() {
        out.put_u64(task.id);
        put_text(out, task.destination.as_deref().unwrap_or_default());
        out.put_u32(task.rate.unwrap_or(0));
        [task.started_at.get(), task.to_move, task.moved].into_iter().for_each(|field| out.put_u64(field));
        out.put_u8(task.status.number());
        out.put_u64(task.ranges.len() as u64);
        for (partition, range) in &task.ranges {
            out.put_u16(partition.get());
            [range.start, range.end].into_iter().for_each(|seq| out.put_u64(seq.get()));
        }
    }
}

/// Adds profiles and move tasks to a state that is otherwise complete.
pub(super) fn take(body: &mut Body, state: &mut State) -> Result<(), SnapshotError> {
    for id in state.topics.keys().copied().collect::<Vec<_>>() {
        let version = body.u64_in("profile version", 0, NUMBER_MAX)?;
        if version != 0 {
            let profile = take_profile(body, version)?;
            if state.check_profile_room(&Profile::default(), &profile).is_err() {
                return Err(body.wrong("profile", profile.bytes() as u64));
            }
            state.relist(id, |listing| listing.profile = Arc::new(profile));
            let cleared_at = CommitIndex::new(body.u64_in("keys cleared", 0, state.commit_index.get())?);
            topic_of(&mut state.topics, id).expect("listed above").keys.cleared_at = cleared_at;
        }
        let count = body.u8()?;
        for _ in 0..count {
            let is_full = usize::from(count) > HISTORY_MAX || state.move_tasks.running_of(id).is_some();
            let task = take_task(body, state, id)?;
            state.move_tasks.add(id, task);
            if is_full || state.move_tasks.running().len() > RUNNING_MAX {
                return Err(body.wrong("move tasks", u64::from(count)));
            }
        }
    }
    Ok(())
}

fn take_profile(body: &mut Body, version: u64) -> Result<Profile, SnapshotError> {
    Ok(Profile {
        version,
        changed_at: WallTime::new(body.u64()?),
        attributes: take_pairs(body, "attributes")?,
        tags: take_pairs(body, "tags")?,
        dead_letter_topic: Some(body.text("dead_letter_topic")?).filter(|name| !name.is_empty()),
        has_strict_keys: match body.u8()? {
            found @ 2.. => return Err(body.wrong("has_strict_keys", u64::from(found))),
            flag => flag == 1,
        },
    })
}

fn take_pairs(body: &mut Body, field: &'static str) -> Result<BTreeMap<String, String>, SnapshotError> {
    let mut pairs = BTreeMap::new();
    for _ in 0..body.count(field, 4)? {
        let name = body.text(field)?;
        if pairs.last_key_value().is_some_and(|(last, _)| *last >= name) {
            return Err(body.wrong(field, pairs.len() as u64));
        }
        pairs.insert(name, body.text(field)?);
    }
    Ok(pairs)
}

fn take_task(body: &mut Body, state: &State, source: TopicIncarnation) -> Result<MoveTask, SnapshotError> {
    let last_id = state.move_tasks.of(source).first().map_or(0, |task| task.id);
    let mut task = MoveTask {
        id: body.u64_in("move task", last_id + 1, state.commit_index.get())?,
        destination: Some(body.text("destination")?).filter(|name| !name.is_empty()),
        rate: Some(body.u32()?).filter(|rate| *rate != 0),
        started_at: WallTime::new(body.u64()?),
        to_move: body.u64()?,
        moved: body.u64_in("moved", 0, NUMBER_MAX)?,
        status: body
            .u8()
            .and_then(|it| MoveTaskStatus::from_number(it).ok_or_else(|| body.wrong("status", it.into())))?,
        ranges: [].into(),
    };
    for _ in 0..body.count("ranges", 18)? {
        let partition = Partition::new(body.u16()?);
        let follows = task.ranges.back().is_none_or(|(last, _)| *last < partition);
        let Some(found) = state.topics[&source].partitions.get(partition.index()).filter(|_| follows) else {
            return Err(body.wrong("range partition", u64::from(partition.get())));
        };
        let start = body.u64_in("range start", 1, found.last_seq.get())?;
        let end = body.u64_in("range end", start + 1, found.last_seq.next().get())?;
        task.ranges.push_back((partition, Seq::new(start)..Seq::new(end)));
    }
    if task.ranges.is_empty() == (task.status == MoveTaskStatus::Running) {
        return Err(body.wrong("ranges", task.ranges.len() as u64));
    }
    Ok(task)
}
