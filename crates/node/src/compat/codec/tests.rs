//! The golden bytes of release 0.2.0: a message of requests, then one of responses.

use bytes::Bytes;
use mortarmq_calls::{Failure, MetadataView, Reply, Request, Response, TopicMetadata};
use mortarmq_shard::Published;
use mortarmq_types::{CommitIndex, Epoch, NodeId, Partition, Position, Seq, TopicIncarnation};
use mortarmq_wire::{ErrorCode, Outcome};

use super::{Header, decode, encode, encode_response};

const HEADER: Header =
    Header { shard: 7, follower: 0x1_0000_0001, leader: 0x2_0000_0001, incarnation: 0x0102_0304, epoch: 9 };
const REQUESTS_BYTES: usize = 222;

fn golden() -> Bytes {
    let hex = include_str!("v1.hex").replace('\n', "");
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

#[test]
fn requests_decode() {
    let (header, body) = decode(golden().slice(..REQUESTS_BYTES)).unwrap();
    assert_eq!((header, body.first, body.acked), (HEADER, 41, 39));

    assert!(matches!(&body.requests[0], Request::Publish(run) if run.count == 1 && run.topic.get() == 5));
    assert_eq!(
        format!("{:?}", &body.requests[1..]),
        r#"[Declare { name: "orders", partitions: 4, options: "{}" }, Delete { name: "audit" }, Metadata { names: ["a", ""] }]"#
    );
}

#[test]
fn responses_keep_their_bytes() {
    let position = Position { epoch: Epoch::new(9), commit_index: CommitIndex::new(77) };
    let reply = |result| Reply { position, result };
    let published = |seq| Published { partition: Partition::new(1), seq: Seq::new(seq), deduplicated: seq == 8 };
    let topic = TopicMetadata {
        has_priorities: false,
        topic: TopicIncarnation::new(5),
        name: "orders".to_owned(),
        partitions: 4,
        created_epoch: Epoch::new(2),
        leader: None,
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

    let mut responses = Vec::new();
    for (number, result) in (40..).zip(results) {
        responses.push(encode_response(number, [reply(result)].into_iter()));
    }
    responses.push(encode_response(45, [9, 10].map(|seq| reply(Ok(Response::Published(published(seq))))).into_iter()));

    let header = Header { follower: HEADER.leader, leader: HEADER.follower, ..HEADER };
    assert_eq!(encode(header, 46, 6, &responses.concat()), golden()[REQUESTS_BYTES..]);
}

#[test]
fn p11_damaged_message_is_dropped() {
    let end = REQUESTS_BYTES - 4;
    for at in 0..end {
        assert!(decode(golden().slice(..at)).is_none(), "cut at {at}");

        let mut changed = golden()[..REQUESTS_BYTES].to_vec();
        changed[at] ^= 0x80;
        assert!(decode(changed.clone().into()).is_none(), "flip at {at}");

        let checksum = crc32c::crc32c(&changed[..end]);
        changed[end..].copy_from_slice(&checksum.to_be_bytes());
        if let Some((_, body)) = decode(changed.into()) {
            assert!(matches!(&body.requests[0], Request::Publish(run) if run.check().is_ok()), "forged at {at}");
        }
    }
}
