//! `balance [TOPIC]`: prints the counters of every consumer group and link, all at one commit index (P9).

use mortarmq_admin_api::{BalanceView, LinkBalance, PathBalance};

use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note};

/// Check that every consumer group's message counters add up
///
/// Columns: topic, group, produced, delivered (acked), dropped, dlq, depth (unsettled), difference (produced minus the
/// other four). All are read at one commit index. Exits with 1 if a difference is not 0. Topics without a group are
/// listed on stderr.
///
/// Links are always checked. A terminal shows them in a second table, and `--links` prints them alone: parent, child,
/// state (attached or detached), enqueued, copied, dropped, lag (not copied yet), due (the part of lag that no longer
/// waits for a delay), difference (enqueued minus copied, dropped and lag).
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq balance\n  mortarmq balance orders --links")]
pub(crate) struct Args {
    /// Check only this topic
    topic: Option<String>,
    /// Print the links instead of the groups
    #[arg(long)]
    links: bool,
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

/// The number of groups and links whose counters do not balance.
pub(crate) fn unbalanced(balance: &BalanceView) -> usize {
    unbalanced_groups(balance) + unbalanced_links(balance)
}

fn unbalanced_groups(balance: &BalanceView) -> usize {
    balance.paths.iter().filter(|counters| counters.difference() != 0).count()
}

fn unbalanced_links(balance: &BalanceView) -> usize {
    balance.links.iter().filter(|counters| counters.difference() != 0).count()
}

/// The summary line printed after the rows.
pub(crate) fn verdict(balance: &BalanceView) -> String {
    let fault = |count: usize, noun: &str| match count {
        1 => format!("1 {noun} does not balance"),
        _ => format!("{count} {noun}s do not balance"),
    };
    match (unbalanced_groups(balance), unbalanced_links(balance)) {
        (0, 0) => format!("balanced at commit index {} (epoch {})", balance.commit_index, balance.epoch),
        (groups, 0) => fault(groups, "group"),
        (0, links) => fault(links, "link"),
        (groups, links) => format!("{}, and {}", fault(groups, "group"), fault(links, "link")),
    }
}

/// Prints the counters and the summary.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let balance = fetch(&Admin::new(&args.admin)?, args.topic.as_deref())?;
    if args.links {
        print_links(&balance, args.rows)?;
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
        print_links(balance, args)?;
    } else {
        rows.finish()?;
    }
    for topic in &balance.without_group {
        note(format_args!("{}: {} messages, no group yet", topic.topic, topic.messages));
    }
    note(verdict(balance));
    Ok(())
}

fn print_links(balance: &BalanceView, args: RowArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(LINK_COLUMNS, args);
    balance.links.iter().try_for_each(|link| rows.push(link_row(link)))?;
    rows.finish()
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

const LINK_COLUMNS: &[&str] =
    &["parent", "child", "state", "enqueued", "copied", "dropped", "lag", "due", "difference"];
const COLUMNS: &[&str] = &["topic", "group", "produced", "delivered", "dropped", "dlq", "depth", "difference"];

#[cfg(test)]
mod tests {
    use super::BalanceView;

    fn balance(delivered: u64) -> BalanceView {
        let counters = serde_json::json!({"topic": "orders", "group": "billing", "produced": 10, "delivered": delivered,
            "dropped": 1, "dlq": 2, "depth": 3});
        let answer = serde_json::json!({"commit_index": 8123, "epoch": 3, "paths": [counters]});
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
