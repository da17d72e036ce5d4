//! `exchanges`: manages the routing tables that copy a message into the topics whose bindings match it.

pub(crate) mod bindings;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use mortarmq_admin_api::{ExchangeCounters, ExchangePage, ExchangeRequest, ExchangeType, ExchangeView};
use mortarmq_wire::ErrorCode;
use mortarmq_wire::names::{NameKind, check_name};
use serde_json::json;
use strum::VariantNames as _;

use self::bindings::BindingArgs;
use crate::admin::{Admin, AdminArgs, Method, Route};
use crate::confirm::ConfirmArgs;
use crate::errors::{Failure, nearest};
use crate::output::{Cell, RowArgs, Rows, print_result, warn};

/// Route messages to topics by their routing key or headers
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  \
    mortarmq exchanges create events --type topic\n  \
    mortarmq exchanges bind events --topic orders --key 'order.*'\n  \
    mortarmq pub --exchange events --routing-key order.paid hello")]
pub(crate) enum Command {
    /// Create an exchange
    ///
    /// An identical exchange stays as it is. Prints the exchange's row, as `list` does.
    #[command(after_help = "Examples:\n  mortarmq exchanges create events --type topic --alternate unmatched")]
    Create(CreateArgs),
    /// List exchanges
    ///
    /// Columns: name, type, bindings, received, routed, unroutable, rejected, copies.
    #[command(after_help = "Examples:\n  mortarmq exchanges list")]
    List {
        #[command(flatten)]
        admin: AdminArgs,
        #[command(flatten)]
        rows: RowArgs,
    },
    /// Show an exchange's options and counters
    ///
    /// Columns: field, value.
    #[command(visible_alias = "describe", after_help = "Examples:\n  mortarmq exchanges show events")]
    Show(ExchangeArgs),
    /// Delete an exchange, and the bindings that lead from or to it
    ///
    /// The messages that it has routed stay. Prints `deleted` or `not_found`; both exit with 0.
    #[command(after_help = "Examples:\n  mortarmq exchanges delete events")]
    Delete {
        #[command(flatten)]
        exchange: ExchangeArgs,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Pass an exchange's matching messages to a topic or another exchange
    ///
    /// Prints `bound`, also if the binding existed.
    #[command(after_help = "Examples:\n  \
        mortarmq exchanges bind events --topic orders --key 'order.*'\n  \
        mortarmq exchanges bind regions --exchange europe --match region=eu --match urgent --mode any")]
    Bind(BindingArgs),
    /// Remove a binding
    ///
    /// Takes the arguments of its `bind`. Prints `unbound` or `not_found`; both exit with 0.
    #[command(after_help = "Examples:\n  mortarmq exchanges unbind events --topic orders --key 'order.*'")]
    Unbind(BindingArgs),
    /// List the bindings that lead from an exchange
    ///
    /// Columns: kind (`topic` or `exchange`), destination, key, match.
    #[command(after_help = "Examples:\n  mortarmq exchanges bindings events")]
    Bindings(ExchangeArgs),
}

/// The arguments that name one exchange.
#[derive(Debug, clap::Args)]
pub(crate) struct ExchangeArgs {
    /// Exchange name
    #[arg(value_parser = parse_name)]
    name: String,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Arguments of `exchanges create`.
#[derive(Debug, clap::Args)]
pub(crate) struct CreateArgs {
    /// How bindings match: by an equal routing key, always, by a pattern of the routing key, or by headers
    #[arg(long = "type", value_name = "TYPE",
        value_parser = PossibleValuesParser::new(ExchangeType::VARIANTS).try_map(|name| name.parse::<ExchangeType>()))]
    kind: ExchangeType,
    /// Pass the messages that match no binding to this exchange
    #[arg(long, value_name = "EXCHANGE", value_parser = parse_name)]
    alternate: Option<String>,
    /// Refuse publishes, and receive messages only from other exchanges
    #[arg(long)]
    internal: bool,
    /// Delete the exchange when its last binding is removed
    #[arg(long)]
    auto_delete: bool,
    /// Delay each message by the milliseconds in this header
    #[arg(long, value_name = "NAME")]
    delay_header: Option<String>,
    #[command(flatten)]
    exchange: ExchangeArgs,
}

/// Runs the subcommand.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Create(args) => run_create(args),
        Command::List { admin, rows } => print(&fetch_all(&Admin::new(admin)?)?, *rows),
        Command::Show(args) => show(args),
        Command::Delete { exchange, confirm } => delete(exchange, *confirm),
        Command::Bind(args) => bindings::run_bind(args),
        Command::Unbind(args) => bindings::run_unbind(args),
        Command::Bindings(args) => bindings::run_list(args),
    }
}

