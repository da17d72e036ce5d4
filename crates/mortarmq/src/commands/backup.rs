//! `backup DIR`: downloads a consistent copy of a running cluster, or updates an earlier one.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use mortarmq_admin_api::{BackupView, ShardBackupView};
use mortarmq_server::backup::{self, BackupError, Download, DownloadStep, DownloadTotals, Manifest, SavedShard};
use mortarmq_server::{DirectoryLock, RealDisk, describe_damage, make_private, replica_dir};
use mortarmq_types::ShardId;
use mortarmq_wire::ErrorCode;

use crate::admin::{Admin, AdminArgs, Method, Route};
use crate::errors::{Failure, chain};
use crate::output::{Cell, Progress, RowArgs, Rows, note, one_line, utc};

/// Back up a running cluster to a directory
///
/// Works on any node. The backup contains everything that was confirmed before the command started. A directory that holds an
/// earlier backup is updated, and only new data is downloaded; if that is interrupted, the earlier backup stays valid and the
/// next run resumes. A backup is not encrypted, and contains messages and password hashes.
///
/// If partition files are damaged on the leader, the command saves all that is readable, names them, and exits with 1.
///
/// Columns: commit_index, taken_at, files, bytes, downloaded_bytes. With several shards, each has a row that ends with shard.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq backup ./backup\n  mortarmq backup ./backup --max-rate 200MiB")]
pub(crate) struct Args {
    /// Directory to write: missing, empty, or an earlier backup of this cluster
    #[arg(value_parser = mortarmq_text::path::expand)]
    dir: PathBuf,
    /// Most bytes to download per second, which protects the cluster's clients; 0 for no limit
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = mortarmq_text::units::bytes)]
    max_rate: u64,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Why a round of downloading has ended early.
enum Interruption {
    /// Another round may succeed, perhaps against another leader.
    Remote(Failure),
    Local(BackupError),
}

/// A run of the command, over all its rounds.
struct Run<'a> {
    args: &'a Args,
    admin: Admin,
    /// Its position is the number of downloaded bytes.
    bar: ProgressBar,
    /// When the rate limit allows the next request.
    next_request: Instant,
    /// The downloaded bytes of each shard.
    downloaded: BTreeMap<u32, u64>,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    backup::require_backup_or_empty(&RealDisk, &args.dir).map_err(|error| not_written(&error))?;
    // A checkpoint of a large state can take longer than any other request.
    let patient = Admin::patient(&args.admin)?;
    let mut view = begin(&patient)?;
    let _lock = lock(&args.dir)?;
    let progress = Progress::of("bytes downloaded", None);
    let mut run = Run {
        args,
        admin: Admin::new(&args.admin)?,
        bar: progress.bar(),
        next_request: Instant::now(),
        downloaded: BTreeMap::new(),
    };
    let mut rounds = 1;
    let totals = loop {
        let result = run.download(&view);
        // The leader also ends a backup that nobody reads.
        for part in parts(&view) {
            let query = &[("shard", &*part.shard.to_string())];
            let _ = run.admin.send::<()>(Route { path: &["v1", "backups", &part.id], query }, Method::Delete);
        }

        match result {
            Ok(totals) => break totals,
            Err(Interruption::Local(error)) => return Err(not_written(&error)),
            Err(Interruption::Remote(failure)) if rounds >= ROUNDS_MAX + view.further_shards.len() => {
                return Err(failure);
            }
            Err(Interruption::Remote(failure)) => {
                run.bar.suspend(|| note(format_args!("{}; continuing", failure.cause())))
            }
        }
        (view, rounds) = (begin_again(&patient)?, rounds + 1);
        run.admin.choose_again();
    };
    drop(progress);

    let saved: Vec<_> = parts(&view).into_iter().zip(totals).collect();
    let rows = saved.iter().map(|(part, totals)| {
        let downloaded = run.downloaded.get(&part.shard).copied().unwrap_or(0);
        let rest = [totals.files, totals.bytes, downloaded, part.shard.into()].map(Cell::Number);
        [Cell::Number(part.commit_index), Cell::Text(utc(view.taken_at_ms))].into_iter().chain(rest).collect()
    });
    print_shards(COLUMNS, args.rows, rows.collect())?;
    report_damage(&saved)
}

/// Prints a row per shard. The last column names the shard, and is left out if there is only one.
pub(super) fn print_shards(
    columns: &'static [&'static str],
    args: RowArgs,
    shards: Vec<Vec<Cell>>,
) -> Result<(), Failure> {
    let width = columns.len() - usize::from(shards.len() == 1);

    let mut rows = Rows::listed(&columns[..width], args);
    for mut row in shards {
        row.truncate(width);
        rows.push(row)?;
    }
    rows.finish()
}

fn report_damage(saved: &[(ShardBackupView, DownloadTotals)]) -> Result<(), Failure> {
    if saved.iter().all(|(_, totals)| totals.damaged.is_empty()) {
        return Ok(());
    }

    for (part, totals) in saved {
        let dir = replica_dir(Path::new(""), ShardId::new(part.shard));
        for line in describe_damage(&dir, &totals.damaged, &totals.snapshot) {
            note(one_line(&format!("warning: on the leader, {line}")));
        }
    }
    Err(Failure::local(
        "the backup lacks the damaged parts of these files; everything else is saved and can be restored",
        "on a single node, keep this backup and see runbook RB-2; in a cluster, run mortarmq leader transfer and back up again",
    ))
}

/// Creates a directory that only its owner can read, and locks it.
pub(super) fn lock(dir: &Path) -> Result<DirectoryLock, Failure> {
    let failed = |error: &dyn std::error::Error| {
        Failure::local(chain(error), "choose a directory that this user can write and nothing else uses")
    };
    let lock = DirectoryLock::acquire(dir).map_err(|error| failed(&error))?;
    if let Err(error) = make_private(dir) {
        note(format_args!("warning: cannot close {} to other users: {error}", dir.display()));
    }
    Ok(lock)
}

