//! `bench-floor`: runs the baseline server that `bench` compares a broker with. The command is hidden: it gives no guarantees.

use std::io::Read;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use crate::baseline::{Baseline, Kind};
use crate::errors::Failure;
use crate::output::note;

/// Run a baseline server for `bench` until stdin closes; it gives no delivery guarantees
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq bench-floor --kind commit --folder /tmp/baseline")]
pub(crate) struct Args {
    /// Work to do before each response
    #[arg(long, value_enum)]
    kind: Kind,
    /// Directory for the server's journal file
    #[arg(long, value_name = "FOLDER")]
    folder: PathBuf,
    /// Address of a follower, repeatable; responses wait until one follower has synced the batch
    #[arg(long, value_name = "HOST:PORT")]
    follower: Vec<SocketAddr>,
}

/// Serves until stdin closes, so that the server exits whenever its parent `bench` process does.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let runtime = mortarmq_server::Sockets::start(0).map_err(|error| failed(&error))?;
    let floor = runtime.block_on(Baseline::start(args.kind, &args.folder, &args.follower));
    let floor = floor.map_err(|error| failed(&error))?;
    note(format_args!("benchmark baseline server ({:?}): no delivery guarantees", args.kind));
    let banner = format!("client  {}\nready\n", floor.address);
    std::io::Write::write_all(&mut std::io::stdout(), banner.as_bytes()).map_err(Failure::from_stdout)?;
    let (sender, ended) = channel();
    std::thread::spawn(move || {
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
        let _ = sender.send(());
    });
    loop {
        match ended.recv_timeout(LOOK_PERIOD) {
            Ok(()) | Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) => {}
        }
        if let Ok(error) = floor.failed.try_recv() {
            return Err(failed(&error));
        }
    }
    Ok(())
}

fn failed(error: &std::io::Error) -> Failure {
    Failure::local(format!("the baseline server failed: {error}"), "set TMPDIR to a directory with free space")
}

/// How often to check for a disk failure.
const LOOK_PERIOD: Duration = Duration::from_millis(200);
