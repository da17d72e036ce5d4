//! Lists and reads the repository's files.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A repository, identified by its root directory.
#[derive(Clone, Debug)]
pub struct Workspace {
    root: PathBuf,
}

impl Workspace {
    /// The repository that contains this crate.
    #[must_use]
    pub fn here() -> Self {
        Self::at(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."))
    }

    /// The repository at `root`. Tests use this for samples that break the rules.
    #[must_use]
    pub fn at(root: PathBuf) -> Self {
        Self { root }
    }

    /// The absolute path of a file given relative to the root.
    #[must_use]
    pub fn path(&self, relative: &str) -> PathBuf {
        self.root.join(relative)
    }

    /// The text of a file given relative to the root.
    ///
    /// # Errors
    /// When the file cannot be read or is not UTF-8.
    pub fn read(&self, relative: &str) -> io::Result<String> {
        fs::read_to_string(self.path(relative))
    }

    /// The sorted names of the directories in `crates/` that hold a `Cargo.toml`.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn crate_names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(self.path("crates"))? {
            let entry = entry?;
            if entry.path().join("Cargo.toml").is_file() {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        names.sort();
        Ok(names)
    }

    /// Every file of the repository that is tracked, or neither tracked nor ignored. Without git (an unpacked
    /// archive) every file outside `target`.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn repository_files(&self) -> io::Result<Vec<String>> {
        let listed = Command::new("git")
            .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
            .current_dir(&self.root)
            .output();
        if let Ok(output) = listed
            && output.status.success()
        {
            let names = String::from_utf8_lossy(&output.stdout);
            let files: BTreeSet<&str> = names.split('\0').filter(|name| !name.is_empty()).collect();
            // Git still lists a tracked file whose deletion is not yet committed.
            return Ok(files.into_iter().filter(|name| self.path(name).is_file()).map(str::to_owned).collect());
        }
        let mut files = Vec::new();
        list_files(&self.root, "", &mut files)?;
        files.retain(|file| {
            !file.starts_with("target/") && !file.starts_with(".git/") && !file.contains("/node_modules/")
        });
        Ok(files)
    }
}

/// Appends every file below `folder`, with `prefix` prepended. A missing directory counts as empty.
fn list_files(folder: &Path, prefix: &str, files: &mut Vec<String>) -> io::Result<()> {
    if !folder.is_dir() {
        return Ok(());
    }
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = if prefix.is_empty() { name } else { format!("{prefix}/{name}") };
        if entry.file_type()?.is_dir() {
            list_files(&entry.path(), &path, files)?;
        } else {
            files.push(path);
        }
    }
    Ok(())
}
