//! The command of the [forwarder](crate::forwarding), and its encoding. It needs apply version 3.

use std::ops::Range;

use bytes::{BufMut, BytesMut};
use mortarmq_types::{Partition, Seq, TopicIncarnation};

use super::codec::{CommandError, Fields, put_text};
use super::{ITEMS_MAX, Route};

/// Moves the forwarder past some dead letters, and routes the first of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forward {
    /// The dead-letter topic.
    pub topic: TopicIncarnation,
    /// The partition.
    pub partition: Partition,
    /// The dead letters. Unless the forwarder is at the first, the command does nothing.
    pub range: Range<Seq>,
    /// The message that replaces the first dead letter; `None` if that stays, as the others do.
    pub hop: Option<Hop>,
}

/// A dead letter on its way to a dead-letter exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hop {
    /// The new record and its route, without a producer.
    pub route: Route,
    /// The topics that get no copy, because that would close a cycle. There are at most [`ITEMS_MAX`].
    pub skipped: Vec<String>,
}

pub(super) fn put(out: &mut BytesMut, forward: &Forward) {
    out.put_u64(forward.topic.get());
    out.put_u16(forward.partition.get());
    out.put_u64(forward.range.start.get());
    out.put_u64(forward.range.end.get());
    out.put_u8(forward.hop.is_some().into());

    let Some(hop) = &forward.hop else { return };
    out.put_u16(u16::try_from(hop.skipped.len()).expect("at most ITEMS_MAX topics are skipped"));
    for topic in &hop.skipped {
        put_text(out, topic);
    }
    hop.route.encode(out);
}

pub(super) fn get(fields: &mut Fields) -> Result<Forward, CommandError> {
    let topic = fields.topic()?;
    let partition = Partition::new(fields.u16()?);
    let range = Seq::new(fields.u64()?)..Seq::new(fields.u64()?);

    let hop = match fields.u8()? {
        0 => None,
        1 => Some(Hop {
            skipped: (0..fields.count("skipped", ITEMS_MAX)?).map(|_| fields.text()).collect::<Result<_, _>>()?,
            route: Route::decode_framed(fields)?,
        }),
        found => return Err(CommandError::Field { field: "hop", found: found.into() }),
    };
    Ok(Forward { topic, partition, range, hop })
}