/// Creates an exchange, or returns an identical one.
pub(crate) fn create(admin: &Admin, request: &ExchangeRequest) -> Result<ExchangeView, Failure> {
    admin.send(Route { path: &["v1", "exchanges"], query: &[] }, Method::Post(&json!(request).to_string()))
}

/// Fetches one exchange. If it does not exist, the failure suggests a similar name.
pub(crate) fn fetch(admin: &Admin, name: &str) -> Result<ExchangeView, Failure> {
    match admin.get(Route { path: &["v1", "exchanges", name], query: &[] }) {
        Err(failure) if failure.code() == Some(ErrorCode::UnknownExchange) => {
            let known: Vec<_> = fetch_all(admin).into_iter().flatten().map(|view| view.name).collect();
            let hint = nearest(name, &known).map(|near| format!("      (did you mean {near:?}?)")).unwrap_or_default();
            Err(failure.with_remedy(format!("create it: mortarmq exchanges create {name} --type TYPE{hint}")))
        }
        result => result,
    }
}

/// Fetches all exchanges that the caller may see.
pub(crate) fn fetch_all(admin: &Admin) -> Result<Vec<ExchangeView>, Failure> {
    admin.all_pages(&["v1", "exchanges"], |page: ExchangePage| (page.exchanges, page.next_page_token))
}

/// Checks an exchange's name, which follows the rules for topics.
pub(crate) fn parse_name(name: &str) -> Result<String, String> {
    check_name(NameKind::Topic, name.as_bytes()).map_err(|rule| rule.to_string().replacen("topic", "exchange", 1))?;
    Ok(name.to_owned())
}

/// The cells of the columns from `received` to `copies`.
pub(crate) fn counter_cells(counters: &ExchangeCounters) -> [Cell; 5] {
    [counters.received, counters.routed, counters.unroutable, counters.rejected, counters.copies].map(Cell::Number)
}

fn run_create(args: &CreateArgs) -> Result<(), Failure> {
    let admin = Admin::new(&args.exchange.admin)?;
    let request = ExchangeRequest {
        name: args.exchange.name.clone(),
        kind: args.kind,
        alternate: args.alternate.clone(),
        internal: args.internal,
        auto_delete: args.auto_delete,
        delay_header: args.delay_header.clone(),
    };
    let view = create(&admin, &request)?;

    if let Some(alternate) = &args.alternate
        && fetch(&admin, alternate).is_err_and(|failure| failure.code() == Some(ErrorCode::UnknownExchange))
    {
        warn(format_args!(
            "the alternate {alternate} does not exist; until it does, unmatched messages are unroutable"
        ));
    }
    print(&[view], args.exchange.rows)
}

fn show(args: &ExchangeArgs) -> Result<(), Failure> {
    let view = fetch(&Admin::new(&args.admin)?, &args.name)?;
    let options = [
        ("alternate", Cell::text(view.alternate.as_deref())),
        ("internal", Cell::Text(view.internal.to_string())),
        ("auto_delete", Cell::Text(view.auto_delete.to_string())),
        ("delay_header", Cell::text(view.delay_header.as_deref())),
        ("owner", Cell::text(view.owner.as_deref())),
    ];

    let mut rows = Rows::listed(&["field", "value"], args.rows);
    for (name, value) in COLUMNS.iter().copied().zip(row(&view)).chain(options) {
        rows.push(vec![Cell::Text(name.to_owned()), value])?;
    }
    rows.finish()
}

fn delete(ExchangeArgs { name, admin, rows }: &ExchangeArgs, confirm: ConfirmArgs) -> Result<(), Failure> {
    confirm.ask(&format!("Delete exchange {name} with its bindings"), &admin.admin)?;
    match Admin::new(admin)?.send(Route { path: &["v1", "exchanges", name], query: &[] }, Method::Delete) {
        Ok(()) => print_result("deleted", *rows),
        Err(failure) if failure.code() == Some(ErrorCode::UnknownExchange) => print_result("not_found", *rows),
        Err(failure) => Err(failure),
    }
}

fn print(exchanges: &[ExchangeView], args: RowArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(COLUMNS, args);
    for view in exchanges {
        rows.push(row(view))?;
    }
    rows.finish()
}

fn row(view: &ExchangeView) -> Vec<Cell> {
    let mut row = vec![Cell::Text(view.name.clone()), Cell::Text(view.kind.to_string()), Cell::Number(view.bindings)];
    row.extend(counter_cells(&view.counters));
    row
}

const COLUMNS: &[&str] = &["name", "type", "bindings", "received", "routed", "unroutable", "rejected", "copies"];
