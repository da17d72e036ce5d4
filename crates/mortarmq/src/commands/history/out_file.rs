//! The output file of `history convert` and `history slice`. An existing file is replaced only by a complete result.

use std::path::{Path, PathBuf};

use mortarmq_history::{Options, Reader, Recorder};
use tempfile::TempPath;

use crate::confirm::ConfirmArgs;
use crate::errors::{Failure, chain};
use crate::output::check_not_input;

/// A history that is being written.
pub(super) struct OutFile {
    pub(super) recorder: Recorder,
    /// The file that is written, and the existing one that it will replace.
    replacing: Option<(TempPath, PathBuf)>,
}

impl OutFile {
    /// Starts a file that is none of the inputs. On a terminal, asks before it replaces one, as after `--out *.jsonl`.
    pub(super) fn create(path: &Path, inputs: &[PathBuf], confirm: ConfirmArgs) -> Result<Self, Failure> {
        check_not_input(path, inputs)?;
        let mut replacing = None;
        let is_stream = path.starts_with("/dev") || path.starts_with("/proc");
        if let Some(old) = path
            .canonicalize()
            .ok()
            .filter(|old| !is_stream && old.metadata().is_ok_and(|it| it.is_file() && it.len() > 0))
        {
            confirm.ask("Replace the file", &path.display().to_string())?;
            // The name keeps its extension, which selects the compression.
            let aside = tempfile::Builder::new()
                .suffix(path.file_name().unwrap_or_default())
                .tempfile_in(old.with_file_name(""));
            let aside =
                aside.and_then(|aside| aside.as_file().set_permissions(old.metadata()?.permissions()).map(|()| aside));
            replacing = Some((aside.map_err(|error| unwritable(&error))?.into_temp_path(), old));
        }
        let target = replacing.as_ref().map_or(path, |(aside, _)| aside);
        Ok(Self {
            recorder: Recorder::create(target, Options::default()).map_err(|error| unwritable(&error))?,
            replacing,
        })
    }

    /// Completes the file, once `reader` is at its end.
    pub(super) fn finish(self, reader: &Reader) -> Result<(), Failure> {
        self.recorder.finish().map_err(|error| unwritable(&error))?;
        let Some((aside, old)) = self.replacing else { return Ok(()) };
        if reader.counts().records == 0 {
            let what = format!("the input has no readable record, so {} was not replaced", old.display());
            return Err(Failure::local(what, "check the order of the arguments"));
        }
        aside.persist(old).map_err(|error| unwritable(&error))
    }
}

fn unwritable(error: &dyn std::error::Error) -> Failure {
    Failure::local(chain(error), "check the output's directory and its free space")
}
