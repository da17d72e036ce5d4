//! Journal recovery: replays every valid batch in order, truncates a torn last batch, and fails on any other damage.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use mortarmq_types::{Mutant, ShardId};

use super::cut;
use super::layout::{
    BLOCK_BYTES, BatchHeader, BatchPosition, FileHeader, Generations, MAX_MEMBERSHIP_BYTES, Mark, Parsed, VERSION,
};
use super::name::{ListedFile, file_path, listed};
use super::roll::{JournalFile, OlderFile, filled_bytes};
use super::spare::find_spares;
use super::torn_tail::{Tail, judge};
use super::{
    Covered, HardState, JOURNAL_DIR, Journal, JournalBatch, JournalError, JournalOptions, RecoverStop, Recovered,
    TornTail,
};
use crate::checkpoint::list_if_there;
use crate::disk::{Disk, ReadOnly, SECTOR_BYTES, Window, create_dir_durable};

/// The result of [`Journal::scan`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scanned {
    /// The membership in the header of the last file.
    pub membership: Bytes,
    /// The last file.
    pub path: PathBuf,
    /// The end of the last valid batch in that file.
    pub offset: u64,
}

impl Journal {
    /// Opens or creates the journal of a data directory, and calls `on_batch` for every valid batch in order. Memory is bounded
    /// by one batch.
    ///
    /// `membership` is written to the file headers of a new journal; an existing journal keeps its own. `covered` describes the
    /// checkpoint that the state starts from. Without one, the journal must reach back to its first file. With one, it may start
    /// at any file number but must not be empty. The caller must check that the first entry connects to the checkpoint, and skip
    /// entries that the checkpoint already covers.
    ///
    /// # Durability
    /// On `Ok`, every batch passed to `on_batch` is durable. The last batch is rewritten and synced, because the process that
    /// wrote it may have crashed before its fsync, or the fsync may have failed.
    /// # Errors
    /// [`JournalError::Corrupt`], [`JournalError::Unreadable`], [`JournalError::Missing`] and
    /// [`JournalError::UnknownVersion`] change nothing on disk.
    /// # Source
    /// Failure rules 2, 3 and 5; P11.
    pub fn recover(
        disk: Arc<dyn Disk>,
        data_dir: &Path,
        options: JournalOptions,
        membership: Bytes,
        covered: Option<Covered>,
        on_batch: &mut dyn FnMut(JournalBatch) -> Result<(), RecoverStop>,
    ) -> Result<(Self, Recovered), JournalError> {
        let options = options.normalised();
        if membership.len() > MAX_MEMBERSHIP_BYTES {
            let (bytes, limit) = (membership.len() as u64, MAX_MEMBERSHIP_BYTES as u64);
            return Err(JournalError::TooLarge { what: "the membership", bytes, limit });
        }
        let dir = data_dir.join(JOURNAL_DIR);
        create_dir_durable(&*disk, &dir).map_err(JournalError::io("create", &dir))?;
        let files = journal_files(&*disk, &dir, covered)?;
        let mut replay = Replay::new(&*disk, options, covered.is_some(), on_batch);
        replay.recovered.membership = membership;
        for file in &files {
            replay.file(file)?;
        }
        let file = replay.finish(&dir)?;
        let Replay { recovered, next_batch, previous_hash, older, .. } = replay;
        let journal = Self {
            options,
            membership: recovered.membership.clone(),
            hard_state: recovered.hard_state,
            older,
            spares: find_spares(&*disk, &dir, &options, file.generations.present)?,
            discard_through: 0,
            last_clock: recovered.last_clock,
            marked: 0,
            file,
            next_batch,
            previous_hash,
            buffer: Vec::new(),
            poisoned: false,
            disk,
            dir,
        };
        Ok((journal, recovered))
    }

