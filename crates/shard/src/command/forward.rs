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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, NewRoute, codec};
    use crate::record::NewRecord;

    #[test]
    fn forward_keeps_its_encoding() {
        let record =
            NewRecord { producer_id: 0.into(), producer_seq: 0.into(), key: b"", has_headers: false, body: b"" };
        let route = Route::new(&NewRoute::new("x", &[b"k"], record, (0, 0))).unwrap();
        let mut of_route = BytesMut::new();
        route.encode(&mut of_route);

        let hop = Hop { route, skipped: vec!["a".to_owned()] };
        for (hop, end) in [(None, "00".to_owned()), (Some(hop), format!("01 0001 000161 {of_route:x}"))] {
            let forward = Forward { topic: 2.into(), partition: 3.into(), range: 4.into()..5.into(), hop };
            let mut bytes = BytesMut::from([59].as_slice());
            put(&mut bytes, &forward);

            let golden = format!("3b 0000000000000002 0003 0000000000000004 0000000000000005 {end}");
            assert_eq!(format!("{bytes:x}"), golden.replace(' ', ""));
            assert_eq!(codec::decode(bytes.freeze()), Ok(Command::Forward(Box::new(forward))));
        }
    }
}
