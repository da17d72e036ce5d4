//! The section of a snapshot (kind 30) that holds the [parents](crate::parents). It is absent if no topic has one.
//!
//! It has a count (8 bytes), and then for each such topic, by ascending id, that id (8) and six tables. A table has a count (8), and
//! each of its rows starts with a parent: its group (8), partition (2) and sequence (8).
//!
//! | table | rest of a row | guards against |
//! |---|---|---|
//! | last starts | delivery (8), number (4) | a second set of children |
//! | waits | delivery (8) | a parent that is never woken |
//! | steps | name (2 + n), run count (8), runs: topic (8), partition (2), first sequence (8), count (2) | a result that is lost early |
//! | open cancels | stops running jobs (1), caller (2 + n) | children that outlive their parent's cancel |
//! | stand-ins | nothing; the row names a child | a superseded job's work that is lost with the child |
//! | signals | 0 awaited or 1 arrived (1), delivery (8) | a job that sleeps through its signal |

use bytes::{BufMut, BytesMut};
use mortarmq_types::{DeliveryId, GroupId, Partition, Seq, TopicIncarnation};

use crate::parents::{CancelTerms, JobRun, Parent, Parents, SignalRace};
use crate::snapshot::section::{self, Body, Reader, Section};
use crate::snapshot::{SnapshotError, StateSnapshot};
use crate::state::{State, Topic, topic_of};

pub(in crate::snapshot) fn put(out: &mut BytesMut, snapshot: &StateSnapshot) {
    let topics: Vec<_> = snapshot.topics.iter().filter(|(_, topic)| !topic.parents.is_empty()).collect();
    if topics.is_empty() {
        return;
    }

    section::put(out, Section::Parents, |out| {
        out.put_u64(topics.len() as u64);
        for (id, topic) in topics {
            out.put_u64(id.get());
            put_tables(out, &topic.parents);
        }
    });
}

pub(in crate::snapshot) fn take(reader: &mut Reader, state: &mut State) -> Result<(), SnapshotError> {
    if reader.version < 6 {
        return Ok(());
    }
    let Some(mut body) = reader.optional_section(Section::Parents)? else { return Ok(()) };

    let mut id = TopicIncarnation::ZERO;
    for _ in 0..body.count("topics", 40)? {
        id = TopicIncarnation::new(body.u64_in("topic", id.get() + 1, state.last_topic.get())?);
        let Some(topic) = topic_of(&mut state.topics, id) else { return Err(body.wrong("topic", id.get())) };
        topic.parents = take_tables(&mut body, topic)?;
    }
    body.finish()
}

fn put_tables(out: &mut BytesMut, parents: &Parents) {
    out.put_u64(parents.last_starts.len() as u64);
    for (parent, (delivery, number)) in &parents.last_starts {
        put_parent(out, *parent);
        out.put_u64(delivery.get());
        out.put_u32(*number);
    }

    out.put_u64(parents.waiting.len() as u64);
    for (parent, delivery) in &parents.waiting {
        put_parent(out, *parent);
        out.put_u64(delivery.get());
    }

    out.put_u64(parents.steps.len() as u64);
    for ((parent, name), runs) in &parents.steps {
        put_parent(out, *parent);
        section::put_text(out, name);
        out.put_u64(runs.len() as u64);
        for run in runs.iter() {
            out.put_u64(run.topic.get());
            out.put_u16(run.partition.get());
            out.put_u64(run.first_seq.get());
            out.put_u16(run.count);
        }
    }

    out.put_u64(parents.cancels.len() as u64);
    for (parent, CancelTerms { stops_running, caller }) in &parents.cancels {
        put_parent(out, *parent);
        out.put_u8((*stops_running).into());
        section::put_text(out, caller);
    }

    out.put_u64(parents.stand_ins.len() as u64);
    parents.stand_ins.keys().for_each(|child| put_parent(out, *child));

    out.put_u64(parents.signals.len() as u64);
    for (job, race) in &parents.signals {
        let (SignalRace::Awaited(delivery) | SignalRace::Arrived(delivery)) = race;
        put_parent(out, *job);
        out.put_u8(matches!(race, SignalRace::Arrived(_)).into());
        out.put_u64(delivery.get());
    }
}

fn put_parent(out: &mut BytesMut, parent: Parent) {
    out.put_u64(parent.group.get());
    out.put_u16(parent.partition.get());
    out.put_u64(parent.seq.get());
}

fn take_tables(body: &mut Body, topic: &Topic) -> Result<Parents, SnapshotError> {
    let mut parents = Parents::default();
    for _ in 0..body.count("last starts", PARENT_BYTES + 12)? {
        parents.last_starts.insert(take_parent(body, topic)?, (DeliveryId::new(body.u64()?), body.u32()?));
    }
    for _ in 0..body.count("waits", PARENT_BYTES + 8)? {
        parents.waiting.insert(take_parent(body, topic)?, DeliveryId::new(body.u64()?));
    }
    for _ in 0..body.count("steps", PARENT_BYTES + 10)? {
        let parent = take_parent(body, topic)?;
        let name = body.text("step")?;
        let runs = (0..body.count("runs", 20)?).map(|_| take_run(body)).collect::<Result<_, _>>()?;
        parents.set_step(parent, name, runs);
    }
    for _ in 0..body.count("open cancels", PARENT_BYTES + 3)? {
        let parent = take_parent(body, topic)?;
        let terms = CancelTerms { stops_running: body.u8()? != 0, caller: body.text("caller")? };
        parents.cancels.insert(parent, terms);
    }
    for _ in 0..body.count("stand-ins", PARENT_BYTES)? {
        parents.stand_ins.insert(take_parent(body, topic)?, ());
    }
    for _ in 0..body.count("signals", PARENT_BYTES + 9)? {
        let job = take_parent(body, topic)?;
        let race = if body.u8()? == 0 { SignalRace::Awaited } else { SignalRace::Arrived };
        parents.signals.insert(job, race(DeliveryId::new(body.u64()?)));
    }
    Ok(parents)
}

fn take_parent(body: &mut Body, topic: &Topic) -> Result<Parent, SnapshotError> {
    let group = GroupId::new(body.u64()?);
    let parent = Parent { group, partition: Partition::new(body.u16()?), seq: Seq::new(body.u64()?) };
    if topic.may_have(parent) { Ok(parent) } else { Err(body.wrong("parent", group.get())) }
}

fn take_run(body: &mut Body) -> Result<JobRun, SnapshotError> {
    Ok(JobRun {
        topic: TopicIncarnation::new(body.u64()?),
        partition: Partition::new(body.u16()?),
        first_seq: Seq::new(body.u64()?),
        count: body.u16()?,
    })
}

const PARENT_BYTES: usize = 18;
