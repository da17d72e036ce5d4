//! Tests that a backup downloads only what it lacks, survives a crash at any point, and is rejected if anything in it changes.

use std::assert_matches;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use mortarmq_types::{KeyHash, ShardId};

use super::{
    BackupError, Download, DownloadStep, Manifest, SavedShard, copy_checkpoint, is_backup, load_shard, read_with_gaps,
    require_empty, require_manifest, verify, was_saved_damaged,
};
use crate::checkpoint::{CheckpointMeta, LoadedCheckpoint};
use crate::disk::{Disk, MemoryDisk};
use crate::segment::SegmentWriter;
use crate::staging::tests::{data, filled, record};

fn dir() -> &'static Path {
    Path::new("backup")
}

fn manifest(log_index: u64, checkpoint_bytes: u64) -> Manifest {
    let (cluster_id, broker_version) = ([7; 16], "1.2.3".to_owned());
    Manifest {
        cluster_id,
        log_index,
        checkpoint_bytes,
        commit_index: 0,
        taken_at_ms: 5,
        apply_version: 2,
        broker_version,
        further_shards: Vec::new(),
    }
}

fn load(disk: &MemoryDisk, dir: &Path) -> Result<(Manifest, LoadedCheckpoint), BackupError> {
    let manifest = require_manifest(disk, dir)?;
    load_shard(disk, dir, manifest.first_shard()).map(|loaded| (manifest, loaded))
}

/// Runs a whole download. Returns the number of bytes that were fetched.
fn back_up(disk: &MemoryDisk, leader: &SegmentWriter, manifest: Manifest) -> Result<u64, BackupError> {
    back_up_shards(disk, &[leader], manifest)
}

fn back_up_shards(disk: &MemoryDisk, leaders: &[&SegmentWriter], manifest: Manifest) -> Result<u64, BackupError> {
    let mut download = Download::begin(Arc::new(disk.clone()), dir(), manifest)?;
    loop {
        let leader = leaders[download.shard().get() as usize];
        match download.next_step()? {
            DownloadStep::Fetch { file, offset, bytes } => match leader.reader().read_file(&file, offset, bytes) {
                Ok(data) => download.write(offset, &data)?,
                Err(_) => download.handle_unreadable()?,
            },
            DownloadStep::Working => {}
            DownloadStep::Complete => break,
        }
    }
    let fetched = download.fetched_bytes();
    download.finish().map(|_| fetched)
}

/// A backup of 20 records, and its leader after it has stored 5 more.
fn outdated() -> (MemoryDisk, SegmentWriter, Manifest) {
    let ((_, mut leader, bytes), disk) = (filled(20), MemoryDisk::new());
    back_up(&disk, &leader, manifest(20, bytes)).expect("no crash");
    (21..=25).for_each(|seq| leader.append(&[record(seq)]).expect("appended"));
    let meta = CheckpointMeta { log_index: 25, term: 1, ..CheckpointMeta::default() };
    let bytes = leader.checkpoint(&meta, b"a later state").expect("a checkpoint").bytes;
    (disk, leader, manifest(25, bytes))
}

fn damaged(disk: &MemoryDisk) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    verify(disk, dir(), &mut |finding| paths.push(finding.path));
    paths
}

/// Every file that a backup needs, with its size.
fn files(disk: &MemoryDisk) -> Vec<(PathBuf, u64)> {
    let (manifest, loaded) = load(disk, dir()).expect("it is complete");
    let listed = loaded.files.list().iter().map(|file| dir().join(&file.path));
    let all = listed
        .chain([dir().join("manifest"), dir().join(format!("checkpoints/{:020}.checkpoint", manifest.log_index))]);
    all.map(|path| (path.clone(), disk.contents(&path).expect("it is there").len() as u64)).collect()
}

fn listed_bytes(disk: &MemoryDisk) -> u64 {
    load(disk, dir()).expect("it is complete").1.files.list().iter().map(|file| file.bytes).sum()
}

#[test]
fn version_1_of_the_manifest_keeps_its_bytes() {
    let disk = MemoryDisk::new();
    disk.create_dir_all(dir()).expect("no crash");
    Manifest { commit_index: 3, ..manifest(1, 2) }.write(&disk, dir()).expect("no crash");
    let numbers = [1_u64, 2, 3, 5].map(u64::to_le_bytes).concat();
    let body = [&b"MMQM\x01\0"[..], &[7; 16], &numbers, b"\x02\0\0\x001.2.3"].concat();
    let expected = [&body[..], &crc32c::crc32c(&body).to_le_bytes()].concat();
    assert_eq!(disk.contents(&dir().join("manifest")).expect("it is there"), expected);
}

