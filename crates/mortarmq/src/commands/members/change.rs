//! `members add`, `remove`, `replace`, `keep` and `address`: request a change of the membership, and follow its progress.

use std::time::Instant;

use mortarmq_admin_api::{AddressRequest, BrokerStatus, ErrorBody, MembersRequest, NewNode, NodeList, PendingChange};
use mortarmq_wire::ErrorCode;

use super::{LOOK_PAUSE, PATIENCE, ROUTE, as_list, print, role};
use crate::admin::{Admin, AdminArgs, Method, Route};
use crate::confirm::ConfirmArgs;
use crate::errors::Failure;
use crate::output::{Progress, RowArgs, note, one_line};

/// Arguments of `members add`.
#[derive(Debug, clap::Args)]
pub(crate) struct AddArgs {
    /// IDs of the new nodes
    #[arg(value_name = "ID", required = true)]
    ids: Vec<u16>,
    /// Add the nodes without a vote or a copy of the data; they serve clients, and can hold any shards that you add
    #[arg(long)]
    no_replica: bool,
    /// Let the nodes vote in shard 0 even if the cluster has several shards, which then get as many replicas
    #[arg(long, conflicts_with = "no_replica")]
    voter: bool,
    #[command(flatten)]
    addresses: NewAddresses,
    #[command(flatten)]
    change: ChangeArgs,
}

/// Arguments of `members remove`.
#[derive(Debug, clap::Args)]
pub(crate) struct RemoveArgs {
    /// IDs of the nodes to remove
    #[arg(value_name = "ID", required = true)]
    ids: Vec<u16>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    change: ChangeArgs,
}

/// Arguments of `members replace`.
#[derive(Debug, clap::Args)]
pub(crate) struct ReplaceArgs {
    /// ID of the node to remove
    old: u16,
    /// ID of the new node
    new: u16,
    #[command(flatten)]
    addresses: NewAddresses,
    #[command(flatten)]
    change: ChangeArgs,
}

/// Arguments of `members keep`.
#[derive(Debug, clap::Args)]
pub(crate) struct KeepArgs {
    /// ID of the node
    id: u16,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Arguments of `members address`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("address").required(true).multiple(true).args(["peer", "client", "http"]))]
