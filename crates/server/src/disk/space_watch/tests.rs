//! Tests of the disk space thresholds and the reserve (failure rule 8).

use super::{open, wait};
use crate::runtime::event::Event;
use crate::runtime::inbox::{Inbox, inbox};
use crate::runtime::inboxes::Inboxes;
use mortarmq_node::DiskState;
use mortarmq_node::drive::{DiskSpace, WriteKind};
use mortarmq_storage::{Disk, DiskFile, MemoryDisk};
use std::path::Path;
use std::sync::Arc;

const MIB: u64 = 1 << 20;

/// A 64 MiB disk with a 16 MiB reserve. Free space counts as low below 4 MiB, and recovers at 8 MiB.
struct Fixture {
    disk: MemoryDisk,
    disk_space: Arc<DiskSpace>,
    events: Inbox,
    filler: Arc<dyn DiskFile>,
}

impl Fixture {
    fn new() -> Self {
        let (disk, data) = (MemoryDisk::new(), Path::new("data"));
        disk.create_dir_all(data).expect("a folder");
        disk.set_capacity(Some(64 * MIB));
        let filler = disk.create_new(Path::new("data/filler")).expect("a file");
        let (sender, events) = inbox();
        let disk_space = open(Arc::new(disk.clone()), data, 16 * MIB, MIB, Inboxes::of(sender)).expect("opened");
        Self { disk, disk_space: Arc::new(disk_space), events, filler }
    }

    /// Simulates another process filling the disk until `free_bytes` remain.
    fn leave_free(&self, free_bytes: u64) {
        let held = self.filler.len().expect("length");
        let all = self.disk.free_bytes(Path::new("data")).expect("looked") + held;
        self.filler.set_len(all - free_bytes).expect("it fits");
    }

    /// The disk states reported to the shard loop since the last call.
    fn reported(&mut self) -> Vec<DiskState> {
        std::iter::from_fn(|| self.events.pop())
            .map(|event| match event {
                Event::Disk { state } => state,
                _ => panic!("only the disk is told of"),
            })
            .collect()
    }

    fn check(&mut self) -> Vec<(bool, u64)> {
        self.disk_space.check();
        self.reported().into_iter().map(|state| (state.is_low, state.free_bytes / MIB)).collect()
    }
}

#[test]
fn rule_8_low_and_recovered_space_are_reported() {
    let mut fixture = Fixture::new();
    assert_eq!((fixture.check(), fixture.disk_space.is_low()), (vec![(false, 48)], false));
    fixture.leave_free(4 * MIB);
    assert_eq!(fixture.check(), [], "no news");
    fixture.leave_free(4 * MIB - 1);
    assert_eq!((fixture.check(), fixture.disk_space.is_low()), (vec![(true, 3)], true));
    fixture.leave_free(8 * MIB - 1);
    assert_eq!(fixture.check(), [(true, 7)], "a little is not enough");
    fixture.leave_free(8 * MIB);
    assert_eq!((fixture.check(), fixture.disk_space.is_low()), (vec![(false, 8)], false));
    assert_eq!(fixture.disk_space.reserve_bytes(), 16 * MIB, "nobody needed it");
}

#[test]
fn rule_8_replicas_share_the_room_for_segments() {
    let mut fixture = Fixture::new();
    let _shares = [fixture.disk_space.share(), fixture.disk_space.share()];
    fixture.leave_free(0);
    fixture.disk_space.check();
    assert_eq!(fixture.reported().pop().and_then(|state| state.segment_room_bytes), Some(7 * MIB));
}

#[test]
fn rule_8_reserve_use_is_reported_immediately() {
    let mut fixture = Fixture::new();
    fixture.check();
    fixture.leave_free(0);
    assert!(fixture.disk_space.release_reserve(WriteKind::Journal, 0));
    assert_eq!(
        fixture.reported(),
        [DiskState {
            is_low: true,
            free_bytes: 4 * MIB,
            missing_bytes: 8 * MIB,
            low_bytes: 4 * MIB,
            segment_room_bytes: Some(14 * MIB)
        }],
        "before the next look"
    );
    assert_eq!(fixture.disk_space.reserve_bytes(), 12 * MIB);
    // Until the reserve is fully restored, space counts as low no matter how much is free.
    fixture.leave_free(11 * MIB);
    fixture.check();
    assert!(
        fixture.disk_space.is_low() && fixture.disk_space.reserve_bytes() == 16 * MIB,
        "it takes what is beyond the margin"
    );
    fixture.leave_free(9 * MIB);
    assert_eq!(fixture.check(), [(false, 9)]);
}

#[test]
fn rule_8_last_quarter_is_for_journal_and_checkpoint() {
    let fixture = Fixture::new();
    fixture.leave_free(0);
    while fixture.disk_space.release_reserve(WriteKind::Segments, 0) {}
    assert_eq!(fixture.disk_space.reserve_bytes(), 4 * MIB);
    fixture.leave_free(0);
    assert!(
        !fixture.disk_space.release_reserve(WriteKind::Checkpoint, 5 * MIB),
        "not for one that finds too little all the same"
    );
    assert_eq!(fixture.disk_space.reserve_bytes(), 4 * MIB);
    assert!(fixture.disk_space.release_reserve(WriteKind::Checkpoint, 3 * MIB));
    assert_eq!(
        (fixture.disk_space.reserve_bytes(), fixture.disk_space.release_reserve(WriteKind::Journal, 0)),
        (0, false)
    );
}

#[test]
fn waiting_writers_are_visible() {
    let fixture = Fixture::new();
    assert!(!fixture.disk_space.is_full());
    let waiting =
        (wait(&fixture.disk_space, "no room", "it waits"), wait(&fixture.disk_space, "no room", "it waits too"));
    assert!(fixture.disk_space.is_full());
    drop(waiting.0);
    assert!(fixture.disk_space.is_full());
    drop(waiting.1);
    assert!(!fixture.disk_space.is_full());
}
