//! A shard's two threads. The shard thread runs the event loop and writes each journal batch itself; during a write, the standby
//! thread runs the loop for urgent events. A publish therefore crosses threads twice instead of four times, and a hung disk
//! does not delay ticks, peer messages, or responses that need no write.
//!
//! # Invariants
//! 1. The loop's lock is never held while waiting for the disk.
//! 2. The standby thread runs the loop only while the shard thread is busy with the journal. The shard thread checks for jobs
//!    before it sleeps, so a job created by the standby thread is never missed.
//!
//! # Source
//! Failure rule 2; docs/internals/storage.md.

use std::io;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use crate::disk::journal_writer::JournalJob;
use crate::runtime::event::Event;
use crate::runtime::inbox::{SleepPlan, StandbyHandle};
use crate::runtime::shard_loop::ShardLoop;
use crate::runtime::threads::spawn;

/// Holds the loop until it ends. Dropping the loop closes its channels, which stops the other threads.
struct SharedLoop {
    shard_loop: Mutex<Option<ShardLoop>>,
    standby_handle: StandbyHandle,
}

/// Starts both threads, which end once the loop has ended and all jobs are done. `jobs` receives the loop's journal jobs, and
/// `execute` is [`JournalWriter::execute`](crate::disk::journal_writer::JournalWriter::execute).
pub(crate) fn start(
    shard_loop: ShardLoop,
    jobs: Receiver<JournalJob>,
    mut execute: impl FnMut(JournalJob, &Receiver<JournalJob>) -> Option<Event> + Send + 'static,
) -> io::Result<[JoinHandle<()>; 2]> {
    let shared =
        Arc::new(SharedLoop { standby_handle: shard_loop.standby_handle(), shard_loop: Mutex::new(Some(shard_loop)) });
    let (own, standby) = (Arc::clone(&shared), Arc::clone(&shared));
    let standby = spawn("stand-in-0", move || standby.run_standby())?;
    let turns_and_writes = move || {
        while let Some(job) = own.turn_until_job(&jobs) {
            own.standby_handle.begin_journal_job();
            own.standby_handle.end_journal_job(execute(job, &jobs));
        }
    };
    let thread =
        spawn("shard-0", turns_and_writes).inspect_err(|_| *shared.shard_loop.lock().expect(NO_PANIC) = None)?;
    Ok([thread, standby])
}

impl SharedLoop {
    /// Runs the loop until there is a journal job. Returns `None` once the loop has ended and no jobs remain.
    fn turn_until_job(&self, jobs: &Receiver<JournalJob>) -> Option<JournalJob> {
        let mut shard_loop = self.shard_loop.lock().expect(NO_PANIC);
        loop {
            if let Ok(job) = jobs.try_recv() {
                return Some(job);
            }
            if !shard_loop.as_mut()?.wait_and_turn() {
                *shard_loop = None;
            }
        }
    }

    fn run_standby(&self) {
        let mut rest = SleepPlan::WRITING;
        while self.standby_handle.wait_as_standby(rest) {
            rest = SleepPlan::WRITING;
            // If the lock is held, the shard thread is back.
            let Ok(mut shard_loop) = self.shard_loop.try_lock() else { continue };
            shard_loop.take_if(|shard_loop| !shard_loop.turn());
            rest = shard_loop.as_ref().map_or(rest, ShardLoop::sleep_plan);
        }
    }
}

const NO_PANIC: &str = "a panic in one of the threads ends the process";
