//! The history reader: merges several files into one stream of records.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use memchr::memmem;
use thiserror::Error;

use crate::parse::{Dialect, Unreadable, parse_line};
use crate::record::Record;
use crate::source::{Lines, Next, Source};

/// Resource limits for a [`Reader`].
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum line length in bytes; 16 MiB by default. `run` and `end` records grow with the number of groups.
    pub line_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { line_bytes: 16 << 20 }
    }
}

/// A file could not be opened or read. Invalid content is reported as [`Unreadable`] instead.
#[derive(Debug, Error)]
#[error("cannot read {}", path.display())]
pub struct ReadError {
    /// The path of the file.
    pub path: PathBuf,
    /// The underlying I/O error.
    #[source]
    pub source: io::Error,
}

/// The location of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LineAt {
    /// The index of the file among those given to the reader, from 0.
    pub file: u32,
    /// The line number, from 1. For corrupt compressed data, the line at which decompression failed.
    pub line: u64,
}

/// A non-blank line and the result of parsing it.
#[derive(Debug)]
pub struct ReadLine<'a> {
    /// The location of the line.
    pub at: LineAt,
    /// The record, or the reason why the line is not one.
    pub content: Result<Record<'a>, Unreadable>,
    /// The raw line without its newline; empty if it could not be read.
    pub text: &'a [u8],
}

/// Counts of the lines read so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Valid records.
    pub records: u64,
    /// Lines that are not valid records, for any reason.
    pub unreadable: u64,
    /// Files that end in the middle of a record. Each also counts as one unreadable line.
    pub torn: u64,
    /// Compressed files with corrupt data. Each also counts as one unreadable line, however many lines were lost.
    pub damaged: u64,
}

/// Reads one or more files as one stream of records, in constant memory.
///
/// With several files, the reader always continues with the file whose next line has the earliest call time.
pub struct Reader {
    files: Vec<OneFile>,
    /// Files that have a line, by when it was called and then by their place. Empty for a single file, which needs none.
    order: BinaryHeap<Reverse<(u64, usize)>>,
    /// The file whose line was handed out last; its next line is looked for only now, since the one before was lent.
    lent: Option<usize>,
    counts: Counts,
}

struct OneFile {
    lines: Lines,
    head: Option<Next>,
    dialect: Dialect,
}

impl Reader {
    /// Opens the files at `paths`.
    ///
    /// # Errors
    /// If a file cannot be opened or its first bytes cannot be read.
    pub fn open(paths: &[PathBuf], limits: Limits) -> Result<Self, ReadError> {
        let open = |path: &PathBuf| Source::open(path).map_err(|source| ReadError { path: path.clone(), source });
        Ok(Self::new(paths.iter().map(open).collect::<Result<_, _>>()?, limits))
    }

    /// Creates a reader from sources that are already open.
    #[must_use]
    pub fn new(sources: Vec<Source>, limits: Limits) -> Self {
        let file =
            |source| OneFile { lines: Lines::new(source, limits.line_bytes), head: None, dialect: Dialect::Ours };
        let files: Vec<OneFile> = sources.into_iter().map(file).collect();
        // Every file is looked into before the first line: as if each had just lent one, called at 0.
        let order = (0..files.len()).map(|file| Reverse((0, file))).collect();
        Self { files, order, lent: None, counts: Counts::default() }
    }

