//! Test helpers: run the binary under test as a child broker process, and run commands against it.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

pub(crate) use mortarmq_testbed::cluster::ports;
use ureq::tls::TlsConfig;

/// A running broker. It is killed on drop.
pub(crate) struct Broker {
    child: Child,
    dir: PathBuf,
    /// The client address: `127.0.0.1:PORT`.
    pub(crate) client_addr: String,
    /// The admin API address: `http://127.0.0.1:PORT`.
    pub(crate) admin_addr: String,
    /// The HTTP API address: `http://127.0.0.1:PORT`. It changes with a restart.
    pub(crate) http_addr: String,
    /// The SQS API address in the same form; empty unless the flags have `--listen-sqs`.
    pub(crate) sqs_addr: String,
    /// The banner's summary of the data directory: `new` or `recovered 2,000 messages in 0.1 s`.
    pub(crate) found: String,
    /// Every line that it printed up to `ready`.
    pub(crate) banner: Vec<String>,
    /// The output lines after the banner.
    lines: mpsc::Receiver<String>,
    log: PathBuf,
    /// The length of the log when this process started.
    log_begin: u64,
}

impl Broker {
    /// Starts a broker on free ports with its data in `dir`, and waits until it is ready. Its log is `dir` with the
    /// extension `log`.
    pub(crate) fn start(dir: &Path) -> Self {
        Self::start_with(dir, &[])
    }

    /// As [`Self::start`], with more flags for `serve`.
    pub(crate) fn start_with(dir: &Path, flags: &[&str]) -> Self {
        Self::start_at(dir, &address(), &address(), flags)
    }

    /// As [`Self::start_with`], without waiting until it is ready.
    pub(crate) fn spawn_with(dir: &Path, flags: &[&str]) -> Self {
        Self::spawn_at(dir, &address(), &address(), flags)
    }

    fn start_at(dir: &Path, client: &str, admin: &str, flags: &[&str]) -> Self {
        let mut broker = Self::spawn_at(dir, client, admin, flags);
        broker.wait_until_ready();
        broker
    }

    /// As [`Self::spawn_with`], with `folder` as the working directory.
    pub(crate) fn spawn_in(folder: &Path, dir: &Path, flags: &[&str]) -> Self {
        let mut command = mortarmq();
        command.current_dir(folder);
        Self::spawn_from(command, dir, [&address(), &address()], flags)
    }

    /// As [`Self::spawn_with`], with extra environment variables.
    pub(crate) fn spawn_with_environment(dir: &Path, flags: &[&str], environment: &[(&str, &str)]) -> Self {
        let mut command = mortarmq();
        command.envs(environment.iter().copied());
        Self::spawn_from(command, dir, [&address(), &address()], flags)
    }

    /// As [`Self::spawn_with`], under a hard limit on open files.
    pub(crate) fn spawn_with_open_files(dir: &Path, flags: &[&str], limit: u32) -> Self {
        let (binary, mut command) = (mortarmq(), Command::new("sh"));
        for (name, value) in binary.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command.args(["-c", &format!("ulimit -n {limit} && exec \"$0\" \"$@\"")]).arg(binary.get_program());
        Self::spawn_from(command, dir, [&address(), &address()], flags)
    }

    /// As [`Self::spawn_with`], at these addresses.
    pub(crate) fn spawn_at(dir: &Path, client: &str, admin: &str, flags: &[&str]) -> Self {
        Self::spawn_from(mortarmq(), dir, [client, admin], flags)
    }

