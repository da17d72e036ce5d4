//! `serve`: runs a node until SIGTERM or Ctrl-C.

mod banner;
mod curl;
mod data_dir;
mod flags;
mod logs;
mod reload;
mod systemd;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Barrier};

use mortarmq_server::{Config, ConfigError, Origin, Running, Server, Source, StartError};
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};

use self::flags::Flags;
use crate::errors::{Failure, chain};
use crate::session::Stop;

/// Run a broker node
///
/// Configuration comes from the file, then the environment (MORTARMQ_ plus the key in upper case), then the flags;
/// later sources win. Sizes and durations take units, such as 64MiB and 30s. Relative paths in the file start at its
/// directory. Initial values apply only to a new cluster; change them later with `mortarmq defaults set`.
///
/// The data directory must not be in memory, and with a configuration file it must exist. --dev and --stop-on-eof allow both.
///
/// SIGTERM or Ctrl-C stops the node gracefully, and a second signal stops it at once without losing acknowledged data.
/// SIGHUP reloads the tokens, the users, the peers and the TLS files.
///
/// Exit codes: 0 graceful stop, 1 failed start, 2 invalid configuration, 74 disk failure, 143 second signal. An
/// internal error aborts the process (SIGABRT).
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq serve --dev\n  mortarmq serve --config mortarmq.toml")]
pub(crate) struct Args {
    /// Development mode: serve clients on loopback without credentials or TLS, and turn SQS, AMQP and its management API on; overrides the file
    /// and the environment, except for loopback addresses in the environment
    #[arg(long)]
    dev: bool,
    /// Stop gracefully when standard input ends, so that a node never outlives the program that started it with a pipe
    #[arg(long)]
    stop_on_eof: bool,
    /// Configuration file (.toml or .json)
    #[arg(long, env = "MORTARMQ_CONFIG", value_name = "FILE", value_parser = mortarmq_text::path::expand)]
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
    let Args { dev, stop_on_eof, config: file, mut flags } = args;
    if dev {
        flags.set_development(file.as_deref());
    }
    let (mut config, origins) = load(file.as_deref(), flags.given.clone())?;
    if dev && !config.is_listen_sqs_set {
        config.offer_sqs();
    }
    if dev && !config.is_listen_amqp_set {
        config.offer_amqp();
    }
    if dev && !config.is_listen_management_set {
        config.offer_management();
    }
    let reread = || try_load(file.as_deref(), flags.given.clone()).map(|(config, _)| config);
    let is_temporary = dev || stop_on_eof;
    let checked = if is_temporary { Ok(()) } else { data_dir::check(&config.data_dir, file.is_some()) };
    checked.and_then(|()| serve(&config, &origins, &reread, stop_on_eof)).map_err(|failure| match config.log_format {
        // Keep stderr valid JSON lines, even for a failed start.
        "json" => failure.logged(),
        _ => failure,
    })
}

fn start_remedy(error: &StartError) -> String {
    match error {
        StartError::Bind { key, .. } => format!("free the address, or choose another with --{}", key.replace('_', "-")),
        StartError::Lock(_) => "stop the node that uses the directory, or choose another with --data-dir".to_owned(),
        _ => "fix the problem, then start the node again".to_owned(),
    }
}

fn serve(
    config: &Config,
    origins: &[Origin],
    reread: &dyn Fn() -> Result<Config, ConfigError>,
    stop_on_eof: bool,
) -> Result<(), Failure> {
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

    if stop_on_eof {
        stop.watch_input()?;
    }

    warn_of_readable_secrets(config, origins);
    if let Some(unused) = &config.unused_data_dir {
        let used = &config.data_dir;
        tracing::warn!("using {used:?} in the working directory, as {unused:?} has no data; make data_dir absolute");
    }

    let Some(started) = start(config, &runtime, &mut stop)? else {
        tracing::info!("stopped during startup");
        return Ok(());
    };
    let mut running = started.map_err(|error| Failure::local(chain(&error), start_remedy(&error)))?;
    if config.allow_anonymous {
        tracing::warn!(
            "NO AUTHENTICATION: anyone who can reach this node can read, change and delete all of its data (allow_anonymous)"
        );
    }
    banner::print(config, &running);
    systemd::notify("READY=1");
    let is_reload = |stop: &mut Stop, reload: &mut reload::Wish| {
        runtime.block_on(async {
            tokio::select! {
                () = stop.wanted() => false,
                () = reload.wanted() => true,
            }
        })
    };
    while is_reload(&mut stop, &mut reload) {
        let config = reread();
        match &config {
            Ok(config) => reload::peers(&mut running, config),
            Err(error) => running.set_reload_error(Some(crate::errors::chain(error))),
        }
        reload::credentials(running.access(), config);
        reload::certificates(&running);
    }
    systemd::notify("STOPPING=1");
    tracing::info!("stopping: finishing requests in flight; a second signal exits immediately");
    std::thread::spawn(move || {
        runtime.block_on(stop.signaled());
        // All acknowledged data is on disk; the next start replays the journal.
        tracing::warn!("second signal received; exiting immediately");
        logs::flush();
        std::process::exit(EXIT_AT_ONCE);
    });
    running.stop();
    tracing::info!("stopped");
    Ok(())
}

/// Starts the node. Returns `None` if a stop signal arrives before it listens, as it can while the node waits for its peers.
fn start(config: &Config, runtime: &Runtime, stop: &mut Stop) -> Result<Option<Result<Running, StartError>>, Failure> {
    let (sender, recovered) = tokio::sync::oneshot::channel();
    let may_listen = Arc::new(Barrier::new(2));
    let starting = std::thread::Builder::new().name("start".to_owned()).spawn({
        let config = config.clone();
        let may_listen = Arc::clone(&may_listen);
        move || {
            Server::start_with(config, || {
                // After a signal nobody receives this, and the thread waits here until the process exits.
                _ = sender.send(());
                may_listen.wait();
            })
        }
    });
    let starting = starting.map_err(|error| Failure::local(chain(&error), "raise the thread limit"))?;

    let recovered = runtime.block_on(async {
        tokio::select! {
            biased;
            recovered = recovered => Some(recovered),
            () = stop.wanted() => None,
        }
    });
    let Some(recovered) = recovered else { return Ok(None) };

    // From here on the node may have clients, so a signal stays pending for the graceful stop.
    if recovered.is_ok() {
        may_listen.wait();
    }
    Ok(starting.join().ok())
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
    let is_secret = |origin: &&Origin| {
        matches!(origin.key, "peer_secret" | "sqs_secret" | "admin_password") && origin.value != "none"
    };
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

/// The exit code that a shell reports for SIGTERM: 128 + 15.
const EXIT_AT_ONCE: i32 = 143;