    /// Replays the journal as [`Journal::recover`] does, without changing anything. Also checks that the newest file is not
    /// lost. Returns `None` if there is no journal yet.
    ///
    /// # Errors
    /// As [`Journal::recover`].
    pub fn scan(
        disk: &dyn Disk,
        data_dir: &Path,
        shard: ShardId,
        covered: Option<Covered>,
        on_batch: &mut dyn FnMut(JournalBatch) -> Result<(), RecoverStop>,
    ) -> Result<Option<Scanned>, JournalError> {
        let (disk, dir) = (&ReadOnly(disk), data_dir.join(JOURNAL_DIR));
        let marked = Self::marked_newest(disk, data_dir).map_err(JournalError::io("list", data_dir))?;
        let names = list_if_there(disk, &dir).map_err(JournalError::io("list", &dir))?;
        if let Some(newest) = marked.filter(|_| marked > listed(&dir, &names).last().map(|file| file.number)) {
            return Err(JournalError::Missing { path: file_path(&dir, newest) });
        }
        let mut replay = Replay::new(disk, JournalOptions::new(shard), covered.is_some(), on_batch);
        for file in &journal_files(disk, &dir, covered)? {
            replay.file(file)?;
        }
        if let Some(newest) = marked.filter(|newest| !replay.has_reached(*newest)) {
            return Err(JournalError::corrupt(&file_path(&dir, newest), 0, "the file has lost its batches"));
        }
        let scanned =
            |last: Replayed| Scanned { membership: last.header.membership, path: last.path, offset: last.end };
        Ok(replay.current.map(scanned))
    }

    /// The path of the file before the oldest one that exists; `None` if the journal is empty or has its first file.
    ///
    /// # Errors
    /// Any disk error.
    pub fn file_before_oldest(disk: &dyn Disk, data_dir: &Path) -> std::io::Result<Option<PathBuf>> {
        let dir = data_dir.join(JOURNAL_DIR);
        let oldest = listed(&dir, &list_if_there(disk, &dir)?).first().map(|file| file.number);
        Ok(oldest.filter(|oldest| *oldest > FIRST_FILE).map(|oldest| file_path(&dir, oldest - 1)))
    }
}

/// Lists the files in order. The first must exist unless a checkpoint covers it; then at least one file must exist.
fn journal_files(disk: &dyn Disk, dir: &Path, covered: Option<Covered>) -> Result<Vec<ListedFile>, JournalError> {
    let files = listed(dir, &list_if_there(disk, dir).map_err(JournalError::io("list", dir))?);
    let first = files.first().map(|file| file.number);
    if covered.is_some() && first.is_none() {
        return Err(JournalError::Missing { path: file_path(dir, FIRST_FILE) });
    }
    let first = first.filter(|_| covered.is_some()).unwrap_or(FIRST_FILE);
    for (file, expected) in files.iter().zip(first..) {
        if file.number < expected {
            return Err(JournalError::corrupt(&file.path, 0, SECOND_OF_A_NUMBER));
        }
        if file.number > expected {
            return Err(JournalError::Missing { path: file_path(dir, expected) });
        }
    }
    Ok(files)
}

/// The scan of the files. Only [`Replay::finish`] writes.
pub(super) struct Replay<'a> {
    disk: &'a dyn Disk,
    options: JournalOptions,
    /// Whether a checkpoint covers the log before the first file.
    is_covered: bool,
    on_batch: &'a mut dyn FnMut(JournalBatch) -> Result<(), RecoverStop>,
    pub(super) recovered: Recovered,
    pub(super) next_batch: u64,
    previous_hash: u64,
    /// The files before `current`.
    older: VecDeque<OlderFile>,
    /// The last file with a valid header.
    pub(super) current: Option<Replayed>,
}

/// A file whose batches have been replayed.
pub(super) struct Replayed {
    window: Window,
    pub(super) path: PathBuf,
    header: FileHeader,
    /// Where its last valid batch begins, or its header.
    last_valid: u64,
    /// Where its last valid batch, or its header, ends.
    pub(super) end: u64,
    /// The highest index of its entries; 0 if there are none.
    newest_index: u64,
    pub(super) tail: Tail,
}

impl Replayed {
    /// Converts this to an `OlderFile` once another file follows it.
    fn complete(self) -> OlderFile {
        OlderFile {
            number: self.header.file,
            bytes: filled_bytes(&self.header, self.window.file_bytes()),
            generation: self.header.generation,
            newest_index: self.newest_index,
            holds_batches: self.end > BLOCK_BYTES as u64,
            path: self.path,
        }
    }
}

