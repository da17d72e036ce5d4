//! Fuzzes the files of a data directory other than the journal, the data that repairs them, and the records and events inside.
#![no_main]
#![allow(dead_code, reason = "the node and the storage tests use more of the included modules")]

#[path = "../../crates/node/src/envelope.rs"]
mod envelope;
mod parsers;
#[path = "../../crates/storage/src/verify/rig.rs"]
mod rig;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use mortarmq_delivery::Death;
use mortarmq_shard::Envelope;
use mortarmq_shard::ledger::LedgerEvent;
use mortarmq_shard::link_event::LinkEvent;
use mortarmq_shard::record::{key_hash, open_record};
// `rig` imports these from the crate root.
use mortarmq_storage::*;
use mortarmq_types::{Attempt, DeliveryId, GroupId, Partition, Seq};
use mortarmq_wire::{RecordBody, write_body};
use rig::{DATA_DIR, FOLDER, PARTITION, TOPIC};

parsers::fuzz_parsers!(
    (directory, || (0..16).map(|number| vec![number & 1, number / 2, 0, 32, 0]).collect()),
    (repair, || (0..4).map(|flags| vec![flags, 0, 0, 0, 0, 1, 0, 32, 0]).collect()),
    (marker, markers),
    (record, records),
    (event, events),
    (range_name, || ["3", "3/0001.ledger"].map(|end| format!("topics/00000000000000a1/{end}").into()).into()),
);

/// Changes the files of a valid directory. Input: whether to fix up checksums, then edits of a file number, an offset and a byte.
///
/// Without fix-ups, changed data is never served and `verify` reports it (P11). In any case, a directory that passes `verify`
/// can be restored and read.
fn directory(input: &[u8]) -> bool {
    let Some((flags, edits)) = split_edits(input) else { return false };
    let (is_resealed, (disk, writer)) = (flags & 1 == 1, rig::folder_with_writer());
    let mut files = [FOLDER, "data/checkpoints"].map(|dir| rig::files(&disk, Path::new(dir))).concat();
    let listed: Vec<usize> = files.iter().map(|(path, _)| rig::listed_bytes(&disk, path) as usize).collect();
    let original = files.clone();
    for &[file, high, low, byte] in edits {
        edit(&mut files[usize::from(file) % original.len()].1, [high, low, byte]);
    }
    let mut is_damaged = false;
    for (((path, bytes), (_, before)), listed) in files.iter_mut().zip(&original).zip(listed) {
        if is_resealed && bytes != before {
            reseal(path, bytes);
        }
        is_damaged |= !bytes.starts_with(&before[..listed]);
        replace(&disk, path, bytes);
    }
    let passes = verify(&disk, Path::new(DATA_DIR), &mut |finding| _ = finding.range()).expect("readable").damages == 0;
    assert!(is_resealed || !is_damaged || !passes, "P11: verify misses damage");
    read_all(&writer.reader(), is_resealed);

    let mut writer = SegmentWriter::open(Arc::new(disk.clone()), Path::new(DATA_DIR), OPTIONS).expect("opened");
    let loaded = load_checkpoint(&disk, Path::new(DATA_DIR));
    let restored = loaded.and_then(|loaded| writer.restore(&loaded.expect("the file exists").files));
    let is_readable = restored.is_ok() && read_all(&writer.reader(), is_resealed);
    assert!(is_readable || !passes, "verify passes a directory that cannot be read: {restored:?}");
    passes
}

/// Reads every sequence, and returns whether all reads succeeded.
fn read_all(reader: &SegmentReader, is_resealed: bool) -> bool {
    let mut is_readable = true;
    for seq in (1..20).map(Seq::new) {
        let records = reader.read_records(TOPIC, PARTITION, seq, seq.plus(2), 1000);
        for stored in records.iter().flatten() {
            let written = rig::record(stored.seq.get());
            assert!((seq..seq.plus(2)).contains(&stored.seq));
            let is_same = (&stored.record, stored.published_at) == (&written.record, written.published_at);
            assert!(is_resealed || is_same, "P11: a changed record is served");
        }
        let events = reader.read_ledger(TOPIC, PARTITION, seq);
        let is_same = events.iter().flatten().all(|payload| *payload == rig::event(seq.get()).payload);
        assert!(is_resealed || is_same, "P11: a changed event is served");
        is_readable &= records.is_ok() && events.is_ok() && reader.read_index(TOPIC, PARTITION, seq, 2).is_ok();
    }
    is_readable
}

