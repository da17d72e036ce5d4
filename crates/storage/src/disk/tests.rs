//! The contract of [`Disk`], run against every implementation.

use std::io::ErrorKind;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use mortarmq_lossyfs::LossyFs;

use super::Reread;
use super::real::DIRECT_MIN_BYTES;
use super::{Disk, MemoryDisk, RealDisk, ZERO_PIECE_BYTES, create_dir_durable, is_full};

/// Runs one part of the contract on a real directory, on one that can lose power, and in memory.
fn on_every_disk(part: impl Fn(&dyn Disk, &Path)) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    part(&RealDisk, folder.path());
    on_lossy_folder(|_, root| part(&RealDisk, root));
    let memory = MemoryDisk::new();
    memory.create_dir_all(Path::new("/mnt/data")).expect("a directory");
    part(&memory, Path::new("/mnt/data"));
    part(&MemoryDisk::new(), Path::new(""));
}

/// Runs a test on a directory that can lose power, or skips it if FUSE is missing.
fn on_lossy_folder(test: impl Fn(&LossyFs, &Path)) {
    if let Err(missing) = LossyFs::is_available() {
        return mortarmq_util::testing::skip_test(missing);
    }
    let folder = tempfile::tempdir().expect("a temporary directory");
    let fs = LossyFs::mount(folder.path()).expect("mounted");
    test(&fs, folder.path());
}

#[test]
fn bytes_written_at_an_offset_read_back_and_a_gap_is_zero() {
    on_every_disk(|disk, root| {
        let path = root.join("bytes");
        let file = disk.create_new(&path).expect("created");
        assert!(file.is_empty().expect("length"));
        file.write_all_at(b"end", 700).expect("written");
        file.write_all_at(b"start", 0).expect("written");
        file.sync_data().expect("synced");
        assert_eq!(file.len().expect("length"), 703);
        let mut all = vec![1; 703];
        disk.open(&path).expect("opened").read_exact_at(&mut all, 0).expect("read");
        assert_eq!(&all[..6], b"start\0");
        assert_eq!(&all[699..], b"\0end");
        assert!(all[5..700].iter().all(|byte| *byte == 0));
        let beyond = file.read_exact_at(&mut [0; 4], 700).expect_err("read past the end");
        assert_eq!(beyond.kind(), ErrorKind::UnexpectedEof);
        disk.remove(&path).expect("removed");
        file.read_exact_at(&mut [0; 3], 700).expect("an open handle outlives the name");
    });
}

#[test]
fn zeros_of_several_pieces_cover_their_range_and_nothing_else() {
    on_every_disk(|disk, root| {
        let file = disk.create_new(&root.join("zeros")).expect("created");
        let mut expected = vec![7; 3 * ZERO_PIECE_BYTES];
        file.write_all_at(&expected, 0).expect("written");
        let end = 2 * ZERO_PIECE_BYTES + 9;
        file.write_zeros(1..1).expect("nothing to write");
        file.write_zeros(5..end as u64).expect("written");
        expected[5..end].fill(0);
        let mut found = vec![1; expected.len()];
        file.read_exact_at(&mut found, 0).expect("read");
        assert_eq!(found.iter().zip(&expected).position(|(found, expected)| found != expected), None);
    });
}

/// A buffer for a range of a file, in which no two blocks are alike.
fn buffer_for(range: Range<usize>) -> Vec<u8> {
    range.map(|offset| (offset % 251) as u8).collect()
}

#[test]
fn a_buffer_of_any_size_covers_its_range_and_nothing_else_also_in_a_renamed_file() {
    let large = 8192 + DIRECT_MIN_BYTES;
    on_every_disk(|disk, root| {
        let file = disk.create_new(&root.join("spare")).expect("created");
        disk.rename(&root.join("spare"), &root.join("in-use")).expect("renamed");
        for range in [5..9, 4096..large, 4095..large, 4097..large + 1, 1..large - 1, 3..9 * large] {
            let mut expected = vec![255; range.end.max(large) + 8192];
            file.write_all_at(&expected, 0).expect("written");
            let buffer = buffer_for(range.clone());
            file.write_bulk_at(&buffer, range.start as u64, Reread::Likely).expect("written");
            expected[range.clone()].copy_from_slice(&buffer);
            let mut found = vec![1; expected.len()];
            file.read_exact_at(&mut found, 0).expect("read");
            assert_eq!(found.iter().zip(&expected).position(|(found, expected)| found != expected), None, "{range:?}");
        }
    });
}

