//! Runs one process for one message.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mortarmq_client::Delivery;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStderr, ChildStdin, Command};
use tokio::sync::watch;

use crate::commands::subscribe::row;
use crate::output::Cell;

/// The outcome of a command, which determines how its message is settled.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// Exit code 0.
    Succeeded,
    /// Exit code 65: the message can never be processed.
    Rejected(String),
    /// Any other exit status, with the tail of stderr.
    Failed(String),
    /// The shell or the command cannot be run; the message is not at fault.
    Unrunnable(String),
    /// Terminated by a stop request before it finished; the message is not at fault.
    Stopped,
}

/// Runs the command with the message on stdin. If the lease is lost or `is_stopped` becomes true, sends SIGTERM and
/// waits for the command to exit.
pub(super) async fn run(
    command: &str,
    topic: &str,
    delivery: &Delivery,
    mut is_stopped: watch::Receiver<bool>,
) -> Ending {
    let message = row(delivery);
    let mut child = match spawn(command, topic, delivery, &Cell::headers_json(&message.headers)) {
        Ok(child) => child,
        Err(error) => return Ending::Unrunnable(error.to_string()),
    };
    let group = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
    let work = finish(&mut child, &message.value);
    tokio::pin!(work);
    let is_lost = tokio::select! {
        ending = &mut work => return ending,
        () = delivery.lost() => true,
        _ = is_stopped.wait_for(|is_stopped| *is_stopped) => false,
    };
    if let Some(group) = group {
        // An error means that the process group has already exited.
        let _ = kill_process_group(group, Signal::TERM);
    }
    match work.await {
        Ending::Rejected(_) | Ending::Failed(_) if !is_lost => Ending::Stopped,
        ending => ending,
    }
}

/// Writes stdin and reads stderr until the command exits. Its background processes may keep both pipes open, so this
/// does not wait for them to close.
async fn finish(child: &mut Child, value: &[u8]) -> Ending {
    let feeding = feed(child.stdin.take().expect("stdin is piped"), value);
    let mut end = Vec::new();
    let status = {
        let reading = tail(child.stderr.take().expect("stderr is piped"), &mut end);
        let waiting = child.wait();
        tokio::pin!(feeding, reading, waiting);
        let (mut is_fed, mut is_read) = (false, false);
        let status = loop {
            tokio::select! {
                status = &mut waiting => break status,
                () = &mut feeding, if !is_fed => is_fed = true,
                () = &mut reading, if !is_read => is_read = true,
            }
        };
        if !is_read {
            let _ = tokio::time::timeout(LAST_WORDS, reading).await;
        }
        status
    };
    ending(status, end)
}

fn spawn(command: &str, topic: &str, delivery: &Delivery, headers: &str) -> std::io::Result<Child> {
    Command::new("sh")
        .arg("-c")
        .arg(command)
        .env("MORTARMQ_TOPIC", topic)
        .env("MORTARMQ_PARTITION", delivery.partition.to_string())
        .env("MORTARMQ_SEQUENCE", delivery.seq.to_string())
        // The environment cannot hold a zero byte.
        .env("MORTARMQ_KEY", OsStr::from_bytes(if delivery.key.contains(&0) { &[] } else { &delivery.key }))
        .env("MORTARMQ_KEY_BASE64", STANDARD.encode(&delivery.key))
        .env("MORTARMQ_HEADERS", headers)
        .env("MORTARMQ_ATTEMPT", delivery.attempt.to_string())
        .env("MORTARMQ_CAUSE", delivery.cause.word())
        // In a separate process group, SIGTERM reaches the shell's children, and Ctrl-C does not interrupt the command.
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::from(std::io::stderr()))
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
}

async fn feed(mut stdin: ChildStdin, value: &[u8]) {
    // The command need not read its stdin; only its exit code matters.
    let _ = stdin.write_all(value).await;
}

/// Forwards stderr and keeps its last bytes.
async fn tail(mut stderr: ChildStderr, end: &mut Vec<u8>) {
    let mut buffer = [0; 4096];
    while let Ok(count @ 1..) = stderr.read(&mut buffer).await {
        let _ = std::io::Write::write_all(&mut std::io::stderr(), &buffer[..count]);
        end.extend_from_slice(&buffer[..count]);
        let surplus = end.len().saturating_sub(ERROR_TEXT_BYTES);
        end.drain(..surplus);
    }
}

fn ending(status: std::io::Result<ExitStatus>, end: Vec<u8>) -> Ending {
    let (code, told) = match status {
        Ok(status) => (status.code(), status.to_string()),
        Err(error) => (None, format!("the command cannot be waited for: {error}")),
    };
    let end = String::from_utf8_lossy(&end);
    let text = if end.trim_end().is_empty() { told } else { end.trim_end().to_owned() };
    match code {
        Some(0) => Ending::Succeeded,
        Some(REJECTED) => Ending::Rejected(text),
        // The shell's codes for a command that is not executable or not found.
        Some(126 | 127) => Ending::Unrunnable(text),
        _ => Ending::Failed(text),
    }
}

/// How long to keep reading stderr after the command exits.
const LAST_WORDS: Duration = Duration::from_millis(500);
/// EX_DATAERR.
///
/// # Source
/// sysexits(3).
const REJECTED: i32 = 65;
/// The number of trailing stderr bytes sent as error text.
const ERROR_TEXT_BYTES: usize = 512;
