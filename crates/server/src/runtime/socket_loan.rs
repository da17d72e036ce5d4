//! Lends a single-threaded socket runtime to the shard thread, which can then read a request, commit it and respond without
//! waking another thread.
//!
//! Meanwhile the socket thread keeps time. It ends the borrower's waits, because tokio's timers are too coarse for the group
//! commit linger, and it takes the runtime back if the borrower stays away.
//!
//! # Invariants
//! 1. Outside [`SocketLoan::borrow`], tasks wait for at most [`AWAY_MAX`], even if the disk hangs (failure rule 2). Inside it, they
//!    take turns with the borrower's future, which must not block.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use tokio::sync::Notify;

/// A runtime, and the thread that is responsible for it. tokio itself keeps two threads from running it at once.
#[derive(Debug)]
pub(crate) struct SocketLoan {
    runtime: Runtime,
    state: Mutex<State>,
    /// Makes the socket thread leave the runtime.
    leave: Notify,
    /// Ends the socket thread's sleep.
    returned: Condvar,
}

#[derive(Debug)]
enum State {
    /// The socket thread runs the runtime.
    Home,
    /// The borrower runs it, and may want to be woken at a deadline.
    Borrowed { alarm: Option<(Instant, Waker)> },
    /// The borrower is expected back soon.
    Unattended { since: Instant },
    /// The socket thread should end.
    Closed,
}

impl SocketLoan {
    pub(crate) fn new(runtime: Runtime) -> Self {
        Self { runtime, state: Mutex::new(State::Home), leave: Notify::new(), returned: Condvar::new() }
    }

    /// The body of the socket thread. Returns after [`Self::close`].
    pub(crate) fn serve(&self) {
        let mut state = self.lock();
        loop {
            let now = Instant::now();
            let timeout = match &mut *state {
                State::Closed => return,
                State::Unattended { since } if now < *since + AWAY_MAX => *since + AWAY_MAX - now,
                State::Home | State::Unattended { .. } => {
                    *state = State::Home;
                    drop(state);
                    self.runtime.block_on(self.leave.notified());
                    state = self.lock();
                    continue;
                }
                State::Borrowed { alarm } => {
                    if let Some((_, waker)) = alarm.take_if(|(deadline, _)| *deadline <= now) {
                        waker.wake();
                    }
                    alarm.as_ref().map_or(CHECK_INTERVAL, |(deadline, _)| *deadline - now)
                }
            };

            let woken = self.returned.wait_timeout(state, timeout.min(CHECK_INTERVAL));
            state = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Runs `future` and the runtime's tasks on this thread. The loan continues afterwards, until [`Self::give_back`].
    pub(crate) fn borrow<T>(&self, future: impl Future<Output = T>) -> T {
        self.set(State::Borrowed { alarm: None });
        let output = self.runtime.block_on(future);
        self.set(State::Unattended { since: Instant::now() });
        output
    }

    /// A timer for the future of [`Self::borrow`]. It fires at the deadline, or within [`CHECK_INTERVAL`] if that is sooner.
    pub(crate) fn poll_deadline(&self, context: &Context<'_>, deadline: Instant) -> Poll<()> {
        if Instant::now() >= deadline {
            return Poll::Ready(());
        }

        self.set(State::Borrowed { alarm: Some((deadline, context.waker().clone())) });
        Poll::Pending
    }

    /// Ends the loan, if there is one.
    pub(crate) fn give_back(&self) {
        self.set(State::Home);
    }

    /// Ends the socket thread.
    pub(crate) fn close(&self) {
        self.set(State::Closed);
    }

    pub(crate) fn into_runtime(self) -> Runtime {
        self.runtime
    }

    fn set(&self, next: State) {
        let mut state = self.lock();
        match (&*state, &next) {
            (State::Closed, _) | (State::Home, State::Home) => return,
            (State::Home, _) => self.leave.notify_one(),
            (_, State::Home | State::Closed) => self.returned.notify_one(),
            _ => {}
        }
        *state = next;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // A panic elsewhere ends the process, so lock poisoning can be ignored.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The longest time that sockets wait for the borrower.
const AWAY_MAX: Duration = Duration::from_millis(5);
/// The socket thread polls during a loan. Waking it for each new deadline would cost the switch that the loan saves.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::{Duration, Instant};

    use crate::runtime::sockets::Sockets;

    #[test]
    fn borrower_is_woken_at_its_deadline() {
        let sockets = Sockets::start(1).unwrap();
        let loan = sockets.loan().unwrap();
        let deadline = Instant::now() + Duration::from_millis(30);
        let long = Duration::from_secs(20);

        loan.borrow(async {
            tokio::time::timeout(long, poll_fn(|context| loan.poll_deadline(context, deadline))).await
        })
        .unwrap();
        assert!((deadline..deadline + long / 2).contains(&Instant::now()));
    }
}
