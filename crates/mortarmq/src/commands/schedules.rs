//! `schedules`: publishes a stored message at each occurrence of a cron expression or an interval.

mod spec;

use std::collections::BTreeMap;
use std::path::PathBuf;

use mortarmq_admin_api::{SchedulePage, ScheduleView};
use mortarmq_text::units;

pub(crate) use self::spec::Spec;
use crate::admin::{Admin, AdminArgs, Method, Route};
use crate::confirm::ConfirmArgs;
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note, print_result, utc, warn};

/// Publish a message on a cron schedule or at an interval
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "Examples:\n  mortarmq schedules set orders sweep --interval 5m --payload '{}'\n  mortarmq schedules list"
)]
pub(crate) enum Command {
    /// Create or replace a schedule
    ///
    /// An identical schedule stays as it is. Prints the schedule's row, as `list` does.
    #[command(after_help = "Examples:\n  \
        mortarmq schedules set orders report --cron '0 9 * * MON-FRI' --time-zone Europe/Berlin --payload '{}'\n  \
        mortarmq schedules set orders sweep --interval 5m --payload '{}' --ttl 5m")]
    Set(Box<SetArgs>),
    /// List schedules
    ///
    /// Columns: topic, name, timing, time_zone, state (`active`, `paused` or `blocked`), next, last, published, missed. Times are in UTC.
    #[command(after_help = "Examples:\n  mortarmq schedules list\n  mortarmq schedules list orders")]
    List {
        /// Only the schedules of this topic
        topic: Option<String>,
        #[command(flatten)]
        admin: AdminArgs,
        #[command(flatten)]
        rows: RowArgs,
    },
    /// Show a schedule, its message, and the reason if it is blocked
    ///
    /// Columns: field, value. The message needs the consume grant.
    #[command(after_help = "Examples:\n  mortarmq schedules describe orders report")]
    Describe(ScheduleArgs),
    /// Stop a schedule until it is resumed
    ///
    /// Setting the schedule again leaves it paused. Prints its row, as `list` does.
    #[command(after_help = "Examples:\n  mortarmq schedules pause orders report")]
    Pause(ScheduleArgs),
    /// Continue a paused schedule with its next occurrence
    #[command(after_help = "Examples:\n  mortarmq schedules resume orders report")]
    Resume(ScheduleArgs),
    /// Publish a schedule's message now, and print its job id
    #[command(after_help = "Examples:\n  mortarmq schedules run orders report")]
    Run(ScheduleArgs),
    /// Delete a schedule
    ///
    /// The messages that it has published stay. Prints `deleted`.
    #[command(after_help = "Examples:\n  mortarmq schedules delete orders report")]
    Delete {
        #[command(flatten)]
        schedule: ScheduleArgs,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Restart the schedules that are ahead of the clock
    ///
    /// After a clock was far ahead, schedules wait for that time again. Run this once the clock is right. The occurrences that they
    /// published too early then happen again. Prints the restarted schedules, as `list` does.
    #[command(after_help = "Examples:\n  mortarmq schedules reset\n  mortarmq schedules reset orders")]
    Reset {
        /// Only the schedules of this topic
        topic: Option<String>,
        #[command(flatten)]
        admin: AdminArgs,
        #[command(flatten)]
        rows: RowArgs,
    },
}

/// The arguments that name one schedule.
#[derive(Debug, clap::Args)]
pub(crate) struct ScheduleArgs {
    /// Topic name
    topic: String,
    /// Schedule name
    #[arg(value_parser = parse_name)]
    name: String,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Arguments of `schedules set`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("timing").required(true), group = clap::ArgGroup::new("value").required(true))]
