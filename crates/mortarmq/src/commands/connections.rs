//! `connections`: lists and closes the connections of all nodes.

use mortarmq_admin_api::{ConnectionPage, ConnectionView};
use mortarmq_wire::ErrorCode;

use crate::admin::{Admin, AdminArgs, Method, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, print_result, utc, warn};

/// List and close the connections of clients
///
/// Covers every protocol and every node, and needs the `admin` grant.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  mortarmq connections list --search orders")]
pub(crate) enum Command {
    /// List connections
    ///
    /// Columns: id, node, protocol, address, user, client, vhost, channels, consumers, connected.
    #[command(after_help = "Examples:\n  mortarmq connections list\n  mortarmq connections list --search 10.0.0.7")]
    List {
        /// Only those with this text in their protocol, address, user, client or vhost, or in a consumer's topic or member id
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        search: String,
        #[command(flatten)]
        admin: AdminArgs,
        #[command(flatten)]
        rows: RowArgs,
    },
    /// List a connection's AMQP channels
    ///
    /// Columns: channel, unacked, confirms, transactional.
    #[command(after_help = "Examples:\n  mortarmq connections channels 0-657f1c2a4d3e8")]
    Channels(ConnectionArgs),
    /// List a connection's consumers
    ///
    /// Columns: topic, group, member, and for AMQP channel, tag, prefetch, priority.
    #[command(after_help = "Examples:\n  mortarmq connections consumers 0-657f1c2a4d3e8")]
    Consumers(ConnectionArgs),
    /// Close a connection
    ///
    /// Most clients reconnect. The unacked messages of an AMQP connection are requeued at once. Other leases last until they
    /// expire, or until their consumer's session does. Prints `closed`.
    #[command(after_help = "Examples:\n  mortarmq connections close 0-657f1c2a4d3e8")]
    Close(ConnectionArgs),
}

/// Arguments of the commands that name one connection.
#[derive(Debug, clap::Args)]
pub(crate) struct ConnectionArgs {
    /// Connection id, from `connections list`
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    id: String,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Runs the subcommand.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::List { search, admin, rows } => list(&Admin::new(admin)?, search, *rows),
        Command::Channels(args) => channels(args),
        Command::Consumers(args) => consumers(args),
        Command::Close(args) => {
            args.send::<()>(Method::Delete)?;
            print_result("closed", args.rows)
        }
    }
}

impl ConnectionArgs {
    fn send<T: serde::de::DeserializeOwned>(&self, method: Method<'_>) -> Result<T, Failure> {
        let result =
            Admin::new(&self.admin)?.send(Route { path: &["v1", "connections", &self.id], query: &[] }, method);
        result.map_err(|failure| match failure.code() {
            Some(ErrorCode::UnknownMember) => failure.with_remedy("mortarmq connections list".to_owned()),
            _ => failure,
        })
    }
}

fn list(admin: &Admin, search: &str, args: RowArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(COLUMNS, args);
    let mut missing_nodes = std::collections::BTreeSet::new();
    let mut token = String::new();
    loop {
        let query = [("search", search), ("limit", "1000"), ("page_token", &token)];
        let page: ConnectionPage = admin.get(Route { path: &["v1", "connections"], query: &query })?;
        page.connections.into_iter().try_for_each(|connection| rows.push(cells(connection)))?;
        missing_nodes.extend(page.missing_nodes);

        token = page.next_page_token;
        if token.is_empty() {
            break;
        }
    }

    for node in missing_nodes {
        warn(format_args!("node {node} does not respond, so its connections are missing"));
    }
    rows.finish()
}

fn cells(connection: ConnectionView) -> Vec<Cell> {
    let unless_empty = |text: &str| Cell::text(Some(text).filter(|text| !text.is_empty()));
    vec![
        Cell::Text(connection.id),
        Cell::Number(connection.node.into()),
        Cell::Text(connection.protocol),
        Cell::Text(connection.address),
        unless_empty(&connection.user),
        unless_empty(&connection.client),
        Cell::text(connection.vhost.as_deref()),
        Cell::Number(connection.channel_count),
        Cell::Number(connection.consumer_count),
        Cell::Text(utc(connection.connected_at_ms)),
    ]
}

fn channels(args: &ConnectionArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(&["channel", "unacked", "confirms", "transactional"], args.rows);
    for channel in args.send::<ConnectionView>(Method::Get)?.channels {
        rows.push(vec![
            Cell::Number(channel.number.into()),
            Cell::Number(channel.unacked),
            Cell::json(&channel.confirms.into()),
            Cell::json(&channel.transactional.into()),
        ])?;
    }
    rows.finish()
}

fn consumers(args: &ConnectionArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(&["topic", "group", "member", "channel", "tag", "prefetch", "priority"], args.rows);
    for consumer in args.send::<ConnectionView>(Method::Get)?.consumers {
        rows.push(vec![
            Cell::Text(consumer.topic),
            Cell::Text(consumer.group),
            Cell::Text(consumer.member),
            Cell::number(consumer.channel.map(u64::from)),
            Cell::text(consumer.tag.as_deref()),
            Cell::number(consumer.prefetch.map(u64::from)),
            consumer.priority.map_or(Cell::Absent, |priority| Cell::Signed(priority.into())),
        ])?;
    }
    rows.finish()
}

const COLUMNS: &[&str] =
    &["id", "node", "protocol", "address", "user", "client", "vhost", "channels", "consumers", "connected"];
