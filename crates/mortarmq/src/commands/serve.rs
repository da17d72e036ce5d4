//! `serve`: runs a node until SIGTERM or Ctrl-C.

mod curl;
mod flags;
mod logs;
mod reload;

use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use mortarmq_server::config::TlsFiles;
use mortarmq_server::{Addresses, Config, ConfigError, Origin, Running, Server, Source, StartError};
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};

use self::flags::Flags;
use crate::commands::init::certificates::CA_FILE;
use crate::errors::{Failure, chain};
use crate::output::{grouped, shell_word};
use crate::session::{self, Stop};

/// Run a broker node
///
/// Configuration comes from the file, then the environment (MORTARMQ_ plus the key in upper case), then the flags;
/// later sources win. Sizes are bytes or binary units such as 64MiB. Initial values apply only to a new cluster; change
/// them later with `mortarmq defaults set`.
///
/// SIGTERM or Ctrl-C stops the node gracefully, and a second signal stops it at once without losing acknowledged data.
/// SIGHUP reloads the tokens, the users and the TLS files.
///
/// Exit codes: 0 graceful stop, 1 failed start, 2 invalid configuration, 74 disk failure, 143 second signal. An
/// internal error aborts the process (SIGABRT).
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq serve --dev\n  mortarmq serve --config mortarmq.toml")]
pub(crate) struct Args {
    /// Development mode: serve clients on loopback without credentials or TLS, overriding the file and environment
    #[arg(long)]
    dev: bool,
    /// Configuration file (.toml or .json)
    #[arg(long, env = "MORTARMQ_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    flags: Flags,
}

/// Runs the node.
pub(crate) fn run(args: Args) -> Result<(), Failure> {
    logs::start_threads().map_err(|error| Failure::local(chain(&error), "raise the thread limit"))?;
    let result = configure_and_serve(args).map_err(|failure| failure.printed(logs::print));
    logs::flush();
    result
}

fn configure_and_serve(args: Args) -> Result<(), Failure> {
    let Args { dev, config: file, mut flags } = args;
    if dev {
        flags.set_default("listen_client", "127.0.0.1:7188");
        flags.set_default("listen_admin", "127.0.0.1:7190");
        flags.set_default("listen_ws", "off");
        flags.set_default("tokens", "[]");
        flags.set_default("users", "[]");
        flags.set_default("tls_cert", "none");
        flags.set_default("tls_key", "none");
        flags.set_default("admin_password", "none");
        // Override this key only if it is set: a node starts without the default address if that is in use.
        if !try_load(file.as_deref(), flags.given.clone()).is_ok_and(|(config, _)| !config.is_listen_http_set) {
            flags.set_default("listen_http", "127.0.0.1:7191");
        }
    }
    let (config, origins) = load(file.as_deref(), flags.given.clone())?;
    serve(&config, &origins, &|| try_load(file.as_deref(), flags.given.clone()).map(|(config, _)| config)).map_err(
        |failure| match config.log_format {
            // Keep stderr valid JSON lines, even for a failed start.
            "json" => failure.logged(),
            _ => failure,
        },
    )
}

fn start_remedy(error: &StartError) -> String {
    match error {
        StartError::Bind { key, .. } => format!("free the address, or choose another with --{}", key.replace('_', "-")),
        StartError::Lock(_) => "stop the node that uses the directory, or choose another with --data-dir".to_owned(),
        _ => "fix the problem, then start the node again".to_owned(),
    }
}

