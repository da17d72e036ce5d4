//! `local-cluster [DIR]`: keeps a three-node cluster running on this machine.

use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use mortarmq_testbed::cluster::{command, log_tail};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::child::{self, NODES};
use crate::commands::serve::load_file;
use crate::errors::Failure;
use crate::output::{note, shell_word};
use crate::session::{self, Stop};
use crate::tokens::random_text;

/// Run a three-node cluster on this machine, for development
///
/// The nodes listen on loopback without credentials. The directory keeps their configurations, logs and data, so the next
/// run continues where this one stopped. A node that dies is restarted after 5 s, so you can kill one to see a failover.
/// Ctrl-C stops all of them.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq local-cluster\n  mortarmq local-cluster ~/mq --port 8188")]
pub(crate) struct Args {
    /// Directory of the cluster; created if missing
    #[arg(default_value = "mortarmq-cluster", value_parser = mortarmq_text::path::expand)]
    dir: PathBuf,
    /// Client port of node 0 in a new cluster. Its peer, admin and HTTP ports follow, and each further node adds 100
    #[arg(long, short, default_value_t = 7188, value_parser = clap::value_parser!(u16).range(1..=65_332))]
    port: u16,
}

/// Runs the cluster until a stop signal arrives or a node cannot start.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let files: Vec<PathBuf> = (0..NODES).map(|node| args.dir.join(format!("node{node}.toml"))).collect();
    if !files[0].exists() {
        let secret = random_text::<24>()?;
        configure(args, &files, &secret).map_err(|error| {
            Failure::local(format!("cannot write to {}: {error}", args.dir.display()), "choose a writable directory")
        })?;
    }
    let banner = banner(&files)?;
    session::block_on(async {
        let mut stop = Stop::new()?;
        let mut hangup = signal(SignalKind::hangup()).map_err(|error| failed(&error))?;
        let (stopping, (ready, mut readies)) = (watch::Sender::new(false), mpsc::unbounded_channel());
        let mut nodes: JoinSet<_> =
            files.into_iter().map(|file| supervise(file, ready.clone(), stopping.subscribe())).collect();
        let announce = async {
            for _ in 0..NODES {
                readies.recv().await;
            }
            // The cluster runs on even if nobody reads this.
            let _ = io::stdout().write_all(banner.as_bytes());
            std::future::pending().await
        };
        let result = tokio::select! {
            () = announce => Ok(()),
            () = stop.wanted() => Ok(()),
            _ = hangup.recv() => Ok(()),
            Some(ended) = nodes.join_next() => ended.expect("a supervisor does not panic"),
        };
        stopping.send_replace(true);
        nodes.join_all().await;
        result
    })
}

/// Writes a configuration per node. That of node 0 comes last, because it marks the set as complete.
fn configure(args: &Args, files: &[PathBuf], secret: &str) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(&args.dir)?;
    let addresses = |node: usize| {
        [0, 1, 2, 3].map(|offset| format!("\"127.0.0.1:{}\"", usize::from(args.port) + 100 * node + offset))
    };
    let peers: String = (0..NODES)
        .map(|node| (node, addresses(node)))
        .map(|(node, [client, peer, _, http])| {
            format!("  {{ id = {node}, peer = {peer}, client = {client}, http = {http} }},\n")
        })
        .collect();
    for (node, file) in files.iter().enumerate().rev() {
        let [client, peer, admin, http] = addresses(node);
        write!(
            File::options().write(true).create(true).truncate(true).mode(0o600).open(file)?,
            "node_id = {node}\ndata_dir = \"node{node}\"\ndisk_reserve_bytes = \"64MiB\"\n\
             listen_client = {client}\nlisten_peer = {peer}\nlisten_admin = {admin}\nlisten_http = {http}\n\
             peer_secret = \"{secret}\"\npeers = [\n{peers}]\n"
        )?;
    }
    Ok(())
}

/// The addresses of the nodes, from their configurations, which the user may have edited.
fn banner(files: &[PathBuf]) -> Result<String, Failure> {
    let mut text = String::new();
    let mut clients = Vec::new();
    let mut admins = Vec::new();
    let mut urls = Vec::new();
    for file in files {
        let (config, _) = load_file(file)?;
        let (node, client, admin) = (config.node_id, config.listen_client, config.listen_admin);
        let (http, log) = (config.listen_http.unwrap_or(admin), shell_word(&file.with_extension("log")));
        text += &format!("node {node}  client {client}  http http://{http}  admin http://{admin}  log {log}\n");
        clients.push(client.to_string());
        admins.push(admin.to_string());
        urls.push(format!("http://{http}"));
    }

    let [clients, admins, urls] = [clients, admins, urls].map(|addresses| addresses.join(","));
    Ok(format!(
        "{text}\n  export MORTARMQ_SERVER={clients} MORTARMQ_ADMIN={admins} MORTARMQ_URL={urls}\n  \
         mortarmq members list\n\nready\n"
    ))
}

/// Runs one node until `stopping`, and restarts it whenever it ends. Fails if it ends before it was ready.
async fn supervise(
    file: PathBuf,
    ready: mpsc::UnboundedSender<()>,
    mut stopping: watch::Receiver<bool>,
) -> Result<(), Failure> {
    let (name, log) = (file.file_stem().unwrap_or_default().display().to_string(), file.with_extension("log"));
    let mut ready = Some(ready);
    loop {
        let mut child = spawn(&file, &log)?;
        let pid = child.id().unwrap_or_default();
        note(format_args!("{name} has pid {pid}"));
        // Waiting for the child would close its input, and so stop it.
        let _input = child.stdin.take();
        let mut lines = BufReader::new(child.stdout.take().expect("stdout is piped")).lines();
        let running = async {
            while let Ok(Some(line)) = lines.next_line().await {
                if let Some(ready) = ready.take_if(|_| line == "ready") {
                    let _ = ready.send(());
                }
            }
            child.wait().await
        };
        let status = tokio::select! {
            status = running => status.map_err(|error| failed(&error))?,
            _ = stopping.changed() => {
                // An error means that it has just exited.
                let _ = Pid::from_raw(pid as i32).map(|pid| kill_process(pid, Signal::TERM));
                return child.wait().await.map(drop).map_err(|error| failed(&error));
            }
        };
        if ready.is_some() {
            let log = std::fs::read_to_string(&log).unwrap_or_default();
            let what = format!("{name} did not start: {}", log_tail(&log, 2));
            return Err(Failure::local(what, "for other ports, pass a new directory and --port"));
        }
        note(format_args!("{name} ended ({status}); restarting it in {} s", RESTART_DELAY.as_secs()));
        if tokio::time::timeout(RESTART_DELAY, stopping.changed()).await.is_ok() {
            return Ok(());
        }
    }
}

fn spawn(file: &Path, log: &Path) -> Result<Child, Failure> {
    let log = File::options().create(true).append(true).open(log).map_err(|error| failed(&error))?;
    let mut command = Command::from(command(child::binary()?));
    command.args(["serve", "--stop-on-eof", "--config"]).arg(file).arg("--data-dir").arg(file.with_extension(""));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);
    // In its own process group, a node does not get the terminal's Ctrl-C. Our SIGTERM would then be a second signal.
    command.process_group(0).spawn().map_err(|error| failed(&error))
}

fn failed(error: &io::Error) -> Failure {
    Failure::local(format!("cannot run a node: {error}"), "check the directory's permissions and the process limits")
}

const RESTART_DELAY: Duration = Duration::from_secs(5);
