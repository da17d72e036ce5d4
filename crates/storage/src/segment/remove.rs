//! Removes the files of dropped topics, and of all topics when starting without a checkpoint.

use std::io;
use std::path::{Path, PathBuf};

use mortarmq_types::{Partition, TopicIncarnation};

use super::checkpoint::Outstanding;
use super::layout::{FileIdentity, directory_name, parse_directory_name};
use super::written::WrittenFiles;
use super::{DirectoryError, SegmentWriter};
use crate::checkpoint::{CHECKPOINTS_DIR, CheckpointError, checkpoint_numbers, list_if_there};
use crate::disk::Disk;
use crate::journal::Journal;

impl SegmentWriter {
    /// Drops a topic: it now reads as empty, its buffered bytes are discarded, and later appends to it are ignored. Does nothing
    /// if the topic is unknown or already dropped.
    ///
    /// The next [`SegmentWriter::checkpoint`] removes its files. Until then, a replay may start before the command that deleted
    /// the topic and would need them, including to copy their records.
    ///
    /// # Durability
    /// None. After a crash, the replay of that command drops the topic again.
    pub fn drop_topic(&mut self, topic: TopicIncarnation) {
        let keys = (topic, Partition::ZERO)..=(topic, Partition::MAX);
        self.partitions.extract_if(keys.clone(), |_, _| true).for_each(drop);
        self.waiting.extract_if(keys.clone(), |_| true).for_each(drop);
        self.written.forget_topic(topic);
        self.shared.forget_views(keys);
        self.dropped.insert(topic);
        self.dropped_directories.insert(directory_name(topic, self.arrivals.remove(&topic).unwrap_or_default()));
        // Close last, so that a reader that still knew the topic has not reopened a file in the meantime.
        self.shared.close_files(|of| of == topic);
    }

    /// Removes all files of all topics, so that a replay of the whole journal can rewrite them.
    ///
    /// # Errors
    /// [`DirectoryError::JournalMissing`] if files exist without a journal to rebuild them from, and
    /// [`DirectoryError::CheckpointThere`] if a checkpoint exists to restore them from. Nothing was removed.
    /// # Source
    /// Failure rule 4: absence of metadata is never permission to delete data.
    pub fn reset(&mut self) -> Result<(), DirectoryError> {
        let shared = self.shared.clone();
        let (disk, topics) = (&*shared.disk, &shared.topics);
        let names = disk.list(topics).map_err(failed("list", topics))?;
        let data_dir = topics.parent().expect("the topics directory is in the data directory");
        let checkpoints = data_dir.join(CHECKPOINTS_DIR);
        let saved = list_if_there(disk, &checkpoints).map_err(failed("list", &checkpoints))?;
        if !checkpoint_numbers(&saved).is_empty() {
            return Err(DirectoryError::CheckpointThere { checkpoints });
        }
        if names.iter().any(|name| is_topic_name(name))
            && !Journal::exists(disk, data_dir).map_err(failed("list", data_dir))?
        {
            return Err(DirectoryError::JournalMissing { topics: topics.clone() });
        }
        self.forget_all();
        let removed = remove_unlisted(disk, topics, &|_| false);
        self.shared.close_files(|_| true);
        Ok(removed.map(drop)?)
    }

    /// Clears all in-memory state, as if nothing had been written.
    pub(super) fn forget_all(&mut self) {
        self.partitions.clear();
        self.waiting.clear();
        self.written = WrittenFiles::default();
        self.dropped.clear();
        self.dropped_directories.clear();
        self.arrivals.clear();
        self.trimmed.clear();
        *self.shared.outstanding() = Outstanding::default();
        self.file_bytes_max = u64::MAX;
        self.shared.forget_views(..);
        self.shared.close_files(|_| true);
    }
}

/// Removes every topic file that is not `listed`, and returns the number removed.
pub(crate) fn remove_unlisted(
    disk: &dyn Disk,
    topics: &Path,
    listed: &dyn Fn(&Path) -> bool,
) -> Result<u64, RemoveError> {
    let names = disk.list(topics).map_err(failed("list", topics))?;
    let mut removed = 0;
    for name in names.into_iter().filter(|name| is_topic_name(name)) {
        removed += remove_topic(disk, &topics.join(name), listed)?;
    }
    Ok(removed)
}

/// Removes a topic's files and directory, and returns the number of files removed. Files that are `listed`, or that this crate
/// did not create, are kept along with their directory.
pub(super) fn remove_topic(disk: &dyn Disk, topic: &Path, listed: &dyn Fn(&Path) -> bool) -> Result<u64, RemoveError> {
    let mut removed = 0;
    for partition in list_if_there(disk, topic).map_err(failed("list", topic))? {
        let partition = topic.join(partition);
        for name in list_if_there(disk, &partition).map_err(failed("list", &partition))? {
            let path = partition.join(&name);
            if FileIdentity::is_file_name(&name) && !listed(&path) {
                disk.remove(&path).map_err(failed("remove", &path))?;
                removed += 1;
            }
        }
        remove_if_empty(disk, &partition)?;
    }
    remove_if_empty(disk, topic)?;
    Ok(removed)
}

fn remove_if_empty(disk: &dyn Disk, dir: &Path) -> Result<(), RemoveError> {
    use io::ErrorKind::{DirectoryNotEmpty, NotADirectory, NotFound};
    match disk.remove_dir(dir) {
        Err(error) if matches!(error.kind(), NotFound | DirectoryNotEmpty | NotADirectory) => Ok(()),
        removed => removed.map_err(failed("remove", dir)),
    }
}

fn is_topic_name(name: &str) -> bool {
    parse_directory_name(name).is_some()
}

/// A disk error while removing files.
pub(crate) struct RemoveError {
    doing: &'static str,
    path: PathBuf,
    source: io::Error,
}

impl From<RemoveError> for DirectoryError {
    fn from(RemoveError { doing, path, source }: RemoveError) -> Self {
        Self::Io { doing, path, source }
    }
}

impl From<RemoveError> for CheckpointError {
    fn from(RemoveError { doing, path, source }: RemoveError) -> Self {
        Self::Io { doing, path, source }
    }
}

fn failed(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> RemoveError {
    let path = path.to_path_buf();
    move |source| RemoveError { doing, path, source }
}

pub(super) fn folder_error(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DirectoryError {
    let path = path.to_path_buf();
    move |source| DirectoryError::Io { doing, path, source }
}
