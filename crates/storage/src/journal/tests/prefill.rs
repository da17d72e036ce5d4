//! Tests of steps that are large enough to be zero-filled gradually.

use super::{batch, options, read, recover_with};
use crate::disk::MemoryDisk;
use crate::journal::{Journal, JournalBatch, JournalError, JournalOptions};
use std::assert_matches;

fn large_steps() -> JournalOptions {
    JournalOptions { file_bytes: 2 << 20, zero_step_bytes: 1 << 20, ..options() }
}

/// A new journal, and batches of which five fit into a step and ten into a file.
fn start() -> (MemoryDisk, Journal, Vec<JournalBatch>) {
    let disk = MemoryDisk::new();
    let (journal, ..) = recover_with(&disk, large_steps()).expect("a new journal");
    (disk, journal, (1..=12).map(|number| batch(number, &[190_000])).collect())
}

#[test]
fn the_next_step_is_filled_in_pieces_without_more_syncs_and_the_file_reaches_the_size_to_be_recycled() {
    let (disk, mut journal, batches) = start();
    let before = disk.syncs();
    for (batch, kib) in batches.iter().zip([1152, 1408, 1536, 1792, 1920, 2048]) {
        journal.append(batch).expect("appended");
        assert_eq!(read(&disk, 1).len(), kib << 10, "batch {}", batch.number);
    }
    assert_eq!(disk.syncs() - before, 7, "one for each batch, and one for the step");
}

#[test]
fn zeros_are_written_for_a_small_batch_and_only_allocated_for_a_large_one() {
    // Starting a file takes one write for each 256 KiB of its first step, or one allocation.
    let operations_to_roll_over = |bytes| {
        let (disk, mut journal, _) = start();
        journal.append(&batch(1, &[1_980_000])).expect("it nearly fills the file");
        let before = disk.operations();
        journal.append(&batch(2, &[bytes])).expect("appended");
        assert!(read(&disk, 2).len() >= 1 << 20);
        disk.operations() - before
    };
    assert!(operations_to_roll_over(64_000) < operations_to_roll_over(56_000));
}

#[test]
fn a_run_of_small_batches_zero_fills_the_space_that_a_large_one_allocated() {
    let (disk, mut journal, _) = start();
    let mut batches = vec![batch(1, &[1_100_000])];
    journal.append(&batches[0]).expect("it allocates the rest of the file");
    let mut zeros_at_kib = Vec::new();
    // One block each, with another large batch among them.
    for number in 2..=120 {
        batches.push(batch(number, &[if number == 70 { 200_000 } else { 100 }]));
        let (before, offset) = (disk.operations(), journal.end().1);
        journal.append(batches.last().expect("pushed")).expect("appended");
        zeros_at_kib.extend((disk.operations() - before > 2).then_some(offset >> 10));
    }
    // The large batches end at 1,132 and 1,612 KiB. Zeros start 64 KiB later, and then follow at every multiple of 128 KiB.
    assert_eq!(zeros_at_kib, [1196, 1280, 1676, 1792]);
    assert!(recover_with(&disk.after_power_loss(1), large_steps()).expect("recovered").2 == batches);
}

#[test]
fn rule_2_zeros_from_before_a_restart_are_written_again_because_their_sync_may_have_failed() {
    let (disk, mut journal, batches) = start();
    let operations_to_append = |journal: &mut Journal, batch| {
        let before = disk.operations();
        journal.append(batch).expect("appended");
        disk.operations() - before
    };
    let usual = operations_to_append(&mut journal, &batches[0]);
    let (mut journal, ..) = recover_with(&disk, large_steps()).expect("recovered");
    assert!(operations_to_append(&mut journal, &batches[1]) > usual);
}

#[test]
fn rule_8_a_batch_that_fits_needs_no_space_for_the_next_step() {
    let (disk, mut journal, batches) = start();
    disk.set_capacity(Some(1400 << 10));
    batches[..5].iter().for_each(|batch| journal.append(batch).expect("it fits into the first step"));
    assert_matches!(journal.append(&batches[5]), Err(JournalError::DiskFull { .. }));
    disk.set_capacity(None);
    batches[5..].iter().for_each(|batch| journal.append(batch).expect("there is space again"));
    assert!(recover_with(&disk.after_power_loss(1), large_steps()).expect("recovered").2 == batches);
}

