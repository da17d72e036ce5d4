//! Runs this binary as a child process: either a node for `bench`, `soak` and `demo`, which is started in a directory and can be
//! killed and restarted, or a baseline server for `bench`. For a cluster of nodes, see `child_cluster.rs`.

use std::borrow::Cow;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use mortarmq_history::{Fault, Record};
use rustix::process::{Pid, Signal, kill_process};

use crate::admin::AdminArgs;
use crate::contexts::ContextArg;
use crate::errors::Failure;
use crate::tls::TlsArgs;

/// A running child process. Dropping it stops the process.
pub(crate) struct ChildNode {
    child: Child,
    data_dir: PathBuf,
    launch: Launch,
    /// The client address.
    pub(crate) client: String,
    /// The admin API address.
    pub(crate) admin: String,
    /// The HTTP API address. It changes with every restart.
    pub(crate) http: String,
    /// The URL of the SQS API.
    pub(crate) sqs: String,
    /// The state of the data directory, from the banner: `new` or `recovered 2,000 messages in 0.1 s`.
    pub(crate) found: String,
}

/// Launch settings other than the directory and the client and admin addresses.
#[derive(Clone, Debug, Default)]
pub(crate) struct Launch {
    /// Flags of `serve`.
    pub(crate) flags: Vec<String>,
    /// Environment variables, for settings that must not appear in the process list.
    pub(crate) environment: Vec<(&'static str, String)>,
}

/// A process that is not ready yet.
pub(crate) struct Starting {
    node: ChildNode,
    lines: mpsc::Receiver<String>,
}

impl ChildNode {
    /// Starts a node on free ports of this machine and waits until it is ready.
    ///
    /// # Errors
    /// If the node cannot be started or does not become ready. The failure includes the end of its log.
    pub(crate) fn start(data_dir: &Path) -> Result<Self, Failure> {
        Self::begin(data_dir, &address()?, &address()?, Launch::default())?.ready()
    }

    /// Starts a node on these addresses without waiting for it.
    ///
    /// # Errors
    /// If the process cannot be started.
    pub(crate) fn begin(data_dir: &Path, client: &str, admin: &str, launch: Launch) -> Result<Starting, Failure> {
        let mut command = command()?;
        command.args(["serve", "--dev", "--listen-client", client, "--listen-admin", admin]);
        // `bench` has thousands of waiting consumers, all with one identity.
        command.args(["--listen-http", "127.0.0.1:0", "--max-consumes-per-identity", "4096"]);
        command.args(["--listen-sqs", "127.0.0.1:0"]);
        // The directory is temporary and may be in memory, so do not reserve disk space.
        command.args(["--disk-reserve-bytes", "0"]).args(&launch.flags).arg("--data-dir").arg(data_dir);
        command.envs(launch.environment.iter().map(|(name, value)| (name, value)));
        Self::spawn(command, Stdio::null(), data_dir, launch)
    }

    /// Starts a baseline server in its own directory and waits until it is ready. `followers` must already be running.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub(crate) fn start_floor(kind: &str, folder: &Path, followers: &[Self]) -> Result<Self, Failure> {
        std::fs::create_dir_all(folder).map_err(|error| failed(&error))?;
        let mut command = command()?;
        command.args(["bench-floor", "--kind", kind, "--folder"]).arg(folder);
        for follower in followers {
            command.args(["--follower", &follower.client]);
        }
        // The server exits when its stdin closes.
        Self::spawn(command, Stdio::piped(), folder, Launch::default())?.ready()
    }

    fn spawn(mut command: Command, stdin: Stdio, data_dir: &Path, launch: Launch) -> Result<Starting, Failure> {
        let log_file = File::create(log_path(data_dir)).map_err(|error| failed(&error))?;
        command.stdin(stdin).stdout(Stdio::piped()).stderr(log_file);
        let mut child = command.spawn().map_err(|error| failed(&error))?;
        let lines = lines_of(child.stdout.take().expect("stdout is piped"));
        let (client, admin, http, sqs, found) = Default::default();
        let node = Self { child, data_dir: data_dir.to_path_buf(), launch, client, admin, http, sqs, found };
        Ok(Starting { node, lines })
    }

