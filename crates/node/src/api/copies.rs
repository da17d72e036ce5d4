//! Copies: records that the segment writer derives from other records, in apply order. They are dead letters, and the messages
//! of a link that are no longer in memory.
//!
//! The new record is a pure function of the source bytes and the effect, so a replay produces the same record.

use bytes::Bytes;
use mortarmq_shard::record::RECORD_OVERHEAD_BYTES;
use mortarmq_shard::{CopyEffect, Envelope, MessageLocation};
use mortarmq_storage::{DamagedRange, SegmentRecord};
use mortarmq_types::{Epoch, Seq, WallTime};

use crate::envelope::{DeadLetterContent, classify, dead_letter, dead_letter_without_value, is_copy};

/// A job for the segment writer: derive a record from another one.
#[derive(Clone, Debug)]
pub struct CopyWork {
    /// The source record. The writer has already received it, but may still hold it in memory.
    pub from: MessageLocation,
    /// The records from the source up to this sequence are copied next, so they are worth reading together.
    pub(crate) run_end: Seq,
    /// The copy's location and metadata, without the record bytes.
    to: SegmentRecord,
    /// The headers that make the copy a dead letter; `None` leaves the record unchanged.
    envelope: Option<Box<Envelope>>,
    /// Whether the source is itself a dead letter.
    unwraps: bool,
}

/// A finished copy.
#[derive(Clone, Debug)]
pub struct Copied {
    /// The record to append.
    pub record: SegmentRecord,
    /// Why the source was unreadable, with file and offset. The record then does not hold the message.
    pub unreadable: Option<String>,
}

impl CopyWork {
    /// Creates the job for a dead letter.
    #[must_use]
    pub fn for_dead_letter(copy: CopyEffect, epoch: Epoch, published_at: WallTime) -> Self {
        let to = SegmentRecord {
            topic: copy.to.topic,
            partition: copy.to.partition,
            seq: copy.to.seq,
            commit_index: copy.commit_index,
            epoch,
            published_at,
            key_hash: copy.key_hash,
            payload_bytes: copy.payload_bytes,
            expires_at_ms: 0,
            record: Bytes::new(),
        };
        let (run_end, envelope) = (copy.from.seq.next(), Some(Box::new(copy.envelope)));
        Self { from: copy.from, run_end, to, envelope, unwraps: copy.unwraps }
    }

    /// Creates the job for a link's copy.
    pub(crate) const fn unchanged(from: MessageLocation, run_end: Seq, to: SegmentRecord) -> Self {
        Self { from, run_end, to, envelope: None, unwraps: false }
    }

    /// The size of the copy's key, headers and value.
    pub(crate) const fn payload_bytes(&self) -> u32 {
        self.to.payload_bytes
    }

    /// Builds the copy from the result of reading the source: its bytes, `None` if it is missing, or the read error.
    ///
    /// The copy of a corrupt message still takes its sequence, because the command is committed. A dead letter then has no value
    /// and reports the damage in its error text. A link's copy is unreadable itself. Corrupt bytes are never copied (P11), and
    /// nothing is lost silently (P4).
    #[must_use]
    pub fn build(self, source: Result<Option<Bytes>, String>) -> Copied {
        let source = source.and_then(|found| found.ok_or_else(|| "it is not in its segment".to_owned()));
        let made = match &self.envelope {
            Some(envelope) => source.and_then(|bytes| dead_letter(&bytes, envelope, self.unwraps)),
            None => source,
        };
        let (record, unreadable) = match (made, &self.envelope) {
            (Ok(record), _) => (record, None),
            (Err(reason), Some(envelope)) => (dead_letter_without_value(envelope, &reason), Some(reason)),
            (Err(reason), None) => (UNREADABLE, Some(reason)),
        };
        Copied { record: SegmentRecord { record, ..self.to }, unreadable }
    }

    /// The location of the source.
    pub(crate) fn source(&self) -> DamagedRange {
        let MessageLocation { topic, partition, seq } = self.from;
        DamagedRange::Records { topic, partition, seq }
    }

    /// The location of the copy, used to request it from a peer that has already written it.
    pub(crate) fn location(&self) -> DamagedRange {
        let SegmentRecord { topic, partition, seq, .. } = self.to;
        DamagedRange::Records { topic, partition, seq }
    }

