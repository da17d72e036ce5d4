//! Checks shared by the local and running-broker modes. Each has one rule and a suggested command.

use std::path::Path;

use mortarmq_server::{Backing, FILES_WANTED, FileSystem, client_permits};

use super::Row;
use crate::output::{grouped, shell_word};

/// Checks the file system of the data directory.
pub(super) fn file_system(found: &FileSystem) -> Row {
    const CHECK: &str = "file_system";
    const MOVE: &str = "mortarmq serve --data-dir DIR      (use a local ext4 or xfs disk)";
    let detail = found.describe();
    match found.backing {
        Backing::Disk => Row::ok(CHECK, detail),
        Backing::ContainerLayer => {
            Row::finding(CHECK, detail, "docker run --volume VOLUME:DIR      (and --data-dir DIR)")
        }
        Backing::Memory | Backing::Network | Backing::CopyOnWrite | Backing::Fuse => Row::finding(CHECK, detail, MOVE),
    }
}

/// Checks the open file limit.
pub(super) fn open_files(limit: u64, max_connections: u32, client_listeners: u32) -> Row {
    const CHECK: &str = "open_files";
    let raise = format!("ulimit -n {FILES_WANTED}      (systemd: LimitNOFILE={FILES_WANTED})");
    match client_permits(limit, max_connections, client_listeners) {
        None => Row::finding(CHECK, format!("the limit of {} is too low to start a node", grouped(limit)), raise),
        Some(places) if places < max_connections => Row::finding(
            CHECK,
            format!(
                "the limit of {} allows only {} of {} connections (max_connections)",
                grouped(limit),
                grouped(u64::from(places)),
                grouped(u64::from(max_connections))
            ),
            raise,
        ),
        Some(_) => Row::ok(CHECK, format!("the limit is {}", grouped(limit))),
    }
}

/// Compares the free space with the additional space that a node may need.
pub(super) fn free_space(free_bytes: u64, needed_bytes: u64, folder: Option<&Path>) -> Row {
    let (free, needed) = (mib(free_bytes), mib(needed_bytes));
    let detail = format!("{} MiB free, {} MiB needed for the reserve and the journal", grouped(free), grouped(needed));
    if free_bytes >= needed_bytes {
        return Row::ok("free_space", detail);
    }
    Row::finding("free_space", detail, df(folder))
}

/// Returns a command that shows disk usage.
pub(super) fn df(folder: Option<&Path>) -> String {
    format!("df -h {}", folder.map_or_else(|| "DATA_DIR".to_owned(), shell_word))
}

/// Checks the latency of durable writes.
pub(super) fn fsync(p50_us: u64, p99_us: u64, samples: u64) -> Row {
    const CHECK: &str = "fsync";
    let detail = format!("p50 {:.1} ms, p99 {:.1} ms over {} writes", ms(p50_us), ms(p99_us), grouped(samples));
    if p50_us <= P50_US_MAX && p99_us <= P99_US_MAX {
        return Row::ok(CHECK, detail);
    }
    let detail = format!("{detail}: every publish and ack waits for an fsync");
    Row::finding(CHECK, detail, "mortarmq serve --data-dir DIR      (use a faster disk: a dedicated SSD or NVMe drive)")
}

const fn mib(bytes: u64) -> u64 {
    bytes >> 20
}

#[expect(clippy::cast_precision_loss, reason = "only one decimal is shown")]
const fn ms(us: u64) -> f64 {
    us as f64 / 1000.0
}

/// A publish and its ack take two fsyncs. At 10 ms each, a client that handles one message at a time reaches 50 per
/// second.
const P50_US_MAX: u64 = 10_000;
/// Leases, sessions and `publish_timeout_ms` tolerate much more, but clients notice the latency first.
const P99_US_MAX: u64 = 100_000;

#[cfg(test)]
mod tests {
    use mortarmq_server::{Backing, FileSystem};

    use super::{file_system, free_space, fsync, open_files};
    use crate::commands::doctor::State;

    #[test]
    fn every_rule_has_a_side_where_all_is_well_and_one_with_a_command() {
        let on = |backing| file_system(&FileSystem { name: "x".to_owned(), backing });
        assert_eq!(on(Backing::Disk).state, State::Ok);
        let lossy = [Backing::Memory, Backing::Network, Backing::ContainerLayer, Backing::CopyOnWrite, Backing::Fuse];
        let well = [open_files(16_384, 4096, 1), free_space(1 << 30, 1 << 30, None), fsync(10_000, 100_000, 1)];
        for row in well {
            assert!(row.state == State::Ok && row.command.is_none(), "{row:?}");
        }
        let bad = [
            open_files(511, 1, 1),
            open_files(1024, 4096, 1),
            free_space((1 << 30) - 1, 1 << 30, None),
            fsync(10_001, 10_001, 1),
            fsync(1, 100_001, 1),
        ];
        for row in lossy.map(on).into_iter().chain(bad) {
            assert!(row.state == State::Finding && row.command.is_some(), "{row:?}");
        }
    }
}