/// Repairs the first record or ledger entry with an edited copy. Input: flags, then edits of a target, an offset and a byte.
///
/// A refused repair writes nothing, and a successful one restores the original unless the checksums were fixed up.
fn repair(input: &[u8]) -> bool {
    let Some((flags, edits)) = split_edits(input) else { return false };
    let (is_resealed, is_ledger, disk) = (flags & 1 != 0, flags & 2 != 0, MemoryDisk::new());
    let mut writer = SegmentWriter::open(Arc::new(disk.clone()), Path::new(DATA_DIR), OPTIONS).expect("opened");
    rig::append(&mut writer, 1..4);
    let is_target =
        |(path, _): &(PathBuf, _)| path.extension().is_some_and(|kind| kind == KINDS[usize::from(is_ledger)]);
    let (path, original) = rig::files(&disk, Path::new(FOLDER)).into_iter().find(is_target).expect("one of each kind");
    let range = match is_ledger {
        true => DamagedRange::Ledger { topic: TOPIC, partition: PARTITION, number: number_of(&path), offset: 32 },
        false => DamagedRange::Records { topic: TOPIC, partition: PARTITION, seq: Seq::FIRST },
    };
    let mut data = writer.reader().read_range_for_repair(&range).expect("intact").expect("present").to_vec();
    let mut damaged = original.clone();
    damaged[if is_ledger { 60 } else { 100 }] ^= 1;
    for &[target, high, low, byte] in edits {
        edit(if target & 1 == 0 { &mut data } else { &mut damaged }, [high, low, byte]);
    }
    if is_resealed && is_ledger {
        seal_entries(&mut data);
        seal_entries(damaged.get_mut(32..).unwrap_or_default());
    } else if is_resealed && let Some((count, rest)) = data.split_first_chunk_mut() {
        let (rows, records) = rest.split_at_mut(rest.len().min(u32::from_le_bytes(*count) as usize * 24));
        seal_rows(rows, 1);
        seal_records(records);
        seal_records(damaged.get_mut(32..).unwrap_or_default());
    }
    replace(&disk, &path, &damaged);
    let data = Bytes::from(data);
    if let Ok(record) = SegmentRecord::of_given(&range, &data) {
        assert!(is_resealed || record.record == rig::record(1).record, "P11: a changed record is accepted");
    }
    let outcome = writer.repair(&range, &data).expect("the disk works");
    let after = rig::read(&disk, &path).expect("the file exists");
    let is_repaired = matches!(outcome, RepairOutcome::Repaired { .. });
    // The file header is repaired first, whatever the outcome.
    let is_valid = |at: usize| damaged.get(at) == Some(&after[at]) || (is_repaired && original[at] == after[at]);
    let is_valid = |at| is_valid(at) || (is_repaired && (is_resealed || (at >= damaged.len() && after[at] == 0)));
    assert!((32..after.len()).all(is_valid), "P11: {outcome:?} wrote other bytes");
    matches!(outcome, RepairOutcome::Repaired { .. } | RepairOutcome::Intact)
}

/// An identity or rebuild marker that is accepted, with or without a checksum fix-up, is written back as the same value.
fn marker(input: &[u8]) -> bool {
    let (mut resealed, dir, mut is_accepted) = (input.to_vec(), Path::new(DATA_DIR), false);
    seal_end(&mut resealed);
    for bytes in [input, &resealed] {
        let (disk, copy) = (MemoryDisk::new(), MemoryDisk::new());
        for name in ["identity", "repairing"] {
            disk.create_dir_all(dir).and_then(|()| disk.create_new(&dir.join(name))).expect("a new file");
            replace(&disk, &dir.join(name), bytes);
        }
        if let Ok(Some(identity)) = Identity::read(&disk, dir) {
            identity.write(&copy, dir).expect("valid");
            assert_eq!(rig::read(&copy, &dir.join("identity")).as_deref(), Some(bytes));
            is_accepted = true;
        }
        if let Ok(Some(marker)) = Repairing::read(&disk, dir) {
            copy.create_dir_all(dir).expect("a directory");
            Repairing::begin(&copy, dir, marker.hard_state).expect("valid");
            let again = Repairing::read(&copy, dir).expect("valid").expect("present");
            assert_eq!(again.hard_state, marker.hard_state);
            is_accepted = true;
        }
    }
    is_accepted
}

