//! Checks of a running broker, through its admin API.

use mortarmq_admin_api::{ErrorBody, PeerStatus, Ready};

use mortarmq_server::known_file_system;

use super::histogram::Scrape;
use super::{Row, cluster, limits};
use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;

/// Fetches the broker's status, readiness and metrics, and checks them.
pub(super) fn examine(args: &AdminArgs) -> Result<Vec<Row>, Failure> {
    let admin = Admin::new(args)?;
    let broker = crate::commands::broker::fetch(&admin)?;
    let mut rows = vec![version(&broker.version), who_may(args)?, ready(&admin)?];

    // Read first, so that the rows of the peers know of every node that a finding wants readmitted.
    let findings = super::findings::examine(&admin);
    let is_cut_off = |peer: &PeerStatus| peer.link.as_ref().is_some_and(|link| !link.up);
    let without_data =
        if broker.peers.iter().any(is_cut_off) { super::shards::nodes_without_data(&admin) } else { Vec::new() };
    rows.extend(cluster::examine(&broker, &without_data));
    rows.extend(super::shards::examine(&admin));
    rows.extend(super::zones::examine(&admin, &broker));
    rows.extend(by_metrics(&Scrape::new(admin.text(METRICS)?.1)));
    rows.extend(super::settings::examine(&admin));
    rows.extend(super::retention::examine(&admin));
    rows.extend(super::schedules::examine(&admin));
    rows.extend(findings);
    rows.extend(super::queues::examine(&admin));
    rows.extend(broker.certificates.iter().map(super::certificates::in_use));
    Ok(rows)
}

fn version(theirs: &str) -> Row {
    let ours = env!("CARGO_PKG_VERSION");
    if theirs == ours {
        return Row::ok("version", format!("both the CLI and the broker are {ours}"));
    }
    let detail = format!("the broker is version {theirs} and the CLI is {ours}; they may be incompatible");
    Row::finding("version", detail, "mortarmq version      (use the CLI from the broker's release)")
}

/// A proxy, a forwarded port or `allow_anonymous` can expose a broker without credentials.
fn who_may(args: &AdminArgs) -> Result<Row, Failure> {
    const CHECK: &str = "access";
    if args.is_loopback() {
        return Ok(Row::ok(CHECK, "connected over loopback; authentication was not tested"));
    }
    let stranger = Admin::new(&AdminArgs { token: None, ..args.clone() })?;
    Ok(match stranger.text(BROKER)?.0 {
        401 => Row::ok(CHECK, "credentials are required"),
        _ => Row::finding(
            CHECK,
            format!("{} accepts requests without credentials: anyone who can reach it has full access", args.admin),
            "mortarmq init      (then: mortarmq serve --config mortarmq.toml)",
        ),
    })
}

fn ready(admin: &Admin) -> Result<Row, Failure> {
    const CHECK: &str = "ready";
    let (status, text) = admin.text(Route { path: &["readyz"], query: &[] })?;
    if status != 200 {
        let error =
            serde_json::from_str(&text).map_or_else(|_| format!("HTTP status {status}"), |body: ErrorBody| body.error);
        return Ok(Row::finding(CHECK, error, RUNBOOKS));
    }
    let degraded = serde_json::from_str(&text).map(|ready: Ready| ready.degraded).unwrap_or_default();
    if degraded.is_empty() {
        return Ok(Row::ok(CHECK, "serving"));
    }
    Ok(Row::finding(CHECK, format!("serving, but degraded: {}", degraded.join(", ")), RUNBOOKS))
}

