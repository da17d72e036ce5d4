//! A shard's two threads. The shard thread runs the event loop and writes each journal batch itself; during a write, the standby
//! thread runs the loop for urgent events, so a hung disk does not delay ticks, peer messages, or responses that need no write.
//! Under a light load the shard thread also [borrows the sockets](crate::runtime::socket_loan).
//!
//! # Invariants
//! 1. The loop's lock is never held while waiting for the disk.
//! 2. The standby thread runs the loop only while the shard thread is busy with the journal. The shard thread checks for jobs
//!    before it sleeps, so a job created by the standby thread is never missed.
//! 3. Borrowed sockets never wait for two journal jobs in a row.
//!
//! # Source
//! Failure rule 2; docs/internals/threads.md.

use std::future::poll_fn;
use std::io;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::thread::JoinHandle;
use std::time::Instant;

use tokio::task::yield_now;

use crate::disk::journal_writer::JournalJob;
use crate::runtime::event::Event;
use crate::runtime::inbox::{SleepPlan, StandbyHandle};
use crate::runtime::shard_loop::ShardLoop;
use crate::runtime::socket_loan::SocketLoan;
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
    sockets: Option<Arc<SocketLoan>>,
    jobs: Receiver<JournalJob>,
    mut execute: impl FnMut(JournalJob, &Receiver<JournalJob>) -> Option<Event> + Send + 'static,
) -> io::Result<[JoinHandle<()>; 2]> {
    let shared =
        Arc::new(SharedLoop { standby_handle: shard_loop.standby_handle(), shard_loop: Mutex::new(Some(shard_loop)) });
    let (own, standby) = (Arc::clone(&shared), Arc::clone(&shared));
    let standby = spawn("standby-0", move || standby.run_standby())?;
    let turns_and_writes = move || {
        while let Some(job) = own.turn_until_job(&jobs, sockets.as_deref()) {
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
    fn turn_until_job(&self, jobs: &Receiver<JournalJob>, sockets: Option<&SocketLoan>) -> Option<JournalJob> {
        let mut shard_loop = self.shard_loop.lock().expect(NO_PANIC);
        loop {
            let mut job = jobs.try_recv().ok();

            if let Some(sockets) = sockets {
                if job.is_none() && shard_loop.as_ref().is_some_and(ShardLoop::wants_sockets) {
                    match sockets.borrow(turn_beside_sockets(&mut shard_loop, jobs, sockets)) {
                        Loan::Continues(job) => return Some(job),
                        Loan::Ends(next) => job = next,
                    }
                }
                sockets.give_back();
            }

            if job.is_some() {
                return job;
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

/// What happens to borrowed sockets during the next journal job.
enum Loan {
    /// They have nothing to send, and wait for the job.
    Continues(JournalJob),
    /// The socket thread serves them.
    Ends(Option<JournalJob>),
}

/// Alternates between the loop and the socket tasks, until there is a journal job or the load has changed.
async fn turn_beside_sockets(slot: &mut Option<ShardLoop>, jobs: &Receiver<JournalJob>, sockets: &SocketLoan) -> Loan {
    // Requests that arrived during the write must reach the node before its batch is applied, or the linger would not learn that
    // their producers return. The first pass polls the sockets, and the second runs their tasks.
    yield_now().await;
    yield_now().await;

    loop {
        slot.take_if(|shard_loop| !shard_loop.turn());
        let job = jobs.try_recv().ok();
        let Some(shard_loop) = slot.as_ref().filter(|shard_loop| shard_loop.wants_sockets()) else {
            return Loan::Ends(job);
        };

        match job {
            None => serve_sockets(shard_loop, sockets).await,
            // The peer links send first, so that the followers write while the leader does.
            Some(job) if shard_loop.has_peers() => {
                yield_now().await;
                return Loan::Continues(job);
            }
            Some(job) if !shard_loop.has_woken_tasks() => return Loan::Continues(job),
            job => return Loan::Ends(job),
        }
    }
}

/// Lets the socket tasks run until the loop has work, and at least once, so that a busy loop cannot starve them.
async fn serve_sockets(shard_loop: &ShardLoop, sockets: &SocketLoan) {
    let plan = shard_loop.sleep_plan();
    let deadline = Instant::now() + plan.timeout;

    let mut has_yielded = false;
    poll_fn(|context| {
        let poll = shard_loop.poll_wait(context, plan.sleep, sockets.poll_deadline(context, deadline));
        has_yielded |= poll == Poll::Pending;
        poll
    })
    .await;

    if !has_yielded {
        yield_now().await;
    }
}

const NO_PANIC: &str = "a panic in one of the threads ends the process";