pub(crate) struct SetArgs {
    /// Cron expression in quotes: minute, hour, day of month, month and day of week, optionally after a second
    #[arg(long, value_name = "EXPRESSION", group = "timing")]
    cron: Option<String>,
    /// IANA time zone of the expression, such as Europe/Berlin; UTC by default
    #[arg(long, value_name = "ZONE", conflicts_with = "interval")]
    time_zone: Option<String>,
    /// Time between occurrences, such as 5m; at least 1s
    #[arg(long, value_name = "MS", group = "timing", value_parser = units::milliseconds)]
    interval: Option<u64>,
    /// Message value
    #[arg(long, value_name = "TEXT", group = "value")]
    payload: Option<String>,
    /// Read the value from this file, or - for stdin
    #[arg(long, short, value_name = "FILE", group = "value", value_parser = mortarmq_text::path::expand)]
    file: Option<PathBuf>,
    /// Message key
    #[arg(long, short, value_name = "KEY")]
    key: Option<String>,
    /// Publish to this partition, whatever the key
    #[arg(long, short, value_name = "N")]
    partition: Option<u16>,
    /// Message priority, on a topic with max_priority
    #[arg(long, value_name = "N")]
    priority: Option<u8>,
    /// Add a header to each message; repeatable
    #[arg(long = "header", short = 'H', value_name = "NAME=VALUE", value_parser = super::publish::header)]
    headers: Vec<(String, String)>,
    /// Drop a message still waiting for delivery this long after publishing
    #[arg(long, value_name = "MS", value_parser = units::milliseconds)]
    ttl: Option<u64>,
    /// Print one JSON object per row
    #[arg(long, short)]
    json: bool,
    /// Topic name
    topic: String,
    /// Schedule name
    #[arg(value_parser = parse_name)]
    name: String,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs the subcommand.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Set(args) => {
            let invalid = |cause| Failure::arguments(cause, "see the examples: mortarmq schedules set --help");
            let spec = spec(args).map_err(invalid)?;
            let view = spec.set(&Admin::new(&args.admin)?, &args.topic, &args.name)?;
            print(&[view], RowArgs { json: args.json, ..RowArgs::default() })
        }
        Command::List { topic, admin, rows } => print(&list(&Admin::new(admin)?, topic.as_deref())?, *rows),
        Command::Reset { topic, admin, rows } => print(&reset(&Admin::new(admin)?, topic.as_deref())?, *rows),
        Command::Describe(args) => describe(args),
        Command::Pause(args) => change(args, "pause"),
        Command::Resume(args) => change(args, "resume"),
        Command::Run(args) => run_now(args),
        Command::Delete { schedule: ScheduleArgs { topic, name, admin, rows }, confirm } => {
            confirm.ask(&format!("Delete schedule {name} of topic {topic}"), &admin.admin)?;
            let route = Route { path: &["v1", "topics", topic, "schedules", name], query: &[] };
            Admin::new(admin)?.delete_of_topic::<()>(topic, route)?;

            print_result("deleted", *rows)
        }
    }
}

fn change(args: &ScheduleArgs, verb: &str) -> Result<(), Failure> {
    let route = Route { path: &["v1", "topics", &args.topic, "schedules", &args.name, verb], query: &[] };
    print(&[Admin::new(&args.admin)?.post_of_topic(&args.topic, route, &serde_json::json!({}))?], args.rows)
}

fn run_now(args: &ScheduleArgs) -> Result<(), Failure> {
    let route = Route { path: &["v1", "topics", &args.topic, "schedules", &args.name, "run"], query: &[] };
    let id = Admin::new(&args.admin)?.send_for_header_text(route, Method::Post("{}"), "mortar-id")?;

    Rows::listed(&["id"], args.rows).finish_with(vec![Cell::Text(id)])
}

fn list(admin: &Admin, topic: Option<&str>) -> Result<Vec<ScheduleView>, Failure> {
    let Some(topic) = topic else {
        return fetch_all(admin);
    };

    let (mut all, mut token) = (Vec::new(), String::new());
    loop {
        let route = Route { path: &["v1", "topics", topic, "schedules"], query: &[("page_token", &token)] };
        let page: SchedulePage = admin.get_of_topic(topic, route)?;
        all.extend(page.schedules);
        if page.next_page_token.is_empty() {
            return Ok(all);
        }
        token = page.next_page_token;
    }
}

/// Returns the schedules that the broker has restarted. It leaves those that are blocked for another reason.
fn reset(admin: &Admin, topic: Option<&str>) -> Result<Vec<ScheduleView>, Failure> {
    let mut restarted = Vec::new();
    for old in list(admin, topic)?.iter().filter(|view| view.blocked.is_some()) {
        let route = Route { path: &["v1", "topics", &old.topic, "schedules", &old.name, "reset"], query: &[] };
        let new: ScheduleView = admin.post_of_topic(&old.topic, route, &serde_json::json!({}))?;
        restarted.extend((new.updated_at_ms != old.updated_at_ms).then_some(new));
    }
    Ok(restarted)
}

/// Fetches all schedules that the caller may see.
pub(crate) fn fetch_all(admin: &Admin) -> Result<Vec<ScheduleView>, Failure> {
    admin.all_pages(&["v1", "schedules"], |page: SchedulePage| (page.schedules, page.next_page_token))
}

