//! Checks of the local machine against a node configuration. They neither need a broker nor conflict with a running one.

use std::path::{Path, PathBuf};
use std::time::Duration;

use mortarmq_server::{Config, ConfigError, file_system, free_bytes};
use mortarmq_transport::{Acceptor, Mutual};

use super::certificates::expiry;
use super::{Row, limits};
use crate::bench::measure_disk_in;
use crate::commands::serve;
use crate::errors::{Failure, chain};

/// Checks the configuration, the process limits and the disk of the data directory.
pub(super) fn examine(file: Option<&Path>, data_dir: Option<&Path>) -> Result<Vec<Row>, Failure> {
    let flags: Vec<(String, String)> = data_dir
        .map(|folder| {
            let folder = folder.to_str().ok_or_else(|| {
                Failure::arguments(
                    format!("{} is not valid UTF-8", folder.display()),
                    "choose a directory with a UTF-8 path",
                )
            })?;
            Ok::<_, Failure>(("data_dir".to_owned(), folder.to_owned()))
        })
        .transpose()?
        .into_iter()
        .collect();
    let (config, who_may) = match serve::try_load(file, flags.clone()) {
        Ok((config, _)) => {
            let row = who_may(&config);
            (config, row)
        }
        Err(error @ ConfigError::NotLoopback { .. }) => {
            let row = Row::finding("access", error.to_string(), "mortarmq init mortarmq-safe.toml");
            // Run the remaining checks anyway, with loopback listeners.
            let here = [
                "listen_client",
                "listen_admin",
                "listen_ws",
                "listen_http",
                "listen_sqs",
                "listen_amqp",
                "listen_management",
            ];
            let here = here.map(|key| (key.to_owned(), "127.0.0.1:0".to_owned()));
            let (config, _) = serve::load(file, flags.into_iter().chain(here).collect())?;
            (config, row)
        }
        Err(error) => return Err(serve::refused(&error)),
    };
    let mut rows = vec![who_may];
    rows.extend(tls(&config));
    rows.extend(peer_tls(&config));
    rows.push(open_files(&config));
    rows.extend(disk(&config)?);
    Ok(rows)
}

fn who_may(config: &Config) -> Row {
    const CHECK: &str = "access";
    let optional =
        [config.listen_ws, config.listen_http, config.listen_sqs, config.listen_amqp, config.listen_management]
            .into_iter()
            .flatten();
    let mut addresses = optional.chain([config.listen_client, config.listen_admin]);
    let is_reached = addresses.any(|address| !address.ip().to_canonical().is_loopback());
    match (is_reached, !config.requires_credentials(), config.tls.is_some()) {
        (false, true, _) => Row::ok(CHECK, "loopback only; no credentials are required"),
        (false, false, _) => Row::ok(CHECK, "loopback only; every listener requires credentials"),
        (true, true, _) => {
            Row::finding(CHECK, "allow_anonymous: anyone who can reach the node has full access", "mortarmq init")
        }
        (true, false, true) => Row::ok(CHECK, "every listener requires credentials and TLS"),
        (true, false, false) => Row::finding(
            CHECK,
            "reachable from the network without TLS: credentials and messages travel in plaintext",
            "mortarmq init mortarmq-tls.toml      (then copy its tls_cert and tls_key settings)",
        ),
    }
}

fn tls(config: &Config) -> Option<Row> {
    const CHECK: &str = "tls";
    let files = config.tls.as_ref()?;
    Some(match Acceptor::from_files(&files.certificate, &files.key) {
        Ok(acceptor) => expiry(CHECK, "tls_cert", acceptor.validity())
            .unwrap_or_else(|| Row::ok(CHECK, "the certificate and key are usable")),
        Err(error) => Row::finding(
            CHECK,
            chain(&error),
            "mortarmq init mortarmq-tls.toml      (writes a CA, a certificate and its key)",
        ),
    })
}

