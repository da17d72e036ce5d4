//! The two kinds of transaction, and their encoding.
//!
//! A `Transaction` has the fields of a `Settle`, then a complete `PublishBatch` command. A `Commit` has a count (u16) and the fields of
//! that many `Settle`s, then a count (u16) and that many complete `Route` commands.

use bytes::{BufMut, BytesMut};

use super::batch::KIND_PUBLISH_BATCH;
use super::codec::{CommandError, Fields};
use super::field::Field;
use super::{ITEMS_MAX, PublishBatch, Route, Settle};

/// Acks deliveries of one group and stores messages in one topic, or does neither.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// The deliveries. Every item is an ack, which from apply version 5 on can have a result. From version 6 on, the
    /// only item can instead be a [start](super::SettleKind::Start).
    pub acks: Settle,
    /// The messages.
    pub batch: PublishBatch,
}

/// Settles deliveries of any groups and routes messages, or does neither. Either part may be empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The settles, of any kind. Those of a deleted group are skipped.
    pub settles: Vec<Settle>,
    /// The routes: anonymous, or with consecutive sequence numbers of one producer stream.
    pub routes: Vec<Route>,
}

impl Commit {
    /// The number of its routes and deliveries, which must not exceed [`ITEMS_MAX`]. An empty settle or item counts as one.
    #[must_use]
    pub fn item_count(&self) -> usize {
        let deliveries =
            |settle: &Settle| settle.items.iter().map(|item| item.count.max(1) as usize).sum::<usize>().max(1);
        self.routes.len() + self.settles.iter().map(deliveries).sum::<usize>()
    }
}

impl Field for Commit {
    fn write(&self, out: &mut BytesMut) {
        self.settles.write(out);

        out.put_u16(u16::try_from(self.routes.len()).expect("at most ITEMS_MAX"));
        for route in &self.routes {
            route.encode(out);
        }
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        let settles = fields.read("settles")?;
        let routes =
            (0..fields.count("routes", ITEMS_MAX)?).map(|_| Route::decode_framed(fields)).collect::<Result<_, _>>()?;

        let commit = Self { settles, routes };
        match commit.item_count() {
            0..=ITEMS_MAX => Ok(commit),
            found => Err(CommandError::Field { field: "items", found: found as u64 }),
        }
    }
}

impl Field for Transaction {
    fn write(&self, _: &mut BytesMut) {
        panic!("a publish is added as a run");
    }

    fn read(fields: &mut Fields, _: &'static str) -> Result<Self, CommandError> {
        let acks: Settle = fields.read("acks")?;
        if let Some(place) = acks.items.iter().position(|item| !item.kind.is_transactional()) {
            return Err(CommandError::Field { field: "ack", found: place as u64 });
        }
        let mut publish = Fields::new(fields.long_bytes()?);
        let batch = match publish.u8()? {
            KIND_PUBLISH_BATCH => publish.read("batch")?,
            found => return Err(CommandError::UnknownKind { found }),
        };
        if publish.is_empty() { Ok(Self { acks, batch }) } else { Err(CommandError::TrailingBytes) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, NewRoute, RecordSizes, SettleItem, SettleKind, codec};
    use crate::record::NewRecord;

    /// A commit of `count` releases and one route.
    fn commit(count: u32) -> Commit {
        let item = SettleItem {
            partition: 2.into(),
            first_seq: 3.into(),
            first_delivery: 4.into(),
            count,
            kind: SettleKind::Release,
        };
        let record =
            NewRecord { producer_id: 0.into(), producer_seq: 0.into(), key: b"", has_headers: false, body: &[0; 6] };
        let route = Route::new(&NewRoute::new("x", &[], record, RecordSizes::of_value(0))).unwrap();
        Commit { settles: vec![Settle { group: 1.into(), items: vec![item] }], routes: vec![route] }
    }

    /// The command without its length.
    fn encoded(commit: Commit) -> bytes::Bytes {
        let mut out = BytesMut::new();
        codec::encode(&mut out, &Command::Commit(commit.into()));
        out.freeze().slice(4..)
    }

    #[test]
    fn commit_keeps_its_encoding() {
        let mut golden = BytesMut::from(&b"\x37\0\x01\0\0\0\0\0\0\0\x01\0\x01"[..]);
        golden.put_slice(b"\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x04\0\x05\x02\0\x01");
        commit(5).routes[0].encode(&mut golden);

        let bytes = encoded(commit(5));
        assert_eq!(bytes, golden);
        assert!((0..bytes.len()).all(|length| codec::decode(bytes.slice(..length)).is_err()));
        assert_eq!(codec::decode(bytes), Ok(Command::Commit(commit(5).into())));
    }

    #[test]
    fn commit_has_at_most_1024_items() {
        assert!(codec::decode(encoded(commit(1023))).is_ok());
        assert_eq!(codec::decode(encoded(commit(1024))), Err(CommandError::Field { field: "items", found: 1025 }));
    }
}
