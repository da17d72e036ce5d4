//! Refuses a data directory in which a node would lose its messages without notice.

use std::path::Path;

use mortarmq_server::{Backing, file_system};

use crate::errors::Failure;
use crate::output::shell_word;

/// A configured node whose directory is missing has more likely lost its volume than never had one.
pub(super) fn check(dir: &Path, is_configured: bool) -> Result<(), Failure> {
    if is_configured && matches!(dir.try_exists(), Ok(false)) {
        let remedy = format!("mount its volume; or for a new node: mkdir -p {}", shell_word(dir));
        return Err(Failure::local(format!("the data directory {} does not exist", dir.display()), remedy));
    }

    let absolute = std::path::absolute(dir).unwrap_or_default();
    match absolute.ancestors().find_map(|existing| file_system(existing).ok()) {
        Some(found) if found.backing == Backing::Memory => Err(Failure::local(
            format!("the data directory {} is on {}", dir.display(), found.describe()),
            "choose one on a disk with --data-dir; or for development, pass --dev",
        )),
        Some(_) | None => Ok(()),
    }
}
