//! The section of a snapshot (kind 23) that holds the lifetimes of temporary topics. It is absent if there are none.
//!
//! It has a count (8 bytes), and then for each such topic, by ascending id:
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | topic | 8 | its incarnation | |
//! | used_at | 8 | lease time of its last use, ms, plus 1; 0 for none | replicas that expire it at different times |
//! | ended_at | 8 | the same for the end of its lock or last consumer | a deletion that a restart forgets |
//! | member | 8 | the holder of its lock; 0 for none, and the next field is then absent | as above |
//! | secret_hash | 8 | of the holder's connection | use by another connection |

use bytes::{BufMut, BytesMut};
use mortarmq_types::{LeaseTime, MemberId, TopicIncarnation};

use crate::snapshot::section::{self, Body, Reader, Section};
use crate::snapshot::{SnapshotError, StateSnapshot};
use crate::state::State;
use crate::state::queues::lifetime::{Lifetime, Lock};

pub(in crate::snapshot) fn put(out: &mut BytesMut, snapshot: &StateSnapshot) {
    let topics: Vec<_> = snapshot.topics.iter().filter(|(_, topic)| topic.lifetime != Lifetime::default()).collect();
    if topics.is_empty() {
        return;
    }

    section::put(out, Section::Lifetimes, |out| {
        out.put_u64(topics.len() as u64);
        for (id, topic) in topics {
            let Lifetime { lock, used_at, ended_at } = topic.lifetime;
            out.put_u64(id.get());
            for time in [used_at, ended_at] {
                out.put_u64(time.map_or(0, |time| time.get().saturating_add(1)));
            }

            out.put_u64(lock.map_or(0, |lock| lock.member.get()));
            if let Some(lock) = lock {
                out.put_u64(lock.secret_hash);
            }
        }
    });
}

pub(in crate::snapshot) fn take(reader: &mut Reader, state: &mut State) -> Result<(), SnapshotError> {
    let Some(mut body) = reader.optional_section(Section::Lifetimes)? else { return Ok(()) };

    let mut id = TopicIncarnation::ZERO;
    for _ in 0..body.count("topics", 32)? {
        id = TopicIncarnation::new(body.u64_in("topic", id.get() + 1, state.last_topic.get())?);
        let Some(topic) = state.topics.get(&id) else { return Err(body.wrong("topic", id.get())) };

        let lifetime = take_lifetime(&mut body, state.now(topic).lease)?;
        if lifetime == Lifetime::default() || topic.holds_dead_letters() {
            return Err(body.wrong("topic", id.get()));
        }
        state.set_lifetime(id, lifetime);
    }
    body.finish()
}

fn take_lifetime(body: &mut Body, now: LeaseTime) -> Result<Lifetime, SnapshotError> {
    let latest = now.get().saturating_add(1);
    let used_at = body.u64_in("used_at", 0, latest)?.checked_sub(1).map(LeaseTime::new);
    let ended_at = body.u64_in("ended_at", 0, latest)?.checked_sub(1).map(LeaseTime::new);

    let lock = match MemberId::new(body.u64()?) {
        MemberId::ZERO => None,
        member => Some(Lock { member, secret_hash: body.u64()? }),
    };
    Ok(Lifetime { lock, used_at, ended_at })
}
