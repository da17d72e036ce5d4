//! The command of the [forwarder](crate::forwarding), and its encoding. It needs apply version 3.

use std::ops::Range;

use bytes::BytesMut;
use mortarmq_types::{Partition, Seq, TopicIncarnation};

use super::Route;
use super::codec::{CommandError, Fields};
use super::field::{Field, fields};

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
    /// The topics that get no copy, because that would close a cycle. There are at most [`ITEMS_MAX`](super::ITEMS_MAX).
    pub skipped: Vec<String>,
}

fields!(Forward { topic, partition, range, hop });

impl Field for Hop {
    fn write(&self, out: &mut BytesMut) {
        self.skipped.write(out);
        self.route.encode(out);
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        Ok(Self { skipped: fields.read("skipped")?, route: Route::decode_framed(fields)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, NewRoute, RecordSizes, codec};
    use crate::record::NewRecord;

    #[test]
    fn forward_keeps_its_encoding() {
        let record =
            NewRecord { producer_id: 0.into(), producer_seq: 0.into(), key: b"", has_headers: false, body: b"" };
        let route = Route::new(&NewRoute::new("x", &[b"k"], record, RecordSizes::of_value(0))).unwrap();
        let mut of_route = BytesMut::new();
        route.encode(&mut of_route);

        let hop = Hop { route, skipped: vec!["a".to_owned()] };
        for (hop, end) in [(None, "00".to_owned()), (Some(hop), format!("01 0001 000161 {of_route:x}"))] {
            let forward = Forward { topic: 2.into(), partition: 3.into(), range: 4.into()..5.into(), hop };
            let mut bytes = BytesMut::from([59].as_slice());
            forward.write(&mut bytes);

            let golden = format!("3b 0000000000000002 0003 0000000000000004 0000000000000005 {end}");
            assert_eq!(format!("{bytes:x}"), golden.replace(' ', ""));
            assert_eq!(codec::decode(bytes.freeze()), Ok(Command::Forward(Box::new(forward))));
        }
    }
}