fn peer_tls(config: &Config) -> Option<Row> {
    const CHECK: &str = "peer_tls";
    let cluster = config.cluster.as_ref()?;
    let Some((files, host)) = cluster.tls_of(config.node_id) else {
        let is_reached = !cluster.listen_peer.ip().to_canonical().is_loopback();
        return is_reached.then(|| {
            let detail = "traffic between nodes is authenticated but not encrypted";
            Row::finding(
                CHECK,
                detail,
                "set peer_tls_cert, peer_tls_key and peer_tls_ca on every node, or use a private network",
            )
        });
    };
    let remedy = format!(
        "openssl x509 -in {} -noout -enddate -ext subjectAltName,extendedKeyUsage",
        crate::output::shell_word(&files.certificate)
    );
    Some(match Mutual::from_files(files, host) {
        Err(error) => Row::finding(CHECK, chain(&error), remedy),
        Ok(mutual) => expiry(CHECK, "peer_tls_cert", mutual.validity())
            .or_else(|| expiry(CHECK, "peer_tls_ca", mutual.ca_validity()))
            .unwrap_or_else(|| Row::ok(CHECK, format!("the other nodes accept the certificate for {host}"))),
    })
}

fn open_files(config: &Config) -> Row {
    // A node raises its soft limit to the hard limit.
    let most = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum.unwrap_or(u64::MAX);
    limits::open_files(most, config.max_connections, config.client_listeners())
}

/// The first start creates the data directory. A missing parent is a mistyped path, or a disk that is not mounted.
fn disk(config: &Config) -> Result<Vec<Row>, Failure> {
    let (folder, is_there) = nearest(&config.data_dir)?;
    let mut rows = Vec::new();
    if !is_there {
        let detail = format!(
            "{} does not exist or is not a directory; checked {} instead",
            config.data_dir.display(),
            folder.display()
        );
        let has_parent = std::path::absolute(&config.data_dir).is_ok_and(|full| full.parent() == Some(&folder));
        rows.push(if has_parent && !config.data_dir.exists() {
            Row::ok(
                "data_dir",
                format!(
                    "{} does not exist yet, so a node would start empty; checked its parent instead",
                    config.data_dir.display()
                ),
            )
        } else {
            let command = format!(
                "ls -l {}      (check the path, and that its disk is mounted)",
                crate::output::shell_word(&folder)
            );
            Row::finding("data_dir", detail, command)
        });
    }
    rows.push(match file_system(&folder) {
        Ok(found) => limits::file_system(&found),
        Err(error) => Row::unknown("file_system", error.to_string(), limits::df(Some(&folder))),
    });
    // Do not count the part of the reserve that is already allocated.
    let reserve = std::fs::metadata(config.data_dir.join("reserve")).map_or(0, |file| file.len());
    let needed = config.disk_reserve_bytes.saturating_sub(reserve)
        + config.snapshot_journal_bytes
        + 2 * config.journal_file_bytes;
    rows.push(match free_bytes(&folder) {
        Some(free) => limits::free_space(free, needed, Some(&folder)),
        None => Row::unknown("free_space", "cannot determine the free space", limits::df(Some(&folder))),
    });
    rows.push(fsync(&folder));
    Ok(rows)
}

/// Measures fsync latency with an unnamed temporary file, which leaves nothing behind even after a crash.
fn fsync(folder: &Path) -> Row {
    let measured = tempfile::tempfile_in(folder).and_then(|file| measure_disk_in(file, BLOCKS, LIMIT));
    match measured {
        Ok(floor) => limits::fsync(floor.latency.quantile_us(0.5), floor.latency.quantile_us(0.99), floor.syncs),
        Err(error) => Row::finding(
            "fsync",
            format!("cannot write to {}: {error}", folder.display()),
            format!("ls -ld {}      (and run doctor as the node's user)", crate::output::shell_word(folder)),
        ),
    }
}

/// Returns the directory or its nearest existing ancestor, and whether the directory itself exists.
fn nearest(folder: &Path) -> Result<(PathBuf, bool), Failure> {
    let full = std::path::absolute(folder).map_err(|error| {
        Failure::arguments(format!("invalid path {}: {error}", folder.display()), "pass a directory path")
    })?;
    let found = full.ancestors().find(|folder| folder.is_dir()).unwrap_or(&full);
    Ok((found.to_path_buf(), found == full))
}

/// 1 MiB in total, which is small enough for a nearly full disk.
const BLOCKS: u64 = 256;
const LIMIT: Duration = Duration::from_millis(500);
