//! The section of a snapshot (kind 29) that holds the declarations of tasks. It is absent if no topic has one.
//!
//! It has a count (8 bytes), and then for each such topic, by ascending id:
//!
//! | field | bytes | meaning | guards against |
//! |---|---|---|---|
//! | topic | 8 | its incarnation | |
//! | declarations | 8 + n | as in the command `Declare` | an option that stays after it has left the code |

use bytes::{BufMut, BytesMut};
use mortarmq_types::TopicIncarnation;

use crate::declaration::Declarations;
use crate::snapshot::section::{self, Reader, Section};
use crate::snapshot::{SnapshotError, StateSnapshot};
use crate::state::{State, topic_of};

pub(in crate::snapshot) fn put(out: &mut BytesMut, snapshot: &StateSnapshot) {
    let topics: Vec<_> = snapshot.topics.iter().filter(|(_, topic)| !topic.declarations.0.is_empty()).collect();
    if topics.is_empty() {
        return;
    }

    section::put(out, Section::Declarations, |out| {
        out.put_u64(topics.len() as u64);
        for (id, topic) in topics {
            out.put_u64(id.get());
            section::put_sized(out, |out| out.put_slice(&topic.declarations.encode()));
        }
    });
}

pub(in crate::snapshot) fn take(reader: &mut Reader, state: &mut State) -> Result<(), SnapshotError> {
    if reader.version < 5 {
        return Ok(());
    }
    let Some(mut body) = reader.optional_section(Section::Declarations)? else { return Ok(()) };

    let mut id = TopicIncarnation::ZERO;
    for _ in 0..body.count("topics", 16)? {
        id = TopicIncarnation::new(body.u64_in("topic", id.get() + 1, state.last_topic.get())?);
        let Some(topic) = topic_of(&mut state.topics, id).filter(|topic| !topic.holds_dead_letters()) else {
            return Err(body.wrong("topic", id.get()));
        };

        let decoded = Declarations::decode(body.long_bytes("declarations")?);
        topic.declarations = decoded.map_err(|_| body.wrong("declarations", id.get()))?;
    }
    body.finish()
}
