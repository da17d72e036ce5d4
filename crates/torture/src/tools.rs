//! Locates and runs the system programs that a run needs.

use std::fs::File;
use std::io::{Read, Seek};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use crate::failure::{Failure, Outcome, machine};
use crate::wait::wait_for;

/// Runs a program to completion.
///
/// # Errors
/// If it cannot be run or exits with a nonzero status. The error includes its output.
pub(crate) fn sh(program: &str, args: &[&str]) -> Outcome {
    let mut command = Command::new(program);
    command.args(args);
    run(&mut command).map(drop)
}

/// Runs a command to completion and returns its stdout.
///
/// # Errors
/// As [`sh`].
pub(crate) fn run(command: &mut Command) -> Outcome<String> {
    let shown = shown(command);
    let done = command.stdin(Stdio::null()).output().map_err(machine(shown.clone()))?;
    said(shown, &done)
}

/// Like [`run`], for a long-running command. Kills it if it exceeds `limit` or `holds` fails.
///
/// # Errors
/// As [`sh`], the error from `holds`, or `Broken` on timeout. The process has exited in every case.
pub(crate) fn run_while(command: &mut Command, limit: Duration, mut holds: impl FnMut() -> Outcome) -> Outcome<String> {
    let shown = shown(command);
    let failed = || machine(shown.clone());
    // Use files, because nothing would drain a pipe while the command runs.
    let [mut stdout, mut stderr] = [tempfile::tempfile().map_err(failed())?, tempfile::tempfile().map_err(failed())?];
    command.stdin(Stdio::null());
    command.stdout(stdout.try_clone().map_err(failed())?).stderr(stderr.try_clone().map_err(failed())?);
    let mut child = command.spawn().map_err(failed())?;
    let ended = wait_for(&shown, limit, || {
        holds()?;
        child.try_wait().map_err(failed())
    });
    if ended.is_err() {
        // An error means that the process has already exited.
        let _ = child.kill();
        let _ = child.wait();
    }
    let status = ended?;
    let read = |file: &mut File| {
        let mut bytes = Vec::new();
        file.rewind().and_then(|()| file.read_to_end(&mut bytes)).map_err(failed())?;
        Ok::<_, Failure>(bytes)
    };
    let done = Output { status, stdout: read(&mut stdout)?, stderr: read(&mut stderr)? };
    said(shown, &done)
}

/// Returns the stdout of a successful command, or else an error with all its output.
fn said(shown: String, done: &Output) -> Outcome<String> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if done.status.success() {
        return Ok(text(&done.stdout));
    }
    let said = [text(&done.stdout), text(&done.stderr), done.status.to_string()].join(" ");
    Err(Failure::Tool { command: shown, said: said.trim().to_owned() })
}

/// A command as one would type it.
fn shown(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(|word| word.to_string_lossy().into_owned()).collect::<Vec<_>>().join(" ")
}

/// Finds a program on the search path.
pub(crate) fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).chain([PathBuf::from("/usr/sbin"), PathBuf::from("/sbin")]).find_map(|folder| {
        let file = folder.join(program);
        file.is_file().then_some(file)
    })
}

/// Finds libfaketime, which gives a process a different wall clock, if it is installed.
pub(crate) fn find_faketime() -> Option<PathBuf> {
    let folders = std::fs::read_dir("/usr/lib").ok()?.flatten().map(|entry| entry.path());
    let files = folders.chain([PathBuf::from("/usr/lib"), PathBuf::from("/usr/local/lib")]);
    files.map(|folder| folder.join(Path::new("faketime/libfaketime.so.1"))).find(|file| file.is_file())
}
