//! Goal: data stored by a release opens, whole, in this build. Method: start on a copy of a data directory that the release wrote.
//!
//! The archive of 0.1.0 holds a directory `data`, written with `--disk-reserve-bytes 0 --journal-file-bytes 1MiB` by these commands:
//!
//! ```sh
//! mortarmq topics create orders --partitions 1 --set retention_ms=0 --set max_attempts=7
//! mortarmq pub orders 'order {n}' --count 3 --key anna --header source=fixture
//! mortarmq sub orders --group billing --count 1
//! mortarmq sub orders --group billing --count 1 --exec 'echo no such customer >&2; exit 65'
//! mortarmq pub orders later --delay 3153600000000
//! # Restart the node gracefully, so that the state so far is in a checkpoint.
//! mortarmq pub orders 'order 5'
//! # Kill the node with SIGKILL, so that this message is only in the journal.
//! ```

mod v0_2_0;
mod v0_3_0;
mod v0_4_0;
mod v0_5_0;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::http::client::{Api, column};
use crate::support::{Broker, run, wait_for};

/// Unpacks the data directory of release 0.1.0 into `directory`, and returns its path.
pub(crate) fn unpack(directory: &Path) -> PathBuf {
    unpack_release("0.1.0", directory)
}

/// Unpacks the archive of a release into `directory`, and returns the path of its data directory.
fn unpack_release(version: &str, directory: &Path) -> PathBuf {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/cli/released/{version}.tar.gz"));
    let unpacked = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(directory).status();
    assert!(unpacked.expect("tar runs").success());
    directory.join("data")
}

/// As [`unpack_release`], and asserts that the data directory passes `verify`.
fn verified_data(version: &str, directory: &Path) -> PathBuf {
    let data = unpack_release(version, directory);
    assert_succeeds(&["verify", text(&data)]);
    data
}

/// Verifies and restores the backup in the archive of a release, and returns the path of the new data directory.
fn restored_backup(version: &str, directory: &Path) -> PathBuf {
    unpack_release(version, directory);
    let backup = directory.join("backup");
    let restored = directory.join("restored");

    assert_succeeds(&["verify", text(&backup)]);
    assert_succeeds(&["restore", text(&backup), "--data-dir", text(&restored)]);
    restored
}

/// Starts a node on `data`, and waits until all its shards serve.
fn start(data: &Path) -> (Broker, Api) {
    let broker = Broker::start_with(data, &["--disk-reserve-bytes", "0"]);
    let api = Api::new(&broker.http_addr);
    wait_for(LONG, || (api.get("/v1/topics").status == 200).then_some(()));
    (broker, api)
}

/// A saved response of the release. The one that is named after a topic or queue granted its live lease.
fn receipt(data: &Path, name: &str) -> Value {
    let response = std::fs::read(data.with_file_name("receipts").join(name)).expect("it was unpacked");
    serde_json::from_slice(&response).expect("JSON")
}

fn payloads(messages: Vec<Value>) -> Value {
    column(&messages.into(), "payload")
}

fn assert_succeeds(args: &[&str]) {
    let done = run(args);
    assert_eq!(done.code, Some(0), "{args:?}: {done:?}");
}

fn text(path: &Path) -> &str {
    path.to_str().expect("temporary paths are text")
}

const LONG: Duration = Duration::from_secs(30);

#[test]
fn a_data_directory_of_release_0_1_0_opens_whole() {
    let directory = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(&verified_data("0.1.0", directory.path()));
    let balance = "orders\tbilling\t5\t1\t0\t1\t3\t0\n$dlq.orders\tdefault\t1\t0\t0\t0\t1\t0\n";
    assert_eq!(broker.rows(&["balance"]), balance);
    let messages = "0\t1\tanna\torder 1\n0\t2\tanna\torder 2\n0\t3\tanna\torder 3\n0\t4\t\tlater\n0\t5\t\torder 5\n";
    assert_eq!(broker.rows(&["peek", "orders"]), messages);
    assert_eq!(broker.rows(&["dlq", "list", "orders"]), "0\t1\trejected\t1\torders/billing 0:2\tno such customer\n");
    assert!(broker.rows(&["topics", "describe", "orders"]).contains("max_attempts\t7\n"));
    let trace = broker.rows(&["trace", "orders", "0", "1"]);
    let stages: Vec<_> = trace.lines().filter_map(|row| row.split('\t').nth(3)).collect();
    assert_eq!(stages, ["stored", "leased", "acked"]);

    // The group continues where it was: not with the acked, dead or delayed message, and with new delivery ids (P6, P10).
    let consumed = broker.rows(&["sub", "orders", "--ack", "--group", "billing", "--count", "2"]);
    assert_eq!(consumed, "0\t3\t5\t1\treleased\tanna\torder 3\n0\t5\t6\t1\tfirst\t\torder 5\n");
    assert_eq!(broker.rows(&["pub", "orders", "order 6"]), "0\t6\n");
}
