//! The section of a snapshot (kind 14) that holds pauses and rate windows. It is absent if no group has either.
//!
//! It has a count (8 bytes), and then for each such group, by ascending id:
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | group | 8 | the group | |
//! | is_paused | 1 | bit 0 if it is paused; from version 5 on, bit 1 if `paused_until` follows | a restart that resumes it |
//! | paused_until | 8 | the end of a pause with a duration | the same |
//! | buckets | 8 + n × 24 | cluster time, lease time and deliveries, oldest first | a second burst after a restart |

use bytes::{BufMut, BytesMut};
use mortarmq_delivery::Now;
use mortarmq_types::{GroupId, LeaseTime, TopicTime};

use super::section::{self, Body, Reader, Section};
use super::{SnapshotError, StateSnapshot};
use crate::state::group::limits::{BUCKETS_MAX, Bucket, RateWindow};
use crate::state::{Group, State};

pub(super) fn put(out: &mut BytesMut, snapshot: &StateSnapshot) {
    let groups: Vec<_> = snapshot.groups.iter().filter(|(_, saved)| is_listed(&saved.group)).collect();
    if groups.is_empty() {
        return;
    }

    section::put(out, Section::Limits, |out| {
        out.put_u64(groups.len() as u64);
        for (id, saved) in groups {
            out.put_u64(id.get());
            let Group { is_paused, paused_until, .. } = saved.group;
            out.put_u8(u8::from(is_paused) | u8::from(paused_until.is_some()) << 1);
            if let Some(end) = paused_until {
                out.put_u64(end.get());
            }
            out.put_u64(saved.group.rate.buckets.len() as u64);
            for bucket in &saved.group.rate.buckets {
                out.put_u64(bucket.time.get());
                out.put_u64(bucket.lease_time.get());
                out.put_u64(bucket.deliveries);
            }
        }
    });
}

pub(super) fn take(reader: &mut Reader, state: &mut State) -> Result<(), SnapshotError> {
    let Some(mut body) = reader.optional_section(Section::Limits)? else { return Ok(()) };

    let flags_max = if reader.version < 5 { 1 } else { 3 };
    let mut id = GroupId::ZERO;
    for _ in 0..body.count("groups", 17)? {
        id = body.group_id("group", id, state.last_group_id)?;
        if !state.groups.contains_key(&id) {
            return Err(body.wrong("group", id.get()));
        }

        let now = state.group_now(id);
        let group = state.group_mut(id).expect("checked above");
        let flags = body.u8()?;
        if flags > flags_max {
            return Err(body.wrong("is_paused", flags.into()));
        }
        group.is_paused = flags & 1 != 0;
        group.paused_until = if flags & 2 == 0 { None } else { Some(TopicTime::new(body.u64()?)) };
        group.rate = take_window(&mut body, now)?;
        if !is_listed(group) {
            return Err(body.wrong("group", id.get()));
        }
        state.retime_idle(id);
    }
    body.finish()
}

fn take_window(body: &mut Body, now: Now) -> Result<RateWindow, SnapshotError> {
    let mut window = RateWindow::default();
    for _ in 0..body.u64_in("buckets", 0, BUCKETS_MAX as u64)? {
        let previous = window.buckets.last().copied().unwrap_or_default();
        window.buckets.push(Bucket {
            time: TopicTime::new(body.u64_in("time", previous.time.get(), now.cluster.get())?),
            lease_time: LeaseTime::new(body.u64_in("lease_time", previous.lease_time.get(), now.lease.get())?),
            deliveries: body.u64_in("deliveries", 1, u32::MAX.into())?,
        });
    }
    Ok(window)
}

fn is_listed(group: &Group) -> bool {
    group.is_paused || group.paused_until.is_some() || !group.rate.buckets.is_empty()
}
