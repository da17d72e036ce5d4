//! Wire protocol support for commands: connection options, connecting, and conversion of client errors to command
//! failures.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use mortarmq_client::{Client, ClientError, ClientOptions, ErrorCode, Outcome, ReconnectOptions, SettleError};
use mortarmq_testbed::workload;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;

use crate::contexts::ContextArg;
use crate::errors::{Failure, PASS_A_TOKEN, chain};
use crate::output::note;
use crate::tls::TlsArgs;

/// The client address of a local broker.
pub(crate) const DEFAULT_SERVER: &str = "127.0.0.1:7188";

/// Connection flags of commands that use the wire protocol.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ServerArgs {
    /// Client address of the broker; separate several with commas
    #[arg(
        long,
        short,
        env = "MORTARMQ_SERVER",
        default_value = DEFAULT_SERVER,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        value_parser = address
    )]
    pub(crate) server: Vec<String>,
    /// Access token, if the broker requires one
    #[arg(long, short, env = "MORTARMQ_TOKEN", hide_env_values = true, value_name = "TOKEN", value_parser = crate::values::token)]
    pub(crate) token: Option<String>,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    #[command(flatten)]
    pub(crate) context: ContextArg,
}

impl ServerArgs {
    /// Settings for one address, without a token or TLS.
    pub(crate) fn at(address: &str) -> Self {
        Self { server: vec![address.to_owned()], token: None, tls: TlsArgs::default(), context: ContextArg::default() }
    }

    /// Connects, trying each server once. After that, the client retries every request until it gets a response,
    /// however long the broker is down (P3).
    ///
    /// # Errors
    /// Unreachable if no server responds or the TLS handshake fails; rejected if the token is not accepted.
    pub(crate) async fn connect(&self) -> Result<Client, Failure> {
        self.connect_with(ClientOptions::default()).await
    }

    /// Sends a request, and repeats it unless a shard has had no leader for as long as the broker waits.
    ///
    /// # Errors
    /// As [`Self::connect`], or the request's failure.
    pub(crate) async fn ask<T>(&self, request: impl AsyncFn(&Client) -> Result<T, ClientError>) -> Result<T, Failure> {
        let reconnect = ReconnectOptions { give_up_after: Some(Duration::ZERO), ..ReconnectOptions::default() };
        let once = ClientOptions { reconnect, ..ClientOptions::default() };
        let blames_shard =
            |error: &ClientError| error.code() == Some(ErrorCode::QuorumLost) && error.outcome() == Outcome::Refused;

        let result = match request(&self.connect_with(once).await?).await {
            Err(error) if error.retry_helps() && !blames_shard(&error) => request(&self.connect().await?).await,
            result => result,
        };
        result.map_err(|error| failure(&error))
    }

    /// As [`Self::connect`], with further options.
    pub(crate) async fn connect_with(&self, options: ClientOptions) -> Result<Client, Failure> {
        let options = ClientOptions {
            servers: self.server.clone(),
            token: self.token.clone().unwrap_or_default().into_bytes(),
            tls: self.tls.options()?,
            name: format!("mortarmq {}", env!("CARGO_PKG_VERSION")),
            ..options
        };
        Client::connect(options).await.map_err(|error| match error.code() {
            Some(ErrorCode::AuthFailed) if self.token.is_none() => failure(&error).with_remedy(PASS_A_TOKEN.to_owned()),
            _ => failure(&error),
        })
    }
}

/// Parses `HOST:PORT`, or `HOST` with the default port. Does not resolve the host.
///
/// # Errors
/// A message for the user if the text has another form.
pub(crate) fn address(text: &str) -> Result<String, String> {
    mortarmq_text::address::host_port(text, DEFAULT_CLIENT_PORT)
}