    fn spawn_from(mut command: Command, dir: &Path, [client, admin]: [&str; 2], flags: &[&str]) -> Self {
        let log = dir.with_extension("log");
        let log_file = File::options().create(true).append(true).open(&log).expect("the log can be written");
        let log_begin = log_file.metadata().expect("it is open").len();
        command.args(["serve", "--listen-client", client, "--listen-admin", admin]);
        if !flags.contains(&"--listen-http") {
            command.args(["--listen-http", "127.0.0.1:0"]);
        }
        // `--dev` would override settings in the config file, and turn security off.
        let has_password = command.get_envs().any(|(name, value)| name == "MORTARMQ_ADMIN_PASSWORD" && value.is_some());
        if !flags.contains(&"--config") && !has_password {
            command.arg("--dev");
            // Otherwise the tests would compete for the customary port.
            if !flags.contains(&"--listen-sqs") {
                command.args(["--listen-sqs", "off"]);
            }
        }
        command.args(flags).arg("--data-dir").arg(dir).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log_file);
        let mut child = command.spawn().expect("the binary runs");
        let lines = lines_of(child.stdout.take().expect("stdout is piped"));
        Self {
            child,
            dir: dir.to_path_buf(),
            client_addr: String::new(),
            admin_addr: String::new(),
            http_addr: String::new(),
            sqs_addr: String::new(),
            found: String::new(),
            banner: Vec::new(),
            lines,
            log,
            log_begin,
        }
    }

    /// Simulates a crash with SIGKILL.
    pub(crate) fn kill(&mut self) {
        self.child.kill().expect("the broker can be killed");
        self.child.wait().expect("and waited for");
    }

    /// Starts it again with the same data, at the same addresses.
    pub(crate) fn restart(&mut self) {
        self.restart_with(&[]);
    }

    /// As [`Self::restart`], with more flags for `serve`.
    pub(crate) fn restart_with(&mut self, flags: &[&str]) {
        let admin = self.admin_addr.trim_start_matches("http://").to_owned();
        *self = Self::start_at(&self.dir, &self.client_addr, &admin, flags);
    }

    /// As [`Self::restart_with`], without waiting until it is ready. Keeps the known addresses.
    pub(crate) fn spawn_again_with(&mut self, flags: &[&str]) {
        let (client, admin) = (self.client_addr.clone(), self.admin_addr.clone());
        *self = Self::spawn_at(&self.dir, &client, admin.trim_start_matches("http://"), flags);
        (self.client_addr, self.admin_addr) = (client, admin);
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
        let scheme = if self.admin_addr.contains("://") { "" } else { "http://" };
        let mut request = config.build().new_agent().get(format!("{scheme}{}{path}", self.admin_addr));
        if let Some(authorization) = authorization {
            request = request.header("authorization", authorization);
        }
        let mut response = request.call()?;
        Ok((response.status().as_u16(), response.body_mut().read_to_string()?))
    }

    /// Whether it has printed `ready`. Once it was killed the answer is final.
    pub(crate) fn has_become_ready(&mut self) -> bool {
        let has_ended = self.child.try_wait().expect("a child of ours").is_some();
        while let Some(line) = if has_ended { self.lines.recv().ok() } else { self.lines.try_recv().ok() } {
            self.take_line(line);
        }
        self.banner.iter().any(|line| line == "ready")
    }

    /// Returns the log output since this process started.
    pub(crate) fn log_since_start(&self) -> String {
        let mut file = File::open(&self.log).expect("the log is there");
        file.seek(SeekFrom::Start(self.log_begin)).expect("the log only grows");
        let mut text = Vec::new();
        file.read_to_end(&mut text).expect("the log can be read");
        String::from_utf8_lossy(&text).into_owned()
    }

    /// Returns a memory figure from `/proc/PID/status`, such as `VmRSS`.
    pub(crate) fn memory_bytes(&self, field: &str) -> usize {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).expect("the broker runs");
        let value = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).expect("the field");
        value.trim_end_matches("kB").trim().parse::<usize>().expect("a number of KiB") << 10
    }

    /// Sends SIGSTOP and waits until all threads have stopped.
    pub(crate) fn pause(&self) {
        use rustix::process::{WaitId, WaitIdOptions};
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, rustix::process::Signal::STOP).expect("the broker runs");
        // `NOWAIT` avoids reaping an exited process, because `child` would keep using its PID.
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        let status = rustix::process::waitid(WaitId::Pid(pid), options).expect("a child of ours");
        let is_stopped = status.as_ref().is_some_and(|status| status.stopped());
        assert!(is_stopped, "the broker ended by itself: {status:?}; its log:\n{}", self.log_since_start());
    }

    /// Resumes the broker after [`Self::pause`].
    pub(crate) fn resume(&self) {
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, rustix::process::Signal::CONT).expect("the broker is there");
    }

    /// Sends it a signal.
    pub(crate) fn signal(&self, signal: rustix::process::Signal) {
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, signal).expect("the broker runs");
    }

    /// Stops the broker with SIGTERM and returns its exit code.
    pub(crate) fn stop(&mut self) -> Option<i32> {
        self.signal(rustix::process::Signal::TERM);
        self.wait_for_end()
    }

    /// Waits for the broker to exit and returns its exit code.
    pub(crate) fn wait_for_end(&mut self) -> Option<i32> {
        wait_for(Duration::from_secs(20), || self.child.try_wait().expect("a child of ours")).code()
    }

    /// The data directory.
    pub(crate) fn data_dir(&self) -> String {
        self.dir.to_str().expect("temporary folders have names of text").to_owned()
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
        while !self.has_become_ready() {
            let Ok(line) = self.lines.recv_timeout(Duration::from_secs(60)) else {
                panic!(
                    "the broker did not become ready; it printed {:?}; its log:\n{}",
                    self.banner,
                    self.log_since_start()
                );
            };
            self.take_line(line);
        }
    }

    fn take_line(&mut self, line: String) {
        let (word, rest) = line.split_once(' ').unwrap_or((line.as_str(), ""));
        let rest = rest.trim().to_owned();
        match word {
            "client" => self.client_addr = rest,
            "admin" => self.admin_addr = rest,
            "http" => self.http_addr = rest,
            "sqs" => self.sqs_addr = rest,
            "data" => {
                self.found = rest.rsplit_once(" (").map_or("", |(_, found)| found.trim_end_matches(')')).to_owned();
            }
            _ => {}
        }
        self.banner.push(line);
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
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
    ports::claim().expect("a free port")
}

fn address() -> String {
    format!("127.0.0.1:{}", free_port())
}

/// Reads lines on a background thread, so that the writer never blocks.
fn lines_of(stdout: impl Read + Send + 'static) -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || {
        for line in BufReader::new(stdout).lines().map_while(Result::ok) {
            let _ = sender.send(line);
        }
    });
    lines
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
    let mut command = Command::new(env!("CARGO_BIN_EXE_mortarmq"));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("MORTARMQ_") {
            command.env_remove(name);
        }
    }
    // Ignore the user's contexts too: this directory does not exist.
    command.env("XDG_CONFIG_HOME", "/nonexistent");
    // Color and progress bars must not depend on the terminal that runs the tests.
    command.env("TERM", "dumb").env_remove("NO_COLOR").env_remove("CLICOLOR").env_remove("CLICOLOR_FORCE");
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
