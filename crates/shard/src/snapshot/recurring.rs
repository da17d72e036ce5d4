//! The section of a snapshot that holds the [recurring messages](crate::recurring). It is absent if there are none.
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | count | 8 | number of schedules, which follow ordered by topic and name | a duplicate |
//! | topic, name, owner | 3 × (2 + n) | | a schedule without a topic |
//! | definition | 8 + n | as in its command | |
//! | updated_at, next occurrence, revision | 3 × 8 | | two schedules of one revision |
//! | schema_version, is_valid | 4, 1 | its last validation | |
//! | published, missed | 8, 8 | | |
//! | unreported | 8 | from version 4 on | an occurrence that is skipped without a report |
//! | is_paused | 1 | from version 4 on | |
//! | occurrence, partition, seq | 8, 2, 8 | its last message, unless `published` is 0 | an occurrence that is published twice |

use std::collections::BTreeSet;

use bytes::{BufMut, BytesMut};
use mortarmq_types::{CommitIndex, Partition, Seq, WallTime};

use super::SnapshotError;
use super::section::{Body, Reader, Section, put_text};
use crate::recurring::{Definition, LastMessage, Recurring, RecurringMessages, Turn, Validation};
use crate::state::State;

pub(super) fn put(out: &mut BytesMut, recurring: &RecurringMessages, version: u8) {
    if recurring.is_empty() {
        return;
    }

    super::section::put(out, Section::Recurring, |out| {
        out.put_u64(recurring.all().len() as u64);
        for found in recurring.all() {
            put_one(out, found, version);
        }
    });
}

fn put_one(out: &mut BytesMut, found: &Recurring, version: u8) {
    for text in [&found.topic, &found.name, &found.owner] {
        put_text(out, text);
    }

    let definition = found.definition.encode();
    out.put_u64(definition.len() as u64);
    out.put_slice(&definition);

    out.put_u64(found.updated_at.get());
    out.put_u64(found.turn.at.get());
    out.put_u64(found.turn.revision.get());
    out.put_u32(found.validation.schema_version);
    out.put_u8(found.validation.is_valid.into());
    out.put_u64(found.published);
    out.put_u64(found.missed);
    if version >= 4 {
        out.put_u64(found.unreported);
        out.put_u8(found.is_paused.into());
    }

    if let Some(last) = found.last {
        out.put_u64(last.at.get());
        out.put_u16(last.partition.get());
        out.put_u64(last.seq.get());
    }
}

pub(super) fn take(reader: &mut Reader, state: &mut State) -> Result<(), SnapshotError> {
    let Some(mut body) = reader.optional_section(Section::Recurring)? else { return Ok(()) };

    let mut revisions = BTreeSet::new();
    let mut previous = None;
    for index in 0..body.u64_in("schedules", 1, u64::MAX)? {
        let found = take_one(&mut body, state)?;
        let key = Some((found.topic.clone(), found.name.clone()));
        if key <= previous || state.topic_by_name(&found.topic).is_none() || !revisions.insert(found.turn.revision) {
            return Err(body.wrong("schedule", index));
        }

        previous = key;
        state.recurring.insert(found);
    }
    body.finish()
}

fn take_one(body: &mut Body, state: &State) -> Result<Recurring, SnapshotError> {
    let mut found = Recurring {
        topic: body.text("topic")?,
        name: body.text("name")?,
        owner: body.text("owner")?,
        definition: Definition::decode(&body.long_bytes("definition")?)
            .map_err(|_| body.wrong("definition", 0))?
            .into(),
        updated_at: WallTime::new(body.u64()?),
        turn: Turn {
            at: WallTime::new(body.u64()?),
            revision: CommitIndex::new(body.u64_in("revision", 1, state.commit_index.get())?),
        },
        validation: Validation { schema_version: body.u32()?, is_valid: take_flag(body, "is_valid")? },
        published: body.u64()?,
        missed: body.u64()?,
        unreported: if state.defaults().apply_version >= 4 { body.u64()? } else { 0 },
        is_paused: state.defaults().apply_version >= 4 && take_flag(body, "is_paused")?,
        last: None,
    };

    if found.published > 0 {
        let at = WallTime::new(body.u64()?);
        if at >= found.turn.at {
            return Err(body.wrong("last occurrence", at.get()));
        }

        let partition = Partition::new(body.u16()?);
        found.last = Some(LastMessage { at, partition, seq: Seq::new(body.u64_in("seq", 1, u64::MAX)?) });
    }
    Ok(found)
}

fn take_flag(body: &mut Body, field: &'static str) -> Result<bool, SnapshotError> {
    match body.u8()? {
        flag @ 0..=1 => Ok(flag == 1),
        flag => Err(body.wrong(field, flag.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let found = Recurring {
            topic: "t".into(),
            name: "n".into(),
            owner: "o".into(),
            definition: Definition::default().into(),
            updated_at: WallTime::new(1),
            turn: Turn { at: WallTime::new(2), revision: CommitIndex::new(3) },
            validation: Validation { schema_version: 4, is_valid: true },
            published: 5,
            missed: 6,
            unreported: 0,
            is_paused: false,
            last: Some(LastMessage { at: WallTime::new(7), partition: Partition::new(8), seq: Seq::new(9) }),
        };
        let mut encoded = BytesMut::new();
        put_one(&mut encoded, &found, 3);

        let golden: [&[u8]; 4] = [
            b"\0\x01t\0\x01n\0\x01o\0\0\0\0\0\0\0\x21",
            &found.definition.encode(),
            b"\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\x04\x01\0\0\0\0\0\0\0\x05",
            b"\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0\x07\0\x08\0\0\0\0\0\0\0\x09",
        ];
        assert_eq!(encoded, golden.concat());
    }
}