#[test]
fn p11_who_reads_at_the_end_of_a_file_gets_what_was_appended_whichever_way_it_went() {
    // Goal: reading ahead leaves nothing in the page cache that a direct write then makes stale.
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = RealDisk.create_new(&folder.path().join("segment")).expect("created");
    let written = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for bytes in [DIRECT_MIN_BYTES + 777, 5000, DIRECT_MIN_BYTES + 9001].repeat(30) {
                let end = written.load(Ordering::Relaxed);
                file.write_bulk_at(&buffer_for(end..end + bytes), end as u64, Reread::Likely).expect("written");
                written.store(end + bytes, Ordering::Release);
            }
        });
        let (mut read, mut is_last) = (0, false);
        while !is_last {
            is_last = writer.is_finished();
            let range = usize::saturating_sub(read, 100)..written.load(Ordering::Acquire);
            let mut found = vec![0; range.len()];
            file.read_exact_at(&mut found, range.start as u64).expect("read");
            assert!(found[..] == buffer_for(range.clone())[..], "{range:?}");
            read = range.end;
        }
    });
}

#[test]
fn p1_a_large_buffer_is_durable_with_the_sync_of_its_file() {
    on_lossy_folder(|fs, root| {
        let buffer = buffer_for(100..2 * DIRECT_MIN_BYTES + 100);
        let file = RealDisk.create_new(&root.join("journal")).expect("created");
        RealDisk.sync_dir(root).expect("synced");
        file.write_bulk_at(&buffer, 100, Reread::Likely).expect("written");
        file.sync_data().expect("synced");
        fs.lose_power(1);
        assert!(std::fs::read(root.join("journal")).expect("read")[100..] == buffer[..]);
    });
}

#[test]
fn rule_2_a_large_buffer_that_could_not_be_written_is_not_tried_another_way() {
    on_lossy_folder(|fs, root| {
        let file = RealDisk.create_new(&root.join("journal")).expect("created");
        fs.fail_next_write(1);
        let error =
            file.write_bulk_at(&buffer_for(0..DIRECT_MIN_BYTES), 0, Reread::Likely).expect_err("the write fails");
        assert!(!is_full(&error), "{error}");
    });
}

#[test]
fn rule_8_a_large_buffer_without_room_says_so_and_is_written_when_there_is_some() {
    on_lossy_folder(|fs, root| {
        let buffer = buffer_for(0..2 * DIRECT_MIN_BYTES + 100);
        let file = RealDisk.create_new(&root.join("segment")).expect("created");
        fs.set_capacity(Some(DIRECT_MIN_BYTES as u64));
        let error = file.write_bulk_at(&buffer, 0, Reread::Likely).expect_err("half of it has no room");
        assert!(is_full(&error), "{error}");
        fs.set_capacity(None);
        file.write_bulk_at(&buffer, 0, Reread::Likely).expect("written");
        assert!(std::fs::read(root.join("segment")).expect("read")[..] == buffer[..]);
    });
}

