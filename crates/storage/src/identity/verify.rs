//! Verifies the identity file.

use std::path::Path;

use mortarmq_util::error_chain;

use super::{IDENTITY_FILE, Identity, IdentityError, IdentityState, UNFINISHED_FILE};
use crate::disk::Disk;
use crate::verify::{Report, VerifyError, list};

/// Checks the identity file, and reports the temporary file of an interrupted start.
pub(crate) fn verify(
    disk: &dyn Disk,
    data_dir: &Path,
    has_data: bool,
    report: &mut Report<'_>,
) -> Result<(), VerifyError> {
    if list(disk, data_dir)?.iter().any(|name| name == UNFINISHED_FILE) {
        let what = "an unfinished identity file; the next start removes it";
        report.note(&data_dir.join(UNFINISHED_FILE), 0, what);
    }

    let needs_journal =
        || !Identity::read(disk, data_dir).is_ok_and(|it| it.is_some_and(|it| it.state == IdentityState::NoReplica));
    if check(disk, data_dir, has_data, report) && !has_data && needs_journal() {
        let what = "an identity file without a journal: the node's first start was interrupted, or its data is gone";
        report.note(&data_dir.join(IDENTITY_FILE), 0, what);
    }
    Ok(())
}

/// Checks the identity file, and returns whether it exists and is intact. With `has_data` it must exist: a node must
/// not vote or acknowledge with data whose owner is unknown.
pub(crate) fn check(disk: &dyn Disk, data_dir: &Path, has_data: bool, report: &mut Report<'_>) -> bool {
    match Identity::read(disk, data_dir) {
        Ok(Some(identity)) => {
            report.read(identity.encode().len() as u64);
            return true;
        }
        Ok(None) if has_data => {
            let what = "the identity file is missing, so the owner of this data is unknown";
            report.damage(&data_dir.join(IDENTITY_FILE), 0, what);
        }
        Ok(None) => {}
        Err(IdentityError::Corrupt { path, offset, what }) => report.damaged_file(disk, &path, offset, what),
        Err(IdentityError::Io { path, source, .. }) => {
            report.damaged_file(disk, &path, 0, format!("cannot read the file: {source}"));
        }
        Err(error) => report.damaged_file(disk, &data_dir.join(IDENTITY_FILE), 0, error_chain(&error)),
    }
    false
}
