//! Goal: a single flipped bit in any byte in use is reported with file and offset, and the affected data is never served (P11).
//! Method: a node writes a small data directory with every kind of data. One bit of each byte is flipped in turn, and the results
//! of `verify`, startup and every read are compared with those for the intact directory.

mod directory;
mod reads;
mod torn_zeros;
mod units;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;

use mortarmq_storage::{Finding, MemoryDisk, verify};
use mortarmq_util::testing::Sample;
use reads::Served;
use units::{Kind, Unit, units};

use crate::support::{Rig, RigOptions};

/// An intact data directory and the responses that a node serves from it.
struct Intact {
    disk: MemoryDisk,
    options: RigOptions,
    units: Vec<Unit>,
    served: Served,
}

impl Intact {
    fn new() -> Self {
        let (disk, options) = directory::build();
        let units = units(&disk);
        assert_eq!(findings(&disk), [], "the folder is sound");
        let mut rig = Rig::start(&disk.after_process_kill(), options).expect("a sound folder");
        assert!(rig.from_checkpoint);
        let mut served = reads::inspect(&mut rig).expect("no crash");
        reads::deliver(&mut rig, &mut served).expect("no crash");
        assert!(served.failures().is_empty() && served.deliveries.len() == served.peeks.len(), "{served:?}");
        Self { disk, options, units, served }
    }
}

fn findings(disk: &MemoryDisk) -> Vec<Finding> {
    let mut findings = Vec::new();
    verify(disk, Path::new("data"), &mut |finding| findings.push(finding)).expect("data");
    findings
}

/// By default one byte in this many is flipped. It is a prime, so that the sample does not align with sectors or fields.
const SAMPLE: u64 = 13;

/// Picks the bit to flip. It varies by byte and is the same in every run.
fn bit_of(offset: u64) -> u8 {
    (offset.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 61) as u8
}

/// Whether `offset` locates damage to `byte`: it must be in the same checked unit, at or before the byte.
fn locates(unit: &Unit, byte: u64, offset: u64) -> bool {
    (unit.begin..=byte).contains(&offset)
}

/// Whether the unit is part of an index. Damaged index entries are rebuilt from the records, so no read fails. Verify and the
/// scrub still report them.
fn is_index(unit: &Unit) -> bool {
    unit.path.extension().is_some_and(|extension| extension == "index")
}

/// Whether `text` reports damage to `byte`, with the file and an offset that [`locates`] accepts.
fn text_locates(unit: &Unit, byte: u64, text: &str) -> bool {
    let Some((_, behind)) = text.split_once(&format!("{} is damaged at offset ", unit.path.display())) else {
        return false;
    };
    let digits: String = behind.chars().take_while(char::is_ascii_digit).collect();
    digits.parse().is_ok_and(|offset| locates(unit, byte, offset))
}

/// Calls `check` for every sampled byte of the units, on both cores, with a bit flipped on a copy of the disk. Counts the bytes
/// by unit kind and by the result of `check`.
#[expect(clippy::disallowed_methods, reason = "each thread runs its own nodes")]
fn sweep(
    intact: &Intact,
    wanted: fn(Kind) -> bool,
    check: impl Fn(&MemoryDisk, &Unit, u64) -> &'static str + Sync,
) -> BTreeMap<(Kind, &'static str), u64> {
    const THREADS: u64 = 2;
    let sample = Sample::one_in(SAMPLE);
    let counts = Mutex::new(BTreeMap::new());
    std::thread::scope(|scope| {
        for thread in 0..THREADS {
            let (counts, check) = (&counts, &check);
            scope.spawn(move || {
                for unit in intact.units.iter().filter(|unit| wanted(unit.kind)) {
                    for byte in unit.bytes.clone().filter(|byte| byte % THREADS == thread && sample.includes(*byte)) {
                        let disk = intact.disk.after_process_kill();
                        disk.flip_bit(&unit.path, byte, bit_of(byte)).expect("there");
                        let what = check(&disk, unit, byte);
                        *counts.lock().expect("no panic").entry((unit.kind, what)).or_insert(0) += 1;
                    }
                }
            });
        }
    });
    counts.into_inner().expect("no panic")
}

