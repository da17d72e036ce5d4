//! The tokio runtime that runs all socket I/O.

use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};

use crate::runtime::socket_loan::SocketLoan;
use crate::runtime::threads::spawn;

/// The socket threads. Dropping this cancels their tasks. Public so that benchmark baselines can run on the same runtime.
#[derive(Debug)]
pub struct Sockets {
    handle: Handle,
    /// The runtime, and the thread that runs it.
    owner: Option<(Arc<SocketLoan>, JoinHandle<()>)>,
}

impl Sockets {
    /// Starts this many threads. 0 means one per core, minus one for the shard.
    ///
    /// # Errors
    /// A thread or the I/O driver cannot be created.
    pub fn start(threads: usize) -> io::Result<Self> {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let threads = if threads == 0 { (cores - 1).max(1) } else { threads };

        // A single thread cannot share work, and the work-stealing scheduler would add about 5% to each request.
        let mut builder = if threads == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
        builder.worker_threads(threads).event_interval(TASKS_PER_POLL).thread_name(NAME).enable_all();
        let runtime = builder.build()?;
        let handle = runtime.handle().clone();

        let loan = Arc::new(SocketLoan::new(runtime));
        let served = Arc::clone(&loan);
        let thread = spawn(NAME, move || served.serve())?;
        Ok(Self { handle, owner: Some((loan, thread)) })
    }

    /// The runtime, if it has a single thread and can therefore be borrowed. Drop the result before `self`.
    pub(crate) fn loan(&self) -> Option<Arc<SocketLoan>> {
        let (loan, _) = self.owner.as_ref()?;
        (self.metrics().num_workers() == 1).then(|| Arc::clone(loan))
    }
}

impl Deref for Sockets {
    type Target = Handle;

    fn deref(&self) -> &Handle {
        &self.handle
    }
}

impl Drop for Sockets {
    fn drop(&mut self) {
        let Some((loan, thread)) = self.owner.take() else { return };
        loan.close();
        // A panic in that thread has already aborted the process.
        let _ = thread.join();

        if let Some(loan) = Arc::into_inner(loan) {
            loan.into_runtime().shutdown_timeout(END_TIME);
        }
    }
}

/// The most tasks that run between two polls of the sockets and of a borrower. One batch should gather all ready connections.
const TASKS_PER_POLL: u32 = 256;
const NAME: &str = "tokio";
/// How long shutdown waits for blocking tasks.
const END_TIME: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::Sockets;
    use std::io::{Read, Write};
    use std::time::Duration;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// A broker's scheduler depends on the machine, so this test runs both explicitly.
    #[test]
    fn one_thread_and_several_serve_sockets_and_timers_and_end_their_tasks_when_dropped() {
        for threads in [1, 3] {
            let sockets = Sockets::start(threads).expect("threads");
            assert_eq!(sockets.metrics().num_workers(), threads);
            let listener = sockets.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a port");
            let mut peer = std::net::TcpStream::connect(listener.local_addr().expect("bound")).expect("it listens");
            peer.set_read_timeout(Some(Duration::from_secs(30))).expect("it is open");
            sockets.spawn(async move {
                let (mut stream, _) = listener.accept().await.expect("the peer");
                let byte = stream.read_u8().await.expect("it was sent");
                tokio::time::sleep(Duration::from_millis(1)).await;
                stream.write_u8(byte).await.expect("it is open");
                std::future::pending::<()>().await;
            });
            let mut byte = [7];
            peer.write_all(&byte).expect("it is open");
            assert_eq!(peer.read(&mut byte).ok(), Some(1), "{threads} threads answer");
            drop(sockets);
            assert_eq!(peer.read(&mut byte).ok(), Some(0), "{threads} threads have closed what their tasks held");
        }
    }
}
