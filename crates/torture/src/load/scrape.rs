//! Continuously scrapes the counters of every consumer group and link from every node that responds.

use std::time::Duration;

use mortarmq_admin_api::BalanceView;
use mortarmq_history::{Record, Scrape};

use super::children::check_links;
use super::site::{Phase, Site};
use crate::cluster::admin;
use crate::cluster::admin::AdminClient;
use crate::failure::Outcome;

/// Scrapes until the run ends, even while nodes are down.
///
/// # Errors
/// If the counters of a link are wrong.
pub(crate) fn run(site: &Site, operator: &AdminClient) -> Outcome {
    while site.phase() < Phase::End {
        for node in 0..site.nodes.len() {
            scrape(site, operator, node)?;
        }
        std::thread::sleep(SCRAPE_EVERY);
    }
    Ok(())
}

fn scrape(site: &Site, operator: &AdminClient, node: usize) -> Outcome {
    let call = Site::now_ns();
    let Some(counters) = operator.counters(&site.nodes[node].admin) else { return Ok(()) };
    record(site, &counters, node, call, Site::now_ns());
    check_links(&counters)
}

/// Writes a node's counters to the history.
pub(crate) fn record(site: &Site, counters: &BalanceView, node: usize, call: u64, ret: u64) {
    for path in &counters.paths {
        site.recorder.record(&Record::Scrape(Scrape {
            path: path.path().into(),
            node: Some(node.to_string().into()),
            call,
            ret: Some(ret),
            commit: Some(counters.commit_index),
            epoch: Some(counters.epoch),
            counters: admin::counters(path),
            stale: counters.stale,
        }));
    }
}

const SCRAPE_EVERY: Duration = Duration::from_millis(100);