/// Checks a schedule's name.
pub(crate) fn parse_name(name: &str) -> Result<String, String> {
    mortarmq_server::check_schedule_name(name).map_err(|rule| rule.to_string())?;
    Ok(name.to_owned())
}

fn spec(args: &SetArgs) -> Result<Spec, String> {
    let value = match &args.file {
        Some(path) if path.as_os_str() == "-" => mortarmq_text::file::read_bytes(std::io::stdin(), FILE_BYTES_MAX),
        Some(path) => std::fs::File::open(path).and_then(|file| mortarmq_text::file::read_bytes(file, FILE_BYTES_MAX)),
        None => Ok(args.payload.clone().unwrap_or_default().into_bytes()),
    };
    let (payload, payload_encoding) = spec::encode(value.map_err(|error| format!("cannot read --file: {error}"))?);

    let mut headers = BTreeMap::new();
    for (name, value) in &args.headers {
        if headers.insert(name.clone(), value.clone()).is_some() {
            return Err(format!("the header {name:?} is given twice"));
        }
    }

    let mut spec = Spec {
        cron: args.cron.clone(),
        time_zone: args.time_zone.clone(),
        interval_ms: args.interval,
        payload,
        payload_encoding,
        key: args.key.clone(),
        key_encoding: None,
        partition: args.partition,
        priority: args.priority,
        ttl_ms: args.ttl,
        headers,
    };
    spec.normalize()?;
    Ok(spec)
}

fn describe(args: &ScheduleArgs) -> Result<(), Failure> {
    let route = Route { path: &["v1", "topics", &args.topic, "schedules", &args.name], query: &[] };
    let view: ScheduleView = Admin::new(&args.admin)?.get_of_topic(&args.topic, route)?;

    let mut fields: Vec<_> = COLUMNS.iter().copied().zip(row(&view)).collect();
    fields.extend([
        ("blocked", Cell::text(view.blocked.as_deref())),
        ("last_partition", Cell::number(view.last_partition.map(u64::from))),
        ("last_seq", Cell::number(view.last_offset.map(|offset| offset + 1))),
        ("owner", Cell::text(view.owner.as_deref())),
        ("updated", Cell::Text(utc(view.updated_at_ms))),
    ]);
    fields.extend(view.last_id.as_deref().map(|id| ("last_id", Cell::text(Some(id)))));

    if let Some(spec) = Spec::from_view(&view) {
        let message = spec.fields();
        for name in ["payload", "payload_encoding", "key", "key_encoding", "headers", "partition", "priority", "ttl_ms"]
        {
            if let Some(value) = message.get(name).filter(|value| !value.is_null()) {
                fields.push((name, Cell::json(value)));
            }
        }
    } else {
        note("the message is not shown: that needs the consume grant");
    }

    let mut rows = Rows::listed(&["field", "value"], args.rows);
    for (name, value) in fields {
        rows.push(vec![Cell::Text(name.to_owned()), value])?;
    }
    rows.finish()
}

fn print(schedules: &[ScheduleView], args: RowArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(COLUMNS, args);
    for view in schedules {
        rows.push(row(view))?;
    }
    rows.finish()?;

    for view in schedules {
        if let Some(reason) = &view.blocked {
            warn(format_args!("schedule {} of topic {} is blocked: {reason}", view.name, view.topic));
        }
    }
    Ok(())
}

fn row(view: &ScheduleView) -> Vec<Cell> {
    let every = |ms| format!("every {}", humantime::format_duration(std::time::Duration::from_millis(ms)));
    let state = match (view.paused, &view.blocked) {
        (true, _) => "paused",
        (false, Some(_)) => "blocked",
        (false, None) => "active",
    };

    vec![
        Cell::Text(view.topic.clone()),
        Cell::Text(view.name.clone()),
        Cell::text(view.cron.clone().or(view.interval_ms.map(every)).as_deref()),
        Cell::text(view.time_zone.as_deref()),
        Cell::Text(state.to_owned()),
        if view.paused { Cell::Absent } else { Cell::Text(utc(view.next_at_ms)) },
        Cell::text(view.last_at_ms.map(utc).as_deref()),
        Cell::Number(view.published),
        Cell::Number(view.missed),
    ]
}

const COLUMNS: &[&str] = &["topic", "name", "timing", "time_zone", "state", "next", "last", "published", "missed"];
/// The most that a schedule stores.
const FILE_BYTES_MAX: usize = 64 << 10;