/// Runs a single-request command with a timeout.
///
/// # Errors
/// The command's errors; unreachable with an unknown outcome on timeout.
pub(crate) fn block_on_question<T>(command: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    block_on(async {
        let limited = tokio::time::timeout(QUESTION_LIMIT, command).await;
        limited.unwrap_or_else(|_| {
            let seconds = QUESTION_LIMIT.as_secs();
            let what = format!("no response from the broker for {seconds} s (outcome unknown)");
            let remedy = "it may be down or without a quorum (see why: mortarmq broker ready); a retry is safe";
            Err(Failure::unreachable(what, remedy))
        })
    })
}

/// Waits for a response of the broker. If that takes long, says why it might, and gives up after `timeout`.
///
/// # Errors
/// Unreachable with an unknown outcome on timeout.
pub(crate) async fn patiently<T>(timeout: Option<Duration>, response: impl Future<Output = T>) -> Result<T, Failure> {
    let mut response = std::pin::pin!(response);
    let mut waited = Duration::ZERO;
    loop {
        let step = QUIET_WAIT.max(waited).min(timeout.map_or(Duration::MAX, |timeout| timeout - waited));
        if let Ok(response) = tokio::time::timeout(step, &mut response).await {
            return Ok(response);
        }
        waited += step;
        let what = format!(
            "no confirmation for {}: the broker may be down, full or without a quorum",
            humantime::format_duration(waited)
        );
        if timeout == Some(waited) {
            return Err(Failure::unreachable(format!("{what} (outcome unknown)"), "see why: mortarmq broker ready"));
        }
        note(format_args!("{what}; still waiting (see why: mortarmq broker ready)"));
    }
}

/// Runs an async command to completion, without a timeout.
///
/// # Errors
/// The command's errors; a local failure if the runtime cannot start.
pub(crate) fn block_on<T>(command: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(|error| {
        Failure::local(
            format!("cannot start the async runtime: {error}"),
            "raise the thread limit (ulimit -u) and retry",
        )
    })?;
    let result = runtime.block_on(command);
    // Do not wait for a thread that is blocked on stdin.
    runtime.shutdown_background();
    result
}

/// Prints the client's warnings, such as a lost connection, on stderr, so that a retrying command does not seem to
/// hang.
pub(crate) fn warn_on_stderr() {
    let stderr = tracing_subscriber::fmt().with_writer(std::io::stderr).with_max_level(tracing::Level::WARN);
    // The global subscriber can be set only once; later calls do nothing.
    let _ = stderr.without_time().with_target(false).with_ansi(false).try_init();
}

/// A stop request: Ctrl-C, SIGTERM, or the end of standard input if that is watched.
pub(crate) struct Stop {
    interrupt: Signal,
    terminate: Signal,
    input_end: Arc<Notify>,
}

