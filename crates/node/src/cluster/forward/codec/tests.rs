//! Golden bytes of version 1, and rejection of all other input.

use bytes::{Bytes, BytesMut};
use mortarmq_calls::Failure;
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{PublishRunBuilder, Published};
use mortarmq_types::{
    CommitIndex, Epoch, NodeId, Partition, Position, ProducerId, ProducerSeq, Seq, ShardId, TopicIncarnation,
};
use mortarmq_wire::{ErrorCode, Outcome};
use proptest::prelude::*;

use super::{ForwardBody, ForwardBytesError, ForwardMessage};
use crate::api::reply::{Reply, Response};
use crate::api::request::Request;
use crate::api::views::metadata::{MetadataView, TopicMetadata};
use crate::cluster::forward::message::StreamId;

const SHARD: ShardId = ShardId::new(7);

fn message(body: ForwardBody) -> ForwardMessage {
    let stream = StreamId { incarnation: 0x0102_0304, epoch: Epoch::new(9) };
    ForwardMessage { from: 0x1_0000_0001, to: 0x2_0000_0001, stream, body }
}

fn publish() -> Request {
    let mut run = PublishRunBuilder::default();
    let (producer_id, producer_seq) = (ProducerId::new(3), ProducerSeq::new(4));
    let record = NewRecord { producer_id, producer_seq, key: b"k", has_headers: false, body: b"\0\x01k\0\0\0\x01v" };
    run.add(TopicIncarnation::new(5), Partition::ANY, 2, 1, &record);
    Request::Publish(run.take().expect("one"))
}

fn ask() -> ForwardMessage {
    let requests = vec![
        publish(),
        Request::Declare { name: "orders".to_owned(), partitions: 4, options: "{}".to_owned() },
        Request::Delete { name: "audit".to_owned() },
        Request::Metadata { names: vec!["a".to_owned(), String::new()] },
    ];
    message(ForwardBody::Ask { first: 41, answered: 39, requests })
}

fn answers() -> ForwardMessage {
    let position = Position { epoch: Epoch::new(9), commit_index: CommitIndex::new(77) };
    let reply = |result| Reply { position, result };
    let published = |seq| Published { partition: Partition::new(1), seq: Seq::new(seq), deduplicated: seq == 8 };
    let topic = TopicMetadata {
        has_priorities: false,
        topic: TopicIncarnation::new(5),
        name: "orders".to_owned(),
        partitions: 4,
        created_epoch: Epoch::new(2),
    };
    let view = MetadataView { leader: NodeId::new(2), leader_epoch: Epoch::new(9), topics: vec![topic] };
    let failure =
        Failure { outcome: Outcome::Unknown, retry_after_ms: 500, ..Failure::new(ErrorCode::QuorumLost, "not known") };
    let declared =
        Response::Declared { topic: TopicIncarnation::new(5), name: "orders".to_owned(), partitions: 4, existed: true };
    let results = [
        Ok(declared),
        Ok(Response::Deleted { existed: false }),
        Ok(Response::Metadata(view)),
        Ok(Response::PublishedBatch(vec![published(7), published(8)])),
        Err(failure),
    ];
    let mut answers: Vec<_> = (40..).zip(results).map(|(number, result)| (number, vec![reply(result)])).collect();
    answers
        .push((45, vec![reply(Ok(Response::Published(published(9)))), reply(Ok(Response::Published(published(10))))]));
    message(ForwardBody::Answers { taken: 46, answers })
}

fn bytes_of(message: &ForwardMessage) -> Bytes {
    let mut out = BytesMut::new();
    message.encode(SHARD, &mut out);
    out.freeze()
}

/// The same bytes with a valid checksum.
fn forged(mut bytes: Vec<u8>) -> Bytes {
    let end = bytes.len() - 4;
    let crc = crc32c::crc32c(&bytes[..end]);
    bytes[end..].copy_from_slice(&crc.to_be_bytes());
    bytes.into()
}