fn serve(config: &Config, origins: &[Origin], reread: &dyn Fn() -> Result<Config, ConfigError>) -> Result<(), Failure> {
    logs::install(config);
    // Install the signal handlers first: a signal may arrive as soon as the node reports that it is ready.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::local(chain(&error), "raise the open file limit"))?;
    let (mut stop, mut reload) = {
        let _entered = runtime.enter();
        // With a handler, a log file at its size limit (ulimit -f) fails the write instead of killing the process.
        let _ = signal(SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw()));
        (Stop::new()?, reload::Wish::new()?)
    };
    warn_of_readable_secrets(config, origins);
    let Some(started) = start(config, &runtime, &mut stop)? else {
        tracing::info!("stopped during startup");
        return Ok(());
    };
    let running = started.map_err(|error| Failure::local(chain(&error), start_remedy(&error)))?;
    print_banner(banner(config, &running));
    runtime.block_on(async {
        loop {
            tokio::select! {
                () = stop.wanted() => return,
                () = reload.wanted() => {
                    reload::credentials(running.access(), reread());
                    reload::certificates(&running);
                }
            }
        }
    });
    tracing::info!("stopping: finishing requests in flight; a second signal exits immediately");
    std::thread::spawn(move || {
        runtime.block_on(stop.wanted());
        // All acknowledged data is on disk; the next start replays the journal.
        tracing::warn!("second signal received; exiting immediately");
        logs::flush();
        std::process::exit(EXIT_AT_ONCE);
    });
    running.stop();
    tracing::info!("stopped");
    Ok(())
}

/// Starts the node. Returns `None` if a stop signal arrives first, as it can while the node waits for its peers.
fn start(config: &Config, runtime: &Runtime, stop: &mut Stop) -> Result<Option<Result<Running, StartError>>, Failure> {
    let (sender, started) = tokio::sync::oneshot::channel();
    let config = config.clone();
    let starting = std::thread::Builder::new().name("start".to_owned()).spawn(move || {
        // If the receiver is gone, dropping the result stops the node.
        drop(sender.send(Server::start(config)));
    });
    starting.map_err(|error| Failure::local(chain(&error), "raise the thread limit"))?;
    runtime.block_on(async {
        tokio::select! {
            started = started => Ok(started.ok()),
            () = stop.wanted() => Ok(None),
        }
    })
}

/// Loads the configuration from the file, the environment and the flags.
pub(crate) fn load(file: Option<&Path>, flags: Vec<(String, String)>) -> Result<(Config, Vec<Origin>), Failure> {
    try_load(file, flags).map_err(|error| refused(&error))
}

/// Like [`load`], but returns the typed error.
pub(crate) fn try_load(
    file: Option<&Path>,
    flags: Vec<(String, String)>,
) -> Result<(Config, Vec<Origin>), ConfigError> {
    // Ignore variables whose name or value is not UTF-8.
    let environment =
        std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    Config::load(file, environment, flags)
}

/// Loads the configuration from the file only.
pub(crate) fn load_file(file: &Path) -> Result<(Config, Vec<Origin>), Failure> {
    Config::load(Some(file), [], []).map_err(|error| refused(&error))
}

/// Converts a configuration error into a command failure.
pub(crate) fn refused(error: &ConfigError) -> Failure {
    Failure::arguments(chain(error), "see mortarmq serve --help for the keys and their defaults")
}

/// Warns about each file that holds a plain-text secret and that every user can read.
fn warn_of_readable_secrets(config: &Config, origins: &[Origin]) {
    let is_secret = |origin: &&Origin| matches!(origin.key, "peer_secret" | "admin_password") && origin.value != "none";
    let file = origins.iter().filter(is_secret).find_map(|origin| match &origin.source {
        Source::File(path) => Some(path),
        Source::Default | Source::Environment(_) | Source::Flag(_) => None,
    });
    let peer_key = config.cluster.as_ref().and_then(|cluster| cluster.tls.as_ref()).map(|files| &files.key);
    for path in [file, config.tls.as_ref().map(|files| &files.key), peer_key].into_iter().flatten() {
        if path.metadata().is_ok_and(|file| file.mode() & 0o004 != 0) {
            tracing::warn!("{} holds a secret and is world-readable; restrict it with chmod o-r", path.display());
        }
    }
}