    /// Validates a copy received from a peer. This node knows everything about the record except the message itself, and all of
    /// that must match. If the peer could not read the source either, its copy reports the damage and is accepted as such.
    ///
    /// # Errors
    /// The reason why the data is not the expected record.
    /// # Source
    /// P4, P11; docs/internals/repair.md.
    pub(crate) fn validate_peer_copy(&self, data: &Bytes) -> Result<Copied, &'static str> {
        let given = SegmentRecord::of_given(&self.location(), data)?;
        if (SegmentRecord { record: Bytes::new(), ..given.clone() }) != self.to {
            return Err("the record was written by a different command");
        }
        let expected = (given.key_hash, given.payload_bytes);
        let content = match &self.envelope {
            Some(envelope) => classify(&given.record, envelope, expected),
            None => is_copy(&given.record, expected).then_some(DeadLetterContent::Message),
        };
        let unreadable = match content {
            Some(DeadLetterContent::Message) => None,
            Some(DeadLetterContent::Damage(reason)) => Some(reason),
            None => return Err("the record is not a copy of this message"),
        };
        Ok(Copied { record: given, unreadable })
    }
}

/// Stands in for a record that no node can read. It fails its checksum, so the copy is held like any corrupt message.
const UNREADABLE: Bytes = Bytes::from_static(&[0; RECORD_OVERHEAD_BYTES]);

#[cfg(test)]
mod tests {
    use super::{CopyWork, DamagedRange, SegmentRecord};
    use crate::envelope::{CANNOT_BE_READ, encode_record};
    use crate::envelope::{DeadLetterContent, classify, is_copy};
    use bytes::{Bytes, BytesMut};
    use mortarmq_delivery::{Death, End, Ended, Grant};
    use mortarmq_shard::Forwarded;
    use mortarmq_shard::record::{key_hash, open_record};
    use mortarmq_shard::{CopyEffect, Envelope, MessageLocation};
    use mortarmq_storage::{MemoryDisk, SegmentOptions, SegmentWriter};
    use mortarmq_types::{
        Attempt, Cause, CommitIndex, DeliveryId, Epoch, GroupId, MemberId, Partition, ProducerId, ProducerSeq, Seq,
        TopicIncarnation, WallTime,
    };
    use mortarmq_wire::frame::{MAX_HEADERS, MAX_HEADERS_LEN, MAX_KEY_LEN, MAX_VALUE_LEN};
    use mortarmq_wire::{RecordBody, write_body};
    use std::path::Path;
    use std::sync::Arc;

    type Pairs<'a> = &'a [(&'a [u8], &'a [u8])];
    /// Key, headers, value, and the `topic/group` name.
    type Case<'a> = (&'a [u8], Option<Pairs<'a>>, &'a [u8], &'a str);

    /// A source record, and the copy job that the state machine emits when it is dead-lettered.
    fn dead_letter_job(key: &[u8], headers: Option<Pairs<'_>>, value: &[u8], names: &str) -> (Bytes, CopyWork) {
        let mut body = BytesMut::new();
        write_body(&mut body, key, headers, value).expect("within the limits of a publish");
        let (parsed, _) = RecordBody::parse(&body, headers.is_some()).expect("just written");
        let size_bytes = u32::try_from(parsed.payload_len()).expect("a frame");
        let reason = Death::Exhausted(Cause::ConsumerLost);
        let ended = Ended {
            seq: Seq::MAX,
            delivery_id: DeliveryId::new(9),
            attempt: Attempt::new(5),
            member: MemberId::new(1),
            grant: Grant::Push,
            key_hash: key_hash(key),
            size_bytes,
            end: End::Dead(reason),
            source: None,
        };
        let envelope = Envelope::new(
            (GroupId::MAX, names.to_owned()),
            None,
            Partition::new(1023),
            &ended,
            reason,
            &"e".repeat(600),
        );
        let location = |topic| MessageLocation {
            topic: TopicIncarnation::new(topic),
            partition: Partition::ZERO,
            seq: Seq::FIRST,
        };
        let copy = CopyEffect {
            from: location(1),
            to: location(2),
            commit_index: CommitIndex::new(7),
            key_hash: ended.key_hash,
            payload_bytes: envelope.payload_bytes(size_bytes),
            envelope,
            unwraps: false,
        };
        let mut record = BytesMut::new();
        let new = mortarmq_shard::record::NewRecord {
            producer_id: ProducerId::new(3),
            producer_seq: ProducerSeq::new(4),
            key,
            has_headers: headers.is_some(),
            body: &body,
        };
        mortarmq_shard::record::write_record(&mut record, &new);
        (record.freeze(), CopyWork::for_dead_letter(copy, Epoch::new(1), WallTime::new(8)))
    }