    /// Builds the history record of a kill, which lasts from the signal until the node is ready again.
    ///
    /// # Units
    /// Nanoseconds of the history's clock.
    pub(crate) fn killed(node: u16, call_ns: u64, ret_ns: u64) -> Record<'static> {
        let (kind, node) = (Cow::Borrowed("kill"), Some(Cow::Owned(node.to_string())));
        Record::Fault(Fault { kind, node, call: call_ns, ret: Some(ret_ns) })
    }

    /// Kills the process with SIGKILL, to simulate a crash.
    pub(crate) fn kill(&mut self) -> Result<(), Failure> {
        self.child.kill().and_then(|()| self.child.wait()).map(drop).map_err(|error| failed(&error))
    }

    /// Restarts the node in the same directory, on new addresses.
    pub(crate) fn restart(&mut self) -> Result<(), Failure> {
        *self = Self::start(&self.data_dir)?;
        Ok(())
    }

    /// Restarts the node in the same directory, on the same addresses.
    pub(crate) fn restart_in_place(&mut self) -> Result<(), Failure> {
        let admin = self.admin.trim_start_matches("http://");
        *self = Self::begin(&self.data_dir, &self.client, admin, self.launch.clone())?.ready()?;
        Ok(())
    }

    /// Sends SIGTERM without waiting. The node closes its journal, which leaves the directory fit for inspection.
    pub(crate) fn ask_to_end(&mut self) {
        if let Ok(None) = self.child.try_wait()
            && let Some(pid) = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw)
        {
            let _ = kill_process(pid, Signal::TERM);
        }
    }

    /// Returns the process id.
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the arguments for connecting to the node's admin API.
    pub(crate) fn admin_args(&self) -> AdminArgs {
        AdminArgs { admin: self.admin.clone(), token: None, tls: TlsArgs::default(), context: ContextArg::default() }
    }
}

impl Starting {
    /// Waits until the process is ready.
    ///
    /// # Errors
    /// If it does not become ready. The failure includes the end of its log.
    pub(crate) fn ready(self) -> Result<ChildNode, Failure> {
        let Self { mut node, lines } = self;
        loop {
            let Ok(line) = lines.recv_timeout(READY_LIMIT) else {
                let what = format!("the node did not become ready: {}", log_tail(&log_path(&node.data_dir)));
                return Err(Failure::local(what, "check for a full disk or a shortage of ports, then retry"));
            };
            let (word, rest) = line.split_once(' ').unwrap_or((line.as_str(), ""));
            let rest = rest.trim();
            match word {
                "client" => node.client = rest.to_owned(),
                "admin" => node.admin = rest.to_owned(),
                "http" => node.http = rest.to_owned(),
                "sqs" => node.sqs = rest.to_owned(),
                "data" => {
                    node.found = rest.rsplit_once(" (").map_or("", |(_, found)| found.trim_end_matches(')')).to_owned();
                }
                "ready" => return Ok(node),
                _ => {}
            }
        }
    }
}

/// Reserves a loopback address that stays reserved while its node is down.
///
/// # Errors
/// If no port is free.
pub(crate) fn address() -> Result<String, Failure> {
    let none = |_| Failure::local("no free ports on this machine", "stop programs that use many ports, then retry");
    crate::ports::claim().map(|port| format!("127.0.0.1:{port}")).map_err(none)
}

/// Forwards lines until end of file. It keeps reading after the receiver is dropped, so the child never blocks on a
/// full pipe.
fn lines_of(stdout: impl std::io::Read + Send + 'static) -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || {
        for line in BufReader::new(stdout).lines().map_while(Result::ok) {
            let _ = sender.send(line);
        }
    });
    lines
}

impl Drop for ChildNode {
    fn drop(&mut self) {
        self.ask_to_end();
        for _ in 0..STOP_ROUNDS {
            if !matches!(self.child.try_wait(), Ok(None)) {
                return;
            }
            std::thread::sleep(STOP_PAUSE);
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns a command for this binary without the `MORTARMQ_*` variables, which are meant for the user's own node.
pub(crate) fn command() -> Result<Command, Failure> {
    let binary = std::env::current_exe().map_err(|error| failed(&error))?;
    let mut command = Command::new(binary);
    // The alias of `MORTARMQ_ADMIN_PASSWORD`.
    command.env_remove("NARAD_ADMIN_PASSWORD");
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("MORTARMQ_") {
            command.env_remove(name);
        }
    }
    Ok(command)
}

/// The last two lines of a log, which hold the error and the remedy of a failed start.
pub(crate) fn log_tail(log: &Path) -> String {
    let log = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = log.lines().map(str::trim).collect();
    lines[lines.len().saturating_sub(2)..].join(" | ")
}

/// The log is next to the data directory, which must contain only the node's files.
fn log_path(data_dir: &Path) -> PathBuf {
    data_dir.with_extension("log")
}

fn failed(error: &std::io::Error) -> Failure {
    Failure::local(format!("cannot run a child node: {error}"), "check the temporary directory and the mortarmq binary")
}

/// Longer than a startup that replays a large journal.
const READY_LIMIT: Duration = Duration::from_secs(30);
const STOP_PAUSE: Duration = Duration::from_millis(20);
/// Three seconds in total, which is longer than a graceful shutdown.
const STOP_ROUNDS: u32 = 150;
