//! `balance [TOPIC]`: prints the counters of every group, link and exchange, all at one commit index (P9).

use mortarmq_admin_api::{BalanceView, LinkBalance, PathBalance};

use crate::admin::{Admin, AdminArgs, Route};
use crate::commands::exchanges::counter_cells;
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note};

/// Check that every consumer group's message counters add up
///
/// Columns: topic, group, produced, delivered (acked), dropped, dlq, depth (the backlog), difference (produced minus the
/// other four). Each row is read at one commit index. Exits with 1 if a difference is not 0. Topics without a group are
/// listed on stderr.
///
/// Links are always checked. A terminal shows them in a second table, and `--links` prints them alone: parent, child,
/// state (attached or detached), enqueued, copied, dropped, lag (not copied yet), due (the part of lag that no longer
/// waits for a delay), difference (enqueued minus copied, dropped and lag).
///
/// Without a topic, so are exchanges, and `--exchanges` prints them alone: exchange, received, routed, unroutable,
/// rejected, copies, difference (received minus routed, unroutable and rejected).
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq balance\n  mortarmq balance orders --links")]
pub(crate) struct Args {
    /// Check only this topic
    topic: Option<String>,
    /// Print the links instead of the groups
    #[arg(long)]
    links: bool,
    /// Print the exchanges instead of the groups
    #[arg(long, conflicts_with_all = ["links", "topic"])]
    exchanges: bool,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Fetches the counters of one topic, or of all.
pub(crate) fn fetch(admin: &Admin, topic: Option<&str>) -> Result<BalanceView, Failure> {
    let path = &["v1", "balance"];
    match topic {
        Some(name) => admin.get_of_topic(name, Route { path, query: &[("topic", name)] }),
        None => admin.get(Route { path, query: &[] }),
    }
}

/// The number of groups, links and exchanges whose counters do not balance.
pub(crate) fn unbalanced(balance: &BalanceView) -> usize {
    unbalanced_by_kind(balance).iter().map(|(_, count)| count).sum()
}

fn unbalanced_by_kind(balance: &BalanceView) -> [(&'static str, usize); 3] {
    [
        ("group", balance.paths.iter().filter(|group| group.difference() != 0).count()),
        ("link", balance.links.iter().filter(|link| link.difference() != 0).count()),
        ("exchange", balance.exchanges.iter().filter(|exchange| exchange.counters.difference() != 0).count()),
    ]
}

/// The summary line printed after the rows.
pub(crate) fn verdict(balance: &BalanceView) -> String {
    let mut faults = Vec::new();
    for (kind, count) in unbalanced_by_kind(balance) {
        match count {
            0 => {}
            1 => faults.push(format!("1 {kind} does not balance")),
            _ => faults.push(format!("{count} {kind}s do not balance")),
        }
    }

    if faults.is_empty() && balance.shards.len() > 1 {
        return format!("balanced in {} shards", balance.shards.len());
    }
    if faults.is_empty() {
        return format!("balanced at commit index {} (epoch {})", balance.commit_index, balance.epoch);
    }
    faults.join(", and ")
}

/// Prints the counters and the summary.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let balance = fetch(&Admin::new(&args.admin)?, args.topic.as_deref())?;
    if args.links || args.exchanges {
        let rows = if args.links { link_rows } else { exchange_rows };
        rows(&balance, args.rows)?.finish()?;
        note(verdict(&balance));
    } else {
        print(&balance, args.rows)?;
    }
    if unbalanced(&balance) == 0 { Ok(()) } else { Err(Failure::Verdict) }
}

/// Prints the rows on stdout, the rest on stderr.
pub(crate) fn print(balance: &BalanceView, args: RowArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(COLUMNS, args);
    for counters in &balance.paths {
        rows.push(row(counters))?;
    }
    // A script expects every row to have the same columns.
    if rows.is_table() && !balance.links.is_empty() {
        rows.finish_before_another()?;
        rows = link_rows(balance, args)?;
    }
    if rows.is_table() && !balance.exchanges.is_empty() {
        rows.finish_before_another()?;
        rows = exchange_rows(balance, args)?;
    }
    rows.finish()?;

    for topic in &balance.without_group {
        note(format_args!("{}: {} messages, no group yet", topic.topic, topic.messages));
    }
    note(verdict(balance));
    Ok(())
}

fn link_rows(balance: &BalanceView, args: RowArgs) -> Result<Rows, Failure> {
    let mut rows = Rows::listed(LINK_COLUMNS, args);
    balance.links.iter().try_for_each(|link| rows.push(link_row(link)))?;
    Ok(rows)
}

fn exchange_rows(balance: &BalanceView, args: RowArgs) -> Result<Rows, Failure> {
    let mut rows = Rows::listed(EXCHANGE_COLUMNS, args);
    for exchange in &balance.exchanges {
        let mut row = vec![Cell::Text(exchange.exchange.clone())];
        row.extend(counter_cells(&exchange.counters));
        row.push(Cell::Signed(exchange.counters.difference()));
        rows.push(row)?;
    }
    Ok(rows)
}

fn row(counters: &PathBalance) -> Vec<Cell> {
    vec![
        Cell::Text(counters.topic.clone()),
        Cell::Text(counters.group.clone()),
        Cell::Number(counters.produced),
        Cell::Number(counters.delivered),
        Cell::Number(counters.dropped),
        Cell::Number(counters.dlq),
        Cell::Number(counters.depth),
        Cell::Signed(counters.difference()),
    ]
}

fn link_row(link: &LinkBalance) -> Vec<Cell> {
    let names = [link.parent.as_str(), link.child.as_str(), if link.attached { "attached" } else { "detached" }];
    let counters = [link.enqueued, link.copied, link.dropped, link.lag, link.due].map(Cell::Number);
    names
        .map(|name| Cell::text(Some(name)))
        .into_iter()
        .chain(counters)
        .chain([Cell::Signed(link.difference())])
        .collect()
}

const EXCHANGE_COLUMNS: &[&str] = &["exchange", "received", "routed", "unroutable", "rejected", "copies", "difference"];
const LINK_COLUMNS: &[&str] =
    &["parent", "child", "state", "enqueued", "copied", "dropped", "lag", "due", "difference"];
const COLUMNS: &[&str] = &["topic", "group", "produced", "delivered", "dropped", "dlq", "depth", "difference"];

#[cfg(test)]
mod tests {
    use super::BalanceView;

