//! The read thread pool. Payloads for deliveries, peeks and traces are read here, never on the shard loop.

use std::io;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use mortarmq_node::drive::read;
use mortarmq_node::{ReadJob, ReadResult};
use mortarmq_storage::SegmentReader;

use crate::runtime::event::Event;
use crate::runtime::inbox::EventSender;
use crate::runtime::threads::spawn;

/// One read.
pub(crate) struct ReadTask {
    pub(crate) ticket: u64,
    pub(crate) job: ReadJob,
}

/// The pool's inputs. A move encodes or decodes for seconds at a time, and a job's history or a search can have any length. Each has
/// threads of its own, so that no delivery waits for it.
///
/// The channels need no bound: each subscription and each query has at most one read in flight.
pub(crate) struct ReadQueues {
    reads: Sender<ReadTask>,
    moves: Sender<ReadTask>,
    histories: Sender<ReadTask>,
    searches: Sender<ReadTask>,
}

impl ReadQueues {
    /// Also returns the other ends: those of the reads, the moves, the histories and the searches.
    pub(crate) fn new() -> (Self, [Receiver<ReadTask>; 4]) {
        let [(reads, of_reads), (moves, of_moves), (histories, of_histories), (searches, of_searches)] =
            [(); 4].map(|()| mpsc::channel());
        (Self { reads, moves, histories, searches }, [of_reads, of_moves, of_histories, of_searches])
    }

    pub(crate) fn send(&self, task: ReadTask) {
        let queue = match task.job {
            ReadJob::Piece { .. } | ReadJob::BackgroundWork(_) => &self.moves,
            ReadJob::Trace { .. } | ReadJob::Status(_) | ReadJob::History(_) => &self.histories,
            ReadJob::Search(_) | ReadJob::Matching { .. } => &self.searches,
            ReadJob::Records { .. }
            | ReadJob::Index { .. }
            | ReadJob::RebuiltIndex { .. }
            | ReadJob::File { .. }
            | ReadJob::Range { .. }
            | ReadJob::Keys { .. }
            | ReadJob::Since { .. } => &self.reads,
        };
        queue.send(task).expect("the read pool outlives the shard loop");
    }
}

/// Starts the pool. Its threads end when the queues are dropped.
pub(crate) fn start(reader: &SegmentReader, events: &EventSender) -> io::Result<(ReadQueues, Vec<JoinHandle<()>>)> {
    let (queues, receivers) = ReadQueues::new();
    let mut threads = Vec::new();

    for ((name, count), tasks) in THREADS.into_iter().zip(receivers) {
        let tasks = Arc::new(Mutex::new(tasks));
        for number in 0..count {
            let (reader, events, tasks) = (reader.clone(), events.clone(), Arc::clone(&tasks));
            threads.push(spawn(&format!("{name}-{number}"), move || read_all(&reader, &tasks, &events))?);
        }
    }
    Ok((queues, threads))
}

fn read_all(reader: &SegmentReader, tasks: &Mutex<Receiver<ReadTask>>, events: &EventSender) {
    loop {
        // A panic elsewhere ends the process, so lock poisoning can be ignored.
        let next = tasks.lock().unwrap_or_else(PoisonError::into_inner).recv();
        let Ok(ReadTask { ticket, job }) = next else { return };
        let started = Instant::now();
        let result = read(reader, &job);
        if let ReadResult::Failed(reason) = &result {
            tracing::error!("read failed; its data is not served: {reason}");
        }
        events.send(Event::ReadDone { ticket, result });

        // Searches yield half of their time, of the processor and of the disk, to deliveries.
        if let ReadJob::Search(_) = job {
            std::thread::sleep(started.elapsed().min(REST_MAX));
        }
    }
}

/// The threads of each queue. With two, one slow read does not hold up every other. All searches share one, which bounds their cost.
const THREADS: [(&str, usize); 4] = [("read", 2), ("move", 2), ("history", 2), ("search", 1)];
/// Keeps a read that was suspended from delaying the next for as long.
const REST_MAX: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use mortarmq_node::ReadJob;
    use mortarmq_shard::family::IncomingFamily;

    use super::{ReadQueues, ReadTask};

    #[test]
    fn no_read_waits_behind_a_move_or_a_history() {
        let work = ReadJob::BackgroundWork(IncomingFamily::default().take_background_work().unwrap().into());
        let piece = ReadJob::Piece { chunks: Vec::new(), max_bytes: 1, draft: Default::default(), image: None };
        let read = ReadJob::File { file: String::new(), offset: 0, bytes: 1 };
        let trace = ReadJob::Trace { topic: 1.into(), partition: 0.into(), seq: 1.into() };

        let (queues, receivers) = ReadQueues::new();
        (1..).zip([work, piece, read, trace]).for_each(|(ticket, job)| queues.send(ReadTask { ticket, job }));
        let tickets = receivers.map(|tasks| tasks.try_iter().map(|task| task.ticket).collect::<Vec<_>>());
        assert_eq!(tickets, [vec![3], vec![1, 2], vec![4], vec![]]);
    }
}
