//! One run of a server, which logs to stderr and prints a banner whose last line is `ready`.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

/// A child process with its banner and log, which stay readable after it exits. Dropping it ends the process.
pub struct Process {
    child: Mutex<Child>,
    pid: Pid,
    /// Set at the line `ready`, or at the end of stdout.
    banner: Arc<OnceLock<Vec<String>>>,
    log: PathBuf,
    /// The length of the log when the process started.
    log_begin: u64,
    ready_deadline: Instant,
    grace_period: Duration,
}

/// The reason why a server did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// No port is free, or no more sockets can be opened.
    #[error("no free ports on this machine")]
    NoPorts,
    /// The log or the process could not be created.
    #[error("cannot run a child node: {0}")]
    Spawn(io::Error),
    /// The process exited or took too long. Holds the end of its log.
    #[error("the node did not become ready: {0}")]
    NotReady(String),
}

impl Process {
    /// Starts a process without waiting for it, and appends its stderr to `log`. When dropped, it gets `grace_period` between
    /// SIGTERM and SIGKILL.
    ///
    /// # Errors
    /// If the log or the process cannot be created.
    pub fn spawn(mut command: Command, log: PathBuf, grace_period: Duration) -> Result<Self, StartError> {
        let file = File::options().create(true).append(true).open(&log).map_err(StartError::Spawn)?;
        let log_begin = file.metadata().map_err(StartError::Spawn)?.len();

        let mut child = command.stdout(Stdio::piped()).stderr(file).spawn().map_err(StartError::Spawn)?;
        let banner = read_banner(child.stdout.take().expect("stdout is piped"));
        let ready_deadline = Instant::now() + READY_LIMIT;
        Ok(Self {
            pid: Pid::from_child(&child),
            child: Mutex::new(child),
            banner,
            log,
            log_begin,
            ready_deadline,
            grace_period,
        })
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.pid.as_raw_pid().unsigned_abs()
    }

    /// The lines of the banner; none while the process is starting.
    pub fn banner(&self) -> &[String] {
        if self.exit_status().is_some() {
            return self.banner.wait();
        }
        self.banner.get().map_or(&[], Vec::as_slice)
    }

    /// The rest of the banner's line that starts with the word `key`; empty if there is none.
    pub fn banner_value(&self, key: &str) -> &str {
        self.banner().iter().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')).unwrap_or_default().trim()
    }

    /// Whether the process has printed `ready`. Once it has exited, the result is final.
    pub fn is_ready(&self) -> bool {
        self.banner().last().is_some_and(|line| line == READY)
    }

    /// Whether [`Self::wait_until_ready`] would still wait.
    pub fn is_starting(&self) -> bool {
        self.banner.get().is_none() && Instant::now() < self.ready_deadline
    }

    /// Waits until the process has printed `ready`.
    ///
    /// # Errors
    /// If it exits first or takes too long.
    pub fn wait_until_ready(&self) -> Result<(), StartError> {
        poll(self.ready_deadline.saturating_duration_since(Instant::now()), || self.banner.get());
        if self.is_ready() { Ok(()) } else { Err(StartError::NotReady(self.log_tail(2))) }
    }

    /// What the process has logged.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub fn log(&self) -> io::Result<String> {
        let mut file = File::open(&self.log)?;
        file.seek(SeekFrom::Start(self.log_begin))?;

        let mut text = Vec::new();
        file.read_to_end(&mut text)?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    /// The last `count` lines that the process has logged, as one line.
    pub fn log_tail(&self, count: usize) -> String {
        log_tail(&self.log().unwrap_or_default(), count)
    }

    /// The exit status, if the process has exited.
    pub fn exit_status(&self) -> Option<ExitStatus> {
        self.child.lock().expect("no holder panics").try_wait().expect("the process is our child")
    }

    /// Waits at most `limit` for the process to exit.
    pub fn wait_for_exit(&self, limit: Duration) -> Option<ExitStatus> {
        poll(limit, || self.exit_status())
    }

    /// Sends a signal, unless the process has exited and its id may belong to another. Returns whether it was sent.
    pub fn signal(&self, signal: Signal) -> bool {
        self.exit_status().is_none() && kill_process(self.pid, signal).is_ok()
    }

    /// Simulates a crash with SIGKILL, and waits until the process is gone.
    pub fn kill(&self) {
        self.signal(Signal::KILL);
        self.child.lock().expect("no holder panics").wait().expect("the process is our child");
    }

    /// Sends SIGSTOP and waits until all threads have stopped. Returns `false` if the process has exited instead.
    #[must_use]
    pub fn pause(&self) -> bool {
        // `NOWAIT` leaves an exited process for `child` to reap.
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        self.signal(Signal::STOP)
            && matches!(waitid(WaitId::Pid(self.pid), options), Ok(Some(status)) if status.stopped())
    }

    pub(super) fn begin_shutdown(&self) {
        self.signal(if self.grace_period.is_zero() { Signal::KILL } else { Signal::TERM });
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.begin_shutdown();
        self.wait_for_exit(self.grace_period);
        self.kill();
    }
}

/// Joins the last `count` lines of a log. A failed start ends with two: the error and its remedy.
pub fn log_tail(log: &str, count: usize) -> String {
    let lines: Vec<&str> = log.lines().map(str::trim).collect();
    lines[lines.len().saturating_sub(count)..].join(" | ")
}

/// Reads on to the end of stdout, so that the process never blocks on a full pipe.
fn read_banner(stdout: ChildStdout) -> Arc<OnceLock<Vec<String>>> {
    let banner = Arc::new(OnceLock::new());
    let shared = Arc::clone(&banner);
    std::thread::spawn(move || {
        let mut lines = Vec::new();
        for line in BufReader::new(stdout).lines().map_while(Result::ok) {
            let is_last = line == READY;
            lines.push(line);
            if is_last {
                shared.get_or_init(|| lines.clone());
            }
        }
        shared.get_or_init(|| lines);
    });
    banner
}

fn poll<T>(limit: Duration, condition: impl Fn() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + limit;
    while condition().is_none() && Instant::now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
    }
    condition()
}

const READY: &str = "ready";
/// Longer than a start that replays a large journal on a busy machine.
const READY_LIMIT: Duration = Duration::from_secs(60);
/// Short, because tests time a start.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