fn markers() -> Vec<Vec<u8>> {
    let disk = MemoryDisk::new();
    rig::write_identity(&disk);
    Repairing::begin(&disk, Path::new(DATA_DIR), HardState::default()).expect("written");
    rig::files(&disk, Path::new(DATA_DIR)).into_iter().map(|(_, bytes)| bytes).collect()
}

/// A message that is dead-lettered and unwrapped is unchanged, whatever its own headers. Input: a record without its checksum.
fn record(input: &[u8]) -> bool {
    let mut bytes = [input, &[0; 4]].concat();
    seal_end(&mut bytes);
    let (bytes, seq) = (Bytes::from(bytes), Seq::new(9));
    let Ok(record) = open_record(&bytes) else { return false };
    let envelope = envelope();
    let _ = (envelope::parse_dead_letter(seq, &bytes), envelope::dead_letter(&bytes, &envelope, true));
    let Ok((body, _)) = RecordBody::parse(record.body(), record.has_headers) else { return false };
    let letter = envelope::dead_letter(&bytes, &envelope, false).expect("any valid message can be dead-lettered");
    let opened = envelope::parse_dead_letter(seq, &letter).expect("an envelope").dead_letter.expect("a delivery");
    assert_eq!((opened.origin, opened.delivery, opened.group), (envelope.seq, envelope.delivery, envelope.group_id));
    assert_eq!(opened.size_bytes as usize, body.payload_len());
    let expected = (key_hash(body.key()), envelope.payload_bytes(opened.size_bytes));
    assert_eq!(envelope::classify(&letter, &envelope, expected), Some(envelope::DeadLetterContent::Message));
    let unwrapped = envelope::unwrapped(&letter).expect("an envelope");
    let (again, _) = RecordBody::parse(unwrapped.body(), unwrapped.has_headers).expect("a valid body");
    assert_eq!((again.key(), again.value()), (body.key(), body.value()));
    assert!(again.headers().into_iter().flatten().eq(body.headers().into_iter().flatten()));
    true
}

fn envelope() -> Envelope {
    Envelope {
        group: "orders/billing".to_owned(),
        partition: Partition::new(1),
        seq: Seq::new(2),
        attempts: Attempt::new(3),
        reason: Death::Rejected,
        error: "no such customer".to_owned(),
        delivery: DeliveryId::new(4),
        group_id: GroupId::new(5),
        forwarded_from: None,
    }
}

fn records() -> Vec<Vec<u8>> {
    let mut body = BytesMut::new();
    write_body(&mut body, b"key", Some(&[(b"name", b"value")]), b"payload").expect("within the limits");
    let message = envelope::encode_record(7.into(), 8.into(), b"key", &body);
    let letter = envelope::dead_letter(&message, &envelope(), false).expect("a valid message");
    [message, letter].map(|record| record[..record.len() - 4].to_vec()).into()
}

/// Ledger and link events round-trip, and can be queried for any sequence.
fn event(mut input: &[u8]) -> bool {
    let Ok(seq) = input.try_get_u64().map(Seq::new) else { return false };
    if let Ok(Some(event)) = LinkEvent::decode(input) {
        assert_eq!(event.encode(), input);
        assert!(event.counterpart(seq).is_none() || seq >= event.first_seq);
        return true;
    }
    let Ok(event) = LedgerEvent::decode(Bytes::copy_from_slice(input)) else { return false };
    assert_eq!(LedgerEvent::decode(event.encode()).as_ref(), Ok(&event));
    assert!(event.of_message(seq).is_none_or(|one| (one.first_seq, one.count) == (seq, 1)));
    true
}

fn events() -> Vec<Vec<u8>> {
    [1, 5, 9].map(|kind| [&[1; 8][..], &[1, kind], &[1; 92]].concat()).into()
}

/// The name of a damaged range, which a peer sends, round-trips and stays inside the topics directory.
fn range_name(input: &[u8]) -> bool {
    let name = String::from_utf8_lossy(input).into_owned();
    let Some(range) = DamagedRange::of_name(&name, 32) else { return false };
    assert!(name.starts_with("topics/") && !name.contains(".."));
    assert_eq!(range.name(), (name, 32));
    true
}