    fn balance(delivered: u64) -> BalanceView {
        let counters = serde_json::json!({"topic": "orders", "group": "billing", "produced": 10, "delivered": delivered,
            "dropped": 1, "dlq": 2, "depth": 3});
        let answer = serde_json::json!({"commit_index": 8123, "epoch": 3, "paths": [counters], "links": [], "without_group": []});
        serde_json::from_value(answer).expect("has all fields")
    }

    #[test]
    fn p9_difference_is_seen_in_both_directions() {
        assert_eq!(super::verdict(&balance(4)), "balanced at commit index 8123 (epoch 3)");
        for (delivered, difference) in [(3, 1), (5, -1)] {
            let balance = balance(delivered);
            assert_eq!(balance.paths[0].difference(), difference);
            assert_eq!(super::verdict(&balance), "1 group does not balance");
        }
        assert_ne!(balance(u64::MAX).paths[0].difference(), 0);
    }

    #[test]
    fn p9_unbalanced_exchange_fails_the_check() {
        for (routed, unbalanced) in [(6, 1), (7, 0), (8, 1)] {
            let exchange = serde_json::json!({"exchange": "events", "bindings": 2, "received": 10, "routed": routed,
                "unroutable": 1, "rejected": 2, "copies": 14});
            let exchanges = vec![serde_json::from_value(exchange).expect("has all fields")];
            assert_eq!(super::unbalanced(&BalanceView { exchanges, ..balance(4) }), unbalanced);
        }
    }

    #[test]
    fn p9_a_link_that_does_not_balance_fails_the_check() {
        for (delivered, copied, unbalanced, verdict) in [
            (4, 6, 0, "balanced at commit index 8123 (epoch 3)"),
            (4, 7, 1, "1 link does not balance"),
            (3, 5, 2, "1 group does not balance, and 1 link does not balance"),
        ] {
            let link = serde_json::json!({"parent": "orders", "child": "audit", "attached": true, "enqueued": 10,
                "copied": copied, "dropped": 1, "lag": 3, "due": 2});
            let links = vec![serde_json::from_value(link).expect("has all fields")];
            let balance = BalanceView { links, ..balance(delivered) };
            assert_eq!((super::unbalanced(&balance), super::verdict(&balance).as_str()), (unbalanced, verdict));
        }
    }
}