    #[test]
    fn a_dead_letter_has_the_size_that_the_state_machine_counted() {
        // Goal: byte windows are correct although apply never sees a record. Method: messages with and without headers, and one
        // at every limit at once, with the longest possible names.
        let most = vec![b'v'; MAX_HEADERS_LEN / MAX_HEADERS - 1];
        let all = [(b"n".as_slice(), most.as_slice()); MAX_HEADERS];
        let value = vec![0; MAX_VALUE_LEN - MAX_KEY_LEN - MAX_HEADERS_LEN];
        let long = format!("{0}/{0}", "n".repeat(200));
        let cases: [Case<'_>; 3] = [
            (b"", None, b"value", "orders/billing"),
            (b"key", Some(&[(b"a", b"1")]), b"value", "orders/billing"),
            (&[b'k'; MAX_KEY_LEN], Some(&all), &value, &long),
        ];
        for (key, headers, value, names) in cases {
            let (source, copy) = dead_letter_job(key, headers, value, names);
            let copied = copy.build(Ok(Some(source)));
            assert_eq!(copied.unreadable, None);
            let record = open_record(&copied.record.record).expect("a record");
            assert_eq!((record.producer_id.get(), record.producer_seq.get()), (3, 4));
            let (body, rest) = RecordBody::parse_stored(record.body(), record.has_headers).expect("a MSG can carry it");
            assert_eq!((body.key(), body.value(), rest), (key, value, b"".as_slice()));
            assert_eq!(body.payload_len(), copied.record.payload_bytes as usize);
            let own = headers.map_or(0, <[_]>::len);
            let pairs: Vec<_> = body.headers().expect("headers").collect();
            assert_eq!(&pairs[..own], headers.unwrap_or_default());
            assert_eq!(pairs[own], (b"mortarmq-dlq-path".as_slice(), names.as_bytes()));
            assert_eq!(pairs[own + 4], (b"mortarmq-dlq-reason".as_slice(), b"consumer_lost".as_slice()));
            assert_eq!(pairs.len(), own + 8);

            // The envelope has everything a redrive needs, and the message round-trips unchanged.
            let opened = crate::envelope::parse_dead_letter(Seq::new(3), &copied.record.record).expect("a dead letter");
            let dead_letter = opened.dead_letter.expect("it can be redriven");
            assert_eq!(
                (dead_letter.group, dead_letter.origin, dead_letter.delivery),
                (GroupId::MAX, Seq::MAX, DeliveryId::new(9))
            );
            assert_eq!((dead_letter.key_hash, opened.reason.as_str()), (key_hash(key), "consumer_lost"));
            let message = crate::envelope::unwrapped(&copied.record.record).expect("a message");
            let (body, _) = RecordBody::parse(message.body(), message.has_headers).expect("a body");
            assert_eq!((body.key(), body.value(), body.payload_len()), (key, value, dead_letter.size_bytes as usize));
            let found: Vec<_> = body.headers().into_iter().flatten().collect();
            assert_eq!((found, message.producer_id.get()), (headers.unwrap_or_default().to_vec(), 3));
            let again = CopyWork { unwraps: true, ..dead_letter_job(key, headers, value, names).1 };
            let second = again.build(Ok(Some(copied.record.record.clone())));
            assert_eq!((second.unreadable, second.record.record), (None, copied.record.record), "one envelope only");
        }
    }

    /// The job that dead-letters `source` again, into an ordinary topic if `from` is given.
    fn second_dead_letter_job(source: &Bytes, from: Option<u64>) -> CopyWork {
        let (_, size_bytes) = crate::envelope::key_and_size(source).expect("a record");
        let mut copy = dead_letter_job(b"key", None, b"", "orders/default").1;
        let envelope = copy.envelope.as_mut().expect("a dead letter");
        envelope.forwarded_from = from.map(TopicIncarnation::new);
        copy.to.payload_bytes = envelope.payload_bytes(size_bytes);
        copy
    }