impl<'a> Replay<'a> {
    pub(super) fn new(
        disk: &'a dyn Disk,
        options: JournalOptions,
        is_covered: bool,
        on_batch: &'a mut dyn FnMut(JournalBatch) -> Result<(), RecoverStop>,
    ) -> Self {
        Self {
            disk,
            options,
            is_covered,
            on_batch,
            recovered: Recovered::default(),
            next_batch: 1,
            previous_hash: 0,
            older: VecDeque::new(),
            current: None,
        }
    }

    /// Whether the replay has found a batch in the file with this number, or has gone past that file.
    pub(super) fn has_reached(&self, number: u64) -> bool {
        self.current.as_ref().is_some_and(|file| (file.header.file, file.end) > (number, BLOCK_BYTES as u64))
    }

    /// Resumes at a file or batch that need not follow the batches replayed so far.
    pub(super) fn resume_at(&mut self, batch: u64, previous_hash: u64) {
        (self.next_batch, self.previous_hash) = (batch, previous_hash);
        self.current = None;
        self.is_covered = true;
    }

    /// Replays one file, or records that an interrupted rollover left it. Changes nothing on disk.
    pub(super) fn file(&mut self, file: &ListedFile) -> Result<(), JournalError> {
        let (number, path) = (file.number, &*file.path);
        let opened = self.disk.open(path).map_err(JournalError::io("open", path))?;
        let mut window = Window::open(opened).map_err(JournalError::io("read", path))?;
        let block = window.read(0, BLOCK_BYTES).map_err(JournalError::unreadable(path, 0))?;
        let header = match FileHeader::parse(block) {
            Parsed::Good(header) => header,
            Parsed::UnknownVersion(found) => {
                let path = path.to_path_buf();
                return Err(JournalError::UnknownVersion { path, offset: 0, found, supported: VERSION });
            }
            Parsed::Damaged if file.is_last && !self.must_be_sound(file) => return self.unfinished_file(window, path),
            Parsed::Damaged => return Err(JournalError::corrupt(path, 0, "the file header fails its checksum")),
        };
        if self.current.is_none() && self.is_covered && number > FIRST_FILE {
            // The checkpoint covers the earlier files, so there is nothing to check these values against.
            (self.next_batch, self.previous_hash) = (header.previous_batch + 1, header.previous_hash);
        }
        self.check_follows(&header, number, path)?;
        self.recovered.membership = header.membership.clone();
        if self.recovered.batches == 0 {
            self.recovered.hard_state = HardState { term: header.term, vote: header.vote, commit: 0 };
        }
        self.batches(window, file, header, BLOCK_BYTES as u64)
    }

    /// Whether this file cannot be left over from an interrupted rollover. A checkpoint implies batches, and the file with the
    /// newest batch is never released. A file that is being truncated was read successfully before.
    fn must_be_sound(&self, file: &ListedFile) -> bool {
        (self.is_covered && self.current.is_none()) || file.cut_at.is_some()
    }

    /// Checks that a header names this file and the previous batch.
    fn check_follows(&self, header: &FileHeader, number: u64, path: &Path) -> Result<(), JournalError> {
        if header.file != number {
            return Err(JournalError::corrupt(path, 0, format!("the header has file number {}", header.file)));
        }
        if header.shard != self.options.shard.get() {
            return Err(JournalError::corrupt(path, 0, format!("the file belongs to shard {}", header.shard)));
        }
        let (last, follows) = (self.next_batch - 1, header.previous_batch);
        if follows > last {
            // The previous file lost its end, which only this header reveals.
            let (path, end) = self.current.as_ref().map_or((path, 0), |file| (file.path.as_path(), file.end));
            let what = format!("batch {} is missing: the next file follows batch {follows}", last + 1);
            return Err(JournalError::corrupt(path, end, what));
        }
        // Each file starts a new generation; both are numbered from 1.
        let expected = self.current.as_ref().map_or(number, |file| file.header.generation + 1);
        if follows < last || header.previous_hash != self.previous_hash || header.generation != expected {
            return Err(JournalError::corrupt(path, 0, "the file does not follow the previous file"));
        }
        Ok(())
    }