#[test]
#[ignore = "slow"]
fn directory_covers_every_unit_kind() {
    let intact = Intact::new();
    let mut bytes: BTreeMap<Kind, u64> = BTreeMap::new();
    for unit in &intact.units {
        *bytes.entry(unit.kind).or_default() += unit.bytes.end - unit.bytes.start;
    }
    println!("bytes by kind: {bytes:?}");
    assert_eq!(bytes.len(), 19, "every kind of byte is there: {bytes:?}");
    let last = intact.units.iter().rfind(|unit| unit.kind == Kind::JournalBatch).expect("a batch");
    let file = directory::read(&intact.disk, &last.path);
    let batch = &file[last.bytes.start as usize..last.bytes.end as usize];
    // Strip the sector marks.
    let payload: Vec<u8> = batch.chunks(512).flat_map(|sector| &sector[24..]).copied().collect();
    let last_used = payload.iter().rposition(|byte| *byte != 0).expect("the record's checksum");
    let longest = payload[..last_used].split(|byte| *byte != 0).map(<[u8]>::len).max();
    assert!(longest >= Some(directory::ZEROS), "the last batch holds a value of zeros: {longest:?}");
    let stages: String = intact.served.traces.values().flatten().cloned().collect();
    for word in ["leased", "lease_ended", "acked", "nacked", "released", "no such customer"] {
        assert!(stages.contains(word), "{word} is in no trace");
    }
}

#[test]
#[ignore = "slow"]
fn p11_verify_locates_flipped_bits() {
    let intact = Intact::new();
    let counts = sweep(
        &intact,
        |_| true,
        |disk, unit, byte| {
            let findings = findings(disk);
            let story = || format!("{:?}, byte {byte}: {findings:?}", unit);
            assert!(findings.iter().all(|finding| finding.path == unit.path), "another file is blamed: {}", story());
            let named = findings.iter().any(|finding| locates(unit, byte, finding.offset));
            assert!(named || findings.is_empty(), "named in the wrong place: {}", story());
            let is_damage = findings.iter().any(|finding| finding.is_damage && locates(unit, byte, finding.offset));
            if unit.kind.is_used() {
                assert!(is_damage, "not named as damage: {}", story());
            }
            match (named, is_damage) {
                (true, true) => "damage",
                (true, false) => "note",
                (false, _) => "unseen",
            }
        },
    );
    println!("verify: {counts:?}");
    for ((kind, what), bytes) in &counts {
        let is_known = match kind {
            Kind::OlderPayload | Kind::Spare => *what == "unseen",
            Kind::NotListed => *what == "note",
            // A flip that makes a sector's first byte match the next batch's looks like a torn write.
            Kind::Unwritten | Kind::OlderMark => *what != "unseen" && (*what == "damage" || *bytes < 4),
            _ => *what == "damage",
        };
        assert!(is_known, "{kind:?}: {bytes} bytes are {what}: {counts:?}");
    }
}

#[test]
#[ignore = "slow"]
fn p11_startup_rejects_flips_in_used_bytes_only() {
    let intact = Intact::new();
    let counts = sweep(
        &intact,
        |kind| kind.prevents_startup() || !kind.is_used(),
        |disk, unit, byte| {
            let story = || format!("{unit:?}, byte {byte}");
            let mut rig = match Rig::start(disk, intact.options) {
                Ok(rig) => rig,
                Err(crash) => {
                    assert!(text_locates(unit, byte, &crash.0), "{}: refused without a name: {}", story(), crash.0);
                    return "refused";
                }
            };
            assert!(!unit.kind.prevents_startup(), "P11: {}: the start goes over it", story());
            // Reading everything is the slowest step, so sample it.
            if byte.is_multiple_of(8) {
                let served = reads::inspect(&mut rig).expect("no crash");
                served.assert_subset_of(&intact.served, &story);
                assert!(served.failures().is_empty(), "{}: {:?}", story(), served.failures());
            }
            "started"
        },
    );
    println!("start: {counts:?}");
    for ((kind, what), bytes) in &counts {
        let is_known = match kind {
            Kind::OlderPayload | Kind::Spare | Kind::NotListed => *what == "started",
            Kind::Unwritten | Kind::OlderMark => *what == "refused" || *bytes < 4,
            _ => *what == "refused",
        };
        assert!(is_known, "{kind:?}: {bytes} bytes, {what}: {counts:?}");
    }
}

