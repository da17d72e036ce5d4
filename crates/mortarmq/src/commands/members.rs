//! `members`: lists the cluster's nodes, changes them, or readmits one that has lost its data.

mod change;

use std::time::{Duration, Instant};

use mortarmq_admin_api::{ClusterView, ListedNode, NodeList, NodeView, PendingReadmission, ReadmitRequest};

use crate::admin::{Admin, AdminArgs, QueryArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note, one_line};

/// List, add, remove or readmit cluster nodes
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  mortarmq members list")]
pub(crate) enum Command {
    /// List cluster nodes with their role and replication lag
    ///
    /// Works on any node. Columns: id, incarnation, role (leader, voter, promoting, learner or no_replica), reached, state,
    /// lag_entries, lag_bytes. Nodes that are joining, leaving, waiting or not upgraded are listed on stderr.
    #[command(after_help = "Examples:\n  mortarmq members list")]
    List(QueryArgs),
    /// Add nodes to a running cluster
    ///
    /// Start each new node with an empty data directory and `join = true`, before or after this command. Waits until they have
    /// caught up and vote. The change continues if the command is interrupted.
    #[command(
        after_help = "Examples:\n  mortarmq members add 1 2\n  mortarmq members add 3 --peer d:7189 --client d:7188 --force"
    )]
    Add(change::AddArgs),
    /// Remove nodes from a running cluster
    ///
    /// Works whether the nodes are up or down. Once it has finished, they can be shut down.
    #[command(after_help = "Examples:\n  mortarmq members remove 3 4")]
    Remove(change::RemoveArgs),
    /// Add a node, and remove another once it has caught up
    #[command(after_help = "Examples:\n  mortarmq members replace 2 3 --peer d:7189 --client d:7188")]
    Replace(change::ReplaceArgs),
    /// Cancel the removal of a node that is still a member
    #[command(after_help = "Examples:\n  mortarmq members keep 2")]
    Keep(change::KeepArgs),
    /// Change the addresses at which a node is reached
    #[command(after_help = "Examples:\n  mortarmq members address 2 --peer e:7189 --client e:7188")]
    Address(change::AddressArgs),
    /// Readmit a node that was restarted with an empty data directory
    ///
    /// Works on any node. If the node was a voter, waits until it has caught up and votes again. With several shards, its
    /// other replicas catch up afterwards; see `shards list`.
    #[command(after_help = "Examples:\n  mortarmq members readmit 2")]
    Readmit(ReadmitArgs),
}

/// Arguments of `members readmit`.
#[derive(Debug, clap::Args)]
pub(crate) struct ReadmitArgs {
    /// ID of the node to readmit
    #[arg(value_name = "ID")]
    id: u16,
    /// Return at once; the node catches up in the background
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

const ROUTE: Route<'static> = Route { path: &["v1", "cluster", "members"], query: &[] };

fn print(nodes: &NodeList, args: RowArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(COLUMNS, args);
    for member in &nodes.members {
        let is_reached = member.status == "alive";
        let role = if member.leader { "leader" } else { &member.role };
        rows.push(vec![
            Cell::Number(u64::from(member.id)),
            Cell::Number(u64::from(member.incarnation)),
            Cell::Text(role.to_owned()),
            Cell::Text(if is_reached { "yes" } else { "no" }.to_owned()),
            Cell::text(member.state.as_deref()),
            Cell::number(member.lag_entries),
            Cell::number(member.lag_bytes),
        ])?;
    }
    rows.finish()?;
    for change in &nodes.changes {
        note(change::describe(change));
    }
    for PendingReadmission { id, .. } in &nodes.asking {
        if role(nodes, *id).is_some() {
            note(format_args!("node {id} has no data and is waiting for readmission: mortarmq members readmit {id}"));
        } else if nodes.changes.iter().all(|change| change.id != *id) {
            note(format_args!("node {id} is waiting to be added: mortarmq members add {id}"));
        }
    }
    Ok(())
}

fn role(nodes: &NodeList, id: u16) -> Option<&str> {
    nodes.members.iter().find(|member| member.id == id).map(|member| member.role.as_str())
}

/// Runs the subcommand.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::List(args) => list(args),
        Command::Add(args) => change::add(args),
        Command::Remove(args) => change::remove(args),
        Command::Replace(args) => change::replace(args),
        Command::Keep(args) => change::keep(args),
        Command::Address(args) => change::address(args),
        Command::Readmit(args) => readmit(args),
    }
}

fn list(args: &QueryArgs) -> Result<(), Failure> {
    let admin = Admin::new(&args.admin)?;
    let nodes = admin.get(ROUTE)?;
    let broker = super::broker::fetch(&admin)?;

    print(&nodes, args.rows)?;
    for blocker in broker.upgrade_blockers() {
        note(one_line(&blocker));
    }
    Ok(())
}

fn readmit(args: &ReadmitArgs) -> Result<(), Failure> {
    let (id, admin) = (args.id.to_string(), Admin::new(&args.admin)?);
    let route = Route { path: &["v1", "cluster", "members", &id, "readmit"], query: &[] };
    let mut members = as_list(admin.post(route, &serde_json::json!(ReadmitRequest {}), REMEDY)?);
    // Such a node is listed again only once the leader has admitted its new incarnation.
    if matches!(role(&members, args.id), None | Some("no_replica")) {
        print(&members, args.rows)?;
        note(format_args!("node {id} was readmitted, and serves clients in a moment; see: mortarmq members list"));
        return Ok(());
    }
    if args.no_wait {
        print(&members, args.rows)?;
        note(format_args!("node {id} was readmitted and will vote once it has caught up; see: mortarmq members list"));
        return Ok(());
    }
    note(format_args!("node {id} was readmitted and is catching up"));
    let mut heard = Instant::now();
    let mut silent_since = Instant::now();
    // No overall timeout: catch-up can take long, and it continues if this command is interrupted.
    while role(&members, args.id) != Some("voter") {
        std::thread::sleep(LOOK_PAUSE);
        match admin.get(ROUTE) {
            Ok(found) => (members, heard) = (found, Instant::now()),
            // Requests can fail during a change of leader.
            Err(failure) if heard.elapsed() > PATIENCE => return Err(failure),
            Err(_) => {}
        }

        if members.members.iter().any(|member| member.id == args.id && member.status == "alive") {
            silent_since = Instant::now();
        } else if silent_since.elapsed() > PATIENCE {
            note(format_args!("node {id} does not respond to the leader; check that it runs, and read its log"));
            silent_since = Instant::now();
        }
    }
    print(&members, args.rows)?;
    note(format_args!("node {id} is a voter again, and all other voters have recorded the change"));
    Ok(())
}

/// Converts the response of a change to the fields of the node list that are printed.
fn as_list(cluster: ClusterView) -> NodeList {
    let listed = |node: NodeView| {
        let NodeView { id, incarnation, role, leads: leader, state, lag_bytes, lag_entries, .. } = node;
        let status = if node.reached { "alive" } else { "dead" }.to_owned();
        ListedNode { id, status, leader, incarnation, role, state, lag_entries, lag_bytes, ..ListedNode::default() }
    };
    NodeList {
        members: cluster.members.into_iter().map(listed).collect(),
        asking: cluster.asking,
        changes: cluster.changes,
    }
}

const COLUMNS: &[&str] = &["id", "incarnation", "role", "reached", "state", "lag_entries", "lag_bytes"];
const REMEDY: &str = "list the nodes and pending readmissions: mortarmq members list";
const LOOK_PAUSE: Duration = Duration::from_millis(250);
const PATIENCE: Duration = Duration::from_secs(15);