impl Stop {
    /// Installs the signal handlers.
    pub(crate) fn new() -> Result<Self, Failure> {
        let listen = |kind| {
            signal(kind).map_err(|error| {
                Failure::local(
                    format!("cannot install a signal handler: {error}"),
                    "check the process limits (ulimit -a)",
                )
            })
        };
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            input_end: Arc::default(),
        })
    }

    /// Makes the end of standard input a stop request. A pipe ends even if its writer is killed.
    pub(crate) fn watch_input(&self) -> Result<(), Failure> {
        let input_end = Arc::clone(&self.input_end);
        let watch = move || {
            _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
            input_end.notify_one();
        };
        let thread = std::thread::Builder::new().name("stdin".to_owned()).spawn(watch);
        thread.map(drop).map_err(|error| Failure::local(chain(&error), "raise the thread limit"))
    }

    /// Waits for the next request.
    pub(crate) async fn wanted(&mut self) {
        let input_end = Arc::clone(&self.input_end);
        tokio::select! {
            () = self.signaled() => {}
            () = input_end.notified() => {}
        }
    }

    /// Waits for the next stop signal.
    pub(crate) async fn signaled(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// Cancels the command on a stop signal, so that its child processes and temporary directories are cleaned up.
pub(crate) async fn until_stopped<T>(command: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let mut stop = Stop::new()?;
    tokio::select! {
        result = command => result,
        () = stop.wanted() => Err(Failure::local("interrupted before completion", "run it again")),
    }
}

/// Converts a client error to a command failure.
pub(crate) fn failure(error: &ClientError) -> Failure {
    if let Some(answer) = error.server() {
        return match answer.known_code() {
            Some(code) => Failure::answered(code, answer.outcome, &answer.message),
            None => by_outcome(
                answer.outcome,
                error.to_string(),
                "upgrade mortarmq: this version does not know the error code",
            ),
        };
    }
    match error {
        ClientError::Invalid(_) => Failure::arguments(error.to_string(), "correct the arguments and retry"),
        ClientError::Unreachable { servers, reason, other_protocol, .. } => {
            // The reason starts with the last server tried. With a single server, avoid naming it twice.
            let reason = reason.strip_prefix(servers).and_then(|rest| rest.strip_prefix(": ")).unwrap_or(reason);
            let remedy = match other_protocol {
                Some(name) => {
                    format!("this port speaks {name}; --server needs the client listener, by default on port 7188")
                }
                None => "start one: mortarmq serve --dev      (or pass its address: --server HOST:PORT)".to_owned(),
            };
            Failure::unreachable(format!("cannot reach a broker at {servers}: {reason}"), remedy)
        }
        ClientError::Tls { reason, remedy } => Failure::unreachable(reason.clone(), *remedy),
        ClientError::GaveUp { .. } => Failure::unreachable(error.to_string(), "retry when the broker is available"),
        _ => by_outcome(error.outcome(), error.to_string(), "check the state of the topic and retry"),
    }
}

/// Whether the settle took effect. A delivery that had already ended returns `false` and is not a failure.
///
/// # Errors
/// If the settle request failed.
pub(crate) fn is_settled(answer: Result<(), SettleError>) -> Result<bool, Failure> {
    workload::is_settled(answer).map_err(|error| failure(&error))
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        failure(&error)
    }
}

impl From<workload::Error> for Failure {
    fn from(error: workload::Error) -> Self {
        match &error {
            workload::Error::Client(error) => failure(error),
            workload::Error::Record(_) => {
                Self::local(chain(&error), "check the free disk space; the history is incomplete")
            }
            workload::Error::Read(_) | workload::Error::Broken(_) => Self::local(
                format!("the workload failed: {}", chain(&error)),
                "this is a bug in MortarMQ; please report it",
            ),
        }
    }
}

/// Like [`failure`], but suggests a similar name if the topic does not exist.
pub(crate) async fn failure_of_topic(client: &Client, topic: &str, error: &ClientError) -> Failure {
    if error.code() != Some(ErrorCode::UnknownTopic) {
        return failure(error);
    }
    Failure::unknown_topic(topic, &topic_names(client).await)
}

/// The names to suggest in place of a mistyped one; none if they cannot be fetched.
pub(crate) async fn topic_names(client: &Client) -> Vec<String> {
    let topics = client.metadata(&[]).await.map(|metadata| metadata.topics).unwrap_or_default();
    topics.into_iter().map(|topic| topic.name).collect()
}

fn by_outcome(outcome: Outcome, what: String, remedy: &str) -> Failure {
    match outcome {
        Outcome::Refused => Failure::refused(what, remedy),
        Outcome::Unknown => Failure::unreachable(what, remedy),
    }
}

/// Timeout for single-request commands; long enough for a broker restart.
pub(crate) const QUESTION_LIMIT: Duration = Duration::from_secs(10);

/// A longer wait for the broker is reported. It exceeds a failover and the default `publish_timeout_ms`.
const QUIET_WAIT: Duration = Duration::from_secs(6);

/// The port used when an address has none.
pub(crate) const DEFAULT_CLIENT_PORT: u16 = 7188;