#[test]
#[ignore = "slow"]
fn p11_read_reports_flipped_bits() {
    let intact = Intact::new();
    let counts = sweep(
        &intact,
        |kind| kind.is_used() && !kind.prevents_startup(),
        |disk, unit, byte| {
            let story = || format!("{unit:?}, byte {byte}");
            let mut rig = match Rig::start(disk, intact.options) {
                Ok(rig) => rig,
                Err(crash) => {
                    // Startup appends after the listed bytes, so it opens the active files and reports damaged headers.
                    assert!(text_locates(unit, byte, &crash.0), "{}: {}", story(), crash.0);
                    let is_header = matches!(unit.kind, Kind::SegmentHeader | Kind::IndexHeader | Kind::LedgerHeader);
                    assert!(is_header, "{}: the start reads it: {}", story(), crash.0);
                    return "refused by the start";
                }
            };
            let mut served = reads::inspect(&mut rig).unwrap_or_else(|crash| panic!("{}: {}", story(), crash.0));
            let failed_peeks = served.peeks.values().filter(|read| read.is_err()).count();
            let failures = served.failures();
            if is_index(unit) {
                assert!(failures.is_empty(), "{}: what it says stands in the records too: {failures:?}", story());
                reads::deliver(&mut rig, &mut served).expect("no crash");
                served.assert_subset_of(&intact.served, &story);
                return "read from the records";
            }
            assert!(!failures.is_empty(), "P11: {}: no read fails", story());
            for failure in failures {
                assert!(text_locates(unit, byte, failure), "{}: {failure}", story());
            }
            match unit.kind {
                Kind::Record => assert_eq!(failed_peeks, 1, "{}: others are held back", story()),
                Kind::LedgerHeader | Kind::LedgerEntryHeader | Kind::LedgerEvent => {
                    assert_eq!(failed_peeks, 0, "{}: the ledger holds back messages", story());
                }
                _ => {}
            }
            if let Err(crash) = reads::deliver(&mut rig, &mut served) {
                // A delivery is recorded in the ledger, whose file was damaged.
                assert!(text_locates(unit, byte, &crash.0), "{}: {}", story(), crash.0);
            }
            served.assert_subset_of(&intact.served, &story);
            let held = served.peeks.iter().filter(|(_, read)| read.is_err()).map(|(position, _)| position);
            for position in held {
                assert!(!served.deliveries.contains_key(position), "P11: {}: {position:?} is delivered", story());
            }
            "named by the read"
        },
    );
    println!("reads: {counts:?}");
}

#[test]
#[ignore = "slow"]
fn p11_a_running_node_never_serves_a_flipped_bit_listed_or_not() {
    // Flip and restore one bit at a time under a single running node. The headers of open files are not read again.
    let intact = Intact::new();
    let mut rig = Rig::start(&intact.disk.after_process_kill(), intact.options).expect("a sound folder");
    let mut expected = reads::inspect(&mut rig).expect("no crash");
    let listed: BTreeMap<_, _> =
        units(&intact.disk).into_iter().map(|unit| ((unit.path, unit.begin), unit.kind)).collect();
    let is_header = |unit: &Unit| unit.begin == 0;
    let of_topics: Vec<Unit> = units(&rig.disk.after_process_kill())
        .into_iter()
        .filter(|unit| unit.path.starts_with("data/topics") && !is_header(unit))
        .collect();
    let (sample, mut case, mut not_listed) = (Sample::one_in(SAMPLE), 0, 0);
    for unit in of_topics {
        let is_not_listed = listed.get(&(unit.path.clone(), unit.begin)) == Some(&Kind::NotListed);
        // One value is large and repetitive, so sample it.
        let step = if unit.bytes.end - unit.bytes.start > 1000 { 16 } else { 1 };
        for byte in unit.bytes.clone().step_by(step) {
            case += 1;
            if !sample.includes(case) {
                continue;
            }
            rig.disk.flip_bit(&unit.path, byte, bit_of(byte)).expect("there");
            let served = reads::inspect(&mut rig).expect("no crash");
            let story = || format!("{unit:?}, byte {byte}");
            expected.deliveries.clear();
            served.assert_subset_of(&expected, &story);
            let failures = served.failures();
            assert_eq!(failures.is_empty(), is_index(&unit), "P11: {}: {failures:?}", story());
            assert!(failures.iter().all(|failure| text_locates(&unit, byte, failure)), "{}: {failures:?}", story());
            rig.disk.flip_bit(&unit.path, byte, bit_of(byte)).expect("there");
            not_listed += u64::from(is_not_listed);
        }
    }
    assert!(not_listed > sample.share(800), "only {not_listed} bytes that no checkpoint lists");
    assert_eq!(reads::inspect(&mut rig).expect("no crash").peeks, expected.peeks, "all bits are flipped back");
}