fn begin(admin: &Admin) -> Result<BackupView, Failure> {
    admin.send(Route { path: &["v1", "backups"], query: &[("all_shards", "true")] }, Method::Post("{}"))
}

/// Begins another round, as soon as there is a leader.
fn begin_again(admin: &Admin) -> Result<BackupView, Failure> {
    let since = Instant::now();
    loop {
        std::thread::sleep(RETRY_PAUSE);
        admin.choose_again();
        match begin(admin) {
            Err(_) if since.elapsed() < PATIENCE => {}
            result => return result,
        }
    }
}

impl Run<'_> {
    fn download(&mut self, view: &BackupView) -> Result<Vec<DownloadTotals>, Interruption> {
        let manifest = manifest(view).map_err(Interruption::Remote)?;
        let mut download =
            Download::begin(Arc::new(RealDisk), &self.args.dir, manifest).map_err(Interruption::Local)?;
        let parts = parts(view);
        let mut kept_alive = Instant::now();

        loop {
            let unfinished = &parts[parts.iter().take_while(|part| part.shard != download.shard().get()).count()..];

            // Checking an earlier backup, or downloading another shard, may take longer than a leader waits.
            if kept_alive.elapsed() > KEEP_ALIVE {
                kept_alive = Instant::now();
                for part in unfinished {
                    self.fetch(part, &format!("checkpoints/{:020}.checkpoint", part.log_index), 0, 0)?;
                }
            }

            match download.next_step().map_err(Interruption::Local)? {
                DownloadStep::Fetch { file, offset, bytes } => {
                    let stored = match self.fetch(&unfinished[0], &file, offset, bytes) {
                        Err(Interruption::Remote(failure)) if failure.code() == Some(ErrorCode::OffsetGone) => {
                            download.handle_unreadable()
                        }
                        fetched => download.write(offset, &fetched?),
                    };
                    stored.map_err(Interruption::Local)?;
                }
                DownloadStep::Working => {}
                DownloadStep::Complete => return download.finish().map_err(Interruption::Local),
            }
        }
    }

    fn fetch(&mut self, part: &ShardBackupView, file: &str, offset: u64, bytes: u32) -> Result<Vec<u8>, Interruption> {
        std::thread::sleep(self.next_request.saturating_duration_since(Instant::now()));
        let nanos = (u64::from(bytes) * 1_000_000_000).checked_div(self.args.max_rate).unwrap_or(0);
        self.next_request = Instant::now() + Duration::from_nanos(nanos).min(PAUSE_MAX);

        let query = &[
            ("file", file),
            ("shard", &part.shard.to_string()),
            ("offset", &offset.to_string()),
            ("bytes", &bytes.to_string()),
        ];
        let data = self.admin.download(Route { path: &["v1", "backups", &part.id, "data"], query }, bytes);
        let data = data.map_err(Interruption::Remote)?;

        self.bar.inc(bytes.into());
        *self.downloaded.entry(part.shard).or_default() += u64::from(bytes);
        Ok(data)
    }
}

/// The parts of all shards, starting with shard 0.
fn parts(view: &BackupView) -> Vec<ShardBackupView> {
    let BackupView { log_index, checkpoint_bytes, commit_index, .. } = *view;
    let first = ShardBackupView { shard: 0, id: view.id.clone(), log_index, checkpoint_bytes, commit_index };
    [&[first], &view.further_shards[..]].concat()
}

fn saved_shard(part: &ShardBackupView) -> SavedShard {
    let ShardBackupView { shard, log_index, checkpoint_bytes, commit_index, .. } = *part;
    SavedShard { shard: ShardId::new(shard), log_index, checkpoint_bytes, commit_index }
}

fn manifest(view: &BackupView) -> Result<Manifest, Failure> {
    let BackupView { log_index, checkpoint_bytes, commit_index, taken_at_ms, apply_version, .. } = *view;
    let invalid =
        |_| Failure::unreachable("the response has no valid cluster id", "check that --admin points to a broker");
    let cluster_id = u128::from_str_radix(&view.cluster_id, 16).map_err(invalid)?.to_be_bytes();
    let broker_version = view.broker_version.clone();
    Ok(Manifest {
        cluster_id,
        log_index,
        checkpoint_bytes,
        commit_index,
        taken_at_ms,
        apply_version,
        broker_version,
        further_shards: view.further_shards.iter().map(saved_shard).collect(),
    })
}

fn not_written(error: &BackupError) -> Failure {
    let remedy = match error {
        BackupError::NotEmpty { .. }
        | BackupError::OtherCluster { .. }
        | BackupError::Ahead { .. }
        | BackupError::Manifest(_) => "choose a new or empty directory",
        BackupError::DamagedAtSource { .. } => {
            "publish any message and run the command again, so that the leader writes a new checkpoint"
        }
        _ => "fix the problem and run the command again; it keeps what it has downloaded",
    };
    Failure::local(chain(error), remedy)
}

const COLUMNS: &[&str] = &["commit_index", "taken_at", "files", "bytes", "downloaded_bytes", "shard"];
/// Each further shard adds a round, because a rebalance may replace every leader.
const ROUNDS_MAX: usize = 10;
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How long the cluster may be without a leader.
const PATIENCE: Duration = Duration::from_secs(30);
/// With two pauses of the rate limit, this is still below the minute after which the leader ends an idle backup.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// The longest pause that the rate limit causes.
const PAUSE_MAX: Duration = Duration::from_secs(20);
