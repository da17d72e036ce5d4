//! The memory for input that a node has received and not answered yet, on every protocol (failure rule 9).
//!
//! Publishes can wait in that memory for as long as a disk is full. So that they stop nobody else, each credential has an account on
//! each protocol, which may only take a part of what the others have left ([`Claim`]).
//!
//! # Invariants
//! 1. `used_bytes` is the sum of all accounts.
//! 2. The first waiter of a queue is woken whenever its claim can be granted.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use mortarmq_wire::frame::MAX_FRAME_LEN;

use crate::limits::Identity;
use crate::queue::lock;

/// The budget of one node. Connections use it through their [`Share`](super::Share).
pub(crate) struct ReceiveBudget {
    limit_bytes: usize,
    /// Changed only under the lock. It can exceed the limit, because the memory of a request is known only after its read.
    used_bytes: AtomicUsize,
    state: Mutex<State>,
}

/// A protocol and a client of it.
pub(super) type Account = Arc<(&'static str, Identity)>;

/// The purpose of a request for memory. The fractions are those of an account that is alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Claim {
    /// Input behind unanswered requests of its connection: up to a quarter.
    ReadAhead,
    /// The only request of its connection: up to a half.
    Request,
    /// The rest of input that already has memory, and cannot wait for more: up to three quarters.
    Growth,
}

/// A position in the queue of an account's claims.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ticket {
    claim: Claim,
    number: u64,
}

#[derive(Default)]
struct State {
    /// The bytes of each account that has any.
    accounts: HashMap<Account, usize>,
    /// The queues that have waiters, each by ticket number.
    queues: HashMap<(Account, Claim), BTreeMap<u64, Waiter>>,
    last_ticket: u64,
}

struct Waiter {
    bytes: usize,
    waker: Waker,
}

impl ReceiveBudget {
    /// Creates a budget; 0 means no limit.
    pub(crate) fn new(limit_bytes: u64) -> Self {
        let limit_bytes = usize::try_from(limit_bytes).ok().filter(|bytes| *bytes > 0).unwrap_or(usize::MAX);
        Self { limit_bytes, used_bytes: AtomicUsize::new(0), state: Mutex::default() }
    }

    /// Whether an account's connections must wait before they read ahead.
    pub(super) fn is_short(&self, account: &Account) -> bool {
        // Every read asks, and below a quarter no account can be short.
        if self.used_bytes.load(Ordering::Relaxed) < self.limit_bytes / 4 {
            return false;
        }

        let state = lock(&self.state);
        !self.admits(&state, account, Claim::ReadAhead, 0)
            || state.queues.contains_key(&(Arc::clone(account), Claim::ReadAhead))
    }

    /// Whether the largest frame would have to wait, whatever its account.
    pub(super) fn is_nearly_full(&self) -> bool {
        self.free_bytes() < MAX_FRAME_LEN
    }

    /// Replaces a connection's part of an account, for memory that is already in use or no longer is.
    pub(super) fn replace(&self, account: &Account, old_bytes: usize, new_bytes: usize) {
        if old_bytes == new_bytes {
            return;
        }

        let mut state = lock(&self.state);
        self.book(&mut state, account, old_bytes, new_bytes);
        if new_bytes < old_bytes {
            self.wake(&state);
        }
    }

    /// Adds bytes to an account as a [`Claim::Growth`], or returns `false`.
    pub(super) fn try_take(&self, account: &Account, bytes: usize) -> bool {
        let mut state = lock(&self.state);
        let is_admitted = self.admits(&state, account, Claim::Growth, bytes);
        if is_admitted {
            self.book(&mut state, account, 0, bytes);
        }
        is_admitted
    }

    /// Adds bytes to an account in their turn. While that is pending, the caller must poll again when woken, or [leave](Self::leave).
    pub(super) fn poll_take(
        &self,
        context: &Context<'_>,
        account: &Account,
        (claim, bytes): (Claim, usize),
        ticket: &mut Option<Ticket>,
    ) -> Poll<()> {
        if ticket.is_some_and(|ticket| ticket.claim != claim) {
            self.leave(account, ticket);
        }

        let mut state = lock(&self.state);
        state.last_ticket += 1;
        let number = ticket.map_or(state.last_ticket, |ticket| ticket.number);
        *ticket = Some(Ticket { claim, number });

        let key = (Arc::clone(account), claim);
        let is_first = state.queues.get(&key).is_none_or(|queue| queue.keys().next() == Some(&number));
        if !is_first || !self.admits(&state, account, claim, bytes) {
            state.queues.entry(key).or_default().insert(number, Waiter { bytes, waker: context.waker().clone() });
            return Poll::Pending;
        }

        self.book(&mut state, account, 0, bytes);
        drop(state);
        self.leave(account, ticket);
        Poll::Ready(())
    }

    /// Gives up a position in a queue.
    pub(super) fn leave(&self, account: &Account, ticket: &mut Option<Ticket>) {
        let Some(Ticket { claim, number }) = ticket.take() else { return };
        let key = (Arc::clone(account), claim);

        let mut state = lock(&self.state);
        let Some(queue) = state.queues.get_mut(&key) else { return };
        queue.remove(&number);
        if queue.is_empty() {
            state.queues.remove(&key);
        }
        self.wake(&state);
    }

    fn free_bytes(&self) -> usize {
        self.limit_bytes.saturating_sub(self.used_bytes.load(Ordering::Relaxed))
    }

    fn admits(&self, state: &State, account: &Account, claim: Claim, bytes: usize) -> bool {
        let own_bytes = state.accounts.get(account).copied().unwrap_or(0);
        let free_bytes = self.free_bytes();

        bytes <= free_bytes
            && match claim {
                Claim::ReadAhead => own_bytes < free_bytes / 3,
                Claim::Request => own_bytes < free_bytes,
                Claim::Growth => (own_bytes + bytes) / 3 <= free_bytes - bytes,
            }
    }

    fn book(&self, state: &mut State, account: &Account, old_bytes: usize, new_bytes: usize) {
        let own_bytes = state.accounts.remove(account).unwrap_or(0);
        assert!(old_bytes <= own_bytes, "invariant 1: {old_bytes} bytes leave an account of {own_bytes}");

        let own_bytes = own_bytes - old_bytes + new_bytes;
        if own_bytes > 0 {
            state.accounts.insert(Arc::clone(account), own_bytes);
        }
        self.used_bytes.store(self.used_bytes.load(Ordering::Relaxed) - old_bytes + new_bytes, Ordering::Relaxed);
    }

    fn wake(&self, state: &State) {
        for ((account, claim), queue) in &state.queues {
            if let Some(first) = queue.values().next()
                && self.admits(state, account, *claim, first.bytes)
            {
                first.waker.wake_by_ref();
            }
        }
    }
}