#[test]
fn a_file_is_cut_and_grown_with_zeros() {
    on_every_disk(|disk, root| {
        let file = disk.create_new(&root.join("length")).expect("created");
        file.write_all_at(&[7; 100], 0).expect("written");
        file.set_len(10).expect("cut");
        file.set_len(20).expect("grown");
        let mut all = [1; 20];
        file.read_exact_at(&mut all, 0).expect("read");
        assert_eq!(all, [7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    });
}

#[test]
fn names_are_listed_sorted_and_refused_when_taken_or_missing() {
    on_every_disk(|disk, root| {
        let dir = root.join("names");
        let missing = |error: std::io::Error| assert_eq!(error.kind(), ErrorKind::NotFound);
        missing(disk.list(&dir).expect_err("no directory"));
        missing(disk.sync_dir(&dir).expect_err("no directory"));
        missing(disk.create_new(&dir.join("b")).err().expect("no directory"));
        disk.create_dir_all(&dir.join("a")).expect("made");
        disk.create_dir_all(&dir.join("a")).expect("made again");
        drop(disk.create_new(&dir.join("c")).expect("created"));
        drop(disk.create_new(&dir.join("b")).expect("created"));
        assert_eq!(disk.list(&dir).expect("listed"), ["a", "b", "c"]);
        let taken = disk.create_new(&dir.join("b")).err().expect("taken");
        assert_eq!(taken.kind(), ErrorKind::AlreadyExists);
        missing(disk.open(&dir.join("d")).err().expect("no file"));
        missing(disk.remove(&dir.join("d")).expect_err("no file"));
        assert!(disk.exists(&dir.join("b")).expect("looked"));
        disk.remove(&dir.join("b")).expect("removed");
        assert!(!disk.exists(&dir.join("b")).expect("looked"));
        assert_eq!(disk.list(&dir).expect("listed"), ["a", "c"]);
    });
}

#[test]
fn only_an_empty_directory_is_removed() {
    on_every_disk(|disk, root| {
        let dir = root.join("folder");
        disk.create_dir_all(&dir).expect("made");
        drop(disk.create_new(&dir.join("file")).expect("created"));
        let full = disk.remove_dir(&dir).expect_err("not empty");
        assert_eq!(full.kind(), ErrorKind::DirectoryNotEmpty);
        disk.remove(&dir.join("file")).expect("removed");
        disk.remove_dir(&dir).expect("removed");
        assert_eq!(disk.remove_dir(&dir).expect_err("gone").kind(), ErrorKind::NotFound);
    });
}

#[test]
fn a_rename_replaces_the_target_and_stays_in_its_directory() {
    on_every_disk(|disk, root| {
        let (old, new, elsewhere) = (root.join("old"), root.join("new"), root.join("other/new"));
        disk.create_dir_all(&root.join("other")).expect("made");
        disk.create_new(&old).expect("created").write_all_at(b"old", 0).expect("written");
        drop(disk.create_new(&new).expect("created"));
        assert_eq!(disk.rename(&old, &elsewhere).expect_err("moved").kind(), ErrorKind::InvalidInput);
        disk.rename(&old, &new).expect("renamed");
        assert!(!disk.exists(&old).expect("looked"));
        let mut found = [0; 3];
        disk.open(&new).expect("opened").read_exact_at(&mut found, 0).expect("read");
        assert_eq!(&found, b"old");
        assert_eq!(disk.rename(&old, &new).expect_err("gone").kind(), ErrorKind::NotFound);
    });
}

#[test]
fn room_is_taken_at_once_and_counted() {
    on_every_disk(|disk, root| {
        assert!(disk.free_bytes(root).expect("looked") > 1 << 20);
        let file = disk.create_new(&root.join("room")).expect("created");
        file.write_all_at(&[7; 10], 0).expect("written");
        file.allocate(5000).expect("there is room");
        file.allocate(20).expect("it is long enough");
        let mut all = vec![1; 5000];
        file.read_exact_at(&mut all, 0).expect("read");
        assert!(all[..10].iter().all(|byte| *byte == 7) && all[10..].iter().all(|byte| *byte == 0));
        assert_eq!(file.len().expect("length"), 5000);
    });
}

#[test]
fn rule_8_a_disk_in_memory_is_full_at_its_capacity() {
    let (disk, root) = (MemoryDisk::new(), Path::new("data"));
    disk.create_dir_all(root).expect("made");
    disk.set_capacity(Some(1000));
    let file = disk.create_new(&root.join("a")).expect("created");
    file.write_all_at(&[1; 600], 0).expect("it fits");
    assert_eq!(disk.free_bytes(root).expect("looked"), 400);
    let full = file.write_all_at(&[2; 600], 500).expect_err("100 bytes too many");
    assert_eq!((full.kind(), file.len().expect("length")), (ErrorKind::StorageFull, 1000), "what fits is written");
    file.write_all_at(&[3; 1000], 0).expect("what is there can be written over");
    assert_eq!(file.allocate(1001).expect_err("no room").kind(), ErrorKind::StorageFull);
    assert_eq!(disk.create_new(&root.join("b")).err().expect("no room").kind(), ErrorKind::StorageFull);
    file.set_len(300).expect("cut");
    assert_eq!(disk.free_bytes(root).expect("looked"), 700);
    file.allocate(1000).expect("there is room");
    disk.remove(&root.join("a")).expect("removed");
    assert_eq!(disk.free_bytes(root).expect("looked"), 1000);
    disk.set_full(true);
    assert_eq!(disk.free_bytes(root).expect("looked"), 0);
}

#[test]
fn rule_5_a_durable_directory_survives_every_power_loss() {
    let disk = MemoryDisk::new();
    create_dir_durable(&disk, Path::new("data/journal")).expect("made");
    for seed in 0..20 {
        assert!(disk.after_power_loss(seed).exists(Path::new("data/journal")).expect("looked"), "seed {seed}");
    }
    // An earlier process created the directories and died before syncing them. They exist but still need a sync.
    let disk = MemoryDisk::new();
    disk.create_dir_all(Path::new("data/journal")).expect("made");
    create_dir_durable(&disk, Path::new("data/journal")).expect("synced");
    for seed in 0..20 {
        assert!(disk.after_power_loss(seed).exists(Path::new("data/journal")).expect("looked"), "seed {seed}");
    }
    let folder = tempfile::tempdir().expect("a temporary directory");
    create_dir_durable(&RealDisk, &folder.path().join("data/journal")).expect("made");
    for seed in 0..20 {
        on_lossy_folder(|fs, root| {
            create_dir_durable(&RealDisk, &root.join("new/journal")).expect("made");
            RealDisk.create_dir_all(&root.join("old/journal")).expect("made and not synced");
            create_dir_durable(&RealDisk, &root.join("old/journal")).expect("synced");
            fs.lose_power(seed);
            assert!(root.join("new/journal").exists() && root.join("old/journal").exists(), "seed {seed}");
        });
    }
}
