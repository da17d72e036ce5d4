//! Verifies the files of every partition: listed bytes against the checkpoint, each entry against its own checksums, and
//! each index against its segment.

mod applied;
mod checked;
mod index;
mod walk;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::layout::{FileIdentity, Kind, TOPICS_DIR};
use crate::checkpoint::CheckpointFile;
use crate::disk::Disk;
use crate::staging::unstaged;
use crate::verify::{List, Report, VerifyError, list as list_names};
pub(crate) use applied::have_diverged;
pub use applied::last_applied;
pub(crate) use checked::{Checked, Extent, Missing};
pub(crate) use walk::Walk;

/// Checks all partition files, whether or not a checkpoint lists them, and returns whether there are any.
pub(crate) fn verify(
    disk: &dyn Disk,
    data_dir: &Path,
    list: List<'_>,
    report: &mut Report<'_>,
) -> Result<bool, VerifyError> {
    let (files, is_list_lost, is_installing) = match list {
        List::Absent => (&[][..], false, false),
        List::Lost => (&[][..], true, false),
        List::There { files, is_installing } => (files.list(), false, is_installing),
    };
    let listed: BTreeMap<FileIdentity, &CheckpointFile> =
        files.iter().filter_map(|file| Some((FileIdentity::of_relative_path(&file.path)?, file))).collect();
    let is_to_be_installed = |identity: &FileIdentity| is_installing && listed.contains_key(identity);
    let mut identities = find(disk, data_dir, &is_to_be_installed, report)?;
    identities.extend(listed.keys());
    for identity in &identities {
        let extent = Extent::Whole { listed: listed.get(identity).copied(), is_list_lost, is_installing };
        let listed = listed.get(&identity.of_kind(Kind::Index)).copied();
        let index = Extent::Whole { listed, is_list_lost, is_installing };
        match Walk::open(disk, data_dir, *identity, extent, Some(index), report) {
            Ok(None) => {}
            Ok(Some(mut walk)) => while walk.step(report).is_some() {},
            Err(missing) => missing.tell(report),
        }
    }
    Ok(!identities.is_empty())
}

/// Finds the files of all partitions, listed or not. A staged file that is about to be installed is read instead of its
/// target.
fn find(
    disk: &dyn Disk,
    data_dir: &Path,
    is_to_be_installed: &dyn Fn(&FileIdentity) -> bool,
    report: &mut Report<'_>,
) -> Result<BTreeSet<FileIdentity>, VerifyError> {
    let mut found = BTreeSet::new();
    let topics = data_dir.join(TOPICS_DIR);
    for topic in list_names(disk, &topics)? {
        for partition in list_names(disk, &topics.join(&topic))? {
            let folder = topics.join(&topic).join(&partition);
            for name in list_names(disk, &folder)? {
                let identity =
                    |name: &str| FileIdentity::of_relative_path(&format!("{TOPICS_DIR}/{topic}/{partition}/{name}"));
                match (identity(&name), unstaged(&name).and_then(identity)) {
                    (Some(identity), _) => _ = found.insert(identity),
                    (None, Some(identity)) if is_to_be_installed(&identity) => {}
                    (None, Some(_)) => report.note(&folder.join(name), 0, FETCHED),
                    (None, None) => {
                        report.note(&folder.join(name), 0, "not a file that this build recognizes; not checked")
                    }
                }
            }
        }
    }
    Ok(found)
}

const FETCHED: &str = "all or part of a file fetched from another node; unused until installed, and not checked";
