//! Test helpers: run the binary under test as a child broker process, and run commands against it.

mod cluster;

use std::fs::File;
use std::io::{Read, Write};
use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use mortarmq_testbed::cluster::{Node, Reservation, command};
use rustix::process::Signal;
use ureq::tls::TlsConfig;

pub(crate) use cluster::{ADMIN_PASSWORD, Cluster, SECRET};

const BINARY: &str = env!("CARGO_BIN_EXE_mortarmq");

/// Keeps the user's contexts and terminal out of the tests.
const ENVIRONMENT: [(&str, &str); 2] = [("XDG_CONFIG_HOME", "/nonexistent"), ("TERM", "dumb")];

/// A [`Node`] of the binary under test, with methods that panic on failure. It is killed on drop.
pub(crate) struct Broker {
    node: Node,
    _ports: Reservation,
}

impl Broker {
    /// Describes a broker on free ports with its data in `dir`, without starting it.
    pub(crate) fn new(dir: &Path, flags: &[&str]) -> Self {
        let mut ports = Reservation::default();
        let mut node = Node::new(BINARY.as_ref(), dir, ports.addresses().expect("free ports"));
        for (name, value) in ENVIRONMENT {
            node.set_env(name, value);
        }
        node.set_env("CLICOLOR_FORCE", 0);

        let mut broker = Self { node, _ports: ports };
        broker.set_flags(flags);
        broker
    }

    /// Starts a broker and waits until it is ready. Its log is `dir` with the extension `log`.
    pub(crate) fn start(dir: &Path) -> Self {
        Self::start_with(dir, &[])
    }

    /// As [`Self::start`], with more flags for `serve`.
    pub(crate) fn start_with(dir: &Path, flags: &[&str]) -> Self {
        let mut broker = Self::spawn_with(dir, flags);
        broker.wait_until_ready();
        broker
    }

    /// As [`Self::start_with`], without waiting until it is ready.
    pub(crate) fn spawn_with(dir: &Path, flags: &[&str]) -> Self {
        let mut broker = Self::new(dir, flags);
        broker.spawn();
        broker
    }

    /// Replaces the flags for the next start.
    pub(crate) fn set_flags(&mut self, flags: &[&str]) {
        self.flags.clear();
        self.add_flags(flags);

        // `--dev` would override settings in the config file, and turn security off.
        if !flags.contains(&"--config") && !self.environment.contains_key("MORTARMQ_ADMIN_PASSWORD") {
            self.add_flags(&["--dev"]);
            // Otherwise the tests would compete for the customary ports.
            for listener in ["--listen-sqs", "--listen-amqp"] {
                if !flags.contains(&listener) {
                    self.add_flags(&[listener, "off"]);
                }
            }
        }
    }

    /// Makes every start run a shell command first, such as `ulimit` or `cd`.
    pub(crate) fn set_prelude(&mut self, prelude: &str) {
        self.program = ["sh", "-c", &format!("{prelude} && exec \"$0\" \"$@\""), BINARY].map(Into::into).into();
    }

    /// Kills it if it runs, and starts it with its current flags, without waiting.
    pub(crate) fn spawn(&mut self) {
        self.node.spawn().expect("the binary runs");
    }

    /// Starts it again with the same data and addresses, but without extra flags.
    pub(crate) fn restart(&mut self) {
        self.restart_with(&[]);
    }

    /// As [`Self::restart`], with more flags for `serve`.
    pub(crate) fn restart_with(&mut self, flags: &[&str]) {
        self.spawn_again_with(flags);
        self.wait_until_ready();
    }

    /// As [`Self::restart_with`], without waiting until it is ready.
    pub(crate) fn spawn_again_with(&mut self, flags: &[&str]) {
        self.set_flags(flags);
        self.spawn();
    }

    /// Sends a GET to the admin listener and returns status and body. Fails if the broker is down.
    pub(crate) fn get(&self, path: &str) -> Result<(u16, String), ureq::Error> {
        self.get_with(path, None, TlsConfig::default())
    }