    /// Returns the next non-blank line, or `None` at the end of the input.
    ///
    /// # Errors
    /// If a file cannot be read. Reading cannot continue after an error.
    pub fn next_line(&mut self) -> Result<Option<ReadLine<'_>>, ReadError> {
        let Some(file) = self.next_file()? else { return Ok(None) };
        self.lent = Some(file);
        let one = &mut self.files[file];
        let head = one.head.take().expect("next_file returns a file with a pending line");
        let at = LineAt { file: u32::try_from(file).unwrap_or(u32::MAX), line: one.lines.line() };
        let (content, text): (Result<Record<'_>, Unreadable>, &[u8]) = match head {
            Next::Line { range, ended } => {
                let line = one.lines.bytes(range);
                let parsed = parse_line(line, &mut one.dialect);
                // A torn line is bad JSON that nothing follows; one that only lacks its newline is a record.
                let is_torn = !ended && matches!(parsed, Err(Unreadable::Json { .. }));
                (if is_torn { Err(Unreadable::Torn) } else { parsed }, line)
            }
            Next::TooLong => (Err(Unreadable::TooLong { limit: one.lines.limit() }), &[]),
            Next::Torn => (Err(Unreadable::Torn), &[]),
            Next::Damaged(reason) => (Err(Unreadable::Damaged { reason }), &[]),
        };
        self.counts.count(content.as_ref().err());
        Ok(Some(ReadLine { at, content, text }))
    }

    /// Returns the counts of the lines read so far.
    #[must_use]
    pub const fn counts(&self) -> Counts {
        self.counts
    }

    /// Returns the file paths, indexed by [`LineAt::file`].
    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        self.files.iter().map(|file| &*file.lines.source().path)
    }

    /// Formats a location as `FILE:LINE`.
    #[must_use]
    pub fn name(&self, at: LineAt) -> String {
        let path = self
            .files
            .get(at.file as usize)
            .map_or(Cow::Borrowed("?"), |file| file.lines.source().path.to_string_lossy());
        format!("{path}:{}", at.line)
    }

    /// Returns the bytes read from all files so far, before decompression. Useful for showing progress.
    #[must_use]
    pub fn bytes_read(&self) -> u64 {
        self.files.iter().map(|file| file.lines.source().tally.bytes()).sum()
    }

    /// Returns the total size of the files before decompression, or `None` if a source is not a regular file.
    #[must_use]
    pub fn bytes_total(&self) -> Option<u64> {
        self.files.iter().map(|file| file.lines.source().total_bytes).sum()
    }

    /// The file whose line comes next.
    fn next_file(&mut self) -> Result<Option<usize>, ReadError> {
        if let [only] = &mut *self.files {
            only.head = only.advance()?;
            return Ok(only.head.is_some().then_some(0));
        }
        if let Some(lent) = self.lent.take() {
            self.order.push(Reverse((0, lent)));
        }
        loop {
            let Some(Reverse((_, file))) = self.order.pop() else { return Ok(None) };
            let one = &mut self.files[file];
            if one.head.is_some() {
                return Ok(Some(file));
            }
            one.head = one.advance()?;
            if let Some(head) = &one.head {
                self.order.push(Reverse((one.called_at(head), file)));
            }
        }
    }
}

impl OneFile {
    fn advance(&mut self) -> Result<Option<Next>, ReadError> {
        self.lines.next().map_err(|source| ReadError { path: self.lines.source().path.clone(), source })
    }

    /// When the line was called, found without parsing it: this decides the order of files only, and of that nothing is
    /// promised. A line that does not say comes at once.
    fn called_at(&self, head: &Next) -> u64 {
        let Next::Line { range, .. } = head else { return 0 };
        let line = self.lines.bytes(Range::clone(range));
        let Some(start) = CALLED_WORDS.iter().find_map(|word| Some(memmem::find(line, word)? + word.len())) else {
            return 0;
        };
        let number = line[start..].trim_ascii_start().iter().take_while(|byte| byte.is_ascii_digit());
        number.fold(0, |sum: u64, digit| sum.saturating_mul(10).saturating_add(u64::from(digit - b'0')))
    }
}

impl Counts {
    fn count(&mut self, unreadable: Option<&Unreadable>) {
        let Some(unreadable) = unreadable else {
            self.records += 1;
            return;
        };
        self.unreadable += 1;
        self.torn += u64::from(matches!(unreadable, Unreadable::Torn));
        self.damaged += u64::from(matches!(unreadable, Unreadable::Damaged { .. }));
    }
}

/// What stands before the time of a line.
const CALLED_WORDS: [&[u8]; 2] = [b"\"call\":", b"\"at\":"];

#[cfg(test)]
mod tests;
