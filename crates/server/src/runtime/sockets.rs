//! The tokio runtime that runs all socket I/O.

use std::io;
use std::ops::Deref;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::runtime::threads::spawn;

/// A runtime with one thread per core, minus one for the shard. Dropping it cancels its tasks. Public so that benchmark
/// baselines can run on the same runtime.
#[derive(Debug)]
pub struct Sockets {
    handle: Handle,
    /// The thread that owns the runtime, and the sender that stops it when dropped.
    owner: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Sockets {
    /// Starts the runtime.
    ///
    /// # Errors
    /// A thread or the I/O driver cannot be created.
    pub fn start() -> io::Result<Self> {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        Self::with_threads(cores.saturating_sub(1).max(1))
    }

    fn with_threads(threads: usize) -> io::Result<Self> {
        // A single thread cannot share work, and the work-stealing scheduler would add about 5% to each request.
        let mut builder = if threads == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
        let runtime = builder.worker_threads(threads).thread_name(NAME).enable_all().build()?;
        let (handle, (end, ended)) = (runtime.handle().clone(), oneshot::channel());
        let thread = spawn(NAME, move || {
            // Nothing is ever sent.
            let _ = runtime.block_on(ended);
            runtime.shutdown_timeout(END_TIME);
        })?;
        Ok(Self { handle, owner: Some((end, thread)) })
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
        let Some((end, thread)) = self.owner.take() else { return };
        drop(end);
        // A panic in that thread has already aborted the process.
        let _ = thread.join();
    }
}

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
            let sockets = Sockets::with_threads(threads).expect("threads");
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