/// Prints the startup banner, whose last line is `ready`. It has its own thread, so that a blocked stdout cannot keep the node
/// from handling signals.
fn print_banner(banner: String) {
    let warn = |error| tracing::warn!(%error, "cannot print the banner on stdout; the node keeps running");
    let print = move || {
        // The log of the start comes first.
        logs::flush();
        std::io::stdout().write_all(banner.as_bytes()).unwrap_or_else(warn);
    };
    std::thread::Builder::new().name("banner".to_owned()).spawn(print).map_or_else(warn, drop);
}

fn banner(config: &Config, running: &Running) -> String {
    let data = config.data_dir.display();
    let recovery = running.recovery();
    let found = if recovery.is_new {
        "new".to_owned()
    } else {
        format!("recovered {} messages in {:.1} s", grouped(recovery.messages), recovery.seconds)
    };
    let Addresses { client, http, ws, admin, peer } = running.addresses();
    let port = client.port();
    let server = match client.ip() {
        _ if port == session::DEFAULT_CLIENT_PORT => String::new(),
        // Clients cannot connect to a wildcard address.
        ip if ip.is_unspecified() => format!(" --server localhost:{port}"),
        _ => format!(" --server {client}"),
    };
    let web = if config.tls.is_some() { "wss" } else { "ws" };
    let ws = ws.map_or_else(String::new, |address| format!("ws      {web}://{address}\n"));
    let peer = peer.zip(config.cluster.as_ref()).map_or_else(String::new, |(address, cluster)| {
        let nodes: Vec<String> = cluster.nodes().iter().map(ToString::to_string).collect();
        let tls = if cluster.tls.is_some() { ", over TLS" } else { "" };
        format!("peer    {address} (nodes {}{tls})\n", nodes.join(", "))
    });
    let (scheme, export) = match &config.tls {
        None => ("http", String::new()),
        Some(files) => ("https", format!("\x20 export MORTARMQ_TLS_CA={}\n", shell_word(&ca_of(files)))),
    };
    // The admin listener serves the same routes.
    let curl = curl::commands(config, http.unwrap_or(admin), config.tls.as_ref().map(ca_of).as_deref());
    let http = http.map_or_else(String::new, |address| format!("http    {scheme}://{address}\n"));
    format!(
        "mortarmq {version}, node {node}\n\
         data    {data} ({found})\n\
         client  {client}\n\
         {http}\
         {ws}\
         {peer}\
         admin   {scheme}://{admin}\n\
         access  {access}\n\
         \n\
         {curl}\
         \n\
         {export}\
         \x20 mortarmq topics create orders{server}\n\
         \x20 mortarmq pub orders hello{server}\n\
         \x20 mortarmq sub orders --group billing{server}\n\
         \n\
         ready\n",
        version = env!("CARGO_PKG_VERSION"),
        node = config.node_id,
        access = access(config, client),
    )
}

/// The CA file that `init` wrote next to the certificate, or a placeholder.
fn ca_of(files: &TlsFiles) -> PathBuf {
    let beside = files.certificate.with_file_name(CA_FILE);
    if beside.exists() { beside } else { PathBuf::from("CA.pem") }
}

/// The `access` line of the banner.
fn access(config: &Config, client: SocketAddr) -> String {
    let asks = match config.tokens.len() + config.users.len() {
        0 if config.tls.is_some() => return "loopback only, over TLS; no credentials required".to_owned(),
        0 => return "loopback only; no credentials required".to_owned(),
        1 if config.users.is_empty() => "token required (1 configured)".to_owned(),
        count if config.users.is_empty() => format!("token required ({count} configured)"),
        count => format!("token or password required ({count} configured)"),
    };
    if config.tls.is_some() {
        return format!("{asks}, over TLS");
    }
    if client.ip().to_canonical().is_loopback() {
        return asks;
    }
    format!("{asks}; without TLS, credentials and messages travel unencrypted")
}

/// The exit code that a shell reports for SIGTERM: 128 + 15.
const EXIT_AT_ONCE: i32 = 143;