    /// As [`Self::get`], with an `Authorization` header and TLS settings.
    pub(crate) fn get_with(
        &self,
        path: &str,
        authorization: Option<&str>,
        tls: TlsConfig,
    ) -> Result<(u16, String), ureq::Error> {
        let config = ureq::Agent::config_builder().http_status_as_error(false).proxy(None).tls_config(tls);
        let mut request = config.build().new_agent().get(format!("{}{path}", self.admin_addr));
        if let Some(authorization) = authorization {
            request = request.header("authorization", authorization);
        }
        let mut response = request.call()?;
        Ok((response.status().as_u16(), response.body_mut().read_to_string()?))
    }

    /// Returns the value of a metric, or `None` if the broker is down or does not report it.
    pub(crate) fn metric(&self, series: &str) -> Option<u64> {
        let (_, text) = self.get("/metrics").ok()?;
        text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
    }

    /// Whether it has printed `ready`. Once it was killed the answer is final.
    pub(crate) fn has_become_ready(&self) -> bool {
        self.process().is_ready()
    }

    /// Every line that it printed up to `ready`.
    pub(crate) fn banner(&self) -> &[String] {
        self.process().banner()
    }

    /// Returns the log output since this process started.
    pub(crate) fn log_since_start(&self) -> String {
        self.process().log().expect("the log can be read")
    }

    /// Returns a memory figure from `/proc/PID/status`, such as `VmRSS`.
    pub(crate) fn memory_bytes(&self, field: &str) -> usize {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.process().pid())).expect("the broker runs");
        let value = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).expect("the field");
        value.trim_end_matches("kB").trim().parse::<usize>().expect("a number of KiB") << 10
    }

    /// Sends SIGSTOP and waits until all threads have stopped.
    pub(crate) fn pause(&self) {
        assert!(self.process().pause(), "the broker ended by itself; its log:\n{}", self.log_since_start());
    }

    /// Resumes the broker after [`Self::pause`].
    pub(crate) fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Sends it a signal.
    pub(crate) fn signal(&self, signal: Signal) {
        self.process().signal(signal);
    }

    /// Stops the broker with SIGTERM and returns its exit code.
    pub(crate) fn stop(&mut self) -> Option<i32> {
        self.signal(Signal::TERM);
        self.wait_for_end()
    }

    /// Waits for the broker to exit and returns its exit code.
    pub(crate) fn wait_for_end(&mut self) -> Option<i32> {
        self.process().wait_for_exit(Duration::from_secs(20)).expect("the broker exits in time").code()
    }

    /// The data directory.
    pub(crate) fn data_dir(&self) -> String {
        self.data_dir.to_str().expect("temporary folders have names of text").to_owned()
    }

    /// A command of the binary that talks to this broker.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = mortarmq();
        command.env("MORTARMQ_SERVER", &self.client_addr).env("MORTARMQ_ADMIN", &self.admin_addr);
        command.args(args).stdin(Stdio::null());
        command
    }

    /// Runs a command to completion.
    pub(crate) fn run(&self, args: &[&str]) -> Done {
        Done::of(self.command(args).output().expect("the binary runs"))
    }

    /// Runs a command to completion with `input` on stdin.
    pub(crate) fn run_with_stdin(&self, args: &[&str], input: &[u8]) -> Done {
        let mut command = self.command(args);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the binary runs");
        child.stdin.take().expect("stdin is piped").write_all(input).expect("it reads stdin");
        Done::of(child.wait_with_output().expect("it ends"))
    }

    /// Runs a command, asserts exit code 0, and returns its stdout.
    pub(crate) fn rows(&self, args: &[&str]) -> String {
        let done = self.run(args);
        assert_eq!(done.code, Some(0), "{args:?}: {}{}", done.stdout, done.stderr);
        done.stdout
    }

    /// Runs a command to completion with a terminal as its stdout.
    pub(crate) fn run_on_terminal(&self, args: &[&str]) -> Done {
        let (mut ours, theirs) = terminal();
        let mut command = self.command(args);
        let child = command.stdout(theirs).stderr(Stdio::piped()).spawn().expect("the binary runs");
        // Close our last copy of the child's side, so that the read ends (with an error) when the command exits.
        drop(command);
        let mut shown = Vec::new();
        let _ = ours.read_to_end(&mut shown);
        let mut done = Done::of(child.wait_with_output().expect("it ends"));
        done.stdout = String::from_utf8(shown).expect("output is text").replace("\r\n", "\n");
        done
    }

    /// Waits until it has printed `ready`.
    pub(crate) fn wait_until_ready(&mut self) {
        if let Err(error) = self.node.wait_until_ready() {
            panic!("{error}; it printed {:?}; its log:\n{}", self.banner(), self.log_since_start());
        }
    }
}