#[test]
fn an_update_fetches_exactly_the_new_bytes_and_the_checkpoint() {
    let (disk, leader, next) = outdated();
    let before = listed_bytes(&disk);
    let fetched = back_up(&disk, &leader, next.clone()).expect("no crash");
    assert_eq!(fetched, listed_bytes(&disk) - before + next.checkpoint_bytes);
    assert_eq!(load(&disk, dir()).expect("it is complete").0, next);
    assert_eq!(disk.list(&dir().join("checkpoints")).expect("a directory").len(), 1);
    assert_eq!(back_up(&disk, &leader, next).expect("no crash"), 0);
}

#[test]
fn p1_a_power_loss_at_any_operation_of_an_update_leaves_a_valid_backup_that_the_next_run_completes() {
    let (original, leader, next) = outdated();
    for ahead in 1.. {
        let disk = original.after_process_kill();
        disk.crash_at(disk.operations() + ahead);
        let is_done = back_up(&disk, &leader, next.clone()).is_ok();
        let disk = disk.after_power_loss(ahead);
        assert_eq!(damaged(&disk), [] as [PathBuf; 0], "after {ahead} operations");
        back_up(&disk, &leader, next.clone()).expect("no crash");
        assert_eq!((damaged(&disk).len(), load(&disk, dir()).expect("it is complete").0.log_index), (0, 25));
        if is_done {
            return assert!(ahead > 20);
        }
    }
}

#[test]
fn further_shards_extend_the_manifest() {
    let disk = MemoryDisk::new();
    disk.create_dir_all(dir()).expect("no crash");
    let saved = SavedShard { shard: ShardId::new(9), log_index: 6, checkpoint_bytes: 7, commit_index: 8 };
    Manifest { further_shards: vec![saved], ..manifest(1, 2) }.write(&disk, dir()).expect("no crash");

    let contents = disk.contents(&dir().join("manifest")).expect("it is there");
    let numbers = [6_u64, 7, 8].map(u64::to_le_bytes).concat();
    assert_eq!(contents[58..contents.len() - 4], [&b"1.2.3\xff\x09\0\0\0"[..], &numbers].concat());
}

#[test]
fn p1_shards_are_updated_together() {
    let (original, first, alone) = outdated();
    let previous = require_manifest(&original, dir()).expect("it is complete");

    let (_, mut second, _) = filled(5);
    let shard = ShardId::new(1);
    let meta = CheckpointMeta { shard, log_index: 6, term: 1, ..CheckpointMeta::default() };
    let checkpoint_bytes = second.checkpoint(&meta, b"another state").expect("a checkpoint").bytes;
    let saved = SavedShard { shard, log_index: 6, checkpoint_bytes, commit_index: 0 };
    let next = Manifest { further_shards: vec![saved], ..alone.clone() };

    for ahead in 1.. {
        let disk = original.after_process_kill();
        disk.crash_at(disk.operations() + ahead);
        let is_done = back_up_shards(&disk, &[&first, &second], next.clone()).is_ok();

        let disk = disk.after_power_loss(ahead);
        let found = require_manifest(&disk, dir()).expect("it is complete");
        assert!(found == next || (found == previous && !is_done), "after {ahead} operations: {found:?}");
        assert_eq!(damaged(&disk), [] as [PathBuf; 0], "after {ahead} operations");

        if is_done {
            back_up(&disk, &first, alone).expect("no crash");
            return assert!(!disk.exists(&dir().join("shards/1")).expect("no crash"), "a removed shard is deleted");
        }
    }
}

#[test]
fn p11_a_flipped_truncated_or_missing_file_is_named() {
    let (original, ..) = outdated();
    for (path, bytes) in files(&original) {
        let harms: [&dyn Fn(&MemoryDisk); 4] = [
            &|disk| disk.flip_bit(&path, 0, 1).expect("it has a byte"),
            &|disk| disk.flip_bit(&path, bytes - 1, 7).expect("it has a byte"),
            &|disk| disk.open(&path).and_then(|file| file.set_len(bytes - 1)).expect("it is there"),
            &|disk| disk.remove(&path).expect("it is there"),
        ];
        for harm in harms {
            let disk = original.after_process_kill();
            harm(&disk);
            assert!(is_backup(&disk, dir()));
            assert_eq!(damaged(&disk), std::slice::from_ref(&path));
        }
    }
}

#[test]
fn an_update_replaces_a_file_that_was_damaged_in_the_backup() {
    let (original, leader, next) = outdated();
    for (path, _) in files(&original).into_iter().filter(|(path, _)| !path.ends_with("manifest")) {
        let disk = original.after_process_kill();
        disk.flip_bit(&path, 40, 0).expect("it is that long");
        back_up(&disk, &leader, next.clone()).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        assert_eq!(damaged(&disk), [] as [PathBuf; 0]);
    }
}