fn by_metrics(scrape: &Scrape) -> Vec<Row> {
    if scrape.value("mortarmq_broker_uptime_seconds").is_none() {
        let switch_on = "mortarmq serve --metrics-enabled true";
        return vec![Row::unknown("metrics", "metrics are disabled: cannot check disk, limits or fsync", switch_on)];
    }
    let number = |name: &str| scrape.value(name).map(whole);
    let mut rows = Vec::new();
    if let Some(limit) = number("mortarmq_open_files_limit") {
        // The metrics do not include `max_connections`, so assume the default. Rejections are checked below.
        rows.push(limits::open_files(limit, u32::from(limit < DEFAULT_FILES) * DEFAULT_CONNECTIONS, DEFAULT_LISTENERS));
    }
    rows.extend(
        scrape
            .label("mortarmq_data_file_system_info", "type")
            .map(|name| limits::file_system(&known_file_system(&name))),
    );
    if let Some(free) = number("mortarmq_disk_free_bytes") {
        rows.push(limits::free_space(free, WANTED_BYTES, None));
    }
    if let Some((count, [p50, p99])) = scrape.quantiles("mortarmq_journal_fsync_seconds", [0.5, 0.99])
        && count > 0.0
    {
        rows.push(limits::fsync(whole(p50 * 1e6), whole(p99 * 1e6), whole(count)));
    }
    rows.push(match number("mortarmq_connections_refused_total").unwrap_or(0) {
        0 => Row::ok("connections", "no connections were rejected"),
        refused => Row::finding(
            "connections",
            format!("{refused} connections were rejected at the max_connections limit since startup"),
            "mortarmq serve --max-connections N      (and raise ulimit -n above N)",
        ),
    });
    rows.push(match number("mortarmq_group_unreadable").unwrap_or(0) {
        0 => Row::ok("damage", "no messages are blocked by corruption"),
        held => Row::finding(
            "damage",
            format!("{held} messages cannot be delivered because their records are corrupt"),
            "mortarmq verify DATA_DIR      (on the stopped node, or on a copy)",
        ),
    });
    rows
}

/// Converts to an integer, saturating at both ends of the range.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a cast of a float saturates")]
const fn whole(value: f64) -> u64 {
    value as u64
}

const BROKER: Route<'static> = Route { path: &["v1", "broker"], query: &[] };
const METRICS: Route<'static> = Route { path: &["metrics"], query: &[] };
const RUNBOOKS: &str = "mortarmq broker status      (see docs/operating/runbooks)";
/// The default of `max_connections`, and the open file limit that it needs.
const DEFAULT_CONNECTIONS: u32 = 4096;
/// The wire protocol and HTTP.
const DEFAULT_LISTENERS: u32 = 2;
const DEFAULT_FILES: u64 = mortarmq_server::FILES_WANTED as u64;
/// Journal growth between checkpoints with the default settings. The disk reserve is already allocated.
const WANTED_BYTES: u64 = 640 << 20;

#[cfg(test)]
mod tests {
    use super::{Scrape, by_metrics, version};
    use crate::commands::doctor::State;

    #[test]
    fn another_version_is_a_finding() {
        assert_eq!(version(env!("CARGO_PKG_VERSION")).state, State::Ok);
        assert_eq!(version("9.9.9").state, State::Finding);
    }

    #[test]
    fn metrics_that_are_off_are_no_finding_and_no_all_clear() {
        let rows = by_metrics(&Scrape::new("# metrics are disabled (metrics_enabled = false)\n".to_owned()));
        assert!(rows.len() == 1 && rows[0].state == State::Unknown, "{rows:?}");
    }

    #[test]
    fn what_a_scrape_shows_is_judged() {
        let text = |free: u64, fs: &str, files: u64| {
            format!(
                "mortarmq_broker_uptime_seconds 1\nmortarmq_disk_free_bytes {free}\nmortarmq_open_files_limit {files}\n\
                 mortarmq_data_file_system_info{{type=\"{fs}\"}} 1\nmortarmq_group_unreadable{{topic=\"a\"}} 0\n"
            )
        };
        let states = |text: String| by_metrics(&Scrape::new(text)).iter().map(|row| row.state).collect::<Vec<_>>();
        assert_eq!(states(text(1 << 40, "ext4", 1 << 20)), [State::Ok; 5]);
        let bad = states(text(1 << 20, "nfs", 1024));
        assert_eq!(bad, [State::Finding, State::Finding, State::Finding, State::Ok, State::Ok]);
    }
}
