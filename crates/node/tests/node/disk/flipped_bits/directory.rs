//! Test fixture: a small data directory, written by a node, that contains every kind of data a node stores.

use std::path::{Path, PathBuf};

use bytes::BytesMut;
use mortarmq_node::Request;
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::{PublishRunBuilder, SettleKind};
use mortarmq_storage::{Disk, MemoryDisk};
use mortarmq_types::{Partition, ProducerId, ProducerSeq, TopicIncarnation};
use mortarmq_wire::{RecordBody, write_body};

use crate::support::{CONNECTION, Rig, RigOptions, settle, subscribe};

/// Length of the all-zero value.
pub(crate) const ZEROS: usize = 700;

/// Options with no caching and the smallest possible files.
pub(crate) fn options() -> RigOptions {
    RigOptions {
        journal_file_bytes: 12 << 10,
        zero_steps: 1,
        spare_files: 4,
        segment_bytes: 700,
        recent_bytes: 0,
        ..RigOptions::default()
    }
}

/// A message to publish.
pub(crate) struct Message<'a> {
    pub(crate) topic: TopicIncarnation,
    pub(crate) partition: Partition,
    /// The sequence number of the only producer, or 0 for a message without a producer.
    pub(crate) number: u64,
    pub(crate) key: &'a [u8],
    pub(crate) headers: &'a [(&'a [u8], &'a [u8])],
    pub(crate) value: &'a [u8],
}

pub(crate) fn publish(rig: &mut Rig, message: &Message<'_>) {
    let mut body = BytesMut::new();
    let headers = (!message.headers.is_empty()).then_some(message.headers);
    write_body(&mut body, message.key, headers, message.value).expect("a small body");
    let (body_read, _) = RecordBody::parse(&body, headers.is_some()).expect("just written");
    let payload_bytes = body_read.payload_len();
    let record = NewRecord {
        producer_id: ProducerId::new(if message.number == 0 { 0 } else { 9 }),
        producer_seq: ProducerSeq::new(message.number),
        key: message.key,
        has_headers: headers.is_some(),
        body: &body,
    };
    let mut run = PublishRunBuilder::default();
    let bytes = |bytes: usize| u32::try_from(bytes).expect("small");
    run.add(message.topic, message.partition, bytes(payload_bytes), bytes(message.value.len()), &record);
    let replies = rig.request(CONNECTION, vec![Request::Publish(run.take().expect("one record"))]).expect("no crash");
    assert!(replies[0].result.is_ok(), "{replies:?}");
}

/// Builds a data directory. Topics have keys, headers and an all-zero value in the last batch. Ledgers have acks, nacks and
/// releases. Messages follow a checkpoint. The journal was rolled over, released and recycled: one file ends in zeros, and the
/// last in stale data from its previous use.
pub(crate) fn build() -> (MemoryDisk, RigOptions) {
    // Search for the number of batches that produces this layout.
    (0..18)
        .find_map(|attempt| build_with(attempt / 6, attempt % 6))
        .expect("files end in zeros and in an older generation")
}

fn build_with(before_large: u64, before_zeros: u64) -> Option<(MemoryDisk, RigOptions)> {
    let mut rig = Rig::start(&MemoryDisk::new(), options()).expect("a fresh disk");
    rig.connect(CONNECTION);
    let orders = rig.declare("orders", 2).expect("no crash");
    let audit = rig.declare("audit", 1).expect("no crash");
    rig.request(CONNECTION, vec![subscribe(orders, "billing", 1, 70, 3)]).expect("no crash");
    let mut number = 0_u64;
    let mut round = |rig: &mut Rig, rounds: u64| {
        for _ in 0..rounds {
            number += 1;
            let key: &[u8] = [&b""[..], b"anna", b"bert"][(number % 3) as usize];
            let headers: &[(&[u8], &[u8])] = if number.is_multiple_of(4) { &[(b"kind", b"order")] } else { &[] };
            let value = format!("value {number} {}", "x".repeat((number * 7 % 50) as usize));
            let (topic, partition, number) = if number.is_multiple_of(5) {
                (audit, Partition::ZERO, 0)
            } else {
                (orders, Partition::ANY, number - number / 5)
            };
            publish(rig, &Message { topic, partition, number, key, headers, value: value.as_bytes() });
            for delivery in rig.take_deliveries() {
                let kind = match delivery.seq.get() % 4 {
                    0 => SettleKind::Nack { delay_ms: 1, error: "no such customer".to_owned() },
                    1 if delivery.attempt.get() == 1 => SettleKind::Release,
                    _ => SettleKind::Ack,
                };
                rig.request(CONNECTION, vec![settle(1, &delivery, kind)]).expect("no crash");
            }
        }
    };
    round(&mut rig, 12);
    rig.node.handle_checkpoint_request(rig.now);
    rig.pump().expect("no crash");
    round(&mut rig, 6);
    let publish_value = |rig: &mut Rig, value: &[u8]| {
        let (topic, partition) = (audit, Partition::ZERO);
        publish(rig, &Message { topic, partition, number: 0, key: b"", headers: &[], value });
    };
    (0..before_large).for_each(|_| publish_value(&mut rig, b"filler"));
    rig.node.handle_checkpoint_request(rig.now);
    rig.pump().expect("no crash");
    assert_eq!(rig.checkpoints, 2);
    // Too large for the rest of the file.
    publish_value(&mut rig, "x".repeat(4000).as_bytes());
    round(&mut rig, 1);
    (0..before_zeros).for_each(|_| publish_value(&mut rig, b"filler"));
    publish_value(&mut rig, &[0; ZEROS]);
    let journal: Vec<_> = files(&rig.disk).into_iter().filter(|(path, _)| is_journal(path)).collect();
    let ends_in_zeros = |(_, file): &(PathBuf, Vec<u8>)| file.ends_with(&[0; 4096]);
    let is_wanted = journal.iter().any(ends_in_zeros) && ends_in_an_older_generation(&journal.last()?.1);
    let options = RigOptions { now: rig.now, ..options() };
    is_wanted.then(|| (rig.disk.after_process_kill(), options))
}

pub(crate) fn is_journal(path: &Path) -> bool {
    path.extension().is_some_and(|kind| kind == "journal")
}

/// Whether the last block of a journal file is from an older generation and the block before it is not.
fn ends_in_an_older_generation(file: &[u8]) -> bool {
    let generation = |block: &[u8]| block[..8].to_vec();
    let blocks: Vec<_> = file.chunks(4096).map(generation).collect();
    blocks.len() == 3 && blocks[1] == blocks[0] && blocks[2] != blocks[0] && blocks[2] != [0; 8]
}

/// Every file in the data directory, with its bytes.
pub(crate) fn files(disk: &MemoryDisk) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    let mut unvisited = vec![PathBuf::from("data")];
    while let Some(path) = unvisited.pop() {
        if let Ok(names) = disk.list(&path) {
            unvisited.extend(names.iter().map(|name| path.join(name)));
        } else {
            let bytes = read(disk, &path);
            found.push((path, bytes));
        }
    }
    found.sort();
    found
}

pub(crate) fn read(disk: &MemoryDisk, path: &Path) -> Vec<u8> {
    let file = disk.open(path).expect("there");
    let mut bytes = vec![0; usize::try_from(file.len().expect("length")).expect("small")];
    file.read_exact_at(&mut bytes, 0).expect("read");
    bytes
}
