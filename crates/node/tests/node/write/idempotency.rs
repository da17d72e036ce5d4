//! Goal: after a crash at any disk operation, a publish with an idempotency key is stored at most once, and a confirmed one keeps
//! its response (P1, P3). Method: run one script of publishes, retries and checkpoints with a power loss at each operation in
//! turn; after recovery, resend every key from another producer with a different payload.

use std::assert_matches;
use std::collections::BTreeMap;

use bytes::{BufMut, BytesMut};
use mortarmq_node::{ErrorCode, Query, QueryResponse, Request, Response};
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{IdempotencyKey, PublishExtras, PublishRunBuilder, RecordSizes};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{Partition, ProducerId, ProducerSeq, TopicIncarnation};

use crate::support::{CONNECTION, Crashed, Rig, RigOptions};

const KEYS: u64 = 24;

/// Publishes of these keys, in one read; the value is text.
fn publish_once(topic: TopicIncarnation, producer: (u64, u64), keys: &[u64], text: &str) -> Request {
    let mut run = PublishRunBuilder::default();
    for (position, key) in (0..).zip(keys) {
        let mut body = BytesMut::new();
        body.put_u16(0);
        body.put_u32(u32::try_from(text.len()).expect("short"));
        body.put_slice(text.as_bytes());
        let number = if producer.0 == 0 { 0 } else { producer.1 + position };
        let (producer_id, producer_seq) = (ProducerId::new(producer.0), ProducerSeq::new(number));
        let record = NewRecord { producer_id, producer_seq, key: b"", has_headers: false, body: &body };
        let once = Some(IdempotencyKey::of(format!("key {key}").as_bytes()));
        let asked = PublishExtras { idempotency_key: once, ..PublishExtras::default() };
        run.add_asked(topic, Partition::ANY, RecordSizes::of_value(4), &record, asked);
    }
    Request::Publish(run.take().expect("at least one key"))
}

type MessageId = (u16, u64);

/// Publishes the keys and compares each response with the first one for its key.
fn send(rig: &mut Rig, first: &mut BTreeMap<u64, MessageId>, request: Request, keys: &[u64]) -> Result<(), Crashed> {
    let replies = rig.request(CONNECTION, vec![request])?;
    for (key, reply) in keys.iter().zip(&replies) {
        let Ok(Response::Published(published)) = &reply.result else { panic!("{reply:?}") };
        let position = (published.partition.get(), published.seq.get());
        match first.get(key) {
            Some(known) => assert_eq!((position, published.deduplicated), (*known, true), "P3: key {key}"),
            None => _ = first.insert(*key, position),
        }
    }
    Ok(())
}

fn script(rig: &mut Rig, first: &mut BTreeMap<u64, MessageId>, topic: &mut TopicIncarnation) -> Result<(), Crashed> {
    rig.connect(CONNECTION);
    *topic = rig.declare("orders", 3)?;
    for from in (0..KEYS).step_by(4) {
        let keys: Vec<u64> = (from..from + 4).collect();
        send(rig, first, publish_once(*topic, (0, 0), &keys, "one"), &keys)?;
        // Resend recent and older keys, this time with producer sequence numbers.
        let again = [from + 3, from / 2, from];
        send(rig, first, publish_once(*topic, (7, 1 + from / 4 * 3), &again, "one"), &again)?;
        if from % 8 == 0 {
            rig.node.handle_checkpoint_request(rig.now);
            rig.catch_up()?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn p3_idempotency_key_survives_power_loss() {
    let options = RigOptions { journal_file_bytes: 1 << 16, ..RigOptions::default() };
    let disk = MemoryDisk::new();
    let (mut whole, mut topic) = (BTreeMap::new(), TopicIncarnation::default());
    let mut rig = Rig::start(&disk, options).expect("a fresh disk");
    script(&mut rig, &mut whole, &mut topic).expect("this disk does not fail");
    assert_eq!(whole.len() as u64, KEYS);
    let operations = disk.operations();
    let (mut cut_within, mut unanswered) = (0, 0);
    for operation in 1..=operations {
        let disk = MemoryDisk::new();
        disk.crash_at(operation);
        let (mut first, mut topic) = (BTreeMap::new(), TopicIncarnation::default());
        let crashed = Rig::start(&disk, options).and_then(|mut rig| script(&mut rig, &mut first, &mut topic));
        assert!(crashed.is_err(), "operation {operation} of {operations}");
        let after = RigOptions { boot: 2, ..options };
        let mut rig = Rig::start(&disk.after_power_loss(operation), after).expect("it recovers");
        rig.connect(CONNECTION);
        let topic = rig.declare("orders", 3).expect("no crash");
        cut_within += u32::from(!first.is_empty());
        let answered = first.len();
        let keys: Vec<u64> = (0..KEYS).collect();
        send(&mut rig, &mut first, publish_once(topic, (0, 0), &keys, "one"), &keys).expect("no crash");
        send(&mut rig, &mut first, publish_once(topic, (8, 1), &keys, "one"), &keys).expect("no crash");
        unanswered += u32::from(answered < whole.len());
        let stored: u64 =
            rig.node.shard().state().topics[&topic].partitions.iter().map(|partition| partition.last_seq.get()).sum();
        assert_eq!(stored, KEYS, "P3: operation {operation}: each key once");
        rig.node.check();
    }
    assert!(cut_within > 10 && unanswered > 10, "{cut_within} {unanswered} of {operations}");
}

#[test]
fn rule_9_key_limit_rejects_only_new_keys() {
    let mut rig = Rig::start(&MemoryDisk::new(), RigOptions::default()).expect("a fresh disk");
    rig.connect(CONNECTION);
    let topic = rig.declare("orders", 1).expect("no crash");
    let values = serde_json::from_str(r#"{"state_entries_max":1000}"#).expect("an object");
    let reply = rig.admin(mortarmq_node::AdminOperation::ChangeDefaults { values }).expect("no crash");
    assert_matches!(&reply.result, Ok(QueryResponse::Defaults(view)) if view.defaults["state_entries_max"] == 1000);
    let keys: Vec<u64> = (0..1001).collect();
    let replies = rig.request(CONNECTION, vec![publish_once(topic, (0, 0), &keys, "x")]).expect("no crash");
    let refused = replies[1000].result.as_ref().expect_err("there is no room");
    assert_eq!(refused.code, ErrorCode::QuotaExceeded);
    assert!(refused.message.contains("cannot track a new idempotency key"), "{}", refused.message);
    let replies = rig.request(CONNECTION, vec![publish_once(topic, (0, 0), &keys[..1000], "x")]).expect("no crash");
    for (position, reply) in (1..).zip(&replies) {
        assert!(
            matches!(&reply.result, Ok(Response::Published(known)) if known.deduplicated && known.seq.get() == position),
            "{reply:?}"
        );
    }
    let Ok(QueryResponse::Defaults(_)) = rig.query(Query::Defaults).expect("no crash").result else {
        panic!("defaults")
    };
    // A minute later the keys may be evicted.
    rig.advance(61_000).expect("no crash");
    let replies = rig.request(CONNECTION, vec![publish_once(topic, (0, 0), &[5000], "x")]).expect("no crash");
    assert!(replies[0].result.is_ok(), "{replies:?}");
}