    #[test]
    fn p4_a_message_with_the_most_headers_survives_a_cycle_of_dead_letter_topics() {
        let all = [(b"n".as_slice(), b"v".as_slice()); MAX_HEADERS];
        let (mut record, _) = dead_letter_job(b"key", Some(&all), b"value", "orders/default");
        for hop in 1..=20 {
            let copy = second_dead_letter_job(&record, Some(hop));
            let copied = copy.clone().build(Ok(Some(record)));
            assert_eq!(copied.unreadable, None);
            record = copied.record.record;
            let opened = open_record(&record).expect("a record");
            let (body, _) = RecordBody::parse_stored(opened.body(), true).expect("a MSG can carry it");
            let headers: Vec<_> = body.headers().expect("headers").collect();
            let (own, forwarded) = Forwarded::split(&headers);
            let Forwarded { attempts, origin, .. } = forwarded.expect("it was forwarded");
            assert_eq!(
                (own, body.value(), u64::from(attempts), origin.topic.get()),
                (&all[..], &b"value"[..], 5 * hop, 1)
            );
            assert_eq!(body.payload_len() == copy.to.payload_bytes as usize, hop == 1, "later sizes are upper bounds");
            let expected = (copy.to.key_hash, copy.to.payload_bytes);
            assert!(is_copy(&record, expected), "a link's copy of it is accepted from a peer");
            assert_eq!(
                classify(&record, &copy.envelope.expect("set above"), expected),
                Some(DeadLetterContent::Message)
            );
        }
        let copied = second_dead_letter_job(&record, None).build(Ok(Some(record)));
        let message = crate::envelope::unwrapped(&copied.record.record).expect("it can be redriven");
        let (body, _) = RecordBody::parse(message.body(), true).expect("a body");
        assert_eq!((body.headers().expect("headers").count(), body.value()), (MAX_HEADERS, &b"value"[..]));
    }

    #[test]
    fn p11_unreadable_source_yields_envelope_and_error() {
        let (source, copy) = dead_letter_job(b"key", None, b"value", "orders/billing");
        let mut corrupt = source.to_vec();
        corrupt[20] ^= 1;
        let found = [Ok(None), Err("00.segment is damaged at offset 128".to_owned()), Ok(Some(Bytes::from(corrupt)))];
        for source in found {
            let copied = copy.clone().build(source);
            let reason = copied.unreadable.expect("it cannot be read");
            let record = open_record(&copied.record.record).expect("a record");
            let (body, _) = RecordBody::parse_stored(record.body(), record.has_headers).expect("a body");
            assert_eq!((body.key(), body.value()), (b"".as_slice(), b"".as_slice()));
            let pairs: Vec<_> = body.headers().expect("headers").collect();
            assert_eq!(pairs[2], (b"mortarmq-dlq-sequence".as_slice(), Seq::MAX.to_string().as_bytes()));
            let error = String::from_utf8_lossy(pairs[5].1);
            assert!(error.contains(&reason) && error.contains("its consumer said: eee"), "{error}");
            let opened = crate::envelope::parse_dead_letter(Seq::FIRST, &copied.record.record).expect("a dead letter");
            assert!(opened.dead_letter.is_none(), "a message without its bytes is not brought back");
            assert!(crate::envelope::unwrapped(&copied.record.record).is_err());
        }
        let empty = encode_record(ProducerId::ZERO, ProducerSeq::ZERO, b"", b"");
        assert!(copy.build(Ok(Some(empty))).unreadable.is_some(), "a record without a body is no message");
    }

    /// The repair data that a node which has written this record returns for its location.
    fn repair_data(record: SegmentRecord) -> Bytes {
        let (topic, partition, seq) = (record.topic, record.partition, record.seq);
        let disk = Arc::new(MemoryDisk::new());
        let mut writer = SegmentWriter::open(disk, Path::new("data"), SegmentOptions::default()).expect("opened");
        writer.append(&[record]).expect("the first");
        writer.flush().expect("flushed");
        let range = DamagedRange::Records { topic, partition, seq };
        writer.reader().read_range_for_repair(&range).expect("sound").expect("just written")
    }