    /// Handles a last file without a valid header. That is an interrupted rollover if nothing was written after the
    /// header.
    fn unfinished_file(&mut self, mut window: Window, path: &Path) -> Result<(), JournalError> {
        let block = window.read(0, BLOCK_BYTES).map_err(JournalError::unreadable(path, 0))?;
        let is_begun = block.iter().any(|byte| *byte != 0);
        if is_begun && window.file_bytes() < BLOCK_BYTES as u64 && !Mutant::ShortFileForgotten.is_on() {
            // A header is written over synced zeros, so the file was once longer.
            return Err(JournalError::corrupt(path, window.file_bytes(), "the file is truncated"));
        }
        // Relative to the previous generation, anything written in this use of the file is foreign.
        let generation = self.current.as_ref().map_or(0, |file| file.header.generation);
        let generations = Generations { present: generation, reused: generation.saturating_sub(1) };
        let mut offset = BLOCK_BYTES as u64;
        while offset < window.sectors_end() {
            let sector = window.read(offset, SECTOR_BYTES).map_err(JournalError::unreadable(path, offset))?;
            match Mark::of(sector, generations, offset) {
                Mark::Zero | Mark::Older => offset += SECTOR_BYTES as u64,
                Mark::Batch(_) | Mark::Foreign => {
                    return Err(JournalError::corrupt(path, 0, "the file header fails its checksum"));
                }
            }
        }
        self.recovered.unfinished_file = Some(path.to_path_buf());
        Ok(())
    }

    /// Replays the batches of a file from `begin` on, and classifies the tail.
    pub(super) fn batches(
        &mut self,
        mut window: Window,
        file: &ListedFile,
        header: FileHeader,
        begin: u64,
    ) -> Result<(), JournalError> {
        let path = &*file.path;
        let batches_end = filled_bytes(&header, window.file_bytes());
        if batches_end < header.zero_step_bytes.min(header.file_bytes) {
            return Err(JournalError::corrupt(path, window.file_bytes(), "the file is truncated"));
        }
        check_partial_step(&mut window, path, batches_end)?;
        let (mut last_valid, mut end, mut newest_index) = (0, begin, 0);
        let tail = loop {
            let place = BatchPosition {
                shard: header.shard,
                file: header.file,
                generations: header.generations(),
                offset: end,
                batch: self.next_batch,
                previous_hash: self.previous_hash,
            };
            let read = read_batch(&mut window, &place, batches_end).map_err(JournalError::unreadable(path, end))?;
            let Some(found) = read else {
                break if cut::is_under_way(file, &place)? {
                    cut::remains(&mut window, path, &place)?
                } else {
                    judge(&mut window, path, &place, batches_end, file.is_last)?
                };
            };
            let (entries, clock) = (found.batch.entries.len() as u64, found.batch.clock);
            self.recovered.batches += 1;
            self.recovered.entries += entries;
            self.recovered.bytes += found.disk_bytes;
            self.recovered.hard_state = found.batch.hard_state;
            self.recovered.last_clock = Some(clock);
            newest_index = found.batch.newest_index().max(newest_index);
            (self.on_batch)(found.batch).map_err(|source| JournalError::Stopped {
                path: path.to_path_buf(),
                offset: end,
                source,
            })?;
            (last_valid, end) = (end, end + found.disk_bytes);
            self.next_batch += 1;
            self.previous_hash = found.hash;
        };
        let path = path.to_path_buf();
        let replayed = Replayed { window, path, header, last_valid, end, newest_index, tail };
        self.older.extend(self.current.replace(replayed).map(Replayed::complete));
        Ok(())
    }