pub(crate) struct AddressArgs {
    /// ID of the node
    id: u16,
    /// Address for other nodes
    #[arg(long, value_name = "HOST:PORT")]
    peer: Option<String>,
    /// Address for wire protocol clients
    #[arg(long, value_name = "HOST:PORT")]
    client: Option<String>,
    /// Address for HTTP clients
    #[arg(long, value_name = "HOST:PORT")]
    http: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

#[derive(Debug, clap::Args)]
struct NewAddresses {
    /// Address for other nodes, once per new node and in their order [default: from the broker's peers]
    #[arg(long, value_name = "HOST:PORT")]
    peer: Vec<String>,
    /// Address for wire protocol clients, likewise
    #[arg(long, value_name = "HOST:PORT")]
    client: Vec<String>,
    /// Address for HTTP clients, likewise
    #[arg(long, value_name = "HOST:PORT")]
    http: Vec<String>,
}

#[derive(Debug, clap::Args)]
struct ChangeArgs {
    /// Allow an even number of nodes, or shrinking below three
    #[arg(long)]
    force: bool,
    /// Return at once; the change continues in the background
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

impl NewAddresses {
    fn nodes(&self, ids: &[u16]) -> Result<Vec<NewNode>, Failure> {
        for (flag, given) in [("--peer", &self.peer), ("--client", &self.client), ("--http", &self.http)] {
            if !given.is_empty() && given.len() != ids.len() {
                let what = format!("there are {} new nodes, but {} addresses for {flag}", ids.len(), given.len());
                return Err(Failure::arguments(what, format!("give {flag} once for each new node, in their order")));
            }
        }
        let node = |(place, id): (usize, &u16)| {
            let [peer, client, http] = [&self.peer, &self.client, &self.http].map(|given| given.get(place).cloned());
            NewNode { id: *id, peer, client, http }
        };
        Ok(ids.iter().enumerate().map(node).collect())
    }
}

pub(super) fn add(args: &AddArgs) -> Result<(), Failure> {
    let add = args.addresses.nodes(&args.ids)?;
    resize(
        &args.change,
        MembersRequest { add, no_replica: args.no_replica, voter: args.voter, ..MembersRequest::default() },
    )
}

pub(super) fn remove(args: &RemoveArgs) -> Result<(), Failure> {
    let nodes: Vec<String> = args.ids.iter().map(|id| format!("node {id}")).collect();
    args.confirm
        .ask(&format!("remove {} from the cluster", nodes.join(" and ")), &args.change.admin.bases()?.join(", "))?;
    resize(&args.change, MembersRequest { remove: args.ids.clone(), ..MembersRequest::default() })
}

pub(super) fn replace(args: &ReplaceArgs) -> Result<(), Failure> {
    if args.old == args.new {
        let remedy = format!("choose another id, or to keep this one, use: mortarmq members readmit {}", args.old);
        return Err(Failure::arguments("a node cannot replace itself", remedy));
    }

    let add = args.addresses.nodes(&[args.new])?;
    resize(&args.change, MembersRequest { add, remove: vec![args.old], ..MembersRequest::default() })
}

pub(super) fn keep(args: &KeepArgs) -> Result<(), Failure> {
    let (id, admin) = (args.id.to_string(), Admin::new(&args.admin)?);
    let route = Route { path: &["v1", "cluster", "members", &id, "decommission"], query: &[] };
    admin.send_with_remedy::<()>(route, Method::Delete, remedy)?;
    print(&admin.get(ROUTE)?, args.rows)
}

pub(super) fn address(args: &AddressArgs) -> Result<(), Failure> {
    let request = AddressRequest { peer: args.peer.clone(), client: args.client.clone(), http: args.http.clone() };
    let route = Route { path: &["v1", "cluster", "members", &args.id.to_string()], query: &[] };
    let body = serde_json::json!(request).to_string();
    let cluster = Admin::new(&args.admin)?.send_with_remedy(route, Method::Patch(&body), remedy)?;
    print(&as_list(cluster), args.rows)
}

/// One line about a node that is joining or leaving.
pub(super) fn describe(change: &PendingChange) -> String {
    let verb = if change.leaving { "leaving" } else { "joining" };
    one_line(&format!("node {} is {verb}: {}", change.id, change.progress))
}

fn resize(args: &ChangeArgs, request: MembersRequest) -> Result<(), Failure> {
    let admin = Admin::new(&args.admin)?;
    let request = MembersRequest { force: args.force, ..request };
    let body = serde_json::json!(request).to_string();
    let nodes = as_list(admin.send_with_remedy(ROUTE, Method::Post(&body), remedy)?);
    if args.no_wait {
        return print(&nodes, args.rows);
    }
    let Some(nodes) = follow(&admin, nodes, &request)? else {
        note("the node at --admin was removed and can be shut down; see the rest at another: mortarmq members list");
        return Ok(());
    };
    print(&nodes, args.rows)?;
    let is_undone = request.add.iter().any(|new| role(&nodes, new.id).is_none())
        || request.remove.iter().any(|id| role(&nodes, *id).is_some());
    if is_undone {
        return Err(Failure::local("another request has undone the change", "agree on the nodes, and try again"));
    }
    request.remove.iter().for_each(|id| note(format_args!("node {id} was removed and can be shut down")));
    if !request.no_replica && request.add.iter().any(|new| role(&nodes, new.id) == Some("no_replica")) {
        note("the cluster has several shards, so the new nodes got no replica of shard 0; --voter gives them one");
    }
    note("the change is complete; make peers list these nodes in every node's configuration");
    Ok(())
}

/// Shows the progress until the request's nodes have joined or left. Returns `None` if the only node to ask was removed.
fn follow(admin: &Admin, mut nodes: NodeList, request: &MembersRequest) -> Result<Option<NodeList>, Failure> {
    let is_ours = |id: u16| request.remove.contains(&id) || request.add.iter().any(|new| new.id == id);
    let progress = Progress::of("bytes copied", None);
    let (bar, mut shown, mut heard) = (progress.bar(), Vec::new(), Instant::now());
    // No overall timeout: catching up can take long.
    loop {
        let changes = || nodes.changes.iter().filter(|change| is_ours(change.id));
        let lines: Vec<String> = changes().map(describe).collect();
        if lines.is_empty() {
            return Ok(Some(nodes));
        }
        lines.iter().filter(|line| !shown.contains(*line)).for_each(|line| bar.suspend(|| note(line)));
        bar.set_position(bar.position().max(changes().map(|change| change.copied_bytes).sum()));
        shown = lines;
        std::thread::sleep(LOOK_PAUSE);
        if let Some(found) = admin.get_current::<NodeList>(ROUTE) {
            (nodes, heard) = (found, Instant::now());
            continue;
        }
        admin.choose_again();
        if admin.get(Route { path: &["v1", "broker"], query: &[] }).is_ok_and(|broker: BrokerStatus| broker.removed) {
            return Ok(None);
        }
        if heard.elapsed() > PATIENCE {
            let what = "no leader has reported on the change for a while; it continues in the background";
            return Err(Failure::unreachable(what, "see its progress at any node: mortarmq members list"));
        }
    }
}

/// The remedy for a rejected change. It offers `--force` only if that overrides every objection.
fn remedy(error: &ErrorBody) -> Option<&'static str> {
    if error.code == ErrorCode::MalformedPayload.name() {
        return Some("pass addresses as --peer HOST:PORT --client HOST:PORT");
    }
    if error.code != ErrorCode::MutationFenced.name() {
        return None;
    }

    let mut codes = error.reasons.iter().map(|reason| reason.code.as_str());
    Some(match codes.find(|code| !matches!(*code, "even_voters" | "below_min_voters")) {
        None if !error.reasons.is_empty() => {
            "--force allows an even number of nodes, or fewer than three; to add nodes for further shards, pass --no-replica"
        }
        Some("address_in_use") => "give each node its own address, in peers or with --peer HOST:PORT",
        Some("no_healthy_majority") => "start those nodes, and wait until mortarmq members list shows them as current",
        Some("no_majority" | "no_room_for_replicas") => "see the shards and their sizes: mortarmq shards list",
        Some("reload_failed" | "address_unknown") => {
            "correct the node's configuration, then send it SIGHUP or restart it"
        }
        Some(_) | None => "see the current nodes: mortarmq members list",
    })
}
