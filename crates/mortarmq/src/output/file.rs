//! Protects a command's inputs from its output file.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::errors::Failure;

/// Rejects an output file that is one of the inputs, under any name or link.
pub(crate) fn check_not_input<'a>(output: &Path, inputs: impl IntoIterator<Item = &'a PathBuf>) -> Result<(), Failure> {
    let id = |path: &Path| path.metadata().ok().filter(|file| file.is_file()).map(|file| (file.dev(), file.ino()));
    let Some(input) = inputs.into_iter().find(|input| id(input).is_some_and(|input| Some(input) == id(output))) else {
        return Ok(());
    };
    let what = format!("{} is both the input and the output", input.display());
    Err(Failure::arguments(what, "choose a different output file"))
}