#[test]
fn version_1_keeps_its_bytes() {
    let all: String = [ask(), answers()]
        .iter()
        .flat_map(|message| bytes_of(message).to_vec())
        .map(|byte| format!("{byte:02x}"))
        .collect();
    assert_eq!(all, include_str!("v1.hex").split_whitespace().collect::<String>());
}

#[test]
fn owned_requests_keep_their_bytes() {
    let requests = vec![
        Request::DeclareOwned { name: "t".into(), partitions: 4, options: String::new(), owner: "o".into() },
        Request::DeleteOwned { name: "t".into(), owner: "o".into() },
    ];
    let sent = message(ForwardBody::Ask { first: 1, answered: 0, requests });
    let bytes = bytes_of(&sent);

    let golden = b"\x05\0\0\0\x01t\0\x04\0\0\0\0\0\0\0\x01o\x06\0\0\0\x01t\0\0\0\x01o";
    assert!(bytes[..bytes.len() - 4].ends_with(golden), "{bytes:?}");
    assert_eq!(format!("{:?}", ForwardMessage::decode(bytes).expect("just written").1), format!("{sent:?}"));
}

#[test]
fn what_is_said_comes_back_as_it_was() {
    for sent in [ask(), answers(), message(ForwardBody::Ask { first: 1, answered: 0, requests: Vec::new() })] {
        let (shard, message) = ForwardMessage::decode(bytes_of(&sent)).expect("just written");
        assert_eq!((shard, format!("{message:?}")), (SHARD, format!("{sent:?}")));
    }
}

#[test]
fn p11_a_message_that_is_cut_goes_on_or_was_changed_is_refused() {
    for whole in [bytes_of(&ask()), bytes_of(&answers())] {
        for length in 0..whole.len() {
            assert!(ForwardMessage::decode(whole.slice(..length)).is_err(), "the first {length} bytes");
        }
        for at in 0..whole.len() {
            let mut changed = whole.to_vec();
            changed[at] ^= 0x10;
            assert!(ForwardMessage::decode(changed.into()).is_err(), "byte {at} is changed");
        }
        let longer = [&whole[..], b"\0"].concat();
        assert!(matches!(ForwardMessage::decode(longer.into()), Err(ForwardBytesError::Length { .. })));
    }
}

#[test]
fn p11_a_publish_that_the_log_could_not_be_read_with_is_refused_though_the_checksum_fits() {
    // Goal: no peer can put an entry into the log that stops every replica. Method: change each byte of the command in turn and
    // fix the checksum; anything that still decodes is a publish to the named topic.
    let sent = message(ForwardBody::Ask { first: 1, answered: 0, requests: vec![publish()] });
    let whole = bytes_of(&sent);
    let mut refused = 0;
    for at in 68..whole.len() - 4 {
        for change in [0x01, 0x80, 0xff] {
            let mut changed = whole.to_vec();
            changed[at] ^= change;
            match ForwardMessage::decode(forged(changed)) {
                Ok((_, ForwardMessage { body: ForwardBody::Ask { requests, .. }, .. })) => {
                    for request in requests {
                        if let Request::Publish(run) = request {
                            run.check().expect("it was checked");
                        }
                    }
                }
                Ok(other) => panic!("requests stay requests: {other:?}"),
                Err(_) => refused += 1,
            }
        }
    }
    assert!(refused > 60, "{refused}");
}

proptest! {
    #[test]
    fn p11_any_bytes_behind_a_header_that_fits_are_read_or_refused(
        kind in 0_u8..4,
        rest in prop::collection::vec(any::<u8>(), 0..200),
    ) {
        let mut bytes = bytes_of(&ask())[..68].to_vec();
        bytes[6] = kind;
        bytes.extend_from_slice(&rest);
        bytes.extend_from_slice(&[0; 4]);
        let length = u32::try_from(bytes.len()).expect("short");
        bytes[8..12].copy_from_slice(&length.to_be_bytes());
        if let Ok((shard, message)) = ForwardMessage::decode(forged(bytes.clone())) {
            let mut again = BytesMut::new();
            message.encode(shard, &mut again);
            prop_assert_eq!(again.freeze(), forged(bytes));
        }
    }
}