#[test]
#[ignore = "slow"]
fn p1_a_crash_while_the_next_step_is_partly_filled_loses_no_acknowledged_batch() {
    let sizes = [330_000, 50_000, 50_000].repeat(6);
    let batches: Vec<_> = (1..).zip(sizes).map(|(number, bytes)| batch(number, &[bytes])).collect();
    for operation in 1.. {
        let (disk, mut journal, _) = start();
        disk.crash_at(disk.operations() + operation);
        let acknowledged = batches.iter().take_while(|batch| journal.append(batch).is_ok()).count();
        if acknowledged == batches.len() {
            break;
        }
        for disk in (0..4).map(|seed| disk.after_power_loss(seed)).chain([disk.after_process_kill()]) {
            let (mut journal, _, found) = recover_with(&disk, large_steps()).expect("recovered");
            assert!(found.len() >= acknowledged && batches.starts_with(&found), "operation {operation}");
            batches[found.len()..].iter().for_each(|batch| journal.append(batch).expect("appended"));
            let (.., found) = recover_with(&disk.after_power_loss(1), large_steps()).expect("recovered again");
            assert!(found == batches, "operation {operation}");
        }
    }
}

/// A journal whose steps take more than one piece to prepare, and whose files end in the middle of a step.
fn start_unprepared() -> (MemoryDisk, Journal, JournalOptions) {
    let options = JournalOptions { file_bytes: 4 << 20, zero_step_bytes: 3 << 19, ..options() };
    let disk = MemoryDisk::new();
    let (journal, ..) = recover_with(&disk, options).expect("a new journal");
    (disk, journal, options)
}

#[test]
fn batches_in_a_prepared_file_take_one_write_and_one_sync() {
    let (disk, mut journal, _) = start_unprepared();
    for _ in 0..3 {
        assert!(journal.may_prepare());
        journal.prepare().expect("prepared");
    }
    assert!(!journal.may_prepare());
    assert_eq!(read(&disk, 1).len(), 4 << 20);

    let before = disk.operations();
    (1..=75).for_each(|number| journal.append(&batch(number, &[50_000])).expect("appended"));
    assert_eq!(disk.operations() - before, 2 * 75);
}

#[test]
#[ignore = "slow"]
fn p1_a_crash_while_space_is_prepared_loses_no_acknowledged_batch() {
    let batches: Vec<_> =
        (1..).zip([100, 1_600_000, 100, 1_600_000]).map(|(number, bytes)| batch(number, &[bytes])).collect();
    let write = |journal: &mut Journal, batch| journal.prepare().and_then(|()| journal.append(batch));

    for operation in 1.. {
        let (disk, mut journal, options) = start_unprepared();
        disk.crash_at(disk.operations() + operation);
        let acknowledged = batches.iter().take_while(|batch| write(&mut journal, batch).is_ok()).count();
        if acknowledged == batches.len() {
            break;
        }
        assert_matches!(journal.prepare(), Err(JournalError::Poisoned));

        for disk in (0..3).map(|seed| disk.after_power_loss(seed)).chain([disk.after_process_kill()]) {
            let (mut journal, _, found) = recover_with(&disk, options).expect("recovered");
            assert!(found.len() >= acknowledged && batches.starts_with(&found), "operation {operation}");

            batches[found.len()..].iter().for_each(|batch| write(&mut journal, batch).expect("appended"));
            let (.., found) = recover_with(&disk.after_power_loss(1), options).expect("recovered again");
            assert!(found == batches, "operation {operation}");
        }
    }
}

#[test]
fn rule_8_running_out_of_space_while_preparing_is_no_failure() {
    let (disk, mut journal, _) = start_unprepared();
    disk.set_capacity(Some(2 << 20));

    assert_matches!(journal.prepare(), Err(JournalError::DiskFull { .. }));
    journal.append(&batch(1, &[100])).expect("it fits into the first step");
}

#[test]
#[ignore = "slow"]
fn rule_2_space_whose_preparation_failed_holds_batches_after_a_restart() {
    let batches = [batch(1, &[100]), batch(2, &[3_500_000])];
    for operation in 1.. {
        let (disk, mut journal, options) = start_unprepared();
        journal.append(&batches[0]).expect("appended");
        disk.fail_at(disk.operations() + operation);
        if (0..3).all(|_| journal.prepare().is_ok()) {
            break;
        }
        assert_matches!(journal.append(&batches[1]), Err(JournalError::Poisoned));

        let (mut journal, ..) = recover_with(&disk, options).expect("recovered");
        journal.append(&batches[1]).expect("appended");
        let (.., found) = recover_with(&disk.after_power_loss(operation), options).expect("recovered again");
        assert!(found == batches, "operation {operation}");
    }
}