    /// Syncs the replayed batches, removes an unfinished file, truncates a torn batch, and opens the active file.
    fn finish(&mut self, dir: &Path) -> Result<JournalFile, JournalError> {
        if let Some(path) = &self.recovered.unfinished_file {
            self.disk.remove(path).map_err(JournalError::io("remove", path))?;
            self.disk.sync_dir(dir).map_err(JournalError::io("sync", dir))?;
        }
        let Some(current) = self.current.take() else {
            let header = FileHeader {
                shard: self.options.shard.get(),
                file: FIRST_FILE,
                generation: 1,
                file_bytes: self.options.file_bytes,
                zero_step_bytes: self.options.zero_step_bytes,
                term: 0,
                vote: 0,
                previous_batch: 0,
                previous_hash: 0,
                reused_generation: 0,
                membership: self.recovered.membership.clone(),
            };
            return JournalFile::create(self.disk, dir, &header, 0);
        };
        let Replayed { mut window, path, header, last_valid, end, newest_index, tail } = current;
        let last_bytes = (end - last_valid) as usize;
        let last = window.read(last_valid, last_bytes).map_err(JournalError::unreadable(&path, last_valid))?.to_vec();
        let mut file = JournalFile::with_header(&header, window.file().clone(), path);
        file.filled_bytes = filled_bytes(&header, window.file_bytes());
        (file.position, file.newest_index) = (end, newest_index);
        if let Tail::Torn { end: torn_end } = tail {
            let whole_path = file_path(dir, header.file);
            self.recovered.torn = Some(TornTail { file: whole_path, offset: end, bytes: torn_end - end });
            if Mutant::TornTailKept.is_on() {
                file.position = torn_end;
            }
        }
        // Rewrite the last batch and the zeros even if they read back correctly: after a failed sync in an earlier process, the
        // kernel considers these pages clean and would not sync them. Except in a truncation, zeros only overwrite zeros.
        file.file.write_all_at(&last, last_valid).map_err(JournalError::io("write", &file.path))?;
        let is_zero = tail == Tail::Clean && header.reused_generation == 0;
        if is_zero || Mutant::CutNotRecorded.is_on() {
            file.zero(file.position, window.file_bytes())?;
        }
        file.file.sync_data().map_err(JournalError::io("sync", &file.path))?;
        if tail != Tail::Clean && !Mutant::CutNotRecorded.is_on() {
            file.cut(self.disk, dir, end, window.file_bytes())?;
        }
        file.rename(self.disk, file_path(dir, header.file))?;
        self.disk.sync_dir(dir).map_err(JournalError::io("sync", dir))?;
        Ok(file)
    }
}

/// A batch read from disk.
struct Found {
    batch: JournalBatch,
    disk_bytes: u64,
    hash: u64,
}

/// Checks that a partial preallocation step holds only zeros. A step is zero-filled and synced before it is written, so
/// data in a partial step means that the file was once longer.
fn check_partial_step(window: &mut Window, path: &Path, batches_end: u64) -> Result<(), JournalError> {
    let mut offset = batches_end;
    while offset < window.sectors_end() {
        let sector = window.read(offset, SECTOR_BYTES).map_err(JournalError::unreadable(path, offset))?;
        if sector.iter().any(|byte| *byte != 0) {
            return Err(JournalError::corrupt(path, window.file_bytes(), "the file is truncated"));
        }
        offset += SECTOR_BYTES as u64;
    }
    Ok(())
}

/// Reads the batch at `place`, if it is entirely intact.
fn read_batch(window: &mut Window, place: &BatchPosition, batches_end: u64) -> std::io::Result<Option<Found>> {
    let sector = window.read(place.offset, SECTOR_BYTES)?;
    if Mark::of(sector, place.generations, place.offset) != Mark::Batch(place.batch) {
        return Ok(None);
    }
    let Parsed::Good(header) = BatchHeader::parse(sector, place.generations) else { return Ok(None) };
    let fits = |bytes: &u64| place.offset.checked_add(*bytes).is_some_and(|end| end <= batches_end);
    let Some(disk_bytes) = header.disk_bytes().filter(fits) else { return Ok(None) };
    if header.misplaced(place).is_some() {
        return Ok(None);
    }
    let raw = window.read(place.offset, disk_bytes as usize)?;
    // The batch checksum cannot detect one valid mark replacing another, because each mark ends with its own CRC.
    let is_of_batch = |(sector, offset): (&[u8; SECTOR_BYTES], _)| {
        Mark::of(sector, place.generations, offset) == Mark::Batch(place.batch)
    };
    let offsets = (place.offset..).step_by(SECTOR_BYTES);
    if !raw.as_chunks::<SECTOR_BYTES>().0.iter().zip(offsets).all(is_of_batch) {
        return Ok(None);
    }
    let hash = super::layout::batch_hash(raw);
    Ok(header.decode(raw).map(|batch| Found { batch, disk_bytes, hash }))
}

/// The error for a duplicate file number. The journal renames files and never copies them, so something else created
/// the file.
pub(super) const SECOND_OF_A_NUMBER: &str = "another file has the same number";
/// The number of the first file.
const FIRST_FILE: u64 = 1;
