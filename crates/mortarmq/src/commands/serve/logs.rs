//! Node logging to stderr, as human-readable text or as one JSON object per line.
//!
//! Everything that `serve` prints on stderr goes through one queue, including panics and the error of a failed start.

mod queue;
mod rate_limit;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal};
use std::panic::PanicHookInfo;
use std::sync::LazyLock;

use mortarmq_server::Config;
use mortarmq_server::metrics::LOG_LINES_DROPPED;
use tracing::{Event, Metadata, Subscriber};
use tracing_serde::fields::AsMap as _;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;

use self::queue::LineQueue;
use self::rate_limit::{RateLimit, WINDOW};

static STDERR: LineQueue = LineQueue::new(&LOG_LINES_DROPPED);
static RATE_LIMIT: LazyLock<RateLimit> = LazyLock::new(RateLimit::default);

/// Starts the threads that write to stderr and renew the rate limit. They run until the process exits.
pub(super) fn start_threads() -> io::Result<()> {
    let report = |total: u64| tracing::error!(total, "dropped log lines because stderr was blocked or not writable");
    std::thread::Builder::new().name("log".to_owned()).spawn(move || STDERR.write_to(io::stderr(), report))?;
    std::thread::Builder::new().name("log-limit".to_owned()).spawn(|| {
        loop {
            std::thread::sleep(WINDOW);
            RATE_LIMIT.end_window();
        }
    })?;
    Ok(())
}

/// Installs the logger for the configured level and format.
pub(super) fn install(config: &Config) {
    let filter = EnvFilter::new(format!("warn,mortarmq={}", config.log_level));
    let logger = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(Queued::default())
        .with_ansi(io::stderr().is_terminal());
    if config.log_format == "json" {
        logger.event_format(Json).finish().with(RATE_LIMIT.clone()).init();
        std::panic::set_hook(Box::new(|panic| {
            let backtrace = Backtrace::force_capture().to_string();
            tracing::error!(fatal = true, backtrace, "{panic}");
        }));
    } else {
        logger.finish().with(RATE_LIMIT.clone()).init();
        std::panic::set_hook(Box::new(print_panic));
    }
}

/// Prints a line on stderr without the log's format.
pub(super) fn print(line: String) {
    STDERR.push(line + "\n");
}

/// Reports suppressed lines, and waits for a bounded time until everything is written.
pub(super) fn flush() {
    RATE_LIMIT.end_window();
    STDERR.flush();
}

fn print_panic(panic: &PanicHookInfo<'_>) {
    print(format!("thread '{}' {panic}", std::thread::current().name().unwrap_or("<unnamed>")));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        print(backtrace.to_string());
    }
    STDERR.flush();
}

/// Queues formatted events. An event with the field `fatal` precedes an exit, so it is flushed.
#[derive(Default)]
struct Queued {
    is_fatal: bool,
}

impl MakeWriter<'_> for Queued {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        Self::default()
    }

    fn make_writer_for(&self, metadata: &Metadata<'_>) -> Self {
        Self { is_fatal: metadata.fields().field("fatal").is_some() }
    }
}

impl io::Write for Queued {
    /// Takes one whole event. Line breaks in it are escaped, so that text from a client cannot forge a line.
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        print(String::from_utf8_lossy(event).trim_end().replace('\n', "\\n").replace('\r', "\\r"));
        if self.is_fatal {
            STDERR.flush();
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// `{"time", "level", "target", "message", "fields": {…}}`.
struct Json;

impl<S, N> FormatEvent<S, N> for Json
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> std::fmt::Result {
        let mut time = String::new();
        SystemTime.format_time(&mut Writer::new(&mut time))?;
        let mut fields = serde_json::to_value(event.field_map()).map_err(|_| std::fmt::Error)?;
        let message = fields.as_object_mut().and_then(|fields| fields.remove("message"));
        let metadata = event.metadata();
        let line = serde_json::json!({
            "time": time,
            "level": metadata.level().as_str().to_ascii_lowercase(),
            "target": metadata.target(),
            "message": message.unwrap_or_else(|| "".into()),
            "fields": fields,
        });
        writeln!(writer, "{line}")
    }
}