/// The flags and the edits of an input. Longer inputs are skipped: many edits at once fail the first check.
fn split_edits(input: &[u8]) -> Option<(u8, &[[u8; 4]])> {
    let (flags, edits) = input.split_first()?;
    Some((*flags, edits.as_chunks().0)).filter(|(_, edits)| edits.len() <= EDITS_MAX)
}

/// Flips bits of one byte. The offset's top bit truncates the bytes there instead.
fn edit(bytes: &mut Vec<u8>, [high, low, byte]: [u8; 3]) {
    match usize::from(u16::from_be_bytes([high & 0x7f, low])).checked_rem(bytes.len()) {
        Some(at) if high & 0x80 == 0 => bytes[at] ^= byte,
        at => bytes.truncate(at.unwrap_or(0)),
    }
}

fn replace(disk: &MemoryDisk, path: &Path, bytes: &[u8]) {
    let file = disk.open(path).expect("the file exists");
    file.set_len(bytes.len() as u64).and_then(|()| file.write_all_at(bytes, 0)).expect("written");
}

fn number_of(path: &Path) -> u64 {
    path.file_stem().and_then(|stem| stem.to_str()?.parse().ok()).expect("files are numbered")
}

/// Fixes up the checksums inside a file. The layouts are in `crates/storage/src/{segment,ledger,checkpoint}/`.
fn reseal(path: &Path, bytes: &mut [u8]) {
    let kind = path.extension().and_then(|kind| kind.to_str()).expect("files have extensions");
    let Some((header, rest)) = bytes.split_at_mut_checked(if kind == "checkpoint" { 88 } else { 32 }) else { return };
    match kind {
        "segment" => seal_records(rest),
        "index" => seal_rows(rest, number_of(path)),
        "ledger" => seal_entries(rest),
        _ => {
            let mut rest = &*rest;
            for (length_at, crc_at) in [(12, 72), (56, 76), (64, 80)] {
                let section = rest.split_off(..length(&header[length_at..])).unwrap_or_default();
                header[crc_at..crc_at + 4].copy_from_slice(&crc32c::crc32c(section).to_le_bytes());
            }
        }
    }
    seal_end(header);
}

fn seal_records(mut rest: &mut [u8]) {
    while let Some(header) = rest.split_off_mut(..44) {
        if let Some(record) = rest.split_off_mut(..length(header)).filter(|record| record.len() >= 4) {
            seal_end(record);
            header[40..].copy_from_slice(&record[record.len() - 4..]);
        }
        header[4..8].fill(0);
        let crc = crc_in_partition(header);
        header[4..8].copy_from_slice(&crc);
    }
}

fn seal_rows(rows: &mut [u8], first_seq: u64) {
    for (row, seq) in rows.as_chunks_mut::<24>().0.iter_mut().zip(first_seq..) {
        let crc = crc_in_partition(&[&seq.to_le_bytes(), &row[..22]].concat());
        row[22..].copy_from_slice(&crc[..2]);
    }
}

fn seal_entries(mut rest: &mut [u8]) {
    while let Some(header) = rest.split_off_mut(..24) {
        let payload = rest.split_off_mut(..length(header)).unwrap_or_default();
        header[16..20].copy_from_slice(&crc32c::crc32c(payload).to_le_bytes());
        let crc = crc_in_partition(&header[..20]);
        header[20..].copy_from_slice(&crc);
    }
}

fn seal_end(bytes: &mut [u8]) {
    if let Some((content, crc)) = bytes.split_last_chunk_mut() {
        *crc = crc32c::crc32c(content).to_le_bytes();
    }
}

fn crc_in_partition(bytes: &[u8]) -> [u8; 4] {
    crc32c::crc32c(&[&TOPIC.get().to_le_bytes()[..], &PARTITION.get().to_le_bytes(), bytes].concat()).to_le_bytes()
}

fn length(mut field: &[u8]) -> usize {
    field.get_u32_le() as usize
}

const EDITS_MAX: usize = 4;
const KINDS: [&str; 2] = ["segment", "ledger"];
const OPTIONS: SegmentOptions = SegmentOptions { segment_bytes: 1_000, push_bytes: 700 };
