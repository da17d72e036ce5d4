//! A bounded queue between the threads that log and the one that writes, so that the output can never block or end the node.

use std::collections::VecDeque;
use std::io::{ErrorKind, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The lines that wait to be written.
pub(super) struct LineQueue {
    state: Mutex<State>,
    changed: Condvar,
    /// The lines that were evicted or could not be written.
    dropped: &'static AtomicU64,
}

struct State {
    lines: VecDeque<String>,
    bytes: usize,
    is_writing: bool,
}

impl LineQueue {
    pub(super) const fn new(dropped: &'static AtomicU64) -> Self {
        let state = State { lines: VecDeque::new(), bytes: 0, is_writing: false };
        Self { state: Mutex::new(state), changed: Condvar::new(), dropped }
    }

    /// Adds a line, which must end in a line break. A full queue evicts its oldest lines, because the newest explain an exit.
    pub(super) fn push(&self, line: String) {
        let mut state = self.lock();
        while state.bytes + line.len() > BYTES_MAX && state.pop().is_some() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
        state.bytes += line.len();
        state.lines.push_back(line);
        self.changed.notify_all();
    }

    /// Waits until all lines are written, for at most [`FLUSH_TIME`].
    pub(super) fn flush(&self) {
        let is_busy = |state: &mut State| state.is_writing || !state.lines.is_empty();
        drop(self.changed.wait_timeout_while(self.lock(), FLUSH_TIME, is_busy));
    }

    /// Writes the lines to `output`, forever. Once it works again after a loss, calls `report` with the total dropped.
    pub(super) fn write_to(&self, mut output: impl Write, report: impl Fn(u64)) -> ! {
        let (mut reported, mut is_mid_line) = (0, false);
        loop {
            let mut line = self.next_line();
            if is_mid_line {
                line.insert(0, '\n');
            }
            let written = write_some(&mut output, line.as_bytes());
            is_mid_line = line.as_bytes()[..written].last().map_or(is_mid_line, |byte| *byte != b'\n');
            let dropped = self.dropped.load(Ordering::Relaxed);
            if written < line.len() {
                self.dropped.fetch_add(1, Ordering::Relaxed);
            } else if dropped > reported && self.lock().lines.is_empty() {
                reported = dropped;
                report(dropped);
            }
        }
    }

    fn next_line(&self) -> String {
        let mut state = self.lock();
        state.is_writing = false;
        self.changed.notify_all();
        loop {
            if let Some(line) = state.pop() {
                state.is_writing = true;
                return line;
            }
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn pop(&mut self) -> Option<String> {
        let line = self.lines.pop_front()?;
        self.bytes -= line.len();
        Some(line)
    }
}

/// Writes until the end or the first error, and returns the number of bytes written.
fn write_some(output: &mut impl Write, bytes: &[u8]) -> usize {
    let mut written = 0;
    while written < bytes.len() {
        match output.write(&bytes[written..]) {
            Ok(count @ 1..) => written += count,
            // The parent process may have made the descriptor non-blocking.
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                std::thread::sleep(RETRY_PAUSE);
            }
            Ok(0) | Err(_) => break,
        }
    }
    written
}

/// Several thousand lines.
const BYTES_MAX: usize = 1 << 20;
/// Long enough for a busy reader, and short enough not to hold up a restart.
const FLUSH_TIME: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use std::io::{self, BufRead, BufReader, Write};
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::{BYTES_MAX, LineQueue};

    fn start(output: impl Write + Send + 'static) -> &'static LineQueue {
        let queue: &LineQueue = Box::leak(Box::new(LineQueue::new(Box::leak(Box::<AtomicU64>::default()))));
        std::thread::spawn(move || queue.write_to(output, |total| queue.push(format!("dropped {total}\n"))));
        queue
    }

    #[test]
    fn a_stalled_reader_blocks_nobody_and_then_gets_the_newest_lines_and_the_count_of_the_rest() {
        let (reader, writer) = io::pipe().expect("a pipe");
        let queue = start(writer);
        (0..4000).for_each(|number| queue.push(format!("{number:01000}\n")));
        queue.flush();
        assert!(queue.lock().bytes <= BYTES_MAX);
        let mut numbers = Vec::new();
        for line in BufReader::new(reader).lines().map(Result::unwrap) {
            if let Some(dropped) = line.strip_prefix("dropped ") {
                assert_eq!(dropped.parse(), Ok(4000 - numbers.len()));
                break;
            }
            numbers.push(line.parse::<u32>().expect("a whole line"));
        }
        assert!(numbers.is_sorted() && numbers.last() == Some(&3999));
    }

    #[test]
    fn a_line_that_a_full_disk_cut_short_is_counted_and_ended() {
        /// Takes three bytes, fails once, and then works.
        struct Disk(u32, io::PipeWriter);
        impl Write for Disk {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                self.0 += 1;
                match self.0 {
                    1 => self.1.write(&bytes[..3]),
                    2 => Err(io::ErrorKind::StorageFull.into()),
                    _ => self.1.write(bytes),
                }
            }

            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let (reader, writer) = io::pipe().expect("a pipe");
        let queue = start(Disk(0, writer));
        ["first\n", "second\n"].into_iter().for_each(|line| queue.push(line.to_owned()));
        let lines: Vec<_> = BufReader::new(reader).lines().take(3).map(Result::unwrap).collect();
        assert_eq!(lines, ["fir", "second", "dropped 1"]);
        assert_eq!(queue.dropped.load(Ordering::Relaxed), 1);
    }
}
