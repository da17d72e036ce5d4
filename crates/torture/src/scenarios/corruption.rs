//! Corruption scenarios: bit flips in each kind of file on one node, and a wiped disk.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::cluster::disk::Disk;
use crate::failure::{Outcome, machine};
use crate::ground::Ground;
use crate::run::{Run, broken};
use crate::scenario::{Class, Scenario};

const ROT: Scenario = Scenario::plan(Class::Rot, Ground::PLAIN);

pub(super) const ALL: &[Scenario] = &[
    Scenario {
        name: "rot-journal",
        what: "a bit flips in a follower's journal while the node is down",
        holds: "the node reports the corruption and rebuilds from peers before it votes or acknowledges; it then \
            counts toward the quorum (P1, P11, failure rule 3)",
        is_short: true,
        steps: |run| rot(run, &JOURNAL),
        ..ROT
    },
    Scenario {
        name: "rot-checkpoint",
        what: "a bit flips in a follower's newest checkpoint while the node is down",
        holds: "same as `rot-journal`",
        steps: |run| rot(run, &CHECKPOINT),
        ..ROT
    },
    Scenario {
        name: "rot-identity",
        what: "a bit flips in a follower's identity file while the node is down",
        holds: "the node fails to start and names the file; the cluster stays available (P11)",
        steps: |run| rot(run, &IDENTITY),
        ..ROT
    },
    Scenario {
        name: "rot-segment",
        what: "a bit flips in a record on a follower while the node is down",
        holds: "the scrub finds the corruption, and the node repairs it from a peer (P11)",
        steps: |run| rot(run, &SEGMENT),
        ..ROT
    },
    Scenario {
        name: "rot-index",
        what: "a bit flips in a segment index on a follower while the node is down",
        holds: "same as `rot-segment`",
        steps: |run| rot(run, &INDEX),
        ..ROT
    },
    Scenario {
        name: "rot-ledger",
        what: "a bit flips in a ledger file on a follower while the node is down",
        holds: "same as `rot-segment`",
        steps: |run| rot(run, &LEDGER),
        ..ROT
    },
    Scenario {
        name: "wiped-disk",
        what: "a follower restarts with an empty disk and is readmitted; then another node is killed",
        holds: "the node reports its data loss and does not vote until it is readmitted (failure rule 4); it then \
            counts toward the quorum",
        steps: wiped_disk,
        ..ROT
    },
];

/// A file corruption and the node's expected reaction.
struct Corruption {
    /// The subdirectory and name suffix of the files. `place` is the offset of the bit flip in the newest one.
    folder: &'static str,
    ending: &'static str,
    place: Offset,
    then: Then,
}

/// The location of a bit flip.
enum Offset {
    /// At an offset.
    At(u64),
    /// In a journal block written in the file's current generation.
    UsedBlock,
}

