//! A node: a data directory, and how to run `mortarmq serve` on it.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use super::{Addresses, Process, StartError};

/// A node that can be killed and restarted. A change to its settings applies from its next start. Dropping it stops it.
pub struct Node {
    /// The binary, after any program and arguments that wrap it.
    pub program: Vec<OsString>,
    /// Flags of `serve`, other than the data directory and the client and admin addresses.
    pub flags: Vec<String>,
    /// Environment variables. Flags override the settings among them.
    pub environment: BTreeMap<String, String>,
    /// The data directory. The log is next to it, unless `log` is changed.
    pub data_dir: PathBuf,
    /// The file to which every run appends its log.
    pub log: PathBuf,
    /// The addresses that are reserved for the node.
    pub listen: Addresses,
    /// The time to shut down when dropped; none by default.
    pub grace_period: Duration,
    /// The client address: `HOST:PORT`.
    pub client_addr: String,
    /// The URL of the admin API.
    pub admin_addr: String,
    /// The URL of the HTTP API, once the node is ready.
    pub http_addr: String,
    /// The URL of the SQS API, once the node is ready; empty if that is off.
    pub sqs_addr: String,
    /// What the last start found in the data directory: `new` or `recovered 2,000 messages in 0.1 s`.
    pub found: String,
    process: Option<Process>,
}

impl Node {
    /// Describes a node without starting it.
    pub fn new(binary: &Path, data_dir: &Path, listen: Addresses) -> Self {
        Self {
            program: vec![binary.into()],
            flags: Vec::new(),
            environment: BTreeMap::from([("MORTARMQ_LISTEN_HTTP".to_owned(), listen.http.clone())]),
            data_dir: data_dir.to_path_buf(),
            log: data_dir.with_extension("log"),
            grace_period: Duration::ZERO,
            client_addr: listen.client.clone(),
            admin_addr: format!("http://{}", listen.admin),
            http_addr: String::new(),
            sqs_addr: String::new(),
            found: String::new(),
            listen,
            process: None,
        }
    }

    /// Appends flags of `serve`.
    pub fn add_flags(&mut self, flags: &[&str]) {
        self.flags.extend(flags.iter().map(ToString::to_string));
    }

    /// Sets an environment variable.
    pub fn set_env(&mut self, name: &str, value: impl ToString) {
        self.environment.insert(name.to_owned(), value.to_string());
    }

    /// Makes this node `id` of a cluster whose members it reaches at `members`. The secret stays out of the process list.
    pub fn set_membership(&mut self, id: usize, members: &[Addresses], secret: &str) {
        let peer =
            |(id, at): (usize, &Addresses)| json!({"id": id, "peer": at.peer, "client": at.client, "http": at.http});

        self.set_env("MORTARMQ_NODE_ID", id);
        self.set_env("MORTARMQ_LISTEN_PEER", self.listen.peer.clone());
        self.set_env("MORTARMQ_PEERS", members.iter().enumerate().map(peer).collect::<Value>());
        self.set_env("MORTARMQ_PEER_SECRET", secret);
    }

    /// Starts the node and waits until it is ready.
    ///
    /// # Errors
    /// If it cannot be started or does not become ready.
    pub fn start(&mut self) -> Result<(), StartError> {
        self.spawn()?;
        self.wait_until_ready()
    }

    /// Ends the previous process, if any, and starts the node without waiting for it.
    ///
    /// # Errors
    /// As [`Process::spawn`].
    pub fn spawn(&mut self) -> Result<(), StartError> {
        self.process = None;

        let mut serve = command(&self.program[0]);
        serve
            .args(&self.program[1..])
            .args(["serve", "--stop-on-eof"])
            .args(&self.flags)
            .arg("--data-dir")
            .arg(&self.data_dir);
        serve.args(["--listen-client", &self.listen.client, "--listen-admin", &self.listen.admin]);
        serve.envs(&self.environment).stdin(Stdio::piped());

        self.process = Some(Process::spawn(serve, self.log.clone(), self.grace_period)?);
        Ok(())
    }

    /// Waits until the node is ready, and takes its URLs from its banner.
    ///
    /// # Errors
    /// As [`Process::wait_until_ready`].
    pub fn wait_until_ready(&mut self) -> Result<(), StartError> {
        self.process().wait_until_ready()?;

        self.client_addr = self.process().banner_value("client").to_owned();
        self.admin_addr = self.process().banner_value("admin").to_owned();
        self.http_addr = self.process().banner_value("http").to_owned();
        self.sqs_addr = self.process().banner_value("sqs").to_owned();

        let (_, found) = self.process().banner_value("data").rsplit_once(" (").unwrap_or_default();
        self.found = found.trim_end_matches(')').to_owned();
        Ok(())
    }

    /// Whether the node was started and has not exited.
    pub fn is_running(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.exit_status().is_none())
    }

    /// The node's latest process, which may have exited.
    ///
    /// # Panics
    /// If the node was never started.
    pub fn process(&self) -> &Process {
        self.process.as_ref().expect("the node was started")
    }

    /// Simulates a crash with SIGKILL, and waits until the process is gone.
    pub fn kill(&mut self) {
        self.process().kill();
    }
}

/// Builds a command without the environment variables that configure the user's own node.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    // The alias of `MORTARMQ_ADMIN_PASSWORD`.
    command.env_remove("NARAD_ADMIN_PASSWORD");
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("MORTARMQ_") {
            command.env_remove(name);
        }
    }
    command
}