impl Deref for Broker {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl DerefMut for Broker {
    fn deref_mut(&mut self) -> &mut Node {
        &mut self.node
    }
}

/// Starts a broker whose topic `orders` has one partition. `flags` go to `topics create`.
pub(crate) fn broker_with_topic(flags: &[&str]) -> (tempfile::TempDir, Broker) {
    let folder = tempfile::tempdir().expect("a directory");
    let broker = Broker::start_with(&folder.path().join("data"), &["--disk-reserve-bytes", "0"]);
    broker.rows(&[&["topics", "create", "orders", "--partitions", "1"], flags].concat());
    (folder, broker)
}

/// Opens a pseudoterminal. Returns the test's side, then the command's side.
pub(crate) fn terminal() -> (File, File) {
    use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY;
    #[cfg(target_os = "linux")]
    let flags = flags | OpenptFlags::CLOEXEC;
    let ours = openpt(flags).expect("a terminal");
    grantpt(&ours).and_then(|()| unlockpt(&ours)).expect("the terminal unlocks");
    let name = ptsname(&ours, Vec::new()).expect("the terminal has a name");
    let theirs = File::options().read(true).write(true).open(name.to_str().expect("a path of text"));
    (ours.into(), theirs.expect("the terminal opens"))
}

/// Returns a free port that no other test will get.
pub(crate) fn free_port() -> u16 {
    ManuallyDrop::new(Reservation::default()).port().expect("a free port")
}

/// The result of a finished command.
#[derive(Debug)]
pub(crate) struct Done {
    /// The exit code; none after a signal.
    pub(crate) code: Option<i32>,
    /// The captured stdout.
    pub(crate) stdout: String,
    /// The captured stderr.
    pub(crate) stderr: String,
}

impl Done {
    /// Converts a process's output.
    pub(crate) fn of(output: Output) -> Self {
        Self {
            code: output.status.code(),
            stdout: String::from_utf8(output.stdout).expect("output is text"),
            stderr: String::from_utf8(output.stderr).expect("messages are text"),
        }
    }
}

/// The binary under test, without the user's `MORTARMQ_` environment variables.
pub(crate) fn mortarmq() -> Command {
    let mut command = command(BINARY);
    command.envs(ENVIRONMENT).env_remove("NO_COLOR").env_remove("CLICOLOR").env_remove("CLICOLOR_FORCE");
    command
}

/// Runs the binary without a broker.
pub(crate) fn run(args: &[&str]) -> Done {
    Done::of(mortarmq().args(args).stdin(Stdio::null()).output().expect("the binary runs"))
}

/// Runs the binary with extra environment variables and `input` on stdin.
pub(crate) fn run_with(args: &[&str], environment: &[(&str, &str)], input: &[u8]) -> Done {
    let mut command = mortarmq();
    command.args(args).envs(environment.iter().copied());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the binary runs");
    // A command that rejects its arguments does not read stdin.
    let _ = child.stdin.take().expect("stdin is piped").write_all(input);
    Done::of(child.wait_with_output().expect("it ends"))
}

/// Waits until a condition holds.
pub(crate) fn wait_for<T>(limit: Duration, mut condition: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = condition() {
            return found;
        }
        assert!(started.elapsed() < limit, "the condition did not hold within {limit:?}");
        std::thread::sleep(Duration::from_millis(10));
    }
}
