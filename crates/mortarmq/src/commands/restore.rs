//! `restore DIR --data-dir NEW`: creates the data directory of a new single-node cluster from a backup or a stopped node.
//! With `--shard`, it restores one shard.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use mortarmq_server::backup::{self, BackupError};
use mortarmq_server::{ClusterRestore, DirectoryLock, Disk, Extent, RealDisk, RestoreError, Restored, ShardRestore};
use mortarmq_types::{NodeId, ShardId};

use crate::errors::{Failure, chain};
use crate::output::{Cell, Progress, RowArgs, note, one_line, shell_word, utc};
use crate::tokens::random_bytes;

/// Create a new single-node cluster from a backup or from a stopped node's data
///
/// Runs offline, and writes only to --data-dir. A backup is verified first. The data directory of one surviving voter is restored to
/// the end of its log; use that when a majority of the voters is lost for good. Grow the result with `mortarmq members add`.
/// Of a node's damaged or missing partition files, the readable part is restored, and a warning names each one.
///
/// Columns: commit_index and written_at of the last restored command, topics, and the epoch at the end of the source's log.
/// With several shards, all go to the one node unless you pass --shard, and each has a row that ends with shard.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq restore ./backup --data-dir ./restored")]
pub(crate) struct Args {
    /// A backup, or the data directory of a stopped node
    #[arg(value_parser = mortarmq_text::path::expand)]
    dir: PathBuf,
    /// Data directory to create; it must be missing or empty, unless --shard is above 0
    #[arg(long, value_name = "DIR", value_parser = mortarmq_text::path::expand)]
    data_dir: PathBuf,
    /// The node_id of the node that will use it [default: 0]
    #[arg(long, value_name = "ID")]
    node_id: Option<u16>,
    /// Restore only this shard: 0 starts a new cluster, and any other goes into the existing data directory of the node that
    /// `shards recover` has named
    #[arg(long, value_name = "ID")]
    shard: Option<u32>,
    /// Restore the readable part of a backup whose partition files were damaged after it was taken, or a shard that lacks topics
    #[arg(long)]
    allow_damage: bool,
    #[command(flatten)]
    rows: RowArgs,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    match args.shard {
        None => new_cluster(args, Extent::Whole),
        Some(0) => new_cluster(args, Extent::Table),
        Some(shard) => one_shard(args, ShardId::new(shard)),
    }
}

fn new_cluster(args: &Args, extent: Extent) -> Result<(), Failure> {
    backup::require_empty(&RealDisk, &args.data_dir).map_err(|error| not_restored(&error.into()))?;
    let _source = lock_existing(&args.dir)?;
    let _target = super::backup::lock(&args.data_dir)?;

    let node_id = NodeId::new(args.node_id.unwrap_or(0));
    let options = ClusterRestore { node_id, cluster_id: random_bytes()?, extent, allows_damage: args.allow_damage };
    let restored =
        with_progress(|disk, on_bytes| mortarmq_server::restore(disk, (&args.dir, &args.data_dir), options, on_bytes));

    print(args, &restored.map_err(|error| not_restored(&error))?)?;
    note(format_args!(
        "Shut down every node of the original cluster, then start this one, with your --config if you use one:\n\
         \x20 mortarmq serve --data-dir {} --node-id {node_id}",
        shell_word(&args.data_dir),
    ));
    if extent == Extent::Table {
        note("Then add the other nodes, and recover each further shard as in runbook RB-8.");
    }
    Ok(())
}

fn one_shard(args: &Args, shard: ShardId) -> Result<(), Failure> {
    if args.node_id.is_some() {
        return Err(Failure::arguments(
            format!("shard {shard} goes to the node that owns --data-dir"),
            "omit --node-id",
        ));
    }

    let [source, target] = [&args.dir, &args.data_dir].map(|dir| dir.canonicalize().unwrap_or_else(|_| dir.clone()));

    // A replica's directory has no lock of its own.
    let owner = source.parent().filter(|parent| parent.ends_with("shards")).and_then(Path::parent).unwrap_or(&source);
    let _source = (owner != target).then(|| lock_existing(owner)).transpose()?;
    let _target = lock_existing(&target)?;

    let options = ShardRestore { shard, allows_damage: args.allow_damage, random: u64::from_be_bytes(random_bytes()?) };
    let restored =
        with_progress(|disk, on_bytes| mortarmq_server::restore_shard(disk, (&source, &target), options, on_bytes));

    print(args, &[restored.map_err(|error| shard_not_restored(&error))?])?;
    note("Start the node again, and then restart the clients of this shard's topics.");
    Ok(())
}