    #[test]
    fn p11_only_matching_peer_copy_is_accepted() {
        // Goal: an accepted copy matches the local one in all but the message, which is unknown. Method: vary each field.
        let (source, copy) = dead_letter_job(b"key", Some(&[(b"a", b"1")]), b"value", "orders/billing");
        let made = copy.clone().build(Ok(Some(source.clone()))).record;
        let data = repair_data(made.clone());
        let taken = copy.validate_peer_copy(&data).expect("the same");
        assert_eq!((taken.record, taken.unreadable), (made.clone(), None));
        for offset in 0..data.len() {
            let mut changed = data.to_vec();
            changed[offset] ^= 1;
            assert!(copy.validate_peer_copy(&changed.into()).is_err(), "a bit of byte {offset} is another");
            assert!(copy.validate_peer_copy(&data.slice(..offset)).is_err(), "cut to {offset}");
        }
        let others = [
            SegmentRecord { commit_index: CommitIndex::new(8), ..made.clone() },
            SegmentRecord { epoch: Epoch::new(2), ..made.clone() },
            SegmentRecord { published_at: WallTime::new(9), ..made.clone() },
            SegmentRecord { key_hash: key_hash(b"other"), ..made.clone() },
            SegmentRecord { payload_bytes: made.payload_bytes + 1, ..made.clone() },
            SegmentRecord { expires_at_ms: 1, ..made.clone() },
            SegmentRecord { record: source.clone(), ..made.clone() },
        ];
        let of_other = |key: &[u8], value: &[u8], names| {
            let (source, other) = dead_letter_job(key, Some(&[(b"a", b"1")]), value, names);
            let record = other.build(Ok(Some(source))).record.record;
            SegmentRecord { record, ..made.clone() }
        };
        let messages = [
            of_other(b"kex", b"value", "orders/billing"),
            of_other(b"key", b"values", "orders/billing"),
            of_other(b"key", b"value", "orders/shipping"),
        ];
        for other in others.into_iter().chain(messages) {
            assert!(copy.validate_peer_copy(&repair_data(other.clone())).is_err(), "{other:?}");
        }
    }

    #[test]
    fn p11_the_copy_of_a_link_is_the_unchanged_record_or_is_unreadable() {
        let (source, dead_letter) = dead_letter_job(b"key", None, b"value", "orders/billing");
        let to = SegmentRecord { payload_bytes: 8, expires_at_ms: 77, ..dead_letter.to };
        let copy = CopyWork::unchanged(dead_letter.from, dead_letter.run_end, to.clone());
        let made = copy.clone().build(Ok(Some(source.clone()))).record;
        assert_eq!(made, SegmentRecord { record: source, ..to.clone() });
        assert_eq!(copy.validate_peer_copy(&repair_data(made.clone())).expect("the same").record, made);
        for (key, value) in [(b"kex", b"value".as_slice()), (b"key", b"values")] {
            let record = dead_letter_job(key, None, value, "orders/billing").0;
            assert!(copy.validate_peer_copy(&repair_data(SegmentRecord { record, ..to.clone() })).is_err());
        }
        let lost = copy.build(Err("00.segment is damaged at offset 128".to_owned()));
        assert!(lost.unreadable.is_some() && open_record(&lost.record.record).is_err());
    }

    #[test]
    fn p4_damage_marker_differs_from_consumer_error() {
        let (source, copy) = dead_letter_job(b"key", None, b"value", "orders/billing");
        let copied = copy.clone().build(Err("00.segment is damaged at offset 128".to_owned())).record;
        let taken = copy.validate_peer_copy(&repair_data(copied.clone())).expect("that of this message");
        assert_eq!(taken.record, copied);
        assert!(taken.unreadable.is_some_and(|reason| reason.contains("offset 128")));
        let (_, other) = dead_letter_job(b"key", None, b"value", "orders/shipping");
        let (of_other, payload_bytes) = (other.build(Err(String::new())).record.record, copied.payload_bytes);
        assert!(
            copy.validate_peer_copy(&repair_data(SegmentRecord { record: of_other, payload_bytes, ..copied })).is_err()
        );

        let mut liar = copy;
        let error = &mut liar.envelope.as_mut().expect("a dead letter").error;
        *error = format!("{CANNOT_BE_READ}{}", "e".repeat(error.len() - CANNOT_BE_READ.len()));
        let made = liar.clone().build(Ok(Some(source))).record;
        let taken = liar.validate_peer_copy(&repair_data(made.clone())).expect("the same");
        assert_eq!((taken.record, taken.unreadable), (made, None));
    }
}
