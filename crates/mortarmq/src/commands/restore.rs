//! `restore DIR --data-dir NEW`: creates the data directory of a new single-node cluster from a backup or a stopped node.

use std::path::PathBuf;
use std::sync::Arc;

use mortarmq_server::backup::{self, BackupError};
use mortarmq_server::{DirectoryLock, Disk, RealDisk, RestoreError, Restored};
use mortarmq_types::NodeId;

use crate::errors::{Failure, chain};
use crate::output::{Cell, Progress, RowArgs, note, one_line, shell_word, utc};

/// Create a new single-node cluster from a backup or from a stopped node's data
///
/// Runs offline and only reads the source. A backup is verified first. The data directory of one surviving node is restored to
/// the end of its log; use that when a majority of the nodes is lost for good. Grow the result with `mortarmq members add`.
/// Of a node's damaged or missing partition files, the readable part is restored, and a warning names each one.
///
/// Columns: commit_index and written_at of the last restored command, topics, and the epoch at the end of the source's log.
/// With several shards, all go to the one node, and each has a row that ends with shard.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq restore ./backup --data-dir ./restored")]
pub(crate) struct Args {
    /// A backup, or the data directory of a stopped node
    #[arg(value_parser = mortarmq_text::path::expand)]
    dir: PathBuf,
    /// Data directory to create; it must be missing or empty
    #[arg(long, value_name = "DIR", value_parser = mortarmq_text::path::expand)]
    data_dir: PathBuf,
    /// The node_id of the node that will use it
    #[arg(long, value_name = "ID", default_value_t = 0)]
    node_id: u16,
    /// Restore the readable part of a backup whose partition files were damaged after it was taken
    #[arg(long)]
    allow_damage: bool,
    #[command(flatten)]
    rows: RowArgs,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    backup::require_empty(&RealDisk, &args.data_dir).map_err(|error| not_restored(&error.into()))?;
    let source = DirectoryLock::acquire_existing(&args.dir);
    let _source = source.map_err(|error| Failure::local(chain(&error), "stop the node or the backup that uses it"))?;
    let _target = super::backup::lock(&args.data_dir)?;
    let mut cluster_id = [0; 16];
    getrandom::fill(&mut cluster_id).map_err(|error| Failure::local(error.to_string(), "try again"))?;
    let (disk, progress): (Arc<dyn Disk>, _) = (Arc::new(RealDisk), Progress::of("bytes copied", None));
    let (bar, owner) = (progress.bar(), (NodeId::new(args.node_id), cluster_id));
    let restore = if args.allow_damage { mortarmq_server::restore_damaged } else { mortarmq_server::restore };
    let restored = restore(&disk, (&args.dir, &args.data_dir), owner, &mut |bytes| bar.inc(bytes));
    drop(progress);
    print(args, &restored.map_err(|error| not_restored(&error))?)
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

    let extent = match shards {
        [only] => format!("up to commit index {}", only.commit_index),
        _ => format!("{} shards, each up to its commit index", shards.len()),
    };
    note(format_args!(
        "restored {extent}. Whatever the original cluster did later is undone:\n\
         \x20 - later publishes are lost, and their sequence numbers will be used again (P1, P10)\n\
         \x20 - messages that were acked later are delivered again (P3, P6)\n\
         The counters still balance (P9). Shut down every node of the original cluster, then start this one:\n\
         \x20 mortarmq serve --data-dir {} --node-id {}",
        shell_word(&args.data_dir),
        args.node_id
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
            "gather the newest replica of each shard as in runbook RB-8, or use a backup; empty the new directory first"
        }
        RestoreError::CatchingUp(_) => "use the directory of another node, or a backup",
        _ => "check the source with mortarmq verify, and empty the new directory before you try again",
    };
    Failure::local(chain(error), remedy)
}

const COLUMNS: &[&str] = &["commit_index", "written_at", "topics", "epoch", "shard"];