fn lock_existing(dir: &Path) -> Result<Option<DirectoryLock>, Failure> {
    let lock = DirectoryLock::acquire_existing(dir);
    lock.map_err(|error| Failure::local(chain(&error), "stop the node or the backup that uses it"))
}

fn with_progress<T>(copy: impl FnOnce(&Arc<dyn Disk>, &mut dyn FnMut(u64)) -> T) -> T {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let progress = Progress::of("bytes copied", None);
    let bar = progress.bar();
    copy(&disk, &mut |bytes| bar.inc(bytes))
}

fn print(args: &Args, shards: &[Restored]) -> Result<(), Failure> {
    let row = |restored: &Restored| {
        vec![
            Cell::Number(restored.commit_index.get()),
            Cell::Text(utc(restored.written_at.get())),
            Cell::Number(restored.topics),
            Cell::Number(restored.epoch.get()),
            Cell::Number(restored.shard.get().into()),
        ]
    };
    super::backup::print_shards(COLUMNS, args.rows, shards.iter().map(row).collect())?;

    for line in shards.iter().flat_map(|restored| &restored.damaged) {
        note(one_line(&format!("warning: {line}")));
    }
    for name in shards.iter().flat_map(|restored| &restored.left_out) {
        note(one_line(&format!("left out {name}, which was deleted or lives in another shard")));
    }

    let extent = match shards {
        [only] => format!("up to commit index {}", only.commit_index),
        _ => format!("{} shards, each up to its commit index", shards.len()),
    };
    note(format_args!(
        "restored {extent}. Whatever happened later is undone:\n\
         \x20 - later publishes are lost, and their sequence numbers will be used again (P1, P10)\n\
         \x20 - messages that were acked later are delivered again (P3, P6)\n\
         The counters still balance (P9)."
    ));
    Ok(())
}

fn not_restored(error: &RestoreError) -> Failure {
    let remedy = match error {
        RestoreError::Files(BackupError::NotEmpty { .. }) => "choose a new or empty directory with --data-dir",
        RestoreError::Damaged(_) => {
            "use another backup; if mortarmq verify lists only files under topics/, --allow-damage restores the rest"
        }
        RestoreError::NoData(_) => "pass a directory that mortarmq backup wrote, or a node's data_dir",
        RestoreError::FurtherShard(_) => "pass the data directory of a node that has a replica of shard 0",
        RestoreError::Shards(_) | RestoreError::OtherCluster(_) => {
            "restore one shard at a time with --shard, as in runbook RB-8; empty the new directory first"
        }
        RestoreError::CatchingUp(_) => "use the directory of another node, or a backup",
        _ => "check the source with mortarmq verify, and empty the new directory before you try again",
    };
    Failure::local(chain(error), remedy)
}

fn shard_not_restored(error: &RestoreError) -> Failure {
    let remedy = match error {
        RestoreError::NotAwaited(..) => {
            "run mortarmq shards recover SHARD NODE, and let that node run until its log asks for the restore"
        }
        RestoreError::Tables(_) => {
            "if it is damaged, run the node until its log asks for the restore, which writes it again"
        }
        RestoreError::Identity(_) => "check the directory of that file with mortarmq verify",
        RestoreError::Incomplete(_) => {
            "use another survivor or a newer backup; --allow-damage gives up what is missing"
        }
        RestoreError::OtherCluster(_) | RestoreError::Shards(_) => {
            "pass a backup or a whole data directory of this cluster that has the shard"
        }
        RestoreError::Files(BackupError::NotEmpty { .. }) => {
            "if the shard is restored already, start the node; after an interrupted restore, move that directory away"
        }
        RestoreError::NoData(_) | RestoreError::CatchingUp(_) => return not_restored(error),
        _ => "check the source with mortarmq verify, and the free disk space",
    };
    Failure::local(chain(error), remedy)
}

const COLUMNS: &[&str] = &["commit_index", "written_at", "topics", "epoch", "shard"];
