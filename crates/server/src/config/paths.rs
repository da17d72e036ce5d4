//! Relative paths. One in the configuration file starts at that file's directory, and any other at the working directory.
//!
//! Version 0.1.0 resolved all of them against the working directory, so files and data that are there are still found.

use std::path::PathBuf;

use super::{ConfigError, Source};

/// Resolves the path of a file that must exist.
pub(super) fn file(path: PathBuf, source: Option<&Source>) -> PathBuf {
    let resolved = resolve_relative(&path, source);
    if !resolved.exists() && path.exists() { path } else { resolved }
}

/// Resolves the data directory. Also returns the one beside the configuration file, if it is passed over.
///
/// # Errors
/// If both places hold a node's data. The wrong choice would look like a loss of messages.
pub(super) fn data_dir(path: PathBuf, source: Option<&Source>) -> Result<(PathBuf, Option<PathBuf>), ConfigError> {
    let resolved = resolve_relative(&path, source);
    match [&path, &resolved].map(|dir| dir.join("identity").canonicalize().ok()) {
        [Some(here), Some(there)] if here != there => Err(ConfigError::Value {
            key: "data_dir",
            found: format!("{:?}", path.display().to_string()),
            origin: source.cloned().unwrap_or(Source::Default),
            expected: format!(
                "both {} and {} hold a node's data; use an absolute path",
                path.display(),
                resolved.display()
            ),
        }),
        [Some(_), None] => Ok((path, Some(resolved))),
        [Some(_) | None, _] => Ok((resolved, None)),
    }
}

fn resolve_relative(path: &std::path::Path, source: Option<&Source>) -> PathBuf {
    match source {
        Some(Source::File(file)) if file.parent().is_some_and(|dir| !dir.as_os_str().is_empty()) => {
            // Collecting the components drops a `.` in the middle.
            file.with_file_name("").join(path).components().collect()
        }
        Some(Source::File(_) | Source::Default | Source::Environment(_) | Source::Flag(_)) | None => path.to_path_buf(),
    }
}