#[test]
fn a_directory_with_other_data_is_never_written() {
    let (disk, leader, next) = outdated();
    let before = disk.digest();
    let other = back_up(&disk, &leader, Manifest { cluster_id: [8; 16], ..next.clone() });
    assert!(matches!(other, Err(BackupError::OtherCluster { .. })) && disk.digest() == before);
    assert_matches!(require_empty(&disk, dir()), Err(BackupError::NotEmpty { .. }));

    let (of_node, ..) = filled(3);
    assert!(!is_backup(&of_node, data()));
    let begun = Download::begin(Arc::new(of_node), data(), next);
    assert_matches!(begun.map(drop), Err(BackupError::NotEmpty { name, .. }) if name == "journal");
}

fn key_and_size(record: &Bytes) -> Option<(KeyHash, u32)> {
    Some((KeyHash::NONE, u32::try_from(record.len() - 4).ok()?))
}

const SEGMENT: &str = "topics/0000000000000001/0/00000000000000000001.segment";

/// The offset of a record in [`SEGMENT`].
fn offset_of(seq: u64) -> u64 {
    32 + (seq - 1) * 148
}

#[test]
fn p11_backup_saves_truncated_file_to_last_byte() {
    let (of_leader, leader, bytes) = filled(20);
    let original = of_leader.contents(&data().join(SEGMENT)).expect("read");
    of_leader.replace(&data().join(SEGMENT), original[..555].to_vec()).expect("truncated");
    let disk = MemoryDisk::new();
    let path = dir().join(SEGMENT);

    back_up(&disk, &leader, manifest(20, bytes)).expect("saved");
    assert_eq!(damaged(&disk), std::slice::from_ref(&path));
    assert!(was_saved_damaged(&disk.after_power_loss(1), &path));
    assert_eq!(disk.contents(&path).expect("read")[..555], original[..555]);

    of_leader.replace(&data().join(SEGMENT), original).expect("repaired");
    back_up(&disk, &leader, manifest(20, bytes)).expect("saved");
    assert!(damaged(&disk).is_empty() && !was_saved_damaged(&disk, &path));
}

#[test]
fn p1_update_keeps_intact_records() {
    let (of_leader, mut leader, bytes) = filled(3);
    let disk = MemoryDisk::new();
    back_up(&disk, &leader, manifest(3, bytes)).expect("saved");
    leader.append(&[record(4), record(5)]).expect("appended");
    let meta = CheckpointMeta { log_index: 5, term: 1, ..CheckpointMeta::default() };
    let next = manifest(5, leader.checkpoint(&meta, b"a later state").expect("written").bytes);

    // Only record 4 has no intact copy.
    let source = data().join(SEGMENT);
    of_leader.flip_bit(&source, offset_of(4) + 60, 0).expect("flipped");
    let expected = of_leader.contents(&source).expect("read");
    of_leader.flip_bit(&source, offset_of(1), 0).expect("flipped");
    disk.flip_bit(&dir().join(SEGMENT), offset_of(2), 0).expect("flipped");
    back_up(&disk, &leader, next.clone()).expect("saved");
    assert_eq!(disk.contents(&dir().join(SEGMENT)).expect("read"), expected);

    of_leader.remove(&source).expect("removed");
    back_up(&disk, &leader, next).expect("saved");
    assert_eq!(disk.contents(&dir().join(SEGMENT)).expect("read"), expected, "after the leader lost the file");
}

#[test]
fn bad_sector_costs_one_page() {
    let disk = MemoryDisk::new();
    let file = disk.create_new(Path::new("file")).expect("created");
    let mut expected = vec![7; 100_000];
    file.write_all_at(&expected, 0).expect("written");
    disk.fail_reads(Path::new("file"), 8192..8704).expect("it exists");

    expected[8192..12_288].fill(0);
    assert!(read_with_gaps(&*file, 100_000) == expected);
}

#[test]
fn p11_damaged_checkpoint_fails_backup() {
    let (of_leader, leader, bytes) = filled(20);
    let name = "checkpoints/00000000000000000020.checkpoint";
    of_leader.flip_bit(&data().join(name), 40, 0).expect("flipped");

    let failed = back_up(&MemoryDisk::new(), &leader, manifest(20, bytes));
    assert_matches!(failed, Err(BackupError::DamagedAtSource { file }) if file == name);
}

#[test]
#[ignore = "slow"]
fn rule_2_failed_writeback_fails_backup_and_copy() {
    // More files than are kept open.
    let (_, leader, bytes) = filled(110);
    let target = Path::new("restored");
    for operation in 1.. {
        let disk = MemoryDisk::new();
        disk.fail_writeback_at(operation);
        if back_up(&disk, &leader, manifest(110, bytes)).is_err() {
            continue;
        }
        assert_eq!(damaged(&disk), [] as [PathBuf; 0], "operation {operation}");

        let (manifest, loaded) = load(&disk, dir()).expect("it is complete");
        if copy_checkpoint(&disk, (dir(), target), &loaded, key_and_size, &mut |_| ()).is_ok() {
            disk.clear_faults();
            manifest.write(&disk, target).expect("written");
            verify(&disk, target, &mut |finding| panic!("operation {operation}: {finding:?}"));
        }
        if disk.operations() < operation {
            return;
        }
    }
}