/// A node's expected reaction to a corrupt file.
#[derive(Clone, Copy)]
enum Then {
    /// The node fails to start and names the file.
    Refuses,
    /// The node starts, logs `says` and is repaired from peers. It counts toward the quorum again, and no corruption remains.
    IsRepaired { says: &'static str },
}

/// The log message of a node that rebuilds from peers.
const SET_ASIDE: Then = Then::IsRepaired { says: "the corrupt data is set aside; rebuilding from peers" };
/// The log message of a node that repaired part of a file from a peer.
const PUT_IN_PLACE: Then = Then::IsRepaired { says: "corrupt data repaired from a peer" };

const JOURNAL: Corruption =
    Corruption { folder: "journal", ending: ".journal", place: Offset::UsedBlock, then: SET_ASIDE };
const CHECKPOINT: Corruption =
    Corruption { folder: "checkpoints", ending: ".checkpoint", place: Offset::At(300), then: SET_ASIDE };
const IDENTITY: Corruption = Corruption { folder: "", ending: "identity", place: Offset::At(9), then: Then::Refuses };
const SEGMENT: Corruption =
    Corruption { folder: "topics", ending: ".segment", place: Offset::At(200), then: PUT_IN_PLACE };
const INDEX: Corruption = Corruption { folder: "topics", ending: ".index", place: Offset::At(100), then: PUT_IN_PLACE };
const LEDGER: Corruption =
    Corruption { folder: "topics", ending: ".ledger", place: Offset::At(100), then: PUT_IN_PLACE };

fn rot(run: &mut Run, rot: &Corruption) -> Outcome {
    let node = run.cast()?.followers[0];
    let data = run.disk_of(node).data_dir();
    // Wait for checkpoints: the files they list are read back instead of being rebuilt from the journal.
    let mut seen = BTreeSet::new();
    run.until("the follower has written several checkpoints", |_| {
        seen.extend(files(&data.join("checkpoints"), ".checkpoint"));
        seen.len() > CHECKPOINTS
    })?;
    let (file, offset) = kill_with_target(run, node, rot)?;
    let bit = u8::try_from(run.rng().below(8)).unwrap_or_default();
    run.disk(node, "corrupt", |_| Disk::flip_bit(&file, offset, bit))?;
    match rot.then {
        Then::Refuses => {
            run.start(node)?;
            let name = file.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
            run.ends_saying(node, &[&name])?;
            run.stays_out(node);
        }
        Then::IsRepaired { says } => {
            run.back(node)?;
            run.says_itself(node, says)?;
            run.goes_on()?;
            goes_on_with(run, node)?;
        }
    }
    run.goes_on()
}

/// Kills a node, and returns the file and offset to corrupt. A kill just after a file was started leaves nothing to corrupt in it,
/// so the node is then restarted and killed again.
fn kill_with_target(run: &mut Run, node: usize, rot: &Corruption) -> Outcome<(PathBuf, u64)> {
    let folder = run.disk_of(node).data_dir().join(rot.folder);
    for _ in 0..KILLS_MAX {
        run.kill(node)?;
        if let Some(file) = chosen(&folder, rot.ending) {
            let offset = match rot.place {
                Offset::At(offset) => (offset < size(&file)).then_some(offset),
                Offset::UsedBlock => used_block(&file)?.map(|block| block + 100),
            };
            if let Some(offset) = offset {
                return Ok((file, offset));
            }
        }
        run.back(node)?;
        run.goes_on()?;
    }
    Err(broken(format!("no {} file in {} has data after {KILLS_MAX} kills", rot.ending, folder.display())))
}

/// Kills and restarts the other follower, so that in between every commit needs this node's acknowledgment.
fn goes_on_with(run: &mut Run, node: usize) -> Outcome {
    let third = run.cast()?.followers.into_iter().find(|third| *third != node);
    let third = third.ok_or_else(|| broken("cannot find the other follower"))?;
    run.kill(third)?;
    run.goes_on()?;
    run.back(third)
}

fn wiped_disk(run: &mut Run) -> Outcome {
    let node = run.cast()?.followers[0];
    run.goes_on()?;
    run.kill(node)?;
    run.disk(node, "wipe", Disk::wipe)?;
    run.start(node)?;
    run.says_itself(node, "this node's data is gone")?;
    run.goes_on()?;
    run.readmit(node)?;
    run.goes_on()?;
    goes_on_with(run, node)?;
    run.goes_on()
}

/// Picks the newest file of a kind or, under `topics`, the largest.
fn chosen(folder: &Path, ending: &str) -> Option<PathBuf> {
    let found = files(folder, ending).into_iter();
    if folder.ends_with("topics") { found.max_by_key(|file| size(file)) } else { found.max() }
}

fn size(file: &Path) -> u64 {
    std::fs::metadata(file).map_or(0, |found| found.len())
}

fn files(folder: &Path, ending: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            found.extend(files(&path, ending));
        } else if path.to_string_lossy().ends_with(ending) {
            found.push(path);
        }
    }
    found
}

/// Returns the offset of the middle block of a journal file's current generation, if it has a batch. See
/// docs/internals/formats.md.
fn used_block(file: &Path) -> Outcome<Option<u64>> {
    let bytes = std::fs::read(file).map_err(machine("cannot read a journal file"))?;
    let generation = |block: usize| bytes.get(block * BLOCK_BYTES..block * BLOCK_BYTES + 8);
    let used = (1..bytes.len() / BLOCK_BYTES).take_while(|block| generation(*block) == generation(0)).count();
    Ok((used > 0).then_some(((1 + used / 2) * BLOCK_BYTES) as u64))
}

const BLOCK_BYTES: usize = 4096;
/// Enough that the checkpoints are no longer those of an empty cluster.
const CHECKPOINTS: usize = 2;
const KILLS_MAX: usize = 5;
