//! Reads from the partition files which commands were applied.
//!
//! A record or ledger event is written only after its command is committed and durable in the local journal. One with a valid
//! checksum therefore proves that the journal once reached that command, even if the file itself was never synced.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use mortarmq_types::CommitIndex;

use crate::checkpoint::CheckpointFile;
use crate::disk::{Disk, Window};
use crate::ledger;
use crate::segment::layout::{FILE_HEADER_BYTES, FileIdentity, Kind, POSITION_BYTES, PositionHeader};
use crate::verify::{Report, VerifyError};

/// Returns the last command that left data beyond the `listed` lengths, and the file that has this data. `command_of` decodes
/// a ledger payload. Each file is read up to its first invalid or unreadable entry.
///
/// # Errors
/// If a directory cannot be listed.
pub fn last_applied(
    disk: &dyn Disk,
    data_dir: &Path,
    listed: &[CheckpointFile],
    command_of: &dyn Fn(&[u8]) -> Option<CommitIndex>,
) -> Result<Option<(CommitIndex, PathBuf)>, VerifyError> {
    let listed: BTreeMap<&str, u64> = listed.iter().map(|file| (file.path.as_str(), file.bytes)).collect();
    let last_in = |identity: FileIdentity| {
        let name = identity.relative_path();
        let (path, offset) = (data_dir.join(&name), listed.get(&*name).copied().unwrap_or(FILE_HEADER_BYTES as u64));
        let command = match identity.kind {
            Kind::Segment => positions(open(disk, &path)?, identity, offset).last()?.commit_index,
            Kind::Ledger => command_of(&ledger::last_payload(open(disk, &path)?, identity, offset)?)?,
            Kind::Index => return None,
        };
        Some((command, path))
    };
    let files = super::find(disk, data_dir, &|_| false, &mut Report::new(&mut drop))?;
    Ok(files.into_iter().filter_map(last_in).max())
}

/// Whether two copies of a segment attribute the same sequence to different commands. Corruption cannot cause that.
pub(crate) fn have_diverged(disk: &dyn Disk, identity: FileIdentity, paths: [&Path; 2]) -> bool {
    if identity.kind != Kind::Segment {
        return false;
    }
    let [Some(one), Some(other)] = paths.map(|path| open(disk, path)) else { return false };
    let [one, other] = [one, other].map(|window| positions(window, identity, FILE_HEADER_BYTES as u64));
    let command = |header: PositionHeader| (header.commit_index, header.epoch, header.published_at);
    one.zip(other).any(|(one, other)| one.seq == other.seq && command(one) != command(other))
}

fn open(disk: &dyn Disk, path: &Path) -> Option<Window> {
    disk.open_to_read(path).and_then(Window::open).ok()
}

/// The position headers of a segment from `offset` on, up to the first invalid one.
fn positions(mut window: Window, identity: FileIdentity, mut offset: u64) -> impl Iterator<Item = PositionHeader> {
    std::iter::from_fn(move || {
        let begin = Some(offset + POSITION_BYTES as u64).filter(|begin| *begin <= window.file_bytes())?;
        let header = window.read(offset, POSITION_BYTES).ok()?;
        let header = PositionHeader::parse(header, identity.topic, identity.partition)?;
        offset = begin + u64::from(header.record_bytes);
        Some(header)
    })
}
